# Runs the next slice of the drills, slow tests and outages on the default branch, and the Kubernetes recipe.
# release.yml calls it for a tag.
name: Extended
on:
  schedule: [{cron: "17 */6 * * *"}]
  workflow_dispatch:
  workflow_call:
permissions: {contents: read}
jobs:
  slice:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v6
        with: {fetch-depth: 0, persist-credentials: false}
      - uses: actions/setup-python@v6
        with: {python-version-file: .python-version}
      - uses: actions/setup-go@v6
        with: {go-version: stable, cache: false}
      - uses: actions/cache@v5
        with:
          path: .cache
          # A saved cache never changes, and each run builds only what its slice of the slow tests needs. A key per run lets
          # the cache grow.
          key: tools-${{ hashFiles('tests/support/binaries.py') }}-${{ github.run_id }}
          restore-keys: tools-${{ hashFiles('tests/support/binaries.py') }}-
      # Unlike the number of commits, the run number advances on a quiet branch and skips no slice. A rerun keeps it.
      - run: .ci/extended "$GITHUB_RUN_NUMBER"

  kubernetes:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v6
        with: {fetch-depth: 0, persist-credentials: false}
      - uses: actions/setup-python@v6
        with: {python-version-file: .python-version}
      - uses: actions/setup-go@v6
        with: {go-version: stable, cache: false}
      - name: Build the images
        run: |
          make venv
          docker build --build-arg VERSION="$(release/version.py)" -t localhost/cmkms:test .
          previous=$(.venv/bin/python -c 'from tests.support.releases import PREVIOUS; print(PREVIOUS)')
          git archive "$previous" | docker build -t localhost/cmkms:previous -
          cometbft=$(.venv/bin/python -c 'from tests.support import binaries as b; print(b.binary(b.COMETBFT_0_38))')
          docker build -t localhost/node:test -f - "$(dirname "$cometbft")" <<EOF
          FROM localhost/cmkms:test
          COPY cometbft /usr/local/bin/
          EOF
      - name: Start a cluster
        run: |
          # Each release of kind pins its node image by digest. This one runs Kubernetes 1.34.
          go install sigs.k8s.io/kind@v0.30.0
          kind=$(go env GOPATH)/bin/kind
          "$kind" create cluster --kubeconfig "$RUNNER_TEMP/kubeconfig" --wait 5m --config - <<EOF
          apiVersion: kind.x-k8s.io/v1alpha4
          kind: Cluster
          nodes: [{role: control-plane}, {role: worker}, {role: worker}, {role: worker}]
          EOF
          "$kind" load docker-image localhost/cmkms:test localhost/cmkms:previous localhost/node:test
      - run: .venv/bin/python -m pytest -m "" -p tests.support.fail_on_skip tests/deploy/kubernetes
        env: {CMKMS_TEST_KUBECONFIG: "${{ runner.temp }}/kubeconfig"}
