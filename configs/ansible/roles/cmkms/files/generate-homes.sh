#!/bin/sh
# Run `cmkms cluster init` in memory, with the key file on standard input, and print each home as a base64 tar archive.
# If the command creates a recovery key, print that too, as `@recovery`.
# usage: generate-homes.sh EDITS OPTIONS..., where each line of EDITS is a replica's ID and a sed command for its config.toml
set -eu
edits=$1
shift
umask 077
work=$(mktemp -d /run/cmkms-homes.XXXXXX)
trap 'rm -rf "$work"' EXIT
trap 'exit 1' HUP INT TERM
cd "$work"

cat >priv_validator_key.json
/opt/cmkms/bin/cmkms cluster init --out homes "$@" >output
# Pass on what it says about the key, but not the steps that the playbook is about to take.
sed '/^Created /d; /recovery\.key/d; /^  /d; /^$/,$d' output >&2
cd homes
if [ -e recovery.key ]; then
    recovery_key=$(cat recovery.key)
    printf '"@recovery": "%s"\n' "$recovery_key"
    rm recovery.key
fi
printf '%s\n' "$edits" | while read -r id edit; do
    [ -z "$id" ] || sed -i "$edit" "./$id/config.toml"
done
for id in *; do
    /opt/cmkms/bin/cmkms config show --home "./$id" >/dev/null # Fails if a setting is invalid.
    tar -C "$id" -cf ../home.tar .
    archive=$(base64 -w 0 ../home.tar)
    printf '"%s": "%s"\n' "$id" "$archive"
done
