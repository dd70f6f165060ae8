# A replica on its own host, with its end of the tunnel. This file is installed in the replica's home as compose.yaml.
#
# Both services use the host's network, so that either can restart independently.

name: cmkms

services:
  wireguard:
    image: cmkms-wireguard
    restart: always
    init: true
    network_mode: host
    cap_add: [NET_ADMIN]
    volumes: ["./tunnel.conf:/etc/wireguard/cmkms.conf:ro"]
  tmkms:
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
    network_mode: host
    extra_hosts: ["sekai.local:10.1.0.3"]
    volumes: [".:/var/lib/cmkms"]
