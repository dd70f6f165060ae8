#!/usr/bin/env bash
# Check the image, config.toml and relay.toml in a temporary pod, and apply this directory only if they pass.
#
# A mistake that has been applied breaks every pod that restarts afterward, even days later. The temporary pod is derived from
# the new StatefulSet, so it has the image, secrets and environment that a replica will have. It signs nothing, and mounts a
# replica's home read-only, because a configuration is valid only for a given identity, membership and guard.
#
# Usage: apply.sh [POD], where POD is the replica whose home to use.
. "$(dirname "$0")/common.sh"

remove_check() { kube delete pod,configmap,secret -l app.kubernetes.io/name=cmkms-check >/dev/null; }
relay_config_map() { kube create configmap cmkms-relay --from-file=config.toml=relay.toml --dry-run=client -o yaml; }

# Print a kustomization that reduces site.yaml to the temporary pod, the ConfigMaps and the Secrets.
check_kustomization() {
    local replica=$1 node=$2
    cat <<EOF
resources: [site.yaml]
patches:
  - target: {kind: ConfigMap|Secret}
    patch: |
      - {op: add, path: /metadata/labels, value: {app.kubernetes.io/name: cmkms-check}}
  - target: {kind: StatefulSet, name: cmkms}
    options: {allowKindChange: true}
    patch: |
      - {op: replace, path: /apiVersion, value: v1}
      - {op: replace, path: /kind, value: Pod}
      - {op: add, path: /metadata/labels, value: {app.kubernetes.io/name: cmkms-check}}
      - {op: move, from: /spec/template/spec, path: /spec}
  - target: {labelSelector: app.kubernetes.io/name!=cmkms-check}
    patch: |
      \$patch: delete
      kind: Any
      metadata: {name: any}
  - target: {kind: Pod}
    patch: |
      apiVersion: v1
      kind: Pod
      metadata: {name: cmkms}
      spec:
        nodeName: "$node"
        affinity: null
        restartPolicy: Never
        initContainers:
          - {name: init, \$patch: delete}
          - {name: stopped, \$patch: delete}
        containers:
          - name: cmkms
            command:
              - sh
              - -ec
              - |
                cmkms config check --id $replica
                [ -e /etc/cmkms-relay/config.toml ] || exit 0
                # The relay validates its settings before it saves them, so let it save a copy.
                install -D -m 600 /etc/cmkms-relay/config.toml /dev/shm/relay/config.toml
                cmkms relay --home /dev/shm/relay --log-format plain --save >/dev/null ||
                  { echo "relay.toml is not valid."; exit 1; }
                echo "relay.toml is valid."
            startupProbe: null
            livenessProbe: null
            readinessProbe: null
            volumeMounts:
              - {name: relay-config, mountPath: /etc/cmkms-relay}
              - {name: relay-identity, mountPath: /run/secrets/cmkms-relay}
        volumes:
          - {name: home, persistentVolumeClaim: {claimName: home-$replica, readOnly: true}}
          - {name: relay-config, configMap: {name: cmkms-relay, optional: true}}
          - {name: relay-identity, secret: {secretName: cmkms-relay, defaultMode: 0400, optional: true}}
EOF
}

# Print the temporary pod's output, or why it did not start, and return whether it succeeded.
await_check() {
    local state
    while [ $SECONDS -lt "$TIMEOUT_SECONDS" ]; do
        state=$(kube get pod cmkms-check -o 'jsonpath={.status.phase} {.status.containerStatuses[*].state.waiting.reason}')
        case $state in
        Succeeded*) kube logs cmkms-check; return 0 ;;
        Failed*) kube logs cmkms-check >&2 && return 1; break ;;
        *Err* | *BackOff* | *Invalid*) break ;;
        esac
        sleep 1
    done
    kube describe pod cmkms-check | sed -n '/^Events:/,$p' >&2
    return 1
}

# site.yaml contains the consensus key, so keep it on the disk that already holds the key.
scratch=$(mktemp -d .check.XXXXXX)
trap 'rm -r "$scratch"; remove_check' EXIT

kubectl kustomize . >"$scratch/site.yaml"
if [ -e relay.toml ]; then
    { echo ---; relay_config_map; } >>"$scratch/site.yaml"
fi
kubectl apply -f "$scratch/site.yaml" --dry-run=server >/dev/null

# Prefer a replica that runs, because a broken one may have lost its volume or its Kubernetes node.
replica=${1:-$(running_replica || echo cmkms-0)}
node=$(field "pod/$replica" '{.spec.nodeName}')
check_kustomization "$replica" "$node" >"$scratch/kustomization.yaml"
kubectl kustomize "$scratch" >"$scratch/check.yaml"
# New names keep the copies apart from what is deployed. This takes a second pass, because kustomize does not update the
# references of an object whose kind it has just changed.
printf 'resources: [check.yaml]\nnameSuffix: -check\n' >"$scratch/kustomization.yaml"
remove_check
kubectl create -k "$scratch" >/dev/null
await_check || fail "The check failed, so nothing was applied. Correct the problem above, and run $0 again."
kubectl apply -f "$scratch/site.yaml"
