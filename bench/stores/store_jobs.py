"""The jobs. Each takes a `Bucket`, opens its data, and returns a function that computes its answer."""

import uuid
from pathlib import Path
from typing import Any, NamedTuple

import dask.dataframe as dd
import numpy as np
import obstore
import rioxarray
import s3fs
import xarray as xr
import zarr
from slow_store import s3_options

from store_data import FILE_COUNTS

WARM_UP_FILES = 4


class Bucket(NamedTuple):
    url: str
    folder: Path
    is_warm_up: bool
    """The warm-up takes a small part of the data, and files of its own, since GDAL has a cache."""

    def files(self, extension: str) -> list[str]:
        numbers = range(WARM_UP_FILES) if self.is_warm_up else range(WARM_UP_FILES, FILE_COUNTS[extension])
        return [f"s3://data/{extension}/{number}.{extension}" for number in numbers]

    def rain(self, name: str, days: int | None = None) -> xr.DataArray:
        return self.select(xr.open_zarr(f"s3://data/{name}", storage_options=s3_options(self.url)).rain[:days])

    def select(self, rain: xr.DataArray) -> xr.DataArray:
        return rain[: len(rain) // 6] if self.is_warm_up else rain


def small_chunks(bucket: Bucket) -> Any:
    return bucket.rain("daily").max("day").compute


def large_chunks(bucket: Bucket) -> Any:
    return bucket.rain("fortnightly").mean("day").compute


def shards(bucket: Bucket) -> Any:
    return bucket.rain("sharded").mean("day").compute


def by_obstore(bucket: Bucket) -> Any:
    store = obstore.store.S3Store("data", prefix="daily", endpoint=bucket.url, client_options={"allow_http": True})
    rain = xr.open_zarr(zarr.storage.ObjectStore(store, read_only=True)).rain[:240]
    return bucket.select(rain).mean(["latitude", "longitude"]).compute


def own_function(bucket: Bucket) -> Any:
    def runoff(rain: np.ndarray) -> np.ndarray:
        return np.maximum(rain - 5, 0)

    return bucket.rain("daily", 150).data.map_blocks(runoff).sum(0).compute


def to_zarr(bucket: Bucket) -> Any:
    inches = (bucket.rain("daily", 150) / 25.4).drop_encoding()
    name = uuid.uuid4().hex
    inches.to_zarr(bucket.folder / name, compute=False)
    target = zarr.open_array(f"s3://data/{name}/rain", mode="r+", storage_options=s3_options(bucket.url))

    def write() -> np.ndarray:
        inches.data.store(target, lock=False)
        return zarr.open_array(bucket.folder / name / "rain")[-1]

    return write


def netcdf(bucket: Bucket) -> Any:
    files = list(map(s3fs.S3FileSystem(**s3_options(bucket.url)).open, bucket.files("nc")))
    data = xr.open_mfdataset(files, engine="h5netcdf", parallel=True, combine="nested", concat_dim="day")
    return data.rain.sum("day").compute


def geotiff(bucket: Bucket) -> Any:
    scenes = [rioxarray.open_rasterio(url, chunks=(1, 1024, 1024), lock=False) for url in bucket.files("tif")]
    return xr.concat(scenes, "day").max("day").compute


def parquet(bucket: Bucket) -> Any:
    gauges = dd.read_parquet(bucket.files("parquet"), storage_options=s3_options(bucket.url))
    return gauges.groupby("station").rain.mean().compute


def csv(bucket: Bucket) -> Any:
    gauges = dd.read_csv(bucket.files("csv"), blocksize=None, storage_options=s3_options(bucket.url))
    return gauges.groupby("station").rain.max().compute


_ALL = small_chunks, large_chunks, shards, by_obstore, own_function, to_zarr, netcdf, geotiff, parquet, csv
JOBS = {job.__name__: job for job in _ALL}
