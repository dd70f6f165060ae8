#!/bin/sh
# Generate both ends of a WireGuard tunnel for each replica: the validator's in tunnel/, and the signer's in the replica's
# home along with its Compose file. Pass the hostname or address at which the signers reach the validator.
set -eu
umask 077
validator=${1:?expected the name or address of the validator}
cd "$(dirname "$0")"
mkdir tunnel

# Print a key's last 32 bytes in the format of `wg genkey` and `wg pubkey`.
private() { openssl pkey -in "$1" -outform DER | tail -c 32 | base64; }
public() { openssl pkey -in "$1" -pubout -outform DER | tail -c 32 | base64; }

for replica in tmkms:20 tmkms-2:22 tmkms-3:23; do
    name=${replica%:*} number=${replica#*:}
    openssl genpkey -algorithm X25519 -out tunnel/validator.pem
    openssl genpkey -algorithm X25519 -out tunnel/signer.pem
    cat >"tunnel/$name.conf" <<END
[Interface]
PrivateKey = $(private tunnel/validator.pem)
ListenPort = 51820

[Peer]
PublicKey = $(public tunnel/signer.pem)
AllowedIPs = 10.1.0.$number/32
END
    # Allow the signer to reach only sekaid and the other replicas.
    cat >"state/$name/tunnel.conf" <<END
[Interface]
PrivateKey = $(private tunnel/signer.pem)
Address = 10.1.0.$number/32

[Peer]
PublicKey = $(public tunnel/validator.pem)
Endpoint = $validator:518$number
AllowedIPs = 10.1.0.3/32, 10.1.0.20/30
PersistentKeepalive = 25
END
    cp signer.yaml "state/$name/compose.yaml"
done
rm tunnel/*.pem
