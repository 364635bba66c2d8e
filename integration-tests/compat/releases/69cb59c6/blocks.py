"""Publishes arrays whose tasks are programs of fast blocks. A restarted cluster runs the stored programs again."""

import sys

import dask
import dask.array as da
import numpy as np
from starling import Client


def results(grid):
    return {
        "means": (grid * 2 + 1).mean(axis=0),
        "deviations": np.sqrt(grid[1:, ::2]).std(axis=1),
        "maxima": np.where(grid > 100, grid, -grid).astype("float32").max(axis=0),
    }


def write(client):
    grid = da.arange(800.0, chunks=400)[:, None] + da.arange(1000.0, chunks=1000)
    with dask.config.set({"starling.native-min-size": 0}):
        client.publish_dataset(**{name: array.persist() for name, array in results(grid).items()})


def check(client):
    for name, expected in results(np.arange(800.0)[:, None] + np.arange(1000.0)).items():
        np.testing.assert_allclose(client.get_dataset(name).compute(), expected, rtol=1e-12)


if __name__ == "__main__":
    with Client(sys.argv[2]) as connected:
        connected.wait_for_workers(1, timeout=60)
        {"write": write, "check": check}[sys.argv[1]](connected)
