# Three key servers for application secrets on one Docker host, for evaluation (docs/secrets/README.md). Anyone who controls
# that host can read every secret, so in production run each server on a separate host. The first `docker run` creates
# one recovery key for all three. Move recovery/recovery.key offline afterwards.
#
#   (set -eo pipefail
#   docker build -t cmkms .
#   mkdir kms
#   install -d -o 65532 -g 65532 -m 0700 kms-1 kms-2 kms-3 recovery
#   docker run --rm -v "$PWD/recovery:/recovery" cmkms shares recovery-key --out /recovery/recovery.key |
#       grep -o 'recovery = ".*"' >kms/kms.toml
#   for n in 1 2 3; do
#       docker compose -f configs/kms-compose.yaml --project-directory . run --rm kms-$n \
#           kms-server entry --node-id $n --url http://kms-$n:8000 >>kms/kms.toml
#   done
#   docker compose -f configs/kms-compose.yaml --project-directory . up -d
#   docker compose -f configs/kms-compose.yaml --project-directory . exec kms-1 cmkms kms-server wait)
#
# Then list your applications under [developers] in kms/kms.toml, which the servers reload while running, and publish their
# releases with `cmkms kms-client release`. The directory is mounted rather than the file, because a single-file mount goes
# stale when an editor replaces the file.

name: cmkms-kms

x-server: &server
  image: cmkms
  restart: always
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  ulimits: {core: 0, nofile: 4096}
  # Equal memory and swap limits disable swap, which keeps the share off the disk.
  mem_limit: 512m
  memswap_limit: 512m

x-settings: &settings
  KMS_HOME: /var/lib/cmkms
  KMS_CONFIG: /etc/kms-server/kms.toml
  HEALTHCHECK_URL: http://127.0.0.1:8000/healthz

services:
  kms-1:
    <<: *server
    command: [kms-server, --node-id, "1"]
    environment: *settings
    volumes: ["./kms-1:/var/lib/cmkms", "./kms:/etc/kms-server:ro"]
    ports: ["127.0.0.1:8001:8000"]
  kms-2:
    <<: *server
    command: [kms-server, --node-id, "2"]
    environment: *settings
    volumes: ["./kms-2:/var/lib/cmkms", "./kms:/etc/kms-server:ro"]
    ports: ["127.0.0.1:8002:8000"]
  kms-3:
    <<: *server
    command: [kms-server, --node-id, "3"]
    environment: *settings
    volumes: ["./kms-3:/var/lib/cmkms", "./kms:/etc/kms-server:ro"]
    ports: ["127.0.0.1:8003:8000"]
