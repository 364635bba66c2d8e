"""Workloads of dask.array and xarray."""

from __future__ import annotations

from collections.abc import Callable

import dask.array as da
import numpy as np
import scipy.ndimage
import xarray as xr

# xarray would import these during a measurement.
import flox.xarray  # noqa: F401  # isort: skip
import zarr  # noqa: F401  # isort: skip

from . import Context


def warm_up(context: Context) -> None:
    """A tiny computation that triggers a system's lazy imports for arrays."""
    da.arange(8, chunks=1).sum().compute()


def sum_blocks(matrix: da.Array) -> np.ndarray:
    """The sum of each block, so that every element is computed and little goes to the client."""
    return matrix.map_blocks(np.sum, keepdims=True, chunks=(1, 1), dtype=float).compute()


def quadratic_mean(context: Context) -> np.ndarray:
    """The time means of the products of two fields of 1.4 GB."""
    random = da.random.default_rng(1)
    shape = (10 * context.scale(120), 300, 480)
    wind = xr.Dataset({name: (("time", "y", "x"), random.random(shape, chunks=(10, -1, -1))) for name in "uv"})
    stress = xr.Dataset({"uu": wind.u**2, "uv": wind.u * wind.v, "vv": wind.v**2})
    return stress.mean("time").compute().to_dataarray().values


def anom_mean(context: Context, days: int = 60) -> np.ndarray:
    """The mean deviation of 1.3 GB from its daily cycle. Every block is needed before and after a reduction."""
    hours = np.tile([0, 6, 12, 18], context.scale(days))
    values = da.random.default_rng(2).random((len(hours), 655_360), chunks=(1, -1))
    record = xr.DataArray(values, dims=("time", "cell"), coords={"hour": ("time", hours)})
    with xr.set_options(use_flox=False):
        cycle = record.groupby("hour").mean()
        return np.abs(record.groupby("hour") - cycle).mean("time").values


def large_anom_mean(context: Context) -> np.ndarray:
    """The same with 2.6 GB."""
    return anom_mean(context, days=126)


def double_diff(context: Context) -> np.ndarray:
    """The difference of two matrices of 1.35 GB whose blocks are offset by one element."""
    random = da.random.default_rng(3)
    shape = (1000 * context.scale(13, dimensions=2),) * 2
    return sum_blocks(random.random(shape, chunks=1000)[1:, 1:] - random.random(shape, chunks=1000)[:-1, :-1])


def basic_sum(context: Context) -> np.ndarray:
    """The sums of the rows of 6.3 GB. Each partial sum is as large as a block."""
    rows = 20 * 2**17
    return da.ones((rows, context.scale(300)), chunks=(rows, 1)).sum(axis=1).compute()


def dot(context: Context) -> np.ndarray:
    """A Gram matrix of 4 by 4 blocks."""
    side = context.scale(4800, minimum=4, dimensions=3)
    matrix = da.random.default_rng(4).random((side, side), chunks=-(-side // 4))
    return (matrix @ matrix.T).sum().compute()


def map_overlap(context: Context) -> np.ndarray:
    """A box filter over an image of 1.15 GB."""
    image = da.random.default_rng(5).random((1000 * context.scale(12, dimensions=2),) * 2, chunks=1000)
    return sum_blocks(image.map_overlap(scipy.ndimage.uniform_filter, size=5, depth=2, boundary="reflect", dtype=float))


def columns_to_rows(context: Context) -> np.ndarray:
    """A rechunk of 1.15 GB, in which each new block needs a part of every old one."""
    side = 125 * context.scale(96, dimensions=2)
    return sum_blocks(da.random.default_rng(6).random((side, side), chunks=(side, 125)).rechunk((125, side)))


def climate(context: Context) -> Callable[[], np.ndarray]:
    """Monthly anomalies of 0.57 GB, from Zarr to Zarr. xarray makes a block of each day, and so 19,000 tasks."""
    record = xr.open_zarr(context.data / "temperature.zarr", consolidated=False).drop_encoding()
    normals = record.groupby("time.month").mean()
    anomalies = (record.groupby("time.month") - normals).resample(time="MS").mean()
    anomalies.chunk(time=12).to_zarr(context.output, consolidated=False)
    return lambda: xr.open_zarr(context.output, consolidated=False, chunks=None).temperature.values
