# Runs the next slice of the drills, slow tests and outages on the default branch. release.yml calls it for a tag.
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
    strategy:
      fail-fast: false
      matrix: {python: ["3.11", "3.14"]}
    steps:
      - uses: actions/checkout@v6
        with: {fetch-depth: 0, persist-credentials: false}
      - uses: actions/setup-python@v6
        with: {python-version: "${{ matrix.python }}"}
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
