# Image for one end of a tunnel: docker build -t cmkms-wireguard - < wireguard.Dockerfile
FROM debian:bookworm-slim
RUN apt-get update && apt-get install --yes --no-install-recommends iproute2 wireguard-tools && rm -rf /var/lib/apt/lists/*
# With host networking, the interface outlives the container.
CMD ["sh", "-c", "ip link delete cmkms 2>/dev/null; wg-quick up cmkms && exec sleep infinity"]
