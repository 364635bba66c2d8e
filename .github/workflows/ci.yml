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
  RUSTUP_TOOLCHAIN: "1.95"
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
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: rustup toolchain install --profile minimal --component clippy,rustfmt "$RUSTUP_TOOLCHAIN"
      - uses: taiki-e/install-action@v2
        with:
          tool: cargo-nextest
      - name: Make room for the builds, and let the tests create namespaces
        run: |
          sudo rm -rf /usr/local/lib/android /usr/share/dotnet /usr/local/.ghcup
          sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
          sudo install -d -o "$USER" "$STARLING_CACHE"
      - uses: actions/cache@v4
        with:
          path: ${{ env.STARLING_CACHE }}/entries
          key: build-${{ env.RUSTUP_TOOLCHAIN }}-${{ hashFiles('Cargo.lock', 'Cargo.toml', '.ci/pins/*', '.ci/venv') }}
          restore-keys: build-${{ env.RUSTUP_TOOLCHAIN }}-
      # Some tests need root. In their user namespaces, even root cannot enter the home folder of another user.
      - name: Test
        env:
          # A push has no base, since the previous one may have failed.
          STARLING_CI_BASE: ${{ github.event.pull_request.base.sha }}
        run: |
          sudo cp -R . /opt/starling
          sudo chown -R root: "$STARLING_CACHE"
          chmod o+rx "$HOME"
          sudo --set-home --preserve-env=RUSTUP_TOOLCHAIN,STARLING_CACHE,STARLING_CI_BASE \
            env "PATH=$PATH" "RUSTUP_HOME=$HOME/.rustup" /opt/starling/.ci/run
          sudo chown -R "$USER" "$STARLING_CACHE"
      - uses: actions/upload-artifact@v6
        if: ${{ !cancelled() }}
        with:
          name: logs
          path: /opt/starling/target/logs
