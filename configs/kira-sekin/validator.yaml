# A Compose override for the validator host, once the replicas have moved to their own hosts (see README.md).
#
# Each replica's service is replaced by a WireGuard tunnel to its host under the same name, which also stops the local
# replica. The tunnel answers for the replica's address on kiranet by proxy ARP. There is no NAT, so sekaid sees the replica
# as a neighbor and either side can restart independently.
#
# Each tunnel keeps its replica's MAC address from cmkms.yaml. Otherwise stale ARP entries would cut the replica off from
# sekaid for up to a minute, and moving the next one during that time could halt the chain.

x-tunnel: &tunnel
  image: cmkms-wireguard
  restart: always
  init: true
  cap_add: [NET_ADMIN]
  sysctls:
    net.ipv4.ip_forward: 1
    net.ipv4.conf.all.proxy_arp: 1

services:
  tmkms: !override
    <<: *tunnel
    volumes: ["./tmkms/tunnel/tmkms.conf:/etc/wireguard/cmkms.conf:ro"]
    ports: ["51820:51820/udp"]
    networks:
      kiranet:
        ipv4_address: 10.1.0.30
        mac_address: "02:42:0a:01:00:14"
  tmkms-2:
    <<: *tunnel
    volumes: ["./tmkms/tunnel/tmkms-2.conf:/etc/wireguard/cmkms.conf:ro"]
    ports: ["51822:51820/udp"]
    networks:
      kiranet:
        ipv4_address: 10.1.0.32
        mac_address: "02:42:0a:01:00:16"
  tmkms-3:
    <<: *tunnel
    volumes: ["./tmkms/tunnel/tmkms-3.conf:/etc/wireguard/cmkms.conf:ro"]
    ports: ["51823:51820/udp"]
    networks:
      kiranet:
        ipv4_address: 10.1.0.33
        mac_address: "02:42:0a:01:00:17"
