# Builds and tests the wheels, the sdist, the conda and Debian packages, the images and the Helm chart. For a tag such
# as v0.3.0, it then publishes the wheels, the sdist, the image and the chart. CONTRIBUTING.md says what to set up.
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
          if ! grep -qx "version: $number" deploy/helm/starling/Chart.yaml; then
            echo "::error::deploy/helm/starling/Chart.yaml does not have the version $number: change it"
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

  conda:
    needs: wheel
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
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
    steps:
      - uses: actions/checkout@v5
      - uses: mamba-org/setup-micromamba@v2
      # Ubuntu lets only root make namespaces.
      - run: sudo env "PATH=$PATH" deploy/check/helm

  # PyPI never accepts a version twice, so nothing is published before everything has passed.
  publish-python:
    if: github.ref_type == 'tag'
    needs: [wheel, sdist, debian, image, conda, chart]
    runs-on: ubuntu-24.04
    environment: release
    permissions:
      id-token: write
    steps:
      - uses: actions/download-artifact@v6
        with:
          pattern: "{wheel-*,sdist}"
          merge-multiple: true
          path: dist
      - uses: pypa/gh-action-pypi-publish@release/v1
        with:
          # A second run completes an upload that has failed halfway.
          skip-existing: true

  publish-image:
    if: github.ref_type == 'tag' && vars.IMAGE_REPOSITORY != ''
    needs: [version, wheel, sdist, debian, image, conda, chart]
    runs-on: ubuntu-24.04
    environment: release
    permissions:
      contents: read
      packages: write
    env:
      REPOSITORY: ${{ vars.IMAGE_REPOSITORY }}
      VERSION: ${{ needs.version.outputs.number }}
    steps:
      - uses: actions/checkout@v5
      - uses: actions/download-artifact@v6
        with:
          pattern: image-*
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
          for folder in images/image-*; do
            tag=$REPOSITORY:$VERSION-${folder##*-}
            docker load --input "$folder/starling-image.tar"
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
