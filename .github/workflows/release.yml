# Builds and tests the wheels, the sdist, the conda and Debian packages, the images and the Helm chart. For a tag such
# as v0.6.0, it then publishes the wheels, the sdist, the image and the chart. docs/internals/releasing.md has the set-up.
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
  RUSTUP_TOOLCHAIN: "1.100"

jobs:
  version:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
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
          if ! grep -qx "version: $number" deploy/helm/starling/Chart.yaml; then
            echo "::error::deploy/helm/starling/Chart.yaml does not have the version $number: change it"
            exit 1
          fi
          echo "number=$number" >>"$GITHUB_OUTPUT"

  all-units:
    needs: version
    uses: ./.github/workflows/all-units.yml

  wheel:
    needs: version
    runs-on: ubuntu-24.04
    timeout-minutes: 330
    steps: &wheel-steps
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
      - name: Build, and on Linux test on the oldest glibc
        id: build
        continue-on-error: ${{ runner.os == 'Linux' }}
        timeout-minutes: 150
        run: |
          deploy/dist --wheel
          [ "$RUNNER_OS" != Linux ] || docker run --rm --volume "$PWD:/source:ro" --workdir /source rockylinux/rockylinux:8 \
            sh -c 'dnf install -y python3.12 python3.12-pip && python3.12 deploy/wheel/test target/wheels/*.whl 3.12'
      - name: Build for this runner's glibc instead
        if: steps.build.outcome != 'success'
        run: |
          echo "::warning::the wheel for glibc 2.28 has failed, so this one needs the runner's glibc"
          rm -rf target
          WITHOUT_ZIG=1 deploy/dist --wheel
      - run: deploy/wheel/test target/wheels/*.whl
      - uses: actions/upload-artifact@v6
        with:
          name: wheel-${{ runner.os }}-${{ runner.arch }}
          path: target/wheels/*.whl
          if-no-files-found: error

  other-wheels:
    needs: version
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04-arm, macos-15]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 330
    steps: *wheel-steps

  sdist:
    needs: version
    runs-on: ubuntu-24.04
    timeout-minutes: 60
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
    timeout-minutes: 180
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
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    env: &image-variables
      IMAGE: starling:${{ needs.version.outputs.number }}
      COMPOSE_FILE: deploy/docker/compose.yaml
    steps: &image-steps
      - uses: actions/checkout@v5
      - run: docker build --tag starling --tag "$IMAGE" --file deploy/docker/Dockerfile .
      - name: Start a scheduler and a worker
        run: docker compose up --no-build --pull never --wait --wait-timeout 300
      - name: Run a Dask program
        run: |
          docker compose run --rm -T client -c \
            'from dask.distributed import Client; import dask.array as da; Client(); assert da.ones(10).sum().compute() == 10'
      - run: docker save --output "starling-image-$RUNNER_ARCH.tar" "$IMAGE"
      - uses: actions/upload-artifact@v6
        with:
          name: image-${{ runner.arch }}
          path: starling-image-*.tar
          if-no-files-found: error

  arm-image:
    needs: version
    runs-on: ubuntu-24.04-arm
    timeout-minutes: 180
    env: *image-variables
    steps: *image-steps

  conda:
    needs: [wheel, other-wheels]
    if: ${{ !cancelled() && needs.wheel.result == 'success' }}
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
      - uses: mamba-org/setup-micromamba@v2
      - uses: actions/download-artifact@v6
        with:
          name: wheel-${{ runner.os }}-${{ runner.arch }}
          path: target/wheels
      - run: deploy/conda/build target/wheels/*.whl
      - uses: actions/upload-artifact@v6
        with:
          name: conda-${{ runner.arch }}
          path: target/conda/channel/linux-*/*.conda
          if-no-files-found: error

  chart:
    needs: version
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
      - uses: mamba-org/setup-micromamba@v2
      # Ubuntu lets only root make namespaces.
      - run: sudo env "PATH=$PATH" deploy/check/helm

  # PyPI never accepts a version twice, so a job uploads its artifact only after its tests. Linux on x86-64 waits for
  # no other platform.
  publish-python:
    if: github.ref_type == 'tag'
    needs: [all-units, wheel, sdist]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    environment: release
    permissions:
      id-token: write
    steps: &publish-python-steps
      - uses: actions/download-artifact@v6
        with:
          # PyPI's refusal of another platform's wheel would end the upload.
          pattern: ${{ github.job == 'publish-python' && '{wheel-Linux-X64,sdist}' || 'wheel-*' }}
          merge-multiple: true
          path: dist
      - uses: pypa/gh-action-pypi-publish@release/v1
        with:
          # A second run completes an upload that has failed halfway.
          skip-existing: true

  publish-other-wheels:
    if: ${{ !cancelled() && needs.publish-python.result == 'success' }}
    needs: [publish-python, other-wheels]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    environment: release
    permissions:
      id-token: write
    steps: *publish-python-steps

  publish-image:
    if: github.ref_type == 'tag' && vars.IMAGE_REPOSITORY != ''
    needs: [version, all-units, wheel, sdist, image, chart]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    environment: release
    permissions:
      contents: read
      packages: write
    env: &publish-image-variables
      REPOSITORY: ${{ vars.IMAGE_REPOSITORY }}
      VERSION: ${{ needs.version.outputs.number }}
    steps: &publish-image-steps
      - uses: actions/checkout@v5
      - uses: actions/download-artifact@v6
        with:
          pattern: image-*
          merge-multiple: true
          path: images
      - name: Log in
        env:
          REGISTRY_USER: ${{ vars.REGISTRY_USER || github.actor }}
          # The run's own token goes to no registry but GitHub's.
          PASSWORD: ${{ secrets.REGISTRY_PASSWORD || (startsWith(vars.IMAGE_REPOSITORY, 'ghcr.io/') && github.token) || '' }}
        run: |
          if [ -z "$PASSWORD" ]; then
            echo "::error::the registry of $REPOSITORY needs the variable REGISTRY_USER and the secret REGISTRY_PASSWORD"
            exit 1
          fi
          docker login "${REPOSITORY%%/*}" --username "$REGISTRY_USER" --password-stdin <<<"$PASSWORD"
          helm registry login "${REPOSITORY%%/*}" --username "$REGISTRY_USER" --password-stdin <<<"$PASSWORD"
      - name: Push the tested images under one tag
        run: |
          tags=()
          for archive in images/*.tar; do
            tag=$REPOSITORY:$VERSION-$(basename "${archive##*-}" .tar)
            docker load --input "$archive"
            docker tag "starling:$VERSION" "$tag"
            docker push "$tag"
            tags+=("$tag")
          done
          docker buildx imagetools create --tag "$REPOSITORY:$VERSION" "${tags[@]}"
      - name: Push the chart, with that image as its default
        run: |
          yq --inplace '.image.repository = strenv(REPOSITORY)' deploy/helm/starling/values.yaml
          helm package deploy/helm/starling
          helm push "starling-chart-$VERSION.tgz" "oci://${REPOSITORY%/*}"

  publish-arm-image:
    needs: [version, publish-image, arm-image]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    environment: release
    permissions:
      contents: read
      packages: write
    env: *publish-image-variables
    steps: *publish-image-steps
