# Pushing a tag such as v0.1.0 or v0.1.0rc1 publishes a release. The logic lives in release/, where the tests can run it.
name: Release
on:
  push: {tags: ["v*"]}
permissions: {}
jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    permissions: {contents: read}
    steps:
      - uses: actions/checkout@v6
        with: {persist-credentials: false}
      - run: release/check.sh "$GITHUB_REF_NAME"

  test:
    needs: check
    permissions: {contents: read}
    uses: ./.github/workflows/ci.yml

  extended:
    needs: test
    permissions: {contents: read}
    uses: ./.github/workflows/extended.yml

  # The jobs above run only a slice of the slow tests, and skip those that need root or a missing tool. This one runs all.
  test-all:
    needs: extended
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    permissions: {contents: read}
    steps:
      - uses: actions/checkout@v6
        with: {fetch-depth: 0, persist-credentials: false}
      - uses: actions/setup-go@v6
        with: {go-version: "1.27", check-latest: true, cache: false}
      # The upgrade tests install the previous release on its own Python.
      - uses: actions/setup-python@v6
        with: {python-version: "3.14"}
      - uses: actions/setup-python@v6
        with: {python-version-file: .python-version}
      - name: Let the installers find both Pythons
        run: sudo ln -s "$(command -v python3.14)" "$(command -v "python$(cat .python-version)")" /usr/local/bin
      - name: Free disk space for the Go builds
        run: sudo rm -rf /usr/local/lib/android /usr/share/dotnet
      - run: sudo -E env "PATH=$PATH" make test-all

  # This job runs third-party build tools, so it cannot sign or publish. It uses no cache, which other runs could have written.
  build:
    needs: test-all
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions: {contents: read}
    steps:
      - uses: actions/checkout@v6
        with: {persist-credentials: false}
      - uses: actions/setup-python@v6
        with: {python-version-file: .python-version}
      - run: make dist
      - uses: actions/upload-artifact@v7
        with: {name: dist, path: dist, if-no-files-found: error}

  image:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions: {contents: read, packages: write, id-token: write, attestations: write}
    outputs:
      reference: ${{ steps.push.outputs.name }}@${{ steps.push.outputs.digest }}
    steps:
      - uses: actions/checkout@v6
        with: {persist-credentials: false}
      - run: buildah login --username "$GITHUB_ACTOR" --password-stdin ghcr.io <<<"$TOKEN"
        env: {TOKEN: "${{ github.token }}"}
      - id: push
        run: release/image.sh "ghcr.io/$GITHUB_REPOSITORY" >>"$GITHUB_OUTPUT"
      - uses: actions/attest-build-provenance@v4
        with:
          subject-name: ${{ steps.push.outputs.name }}
          subject-digest: ${{ steps.push.outputs.digest }}

  publish:
    needs: image
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions: {contents: write, id-token: write, attestations: write}
    steps:
      - uses: actions/checkout@v6
        with: {persist-credentials: false}
      - uses: actions/download-artifact@v8
        with: {name: dist, path: dist}
      - uses: actions/attest-build-provenance@v4
        with: {subject-path: "dist/*"}
      - run: release/publish.sh "$GITHUB_REF_NAME" dist "$IMAGE"
        env:
          GH_TOKEN: ${{ github.token }}
          IMAGE: ${{ needs.image.outputs.reference }}
