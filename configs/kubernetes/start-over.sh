#!/usr/bin/env bash
# Replace all replicas and their volumes with a new, inactive cluster, provided that this directory has every key that they hold.
. "$(dirname "$0")/common.sh"

[ $# -eq 0 ] || fail "Usage: $0"

grep -q 'files:.*priv_validator_key\.json' kustomization.yaml ||
    fail "List priv_validator_key.json in kustomization.yaml. Nothing was deleted."
kubectl apply -k . --dry-run=server >/dev/null
for replica in "${REPLICAS[@]}"; do
    is_running "$replica" cmkms || continue
    keys=$(query "$replica" public-keys)
    while read -r chain key; do
        [ -z "$chain" ] || has_key_file "$key" ||
            fail "$replica may have the last copy or share of the key for $chain, which no key file here contains. Nothing was deleted."
    done <<<"$keys"
done

# This returns only once the old pods are gone.
kube delete statefulset cmkms --cascade=foreground --ignore-not-found
kube delete pvc -l app.kubernetes.io/name=cmkms
# The new replicas have new fingerprints.
sed -E -i.bak 's|(:9430)#[0-9a-f]+|\1|g' config.toml
[ ! -e relay.toml ] || mv relay.toml relay.toml.bak
kubectl apply -k .
