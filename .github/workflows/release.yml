# Builds and tests the wheels, the sdist, the Debian packages and the images of a tag such as v0.1.0. They become
# artifacts of the run: nothing is published.
name: Release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

defaults:
  run:
    shell: bash

env:
  RUSTUP_TOOLCHAIN: "1.95"

jobs:
  version:
    runs-on: ubuntu-24.04
    outputs:
      number: ${{ steps.version.outputs.number }}
    steps:
      - uses: actions/checkout@v5
      - name: Compare the tag with the version
        id: version
        run: |
          number=$(python3 -c 'import sys, tomllib; print(tomllib.load(sys.stdin.buffer)["workspace"]["package"]["version"])' <Cargo.toml)
          if [ "$GITHUB_REF_TYPE" = tag ] && [ "$GITHUB_REF_NAME" != "v$number" ]; then
            echo "::error::the tag is $GITHUB_REF_NAME, but Cargo.toml has the version $number: change one of them"
            exit 1
          fi
          echo "number=$number" >>"$GITHUB_OUTPUT"

  wheel:
    needs: version
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm, macos-15]
    runs-on: ${{ matrix.runner }}
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with:
          python-version: |
            3.10
            3.11
            3.12
            3.13
            3.14
      - run: rustup toolchain install --profile minimal "$RUSTUP_TOOLCHAIN"
      - run: deploy/dist --wheel
      - run: deploy/wheel/test target/wheels/*.whl
      - name: Test on the oldest glibc
        if: runner.os == 'Linux'
        run: |
          docker run --rm --volume "$PWD:/source:ro" --workdir /source rockylinux/rockylinux:8 \
            sh -c 'dnf install -y python3.12 python3.12-pip && python3.12 deploy/wheel/test target/wheels/*.whl 3.12'
      - uses: actions/upload-artifact@v6
        with:
          name: wheel-${{ runner.os }}-${{ runner.arch }}
          path: target/wheels/*.whl
          if-no-files-found: error

  sdist:
    needs: version
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v5
      - run: rustup toolchain install --profile minimal "$RUSTUP_TOOLCHAIN"
      - run: deploy/wheel/installs
      - uses: actions/upload-artifact@v6
        with:
          name: sdist
          path: target/sdist/*.tar.gz
          if-no-files-found: error

  debian:
    needs: version
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    steps:
      - uses: actions/checkout@v5
      - run: sudo apt-get update && sudo apt-get install -y debian-archive-keyring debootstrap python3-venv
      - run: rustup toolchain install --profile minimal "$RUSTUP_TOOLCHAIN"
      - run: cargo install --locked cargo-deb@3.8.0
      - run: deploy/dist && deploy/debian/assets && cargo deb -p node --profile dist --no-build
      - run: sudo deploy/debian/test target/debian/*.deb bookworm
      - uses: actions/upload-artifact@v6
        with:
          name: debian-${{ runner.arch }}
          path: target/debian/*.deb
          if-no-files-found: error

  image:
    needs: version
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    env:
      IMAGE: starling:${{ needs.version.outputs.number }}
      COMPOSE_FILE: deploy/docker/compose.yaml
    steps:
      - uses: actions/checkout@v5
      - run: docker build --tag starling --tag "$IMAGE" --file deploy/docker/Dockerfile .
      - name: Start a scheduler and a worker
        run: docker compose up --no-build --pull never --wait --wait-timeout 300
      - name: Run a Dask program
        run: |
          docker compose run --rm -T client -c \
            'from dask.distributed import Client; import dask.array as da; Client(); assert da.ones(10).sum().compute() == 10'
      - run: docker save --output starling-image.tar "$IMAGE"
      - uses: actions/upload-artifact@v6
        with:
          name: image-${{ runner.arch }}
          path: starling-image.tar
          if-no-files-found: error
