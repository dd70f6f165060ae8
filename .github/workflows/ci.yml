# The gate lives in .ci/run, so that it also runs on other CI systems and on your own machine.
name: CI
on:
  # Tags are left to release.yml, which calls this workflow.
  push: {branches: ["**"]}
  pull_request:
  workflow_call:
permissions: {contents: read}
jobs:
  all:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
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
          key: gate-${{ hashFiles('tests/support/binaries.py') }}
      - run: .ci/run
