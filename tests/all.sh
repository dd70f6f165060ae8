#!/usr/bin/env bash
# Install what the tests need, run all of them, and fail if any fails or is skipped. Run it with `make test-all`.
# usage: tests/all.sh PYTHON [PART...]
set -euo pipefail
exec </dev/null

PARTS=(quick slow playbook exclusive campaigns)
PLAYBOOK=tests/deploy/ansible
# These tests need a cluster, so they run separately (tests/chain/README.md#kubernetes).
KUBERNETES=tests/deploy/kubernetes

# Every other test belongs to exactly one of the parts that run pytest.
part() {
    case $1 in
    quick) pytest -m "not (slow or realnode or proof or exclusive)" --ignore $PLAYBOOK -n 4 --dist loadfile ;;
    slow) pytest -m "(slow or realnode or proof) and not exclusive" --ignore $PLAYBOOK --ignore $KUBERNETES -n 4 --dist worksteal ;;
    playbook) pytest -m "not exclusive" $PLAYBOOK ;;
    exclusive) pytest -m exclusive ;;
    campaigns) "$python" -m tests.sim.campaign --seeds 1-20 --seconds 8 && "$python" -m tests.sim.verification ;;
    esac
}

pytest() {
    "$python" -m pytest -p tests.support.fail_on_skip --instafail -o tmp_path_retention_policy=failed --durations=10 "$@"
}

refuse() {
    echo "make test-all: $1" >&2
    exit 1
}

python=$1
shift
[ $# -gt 0 ] || set -- "${PARTS[@]}"

[ "$(id -u)" -eq 0 ] ||
    refuse "root is required to install packages and create namespaces; run: sudo -E env \"PATH=\$PATH\" make test-all"
for name; do
    [[ " ${PARTS[*]} " == *" $name "* ]] || refuse "there is no part named $name; choose from: ${PARTS[*]}"
done
# The distributions' own compilers are too old for the programs that the tests build.
command -v go >/dev/null || refuse "Go is required; see https://go.dev/doc/install"
command -v cargo >/dev/null || refuse "Rust is required; see https://rustup.rs"

export PATH=$PATH:/usr/sbin:/sbin
requirements/system.sh
make venv
"$python" -m tests.support.binaries

# As in CI, the drills fail if the previous release is missing from the history, and Hypothesis draws fixed examples.
export CI=true
# Keep the results out of docs/design/proof, whose figures the documentation quotes.
export CMKMS_TEST_RESULTS=$PWD/build/test-all
mkdir -p "$CMKMS_TEST_RESULTS"
trap 'exit 130' INT TERM

status=0 summary=
for name; do
    printf '\n=== %s\n' "$name"
    begin=$SECONDS result=ok log=$CMKMS_TEST_RESULTS/$name.log
    part "$name" 2>&1 | tee "$log" || result=FAILED status=1
    summary+=$(
        printf '\n%6s s  %-6s  %s\n' $((SECONDS - begin)) $result "$name"
        sed -nE 's/^(FAILED|ERROR|SKIPPED) /          &/p' "$log"
    )
done
printf '\n=== finished in %s s; the logs are in %s%s\n' "$SECONDS" "$CMKMS_TEST_RESULTS" "$summary"
exit $status
