# A Compose override for dev-compose.yml that replaces sekin's `tmkms` service with three cmkms replicas (see README.md).
# The first replica takes over the old service's name and address, so starting it stops the old container.
#
# Each replica has its own home under tmkms/state/. Never share a home, `--scale` a replica or restore a home from a snapshot,
# because an old guard does not know what has been signed since.

x-replica: &replica
  image: cmkms
  restart: always
  # Allow time to transfer leadership, which takes well under a second.
  stop_grace_period: 5s
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  ulimits:
    core: 0
  # Equal memory and swap limits disable swap, which keeps the key off the disk.
  mem_limit: 256m
  memswap_limit: 256m
  logging:
    driver: syslog
    options:
      syslog-address: "udp://10.1.0.2:514"
      syslog-facility: local0
      tag: "tmkms"

# One-off jobs for `docker compose run --rm NAME`. They run as root because root owns tmkms's files.
x-once: &once
  image: cmkms
  profiles: [once]
  user: "0:0"
  volumes: ["./tmkms:/tmkms"]

services:
  # `!override` discards the old service's whole definition, including its `build`.
  tmkms: !override
    <<: *replica
    hostname: tmkms.local
    volumes:
      - {type: bind, source: ./tmkms/state/tmkms, target: /var/lib/cmkms, bind: {create_host_path: false}}
    networks:
      kiranet:
        ipv4_address: 10.1.0.20
        mac_address: "02:42:0a:01:00:14"
  tmkms-2:
    <<: *replica
    hostname: tmkms-2.local
    volumes:
      - {type: bind, source: ./tmkms/state/tmkms-2, target: /var/lib/cmkms, bind: {create_host_path: false}}
    networks:
      kiranet:
        ipv4_address: 10.1.0.22
        mac_address: "02:42:0a:01:00:16"
  tmkms-3:
    <<: *replica
    hostname: tmkms-3.local
    volumes:
      - {type: bind, source: ./tmkms/state/tmkms-3, target: /var/lib/cmkms, bind: {create_host_path: false}}
    networks:
      kiranet:
        ipv4_address: 10.1.0.23
        mac_address: "02:42:0a:01:00:17"

  # Creates the three homes and changes nothing else, so tmkms can keep signing.
  import:
    <<: *once
    network_mode: none
    entrypoint:
      - sh
      - -ec
      - |
        said=$$(cmkms import /tmkms/tmkms.toml --out /tmkms/state --rpc http://sekai.local:26657 "$$@" \
            --replica tmkms=10.1.0.20:9430 --replica tmkms-2=10.1.0.22:9430 --replica tmkms-3=10.1.0.23:9430)
        chown -R 65532:65532 /tmkms/state/tmkms /tmkms/state/tmkms-2 /tmkms/state/tmkms-3
        # Omit the next steps, which assume that the homes are copied to other hosts.
        echo "$$said" | sed '/^Next:/,$$d'
      - import
  # Reads tmkms's last sign state and activates the replicas above it.
  begin:
    <<: *once
    # The command asks the node whether the chain is waiting for this validator, in which case it must not skip a block.
    networks: [kiranet]
    entrypoint: [cmkms, cluster, activate, --home, /tmkms/state/tmkms, --from, /tmkms/tmkms.toml]
