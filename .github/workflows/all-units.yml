# Runs each unit of CI's queue in a job of its own, without the queue's deadline and whether or not it is due.
name: All units

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
  # release.yml publishes nothing unless this passes.
  workflow_call:

permissions:
  contents: read

env:
  RUSTUP_TOOLCHAIN: "1.100"
  STARLING_CACHE: /opt/starling-build

jobs:
  list:
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    outputs:
      units: ${{ steps.list.outputs.units }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup toolchain install --profile minimal "$RUSTUP_TOOLCHAIN"
      - id: list
        shell: bash
        run: |
          units=$(bash ./test --list-units | jq --raw-input . | jq --slurp --compact-output .)
          echo "units=$units" >>"$GITHUB_OUTPUT"

  unit:
    needs: list
    strategy:
      fail-fast: false
      matrix:
        unit: ${{ fromJSON(needs.list.outputs.units) }}
    name: ${{ matrix.unit }}
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v5
        with:
          # The previous release is in the history.
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/ci-run
        with:
          unit: ${{ matrix.unit }}
