# OpenBao with its web UI, and three replicas that keep their key in it, on one Docker host for evaluation. In production,
# give each replica its own host and role, and enable TLS on OpenBao (see docs/reference/KEY_STORES.md).
#
# Set the chain and the node in config.toml. Then generate the secrets in .env, which is never overwritten, and start:
#
#   docker build -t cmkms . && cd configs/openbao &&
#   seal_key=$(openssl rand -hex 32) && token=$(openssl rand -hex 32) && password=$(openssl rand -hex 32) &&
#   (umask 077 && set -C && printf '%s\n' "SEAL_KEY=$seal_key" "TOKEN=$token" "PASSWORD=$password" >.env) &&
#   docker compose up -d
#
# Store an existing key at secret/validator in the web UI, or generate a new one:
#
#   docker compose run --rm --entrypoint cmkms node-0 key generate
#
# The web UI is at http://127.0.0.1:8200. Choose the Username method, log in as `operator` with the PASSWORD from .env, and
# open the secret/ engine. The store cannot be unsealed without .env.
#
# Set the node's priv_validator_laddr to "tcp://0.0.0.0:26659". If another signer serves the node, stop it, because the replicas
# would compete with it. Then attach the node's container to the `signing` network at the address that is reserved for it:
#
#   docker network connect --ip 10.226.60.10 cmkms-openbao_signing validator
#
# Once the old signer cannot restart and the node is running:
#
#   docker compose exec node-0 cmkms cluster activate

name: cmkms-openbao

x-replica: &replica
  image: cmkms
  restart: always
  # Create any missing parts of the home without changing existing ones.
  entrypoint: [sh, -c, "cmkms init && exec cmkms start"]
  depends_on: {openbao: {condition: service_healthy}}
  # Allow time to transfer leadership, which takes well under a second.
  stop_grace_period: 5s
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  ulimits: {core: 0}
  # Equal memory and swap limits disable swap, which keeps the key off the disk.
  mem_limit: 256m
  memswap_limit: 256m
  networks: [store, peers, signing]

services:
  openbao:
    image: openbao/openbao:2.7.2
    restart: always
    entrypoint: [bao, server, -config=/openbao/config]
    env_file: [.env]
    volumes: ["./openbao.hcl:/openbao/config/openbao.hcl:ro", "store:/openbao/file"]
    ports: ["127.0.0.1:8200:8200"]
    healthcheck: {test: [CMD, bao, status, "-address=http://127.0.0.1:8200"], interval: 2s, retries: 30}
    networks: [store, page]
  node-0:
    <<: *replica
    environment: {CMKMS_ID: node-0, VAULT_TOKEN: "${TOKEN:?generate .env first}"}
    volumes: ["node-0:/var/lib/cmkms", "./config.toml:/var/lib/cmkms/config.toml:ro"]
  node-1:
    <<: *replica
    environment: {CMKMS_ID: node-1, VAULT_TOKEN: "${TOKEN}"}
    volumes: ["node-1:/var/lib/cmkms", "./config.toml:/var/lib/cmkms/config.toml:ro"]
  node-2:
    <<: *replica
    environment: {CMKMS_ID: node-2, VAULT_TOKEN: "${TOKEN}"}
    volumes: ["node-2:/var/lib/cmkms", "./config.toml:/var/lib/cmkms/config.toml:ro"]

volumes: {store: , node-0: , node-1: , node-2: }

networks:
  # For peer traffic and access to the store.
  store: {internal: true}
  peers: {internal: true}
  # For the web UI, because ports on an internal network cannot be published.
  page: {}
  # Docker assigns addresses only from ip_range, so no other container can inherit the node's address.
  signing:
    ipam:
      config: [{subnet: 10.226.60.0/24, gateway: 10.226.60.1, ip_range: 10.226.60.128/25}]
