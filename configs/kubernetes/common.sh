# shellcheck shell=bash
# What the scripts in this directory share. Each of them sources this file.
set -euo pipefail
cd "$(dirname "$0")"
umask 077
# Ignore kubectl's preferences. If they make `kubectl delete` ask for confirmation, it can succeed without deleting anything.
export KUBERC=off KUBECTL_KUBERC=false

REPLICAS=(cmkms-0 cmkms-1 cmkms-2)
TIMEOUT_SECONDS=${TIMEOUT_SECONDS:-300}

kube() { kubectl -n validators "$@"; }
field() { kube get "$1" -o "jsonpath=$2"; }
in_replica() { kube exec "$1" -c cmkms -- "${@:2}"; }
in_stopped_replica() { kube exec "$1" -c stopped -- "${@:2}"; }
replica_image() { field statefulset/cmkms '{.spec.template.spec.containers[0].image}'; }

fail() {
    echo "$*" >&2
    exit 1
}

# wait_until WHAT COMMAND...: repeat a command until it succeeds, and show its output if it is slow to.
wait_until() {
    local what=$1 began=$SECONDS explained='' reason
    echo "Waiting until $what."
    until reason=$("${@:2}" 2>&1); do
        ((SECONDS - began < TIMEOUT_SECONDS)) || fail "Gave up waiting until $what: $reason"
        if ((SECONDS - began >= 20)) && [ -z "$explained" ]; then
            echo "Still waiting: $reason"
            explained=yes
        fi
        sleep 1
    done
}

# ---------------------------------------------------------------------------------------------------------------------- pods

# is_tolerated TOLERATIONS KEY VALUE EFFECT: succeed if a line of TOLERATIONS, each `KEY,OPERATOR,VALUE,EFFECT`, matches a taint.
is_tolerated() {
    local key operator value effect
    while IFS=, read -r key operator value effect; do
        [[ -z $effect || $effect == "$4" ]] || continue
        if [ "$operator" = Exists ]; then
            [[ -z $key || $key == "$2" ]] && return
        else
            [[ $key == "$2" && $value == "$3" ]] && return
        fi
    done <<<"$1"
    return 1
}

# require_schedulable POD: exit unless the pod's machine would accept it again. A local volume keeps it from going elsewhere.
require_schedulable() {
    local machine is_cordoned taints tolerations key value effect
    machine=$(kube get pod "$1" --ignore-not-found -o 'jsonpath={.spec.nodeName}')
    [ -n "$machine" ] || return 0
    is_cordoned=$(field "node/$machine" '{.spec.unschedulable}')
    [ "$is_cordoned" != true ] || fail "$1 could not be scheduled again, so it was not deleted. Run: kubectl uncordon $machine"
    # A machine that is not ready, or is short of disk space or memory, has a taint too.
    taints=$(field "node/$machine" '{range .spec.taints[*]}{.key},{.value},{.effect}{"\n"}{end}')
    tolerations=$(field "pod/$1" '{range .spec.tolerations[*]}{.key},{.operator},{.value},{.effect}{"\n"}{end}')
    while IFS=, read -r key value effect; do
        [[ $effect == NoSchedule || $effect == NoExecute ]] || continue
        is_tolerated "$tolerations" "$key" "$value" "$effect" ||
            fail "$1 could not be scheduled again, so it was not deleted. Its machine, $machine, has the taint $key:$effect."
    done <<<"$taints"
}

# is_running POD CONTAINER: succeed if a container responds within ten seconds, which it does not if its machine is lost.
# kubectl's own --request-timeout would make it ignore the in-cluster configuration.
is_running() { read -r -t 10 _ < <(exec 2>/dev/null && kube exec "$1" -c "$2" -- true && echo); }

# ------------------------------------------------------------------------------------------------------------------ replicas

# query POD QUESTION [ARGUMENT...]: print a replica's answer to one of the questions in questions.py.
query() { kube exec -i "$1" -c cmkms -- python3 - "${@:2}" <questions.py; }

# ask "POD..." QUESTION [ARGUMENT...]: succeed if each of these replicas says yes, or else print why not.
ask() {
    local pod answer
    for pod in $1; do
        answer=$(query "$pod" "${@:2}" 2>&1) || true
        if [ "${answer##*$'\n'}" != yes ]; then
            echo "$pod reports: $answer"
            return 1
        fi
    done
}

# wait_for_replicas [CHAIN...]: wait until any one replica may be stopped, as far as all other chains are concerned.
# All three are asked, because those that have yet to restart notice if a restarted one has lost a chain.
wait_for_replicas() {
    wait_until "the cluster can do without any one replica" ask "${REPLICAS[*]}" may-restart "$@"
}

# peer_entry POD [CONTAINER]: print a replica's `ID=HOST:PORT#FINGERPRINT`.
peer_entry() { kube exec "$1" -c "${2:-cmkms}" -- cmkms identity show --json | grep -oE "$1=[^\"]+"; }

running_replica() {
    local pod
    for pod in "${REPLICAS[@]}"; do
        if is_running "$pod" cmkms; then
            echo "$pod"
            return
        fi
    done
    return 1
}

# has_key_file PUBLIC_KEY: succeed if a key file in this directory is for this key, which is in base64.
has_key_file() { grep -qsF -- "$1" ./*.json; }

# Set `replica` to the named replica, and `others` to the other two.
select_replica() {
    local pod
    replica=$1
    others=()
    for pod in "${REPLICAS[@]}"; do
        [ "$pod" = "$replica" ] || others+=("$pod")
    done
    [ ${#others[@]} -eq 2 ] || fail "$replica is not a replica. Name one of: ${REPLICAS[*]}"
}

# Recreate the selected replica's pod so that it waits in the container `stopped`. It is started again when the script exits.
stop_replica() {
    wait_until "the cluster can do without $replica" ask "${others[*]}" can-do-without "$replica"
    require_schedulable "$replica"
    # The ConfigMap is also a lock, so that two scripts cannot stop two replicas. One that was killed has left it behind.
    [ "$(kube get configmap cmkms-stopped --ignore-not-found -o 'jsonpath={.data.replica}')" = "$replica" ] ||
        kube create configmap cmkms-stopped --from-literal="replica=$replica" >/dev/null ||
        fail "Only one replica can be stopped at a time. The ConfigMap cmkms-stopped names the one that is."
    trap start_replica EXIT
    kube delete pod "$replica" --ignore-not-found
    wait_until "$replica's home is available" in_stopped_replica "$replica" true
}

start_replica() {
    trap - EXIT
    kube delete configmap cmkms-stopped --ignore-not-found >/dev/null
    kube delete pod "$replica" --ignore-not-found
}

# in_each "POD..." COMMAND...: run a command in these replicas concurrently, because each may wait for the others' approval.
in_each() {
    local pod job jobs='' status=0
    for pod in $1; do
        in_replica "$pod" "${@:2}" 2>&1 | sed "s/^/$pod: /" &
        jobs+=" $!"
    done
    for job in $jobs; do
        wait "$job" || status=1
    done
    return $status
}

# --------------------------------------------------------------------------------------------------------------------- nodes

# The scripts know a node by the name of its Service, as config.toml does. These are the nodes that can have relays.
NODES=(validator validator-2)

relay_secret() { [ "$1" = "${NODES[0]}" ] && echo cmkms-relay || echo cmkms-relay-2; }

# Print the pods behind a node's Service, or nothing if there is no such Service.
pods_of() {
    local selector
    # shellcheck disable=SC2016 # These are the template's variables.
    selector=$(kube get service "$1" --ignore-not-found -o 'go-template={{range $k, $v := .spec.selector}}{{$k}}={{$v}},{{end}}') ||
        return 1
    [ -z "$selector" ] || kube get pod -l "${selector%,}" -o name
}

# Set `node` to the named node, on any chain, and `pod` and `workload` to its pod and StatefulSet.
select_node() {
    node=$1
    pod=$(pods_of "$node")
    [ "$(wc -w <<<"$pod")" -eq 1 ] || fail "The Service $node must exist and select exactly one pod, but it selects: ${pod:-none}"
    workload=$(field "$pod" '{.metadata.ownerReferences[?(@.kind=="StatefulSet")].name}')
    [ -n "$workload" ] || fail "$pod does not belong to a StatefulSet."
    workload=statefulset/$workload
    [ "$(field "$workload" '{.spec.replicas}')" -eq 1 ] ||
        fail "$workload must have exactly one pod, or their relays would share an identity. Give each node its own StatefulSet."
}

# Have the server check the pod that the selected node's StatefulSet would create after a patch. Checking only the StatefulSet
# would not do, because the Pod Security Standards, quotas and most admission policies reject nothing but pods.
validate_pod() {
    local pod_metadata='{"name": "cmkms-validation", "labels": %s, "annotations": %s}'
    local template labels annotations spec claim volumes=''
    template=$(kube patch "$workload" --patch "$1" --dry-run=server -o \
        'jsonpath={.spec.template.metadata.labels}{"\n"}{.spec.template.metadata.annotations}{"\n"}{.spec.template.spec}') || return 1
    { read -r labels && read -r annotations && read -r spec; } <<<"$template"
    for claim in $(field "$workload" '{.spec.volumeClaimTemplates[*].metadata.name}'); do
        volumes+="{name: $claim, persistentVolumeClaim: {claimName: $claim-${pod#pod/}}}, "
    done
    printf '{"apiVersion": "v1", "kind": "Pod", "metadata": '"$pod_metadata"', "spec": %s}' "$labels" "${annotations:-null}" "$spec" |
        kubectl patch --local -f - --patch "spec: {volumes: [$volumes]}" -o json |
        kube create -f - --dry-run=server >/dev/null
}

# Restart the selected node's pod, after applying a patch to its StatefulSet. Sets `asked` to a replica that is running.
restart_node() {
    local patch=$1 revision
    validate_pod "$patch" || fail "Kubernetes would refuse to recreate $pod, so nothing was changed."
    asked=$(running_replica) || fail "No replica is running, and the node cannot start without one. Nothing was changed."
    wait_until "$node may be stopped" ask "$asked" node-may-stop "$node"
    require_schedulable "${pod#pod/}"
    revision=$(field "$pod" '{.metadata.labels.controller-revision-hash}')
    kube patch "$workload" --patch "$patch"
    # With RollingUpdate, the patch may have replaced the pod already, and the new one has another revision.
    kube delete pod -l "statefulset.kubernetes.io/pod-name=${pod#pod/},controller-revision-hash=$revision"
}
