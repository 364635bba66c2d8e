apiVersion: v2
# In a registry, it lies beside the image, which is called starling.
name: starling-chart
description: A Starling cluster, which runs Dask programs
type: application
# This is also the image's tag, and equals the version in Cargo.toml.
version: 0.6.0
kubeVersion: ">=1.29.0-0"
