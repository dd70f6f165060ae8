#!/bin/sh
# Generate both ends of a WireGuard tunnel for each replica: the validator's in tunnel/, and the signer's in the replica's
# home along with its Compose file. Pass the hostname or address at which the signers reach the validator.
set -eu
umask 077
validator=${1:?expected the name or address of the validator}
cd "$(dirname "$0")"
mkdir tunnel

generate() {
    openssl genpkey -algorithm X25519 -outform DER -out "tunnel/$1.private"
    openssl pkey -inform DER -in "tunnel/$1.private" -pubout -outform DER -out "tunnel/$1.public"
}

# Print a key's last 32 bytes in the format of `wg genkey` and `wg pubkey`.
key() { tail -c 32 "tunnel/$1" | base64; }

for replica in tmkms:20 tmkms-2:22 tmkms-3:23; do
    name=${replica%:*} number=${replica#*:}
    generate validator
    generate signer
    cat >"tunnel/$name.conf" <<END
[Interface]
PrivateKey = $(key validator.private)
ListenPort = 51820

[Peer]
PublicKey = $(key signer.public)
AllowedIPs = 10.1.0.$number/32
END
    # Allow the signer to reach only sekaid and the other replicas.
    cat >"state/$name/tunnel.conf" <<END
[Interface]
PrivateKey = $(key signer.private)
Address = 10.1.0.$number/32

[Peer]
PublicKey = $(key validator.public)
Endpoint = $validator:518$number
AllowedIPs = 10.1.0.3/32, 10.1.0.20/30
PersistentKeepalive = 25
END
    cp signer.yaml "state/$name/compose.yaml"
done
rm tunnel/*.private tunnel/*.public
