"""Cubed's executor, which makes an asynchronous client."""

import os

import cubed
import cubed.array_api as xp

if __name__ == "__main__":
    spec = cubed.Spec(work_dir=os.getcwd(), allowed_mem="100MB", executor_name="dask")
    total = xp.sum(xp.arange(16, chunks=4, spec=spec) + 1)
    assert total.compute() == 136
