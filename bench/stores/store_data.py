"""Writes the bucket of the jobs. Its objects are hard links to a few files, so 2 GB take 50 MB of disk."""

import os
from pathlib import Path

import numpy as np
import pandas as pd
import rasterio
import xarray as xr
import zarr

DIMENSIONS = ("day", "latitude", "longitude")
MAP_SHAPE = (360, 720)
"""A map has 1 MB."""
DAYS_PER_FILE = 15
FILE_COUNTS = {"nc": 18, "tif": 24, "parquet": 60, "csv": 60}


def write_bucket(bucket: Path) -> None:
    random = np.random.default_rng(1)
    rain = random.gamma(2, 3, (DAYS_PER_FILE, *MAP_SHAPE)).astype("f2").astype("f4")
    _write_zarr(bucket / "daily", rain[:1], objects=480, chunk_days=1)
    _write_zarr(bucket / "fortnightly", rain, objects=48, chunk_days=DAYS_PER_FILE)
    _write_zarr(bucket / "sharded", rain, objects=32, chunk_days=1)

    first = {}
    for extension in FILE_COUNTS:
        (bucket / extension).mkdir()
        first[extension] = bucket / extension / f"0.{extension}"
    encoding = {"rain": {"zlib": True, "shuffle": True, "complevel": 1, "chunksizes": (5, *MAP_SHAPE)}}
    xr.Dataset({"rain": (DIMENSIONS, rain)}).to_netcdf(first["nc"], engine="h5netcdf", encoding=encoding)
    profile = {"driver": "GTiff", "tiled": True, "compress": "deflate", "transform": rasterio.Affine.scale(30, -30)}
    with rasterio.open(first["tif"], "w", width=2048, height=2048, count=1, dtype="int16", **profile) as scene:
        scene.write(random.integers(0, 200, (1, 2048, 2048), "i2"))
    gauges = pd.DataFrame({"station": random.integers(0, 500, 400_000), "rain": random.gamma(2, 3, 400_000)})
    gauges.to_parquet(first["parquet"])
    gauges[:100_000].round(2).to_csv(first["csv"], index=False)
    for extension, count in FILE_COUNTS.items():
        for number in range(1, count):
            os.link(first[extension], first[extension].with_stem(str(number)))


def _write_zarr(path: Path, values: np.ndarray, objects: int, chunk_days: int) -> None:
    """Each stored object has these values."""
    array = zarr.create_group(path).create_array(
        "rain",
        shape=(objects * len(values), *MAP_SHAPE),
        dtype=values.dtype,
        chunks=(chunk_days, *MAP_SHAPE),
        shards=values.shape if len(values) > chunk_days else None,
        dimension_names=DIMENSIONS,
        chunk_key_encoding={"name": "default", "separator": "."},
    )
    array[: len(values)] = values
    for number in range(1, objects):
        os.link(path / "rain/c.0.0.0", path / f"rain/c.{number}.0.0")
    zarr.consolidate_metadata(path)
