# All checks live in .ci/run, so that they also run on other CI systems and on your own machine.
name: CI
on: [push, pull_request]
permissions: {contents: read}
jobs:
  all:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix: {python: ["3.11", "3.14"]}
    steps:
      - uses: actions/checkout@v4
        with: {fetch-depth: 0, persist-credentials: false}
      - uses: actions/setup-python@v5
        with: {python-version: "${{ matrix.python }}"}
      - uses: actions/setup-go@v5
        with: {go-version: stable, cache: false}
      - uses: actions/cache@v4
        with: {path: .cache, key: "nodes-${{ hashFiles('tests/realnode/binaries.py') }}"}
      - run: .ci/run
