# shellcheck shell=bash
# The step runner for .ci/run and .ci/extended, which source it from the repository's root. They first set STEP_LIMIT,
# the number of seconds after which a step is considered hung.
#
# Sourcing it builds a clean environment from the lock files, in a temporary directory. The programs that the tests build,
# such as CometBFT, stay in .cache between runs. All steps run even if one fails, and `report` returns 1 if any did.
set -uo pipefail
exec </dev/null

export CI=${CI:-true} NO_COLOR=1 PIP_DISABLE_PIP_VERSION_CHECK=1
TAIL=60 # lines of a failed step to repeat in the summary

work=$(mktemp -d "${TMPDIR:-/tmp}/cmkms-ci.XXXXXX") || exit 1
trap 'wait; rm -rf "$work"' EXIT
trap 'exit 130' INT TERM
export VENV=$work/venv
# Keep pytest's cache out of the tree, where it would affect later steps.
export PYTEST_ARGS="-p no:cacheprovider --durations=10"

steps=()
background_steps=()

# step NAME COMMAND...: run a command and show its output. pytest's "no tests ran" (exit code 5) counts as a failure.
step() {
    steps+=("$1")
    record "$@" 2>&1 | tee "$work/$1.log"
}

# background_step NAME COMMAND...: run a command beside the next steps, on the CPU time that they leave unused. It may
# stall for minutes, so this is not for tests. `report` shows its output.
background_step() {
    steps+=("$1")
    background_steps+=("$1")
    record "$1" nice -n 19 "${@:2}" >"$work/$1.log" 2>&1 &
}

# record NAME COMMAND...: run a command, and store its exit code and duration. A subshell can pass them on only in a file.
record() {
    local name=$1 begin=$SECONDS status
    shift
    printf '\n=== %s\n=== $%s\n' "$name" "$(printf ' %q' "$@")"
    timeout --kill-after=30 "$STEP_LIMIT" "$@"
    status=$?
    echo "$status $((SECONDS - begin))" >"$work/$name.result"
    return "$status"
}

report() {
    local name status seconds result failed=0 summary=
    wait
    for name in "${background_steps[@]}"; do
        cat "$work/$name.log"
    done
    for name in "${steps[@]}"; do
        read -r status seconds <"$work/$name.result" || status=unknown
        result=ok
        if [ "$status" != 0 ]; then
            failed=1
            result=FAILED
            printf '\n=== FAILED: %s (exit %s), last %s lines\n' "$name" "$status" "$TAIL"
            tail -n "$TAIL" "$work/$name.log"
        fi
        summary+=$(printf '\n%6s s  %-6s  %s' "${seconds:-?}" "$result" "$name")
    done
    printf '\n=== all steps, %s s%s\n' "$SECONDS" "$summary"
    return "$failed"
}

step "environment from the lock" make venv || {
    report
    exit 1
}
