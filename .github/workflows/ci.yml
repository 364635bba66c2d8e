# Runs .ci/run for each pull request, and for main, whose cache the pull requests start from.
name: CI

on:
  pull_request:
  push:
    branches: [main]

permissions:
  contents: read

concurrency:
  group: ci-${{ github.event.pull_request.number || github.sha }}
  cancel-in-progress: true

env:
  RUSTUP_TOOLCHAIN: "1.100"
  STARLING_CACHE: /opt/starling-build

jobs:
  test:
    runs-on: ubuntu-24.04
    # A run without a cache also compiles the dependencies.
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
        with:
          # The base of the change and the previous release are in the history.
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/ci-run
        with:
          # A push has no base, since the previous one may have failed. The records name the last one that has passed.
          base: ${{ github.event.pull_request.base.sha }}
