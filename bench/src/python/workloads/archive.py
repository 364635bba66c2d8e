"""Generated data in the layouts of published data sets, for the groups that have `has_archive`."""

from __future__ import annotations

import gzip
import json
from collections.abc import Callable, Mapping
from pathlib import Path

import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.csv
import pyarrow.parquet as pq
import rasterio
import xarray as xr
import zarr

MODELS = ("model-a", "model-b", "model-c", "model-d")
DEFLATE = {"zlib": True, "complevel": 1, "shuffle": True}


def scale(count: int, size: float, minimum: int) -> int:
    """The length of an axis. Each data set scales two: that of its files or blocks, and one within them."""
    return max(minimum, round(count * float(size**0.5)))


def make_field(coordinates: Mapping[str, np.ndarray | pd.Index], mean: float, spread: float, seed: int) -> xr.DataArray:
    """A wave along each axis, plus noise. Like measurements, the values have about 12 significant bits."""
    shape = tuple(map(len, coordinates.values()))
    values = np.random.default_rng(seed).random(shape, "f4") - 0.5
    for positions in np.indices(shape, sparse=True):
        values += np.sin(positions / 58 + seed).astype("f4") / 2
    return xr.DataArray(np.round(values * 1024) * (spread / 1024) + mean, dict(coordinates), tuple(coordinates))


def mask_land(field: xr.DataArray) -> xr.DataArray:
    return field.where(np.sin(field.lat / 11) + np.cos(field.lon / 29) < 0.6)


def write_reanalysis(size: float, target: Path) -> None:
    """Hourly maps of a continent, as packed integers in one netCDF3 file a month."""
    grid = {"lat": np.linspace(65, 35, scale(121, size, 8)), "lon": np.linspace(-10, 30, 161)}
    for month in pd.date_range("2021-06", periods=scale(3, size, 1), freq="MS"):
        coordinates = {"time": pd.date_range(month, periods=24 * month.days_in_month, freq="h"), **grid}
        maps = xr.Dataset()
        for seed, (name, mean) in enumerate({"t2m": 295.0, "d2m": 283.0, "u100": 2.0, "v100": 0.0}.items()):
            maps[name] = make_field(coordinates, mean, 7, 10 * month.month + seed)
            maps[name].encoding = {"dtype": "i2", "scale_factor": 0.001, "add_offset": mean, "_FillValue": -32767}
        maps.to_netcdf(target / f"{month:%Y-%m}.nc", format="NETCDF3_64BIT", engine="netcdf4")


def write_models(size: float, target: Path) -> None:
    """Monthly temperatures of climate models without leap days, in one netCDF4 file a decade."""
    grid = {"lat": np.linspace(-89, 89, scale(144, size, 8)), "lon": np.arange(192) * 1.875}
    for number, model in enumerate(MODELS):
        for decade in range(scale(5, size, 1)):
            year = 1960 + 10 * decade
            time = xr.date_range(str(year), periods=120, freq="MS", calendar="noleap")
            field = make_field({"time": time, **grid}, 287 + decade / 5, 9, year + number).rename("tas")
            field.encoding = DEFLATE | {"chunksizes": (1, *field.shape[1:]), "_FillValue": 1e20}
            field.to_netcdf(target / f"{model}-{year}.nc", unlimited_dims=["time"], engine="netcdf4")


def write_sea_surface(size: float, target: Path) -> None:
    """Daily temperatures of the sea, in Zarr's format 2."""
    time = pd.date_range("2015", periods=scale(2192, size, 400))
    coordinates = {"time": time, "lat": np.linspace(-60, 60, scale(120, size, 15)), "lon": np.arange(240) * 1.5}
    field = mask_land(make_field(coordinates, 18, 5, 0)).rename("sst")
    field.to_zarr(target, mode="w", zarr_format=2, encoding={"sst": {"chunks": (73, *field.shape[1:])}})


def write_ocean(size: float, target: Path) -> None:
    """The history files of an ocean model: uncompressed netCDF4, with four days in each."""
    grid = {
        "depth": np.arange(1, 21) ** 2.0,
        "lat": np.linspace(10, 55, scale(180, size, 8)),
        "lon": np.arange(240) / 4,
    }
    for number, start in enumerate(pd.date_range("2022", periods=scale(10, size, 2), freq="4D")):
        coordinates = {"time": pd.date_range(start, periods=4), **grid}
        history = xr.Dataset({"temp": make_field(coordinates, 20, 1, 3 * number)})
        history["temp"] -= np.sqrt(history.depth)
        history["u"] = make_field(coordinates, 0.1, 0.3, 3 * number + 1)
        history["v"] = make_field(coordinates, 0, 0.3, 3 * number + 2)
        history.map(mask_land).to_netcdf(target / f"{number:03}.nc", unlimited_dims=["time"], engine="netcdf4")


def write_rain(size: float, target: Path) -> None:
    """Daily rain, in one netCDF4 file a year, whose chunks divide all axes."""
    grid = {"lat": np.linspace(-35, 35, scale(140, size, 8)), "lon": np.arange(160) / 2}
    for year in range(2010, 2010 + scale(8, size, 2)):
        time = pd.date_range(f"{year}-01-01", f"{year}-12-31")
        field = make_field({"time": time, **grid}, 0, 12, year).clip(min=0).rename("precip")
        field.encoding = DEFLATE | {"chunksizes": (20, field.shape[1] // 2, 80), "_FillValue": -9999}
        field.to_netcdf(target / f"{year}.nc", engine="netcdf4")


def write_terrain(size: float, target: Path) -> None:
    """Elevations and classes of land cover, as tiled GeoTIFF."""
    side = scale(6144, size, 512)
    pixels = {"y": np.arange(side), "x": np.arange(side)}
    rasters = {
        "elevation": make_field(pixels, 900, 40, 0).values.astype("i2"),
        "cover": make_field(pixels, 5, 3, 1).values.astype("u1"),
    }
    position = {"crs": "EPSG:32633", "transform": rasterio.transform.from_origin(300_000, 5_000_000, 30, 30)}
    layout = {"width": side, "height": side, "count": 1, "tiled": True, "compress": "deflate", "zlevel": 1}
    for name, values in rasters.items():
        with rasterio.open(target / f"{name}.tif", "w", dtype=values.dtype, **position, **layout) as file:
            file.write(values, 1)


def write_movie(size: float, target: Path) -> None:
    """The frames of a microscope's camera, in Zarr's format 3."""
    axes = {"frame": np.arange(scale(240, size, 16)), "y": np.arange(scale(512, size, 32)), "x": np.arange(512)}
    values = make_field(axes, 900, 300, 0).values.astype("u2")
    zarr.create_array(target, data=values, chunks=(8, *values.shape[1:]))


def write_flights(size: float, target: Path) -> None:
    """One Parquet file of flights a month."""
    random = np.random.default_rng(0)
    rows = scale(400_000, size, 1000)
    airports = pd.array([f"A{number:03}" for number in range(300)])
    for month in pd.date_range("2023", periods=scale(12, size, 2), freq="MS"):
        flights = {
            "departure": month + pd.to_timedelta(random.integers(0, 28 * 86_400, rows), "s"),
            "origin": airports.take(random.zipf(1.3, rows) % 300),
            "destination": airports.take(random.zipf(1.3, rows) % 300),
            "aircraft": random.integers(0, 2000, rows),
            "delay": np.where(random.random(rows) < 0.02, np.nan, random.exponential(18, rows).round() - 10),
            "miles": random.integers(90, 2700, rows),
        }
        pd.DataFrame(flights).to_parquet(target / f"{month:%Y-%m}.parquet")


def write_orders(size: float, target: Path) -> None:
    """Nested records, as compressed JSON lines."""
    random = np.random.default_rng(0)
    for number in range(scale(12, size, 2)):
        with gzip.open(target / f"{number:02}.json.gz", "wt", compresslevel=1) as file:
            for customer, *products in random.integers(0, 5000, (scale(20_000, size, 100), 5)).tolist():
                items = [{"product": product, "price": product % 90 + 1} for product in products[: customer % 4 + 1]]
                print(json.dumps({"customer": customer, "city": f"city {customer % 70}", "items": items}), file=file)


def write_trips(size: float, target: Path) -> None:
    """One CSV file of taxi trips a month. One column has gaps, and one is mostly empty."""
    random = np.random.default_rng(1)
    rows = scale(250_000, size, 1000)
    for month in pd.date_range("2019", periods=scale(8, size, 2), freq="MS"):
        pickup = month + pd.to_timedelta(random.integers(0, 28 * 86_400, rows), "s")
        miles = random.exponential(3, rows).round(2)
        trips = {
            "customer": random.integers(0, rows // 5, rows),
            "pickup": pickup.as_unit("s"),
            "dropoff": (pickup + pd.to_timedelta(random.integers(30, 3600, rows), "s")).as_unit("s"),
            "passengers": pa.array(random.zipf(3, rows) % 7, mask=random.random(rows) < 0.03),
            "miles": miles,
            "payment": pa.array(["card", "cash", "voucher"]).take(random.choice(3, rows, p=[0.7, 0.25, 0.05])),
            "fare": (2.51 + 2.5 * miles).round(2),
            "tip": random.exponential(2, rows).round(2),
            "toll": pa.array(np.full(rows, 6.12), mask=random.random(rows) < 0.9),
        }
        pyarrow.csv.write_csv(pa.table(trips), target / f"{month:%Y-%m}.csv")


def write_sensors(size: float, target: Path) -> None:
    """A reading of each station every ten minutes, in one compressed CSV file for each 30 days."""
    random = np.random.default_rng(2)
    stations = [f"station-{number:03}" for number in range(scale(60, size, 8))]
    for start in pd.date_range("2024", periods=scale(6, size, 2), freq="30D"):
        times = pd.date_range(start, periods=30 * 144, freq="10min", unit="s").repeat(len(stations))
        readings = {
            "time": times,
            "station": stations * (30 * 144),
            "particles": random.lognormal(3, 1, len(times)).round(1),
            "temperature": random.normal(12, 8, len(times)).round(1),
        }
        with gzip.open(target / f"{start:%Y-%m-%d}.csv.gz", "wb", compresslevel=1) as file:
            pyarrow.csv.write_csv(pa.table(readings), file)


def write_speed_tests(size: float, target: Path) -> None:
    """The speeds of connections by tile of a map, in one folder of Parquet for each quarter."""
    random = np.random.default_rng(3)
    rows = scale(400_000, size, 1000)
    for quarter in pd.period_range("2021", periods=scale(6, size, 2), freq="Q"):
        corners = [pa.array(random.uniform(-90, 90, rows)).cast("string") for _ in range(4)]
        tiles = {
            "outline": pc.binary_join_element_wise(*corners, *corners, " "),
            "kilobits": random.integers(100, 900_000, rows),
            "milliseconds": random.integers(1, 300, rows),
        }
        folder = target / f"year={quarter.year}" / f"quarter={quarter.quarter}"
        folder.mkdir(parents=True)
        pq.write_table(pa.table(tiles), folder / "tiles.parquet")


WRITERS: Mapping[str, Callable[[float, Path], None]] = {
    "reanalysis": write_reanalysis,
    "models": write_models,
    "sea-surface.zarr": write_sea_surface,
    "ocean": write_ocean,
    "rain": write_rain,
    "terrain": write_terrain,
    "movie.zarr": write_movie,
    "flights": write_flights,
    "web-orders": write_orders,
    "taxi-trips": write_trips,
    "sensors": write_sensors,
    "speed-tests": write_speed_tests,
}
