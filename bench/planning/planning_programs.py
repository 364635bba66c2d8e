"""Programs of xarray over Zarr stores that have only their metadata. Each takes the folder of the stores."""

from collections.abc import Callable
from pathlib import Path

import dask.array as da
import numpy as np
import pandas as pd
import xarray as xr


def write_stores(folder: Path, size: int) -> None:
    """At the size 1, `daily` has 37 blocks of 5 MB, and `hourly` three fields with 192 blocks of 2 MB each."""
    _write_store(folder / "daily", ["rain"], pd.date_range("1950", periods=730 * size), (20, 180, 360))
    _write_store(
        folder / "hourly", ["u", "v", "q"], pd.date_range("2000", periods=192 * size, freq="h"), (1, 512, 1024)
    )


def _write_store(path: Path, names: list[str], times: pd.DatetimeIndex, chunks: tuple[int, int, int]) -> None:
    _, rows, columns = chunks
    field = ("time", "lat", "lon"), da.empty((len(times), rows, columns), dtype="f4", chunks=chunks)
    coordinates = {"time": times, "lat": np.linspace(-89, 89, rows), "lon": np.arange(columns) * 360 / columns}
    xr.Dataset(dict.fromkeys(names, field), coordinates).to_zarr(path, compute=False, consolidated=False)


def _open(path: Path) -> xr.Dataset:
    return xr.open_zarr(path, consolidated=False).drop_encoding()


def global_mean(folder: Path) -> object:
    humidity = _open(folder / "hourly").q
    return humidity.weighted(np.cos(np.deg2rad(humidity.lat))).mean(("lat", "lon")).compute()


def transport(folder: Path) -> object:
    fields = _open(folder / "hourly")
    products = {"east": fields.u * fields.q, "north": fields.v * fields.q, "speed": np.hypot(fields.u, fields.v)}
    return xr.Dataset(products).mean("time").compute()


def daily_peaks(folder: Path) -> object:
    return _open(folder / "hourly").resample(time="D").max().compute()


def monthly_anomaly(folder: Path) -> object:
    months = _open(folder / "daily").rain.groupby("time.month")
    return abs(months - months.mean()).max(("lat", "lon")).compute()


def wettest_days(folder: Path) -> object:
    return _open(folder / "daily").rain.rolling(time=5).sum().max("time").compute()


def percentile(folder: Path) -> object:
    return _open(folder / "daily").rain.chunk(time=-1, lat=45, lon=60).quantile(0.95, "time").compute()


def own_function(folder: Path) -> object:
    humidity = _open(folder / "hourly").q
    ranked = humidity.copy(data=humidity.data.map_blocks(lambda block: np.sort(block), dtype="f4"))
    return (ranked - humidity).to_zarr(folder / "result", mode="w", consolidated=False)


PROGRAMS: dict[str, Callable[[Path], object]] = {
    program.__name__: program
    for program in (global_mean, transport, daily_peaks, monthly_anomaly, wettest_days, percentile, own_function)
}
