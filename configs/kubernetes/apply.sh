#!/usr/bin/env bash
# Check the image, config.toml and relay.toml in a temporary pod, and apply this directory only if they pass.
#
# A mistake that has been applied breaks every pod that restarts afterward, even days later. The temporary pod is derived from
# the new StatefulSet, so it has the image, secrets and environment that a replica will have. It signs nothing. A
# configuration is valid only for a given identity, membership and guard, so the pod gets a copy of a replica's home, in memory
# on that replica's machine. It cannot mount the original, because some drivers give a volume to only one pod.
#
# Usage: apply.sh [POD], where POD is the replica whose home to use.
. "$(dirname "$0")/common.sh"

remove_check() { kube delete pod,configmap,secret -l app.kubernetes.io/name=cmkms-check >/dev/null; }
relay_config_map() { kube create configmap cmkms-relay --from-file=config.toml=relay.toml --dry-run=client -o yaml; }

# Print a kustomization that reduces site.yaml to the temporary pod, the ConfigMaps and the Secrets.
check_kustomization() {
    local node=$1 check=$2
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
        activeDeadlineSeconds: $TIMEOUT_SECONDS
        initContainers:
          - {name: init, command: [mkdir, -m, "700", /volume/home], args: null}
          - {name: stopped, \$patch: delete}
        containers:
          - name: cmkms
            command:
              - sh
              - -ec
              - |
                $check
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
              - {name: home, mountPath: /var/lib/cmkms, subPath: home}
              - {name: relay-config, mountPath: /etc/cmkms-relay}
              - {name: relay-identity, mountPath: /run/secrets/cmkms-relay}
        volumes:
          - {name: home, emptyDir: {medium: Memory}}
          - {name: relay-config, configMap: {name: cmkms-relay, optional: true}}
          - {name: relay-identity, secret: {secretName: cmkms-relay, defaultMode: 0400, optional: true}}
EOF
}

# Give the temporary pod a copy of the replica's home, which only that pod can decrypt.
copy_home() {
    local program recipient
    program=$(<copy_home.py)
    recipient=$(kube exec cmkms-check -c cmkms -- python3 -c "$program" prepare)
    kube exec "$replica" -c "$container" -- python3 -c "$program" send "$recipient" |
        kube exec -i cmkms-check -c cmkms -- python3 -c "$program" receive
}

# The copy of the home is in memory, which is no reason for a warning.
check_output() { kube logs cmkms-check -c cmkms | sed '/^Warning: .*allow-unsafe-disk/d'; }

# Exit unless the temporary pod succeeds, after printing its output or why it did not start.
await_check() {
    local state needs_home=$container began=$SECONDS
    while ((SECONDS - began < TIMEOUT_SECONDS)); do
        state=$(field pod/cmkms-check '{.status.phase} {..state.waiting.reason}')
        case $state in
        Succeeded*) check_output; return ;;
        Failed* | *Err* | *BackOff* | *Invalid*) break ;;
        Running*) [ -z "$needs_home" ] || copy_home; needs_home='' ;;
        esac
        sleep 1
    done
    if [[ $state != Failed* ]] || ! check_output >&2; then
        kube describe pod cmkms-check | sed -n '/^Events:/,$p' >&2
    fi
    fail "The check failed, so nothing was applied. Correct the problem above, and run $0 again."
}

# Print each disruption budget's name, and the requirements of its selector in kubectl's syntax, each after a comma.
list_budgets() {
    # shellcheck disable=SC2016 # These are the template's variables.
    kube get poddisruptionbudget -o go-template='
        {{- range .items}}{{.metadata.name}} {{with .spec.selector}}
            {{- range $key, $value := .matchLabels}},{{$key}}={{$value}}{{end}}
            {{- range .matchExpressions}},{{if eq .operator "DoesNotExist"}}!{{end}}{{.key}}
                {{- if eq .operator "In"}} in{{else if eq .operator "NotIn"}} notin{{end}}
                {{- with .values}} ({{range $n, $value := .}}{{if $n}},{{end}}{{$value}}{{end}}){{end}}
            {{- end}}
        {{- end}}{{"\n"}}{{end}}'
}

# check_budget BUDGET POD...: Kubernetes never evicts a pod that two disruption budgets select, so refuse to add a second one.
check_budget() {
    local own=$1 budgets name selector selected pod problem
    budgets=$(list_budgets)
    while read -r name selector; do
        [[ -n $name && $name != cmkms && $name != cmkms-nodes ]] || continue
        selected=$(kube get pod -l "${selector#,}" -o 'jsonpath={.items[*].metadata.name}')
        for pod in "${@:2}"; do
            [[ " $selected " == *" $pod "* ]] || continue
            problem="The disruption budgets $name and $own both select $pod, which blocks every drain. Take $pod out of $name."
            # A problem that exists already must not hold up an urgent change.
            grep -q "^$own " <<<"$budgets" || fail "$problem Nothing was applied."
            echo "Warning: $problem" >&2
        done
    done <<<"$budgets"
}

# site.yaml contains the consensus key, so keep it on the disk that already holds the key.
scratch=$(mktemp -d .check.XXXXXX)
trap 'rm -r "$scratch"; remove_check' EXIT

kubectl kustomize . >"$scratch/site.yaml"
if [ -e relay.toml ]; then
    { echo ---; relay_config_map; } >>"$scratch/site.yaml"
fi
kubectl apply -f "$scratch/site.yaml" --dry-run=server >/dev/null

check_budget cmkms "${REPLICAS[@]}"
node_pods=$(kubectl create -f "$scratch/site.yaml" --dry-run=client -o go-template='
    {{- if eq .metadata.name "cmkms-nodes"}}{{range .spec.selector.matchExpressions}}{{range .values}}{{.}} {{end}}{{end}}{{end}}')
# shellcheck disable=SC2086 # These are several names.
check_budget cmkms-nodes $node_pods

# Prefer a replica that runs, because a broken one may have lost its volume or its Kubernetes node.
replica=${1:-$(running_replica || true)}
if [ -n "$replica" ]; then
    container=cmkms
    is_running "$replica" cmkms || container=stopped
    is_running "$replica" "$container" || fail "$replica is not running, so its home cannot be checked. Nothing was applied."
    node=$(field "pod/$replica" '{.spec.nodeName}')
    check="until [ -e /dev/shm/home-copied ]; do sleep 0.2; done; cmkms config check --id $replica --allow-unsafe-disk"
else
    echo "No replica is running, so the settings are checked without a home."
    container='' node='' check='cmkms config show --id cmkms-0 >/dev/null'
fi
check_kustomization "$node" "$check" >"$scratch/kustomization.yaml"
kubectl kustomize "$scratch" >"$scratch/check.yaml"
# New names keep the copies apart from what is deployed. This takes a second pass, because kustomize does not update the
# references of an object whose kind it has just changed.
printf 'resources: [check.yaml]\nnameSuffix: -check\n' >"$scratch/kustomization.yaml"
remove_check
kubectl create -k "$scratch" >/dev/null
await_check
kubectl apply -f "$scratch/site.yaml"
