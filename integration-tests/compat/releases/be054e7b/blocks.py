"""Publishes arrays whose tasks are `run_batch` and `run_branches`. A restarted cluster runs the stored tasks again."""

import sys

import dask
import dask.array as da
import numpy as np
from starling import Client

VALUES = np.arange(2400.0).reshape(600, 4)


def shift(block):
    return np.roll(block, 1, axis=1)


def small_blocks():
    return (da.from_array(VALUES, chunks=(1, 4)) * 2 + 1).sum(axis=0)


def large_blocks():
    doubled = da.arange(800_000.0, chunks=200_000).reshape(800, 1000) * 2
    return (doubled.map_blocks(shift, dtype=float) - doubled).max(axis=1)


def write(client):
    client.publish_dataset(batches=small_blocks().persist())
    with dask.config.set({"starling.native-min-size": 0}):
        client.publish_dataset(branches=large_blocks().persist(optimize_graph=False))


def check(client):
    np.testing.assert_array_equal(client.get_dataset("batches").compute(), (VALUES * 2 + 1).sum(axis=0))
    doubled = np.arange(800_000.0).reshape(800, 1000) * 2
    np.testing.assert_array_equal(client.get_dataset("branches").compute(), (shift(doubled) - doubled).max(axis=1))


if __name__ == "__main__":
    with Client(sys.argv[2]) as connected:
        connected.wait_for_workers(1, timeout=60)
        {"write": write, "check": check}[sys.argv[1]](connected)
