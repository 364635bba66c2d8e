"""Input data for the workloads. Each data set is a directory, created atomically."""

from __future__ import annotations

import gzip
import math
import subprocess
import sys
import tempfile
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path

import dask.array as da
import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.csv
import pyarrow.parquet as pq

from . import SAMPLE_SIZE

# The number of files of each table of TPC-H, up to scale factor 1. Above it, tables of several files get more.
TABLE_FILES = {
    "region": 1,
    "nation": 1,
    "supplier": 1,
    "customer": 1,
    "part": 1,
    "partsupp": 2,
    "orders": 4,
    "lineitem": 12,
}
ROW_GROUP_ROWS = 125_000


def make_data(folder: Path, size: float, has_fields: bool = False) -> None:
    """Writes the data sets that `folder` lacks. `size` is also the scale factor of TPC-H. The fields are those of
    `earth`.

    Raises
    ------
    ValueError
        If the folder has data of another size.
    """
    writers: dict[str, Callable[[Path], None]] = {table: partial(write_table, table, size) for table in TABLE_FILES}
    writers["lineitem-csv"] = partial(write_csv, folder / "lineitem")
    writers["orders-export"] = partial(write_export, folder / "orders")
    writers["temperature.zarr"] = partial(write_temperatures, size)
    if has_fields:
        writers["fields.zarr"] = partial(write_fields, size)
        writers["packed"] = partial(write_packed, folder / "fields.zarr")
    write_missing(folder, size, writers)


def make_archive(folder: Path, size: float) -> None:
    """Like :func:`make_data` for the data sets of `archive.py`, and their samples."""
    from .archive import WRITERS

    for target, factor in ((folder, size), (folder / "sample", SAMPLE_SIZE)):
        write_missing(target, factor, {name: partial(write, factor) for name, write in WRITERS.items()})


def write_missing(folder: Path, size: float, writers: Mapping[str, Callable[[Path], None]]) -> None:
    folder.mkdir(parents=True, exist_ok=True)
    marker = folder / "size"
    if not marker.exists():
        marker.write_text(str(size))
    if float(marker.read_text()) != size:
        raise ValueError(f"{folder} has data of size {marker.read_text()}: use that size, or another folder")
    for name, write in writers.items():
        if not (folder / name).exists():
            with tempfile.TemporaryDirectory(dir=folder) as scratch:
                staging = Path(scratch, name)
                staging.mkdir()
                write(staging)
                staging.rename(folder / name)


def write_table(table: str, scale_factor: float, target: Path) -> None:
    files = TABLE_FILES[table]
    if files > 1:
        files *= math.ceil(scale_factor)
    generator = Path(sys.executable).with_name("tpchgen-cli")
    options = [f"--scale-factor={scale_factor}", f"--tables={table}", f"--parts={files}", "--quiet"]
    with tempfile.TemporaryDirectory(dir=target.parent) as raw:
        subprocess.run([generator, "parquet", *options, f"--output-dir={raw}"], check=True)
        paths = sorted(Path(raw).rglob("*.parquet"), key=lambda path: (len(path.name), path.name))
        for number, path in enumerate(paths):
            rows = pq.read_table(path)
            rows = pa.table([cast_for_pandas(column) for column in rows.columns], names=rows.column_names)
            pq.write_table(rows, target / f"{number:04}.parquet", row_group_size=ROW_GROUP_ROWS)


def cast_for_pandas(column: pa.ChunkedArray) -> pa.ChunkedArray:
    """pandas would read decimals and dates as Python objects."""
    if pa.types.is_decimal(column.type):
        # Arrow's direct cast does not always give the nearest float, which a comparison with a literal needs.
        return column.cast(pa.string()).cast(pa.float64())
    if pa.types.is_date(column.type):
        return column.cast(pa.timestamp("us"))
    return column.cast(pa.string()) if pa.types.is_string_view(column.type) else column


def write_csv(lineitem: Path, target: Path) -> None:
    """Half of `lineitem`."""
    for path in sorted(lineitem.iterdir())[::2]:
        pyarrow.csv.write_csv(read_with_dates(path), target / f"{path.stem}.csv")


def write_export(orders: Path, target: Path) -> None:
    """`orders` as another program might export it: compressed, with semicolons, and without a header."""
    options = pyarrow.csv.WriteOptions(include_header=False, delimiter=";")
    for path in sorted(orders.iterdir()):
        with gzip.open(target / f"{path.stem}.csv.gz", "wb", compresslevel=1) as file:
            pyarrow.csv.write_csv(read_with_dates(path), file, options)


def read_with_dates(path: Path) -> pa.Table:
    rows = pq.read_table(path)
    columns = [c.cast(pa.date32()) if pa.types.is_timestamp(c.type) else c for c in rows.columns]
    return pa.table(columns, names=rows.column_names)


def write_temperatures(size: float, target: Path) -> None:
    """Six years of daily values on a grid of one degree: 570 MB before compression."""
    import xarray as xr

    # An anomaly needs more than a year, so small sizes have fewer latitudes instead.
    time = pd.date_range("2018-01-01", periods=max(400, round(2191 * size)))
    shape = (len(time), max(1, round(180 * size * 2191 / len(time))), 360)
    values = da.random.default_rng(0).uniform(0, 30, shape, chunks=(30, -1, -1)).round(1).astype("float32")
    dataset = xr.Dataset({"temperature": (("time", "lat", "lon"), values)}, coords={"time": time})
    dataset.to_zarr(target, mode="w", consolidated=False, compute=False).compute(scheduler="sync")


def write_fields(size: float, target: Path) -> None:
    """Three years of daily temperatures and winds, with 360 longitudes. A third of the cells have no values."""
    import xarray as xr

    latitudes, longitudes = (np.linspace(-89, 89, max(2, round(180 * size))), np.arange(360))
    coordinates = {"time": pd.date_range("2020-01-01", "2022-12-31"), "lat": latitudes, "lon": longitudes}
    gaps = np.where(np.sin(latitudes[:, None] / 9) + np.cos(longitudes / 23) > 0.4, np.nan, 0)
    random, shape = da.random.default_rng(1), tuple(map(len, coordinates.values()))
    values = {
        name: (tuple(coordinates), (random.normal(mean, 4, shape, chunks=(20, -1, -1)) + gaps).round(1).astype("f4"))
        for name, mean in {"temperature": 15, "wind": 0}.items()
    }
    xr.Dataset(values, coordinates).to_zarr(target, mode="w", consolidated=False, compute=False).compute(
        scheduler="sync"
    )


def write_packed(fields: Path, target: Path) -> None:
    """Those temperatures as scaled integers, in one compressed chunk for each day."""
    import xarray as xr

    temperature = xr.open_zarr(fields, consolidated=False, chunks=None).temperature.drop_encoding()
    encoding = {"dtype": "i2", "scale_factor": np.float32(0.1), "_FillValue": -9999, "zlib": True, "complevel": 1}
    temperature.to_netcdf(
        target / "temperature.nc", encoding={"temperature": encoding | {"chunksizes": (1, *temperature.shape[1:])}}
    )
