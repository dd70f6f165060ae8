# A three-replica cluster on one Docker host, for evaluation. It survives the failure of a process, but not of the host.
# For a deployment on three hosts, see the end of this file.
#
#   docker build -t cmkms . &&
#   install -d -o 65532 -g 65532 -m 0700 homes &&
#   docker run --rm -v "$PWD/homes:/homes" cmkms cluster init --out /homes \
#       --replica node-0=node-0:9430 --replica node-1=node-1:9430 --replica node-2=node-2:9430 \
#       --raft-addr :9430 --http-addr :8080 --chain-id testnet-1 --validator-addr tcp://10.226.59.10:26659 \
#       --rpc http://10.226.59.10:26657
#
# The steps that this prints are for hosts with systemd, so follow these instead. Copy the same priv_validator_key.json into
# priv/ in every home (owner 65532, mode 0600). Stop any other signer that serves the node, because the replicas would compete
# with it. If the chain cannot advance without this key, also copy that signer's final priv_validator_state.json. Then start:
#
#   docker compose -f configs/compose.yaml --project-directory . up -d
#
# Once the old signer cannot restart and the node is running:
#
#   docker compose -f configs/compose.yaml --project-directory . exec node-0 cmkms cluster activate
#
# If the chain is waiting for this key, `cmkms status` may then ask you to confirm a height, and prints the command.
#
# Each replica needs its own home. Never share a home, `--scale` a replica or restore a home from a snapshot, because an old
# guard does not know what has been signed since. The home must be on a local disk: the guard refuses to run on a container's
# own file system or on a network volume.
#
# Once the replicas are up, attach the node's container to the `signing` network at the address that is reserved for it:
#
#   docker network connect --ip 10.226.59.10 cmkms_signing validator
#
# Docker gives that address to no other container, so the replicas cannot end up signing for another node.
#
# Set the node's priv_validator_laddr to "tcp://0.0.0.0:26659". Keep everything except the replicas off that network, because
# CometBFT does not authenticate its signer. The replicas look up what the key has signed at --rpc, so the node's RPC port must
# listen on that network too. Outside an evaluation, list two sentries instead, and connect the node through the relay
# (docs/INSTALL.md).

name: cmkms

x-replica: &replica
  image: cmkms
  restart: always
  # Allow time to transfer leadership, which takes well under a second.
  stop_grace_period: 5s
  # Keep /dev/shm across container restarts, so that the guard does not have to be verified against the chain.
  ipc: host
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  ulimits:
    core: 0
  # Equal memory and swap limits disable swap, which keeps the key off the disk.
  mem_limit: 256m
  memswap_limit: 256m
  networks: [peers, signing]

services:
  node-0:
    <<: *replica
    volumes: ["./homes/node-0:/var/lib/cmkms"]
    ports: ["127.0.0.1:8080:8080"]
  node-1:
    <<: *replica
    volumes: ["./homes/node-1:/var/lib/cmkms"]
    ports: ["127.0.0.1:8081:8080"]
  node-2:
    <<: *replica
    volumes: ["./homes/node-2:/var/lib/cmkms"]
    ports: ["127.0.0.1:8082:8080"]

networks:
  # For peer traffic only.
  peers:
    internal: true
  # Docker assigns addresses only from ip_range, so no other container can inherit the node's address.
  signing:
    ipam:
      config: [{subnet: 10.226.59.0/24, gateway: 10.226.59.1, ip_range: 10.226.59.128/25}]

# On three hosts, run one of these services on each, with `network_mode: host` instead of `networks` and `ports`. Generate the
# homes with the hosts' own addresses (--replica node-0=10.0.0.10:9430 ...), but without --raft-addr and --http-addr, which
# would then listen on every interface. Copy only its own home to each host.
