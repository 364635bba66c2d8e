# docker build -t starling -f deploy/docker/Dockerfile .
#
# Workers run only the tasks of clients with the same minor version of Python.
ARG PYTHON_VERSION=3.13

FROM rust:1.100-slim-bookworm AS build
# Snappy, which Zarr's Blosc codec includes, is C++.
RUN apt-get update && apt-get install -y --no-install-recommends g++ gcc libc6-dev make && rm -rf /var/lib/apt/lists/*
WORKDIR /source
COPY . .
RUN --mount=type=cache,target=/usr/local/cargo/registry --mount=type=cache,target=/source/target \
    cargo build --locked --profile dist -p node && install -D target/dist/node /built/node

FROM python:${PYTHON_VERSION}-slim-trixie
# Certificates are for files in stores such as S3. The autoscaler for Kubernetes calls curl.
RUN apt-get update && apt-get install -y --no-install-recommends ca-certificates curl tini && rm -rf /var/lib/apt/lists/*
# Volumes take their owner from these directories.
RUN groupadd --gid 8786 starling \
    && useradd --uid 8786 --gid 8786 --home-dir /var/lib/starling --no-create-home --shell /usr/sbin/nologin starling \
    && install -d -m 750 -o starling -g starling /var/lib/starling /var/lib/starling/data \
        /var/lib/starling/.config /var/lib/starling/.config/starling \
        /var/lib/starling/tickets /var/lib/starling/tickets/worker /var/lib/starling/tickets/client
# Further arguments of `pip install`, such as "xarray s3fs".
ARG EXTRA_PIP_PACKAGES=""
RUN --mount=type=bind,target=/source set -f && sh /source/deploy/docker/install-python-packages $EXTRA_PIP_PACKAGES
COPY --from=build /built/node /usr/lib/starling/node
RUN ln -s /usr/lib/starling/node /usr/bin/starling && ln -s /usr/lib/starling/node /usr/bin/node

USER 8786:8786
WORKDIR /var/lib/starling
EXPOSE 8786
HEALTHCHECK --interval=30s --timeout=20s --start-period=60s CMD ["node", "status", "--join", "127.0.0.1"]
# As process 1, tini reaps the orphans that tasks leave. With -s it does so below the init of an engine, too.
ENTRYPOINT ["tini", "-s", "--", "node"]
CMD ["--role", "scheduler", "--data-dir", "/var/lib/starling/data"]
