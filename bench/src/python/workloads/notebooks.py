"""Ten analyses of the kinds that public notebooks show, written without regard to what Starling runs natively."""

from __future__ import annotations

import dask.array as da
import dask.dataframe as dd
import numpy as np
import pandas as pd
import rioxarray
import scipy.ndimage
import xarray as xr
from dask.base import compute

from . import Context
from .archive import MODELS

Arrays = tuple[np.ndarray, ...]


def compute_arrays(*results: object) -> Arrays:
    """The inputs have single precision at most, so the answers are compared in that."""
    return tuple(np.asarray(result, "f4") for result in compute(*results))


def area_mean(field: xr.DataArray) -> xr.DataArray:
    return field.weighted(np.cos(np.deg2rad(field.lat))).mean(("lat", "lon"))


def open_raster(context: Context, name: str) -> xr.DataArray:
    raster = rioxarray.open_rasterio(context.data / "terrain" / f"{name}.tif", chunks={"x": 1024, "y": 1024})
    assert isinstance(raster, xr.DataArray)
    return raster.squeeze("band", drop=True)


def el_nino(context: Context) -> Arrays:
    """The index of El Niño, and its correlation with each cell's anomaly."""
    monthly = xr.open_zarr(context.data / "sea-surface.zarr").sst.resample(time="MS").mean()
    anomaly = monthly.groupby("time.month") - monthly.groupby("time.month").mean()
    index = area_mean(anomaly.sel(lat=slice(-5, 5), lon=slice(190, 240))).compute()
    return compute_arrays(index.rolling(time=3, center=True).mean(), xr.corr(anomaly, index, "time"))


def ensemble_warming(context: Context) -> Arrays:
    """The yearly global mean of several models, and the mean and spread of their maps of change."""
    runs = [xr.open_mfdataset(f"{context.data}/models/{model}-*.nc", chunks={"time": 60}).tas for model in MODELS]
    ensemble = xr.concat(runs, pd.Index(MODELS, name="model"))
    series = area_mean(ensemble).groupby("time.year").mean().compute()
    late = ensemble.isel(time=slice(-120, None)).mean("time")
    change = late / ensemble.sel(time=slice("1961", "1980")).mean("time")
    return compute_arrays(series, change.mean("model"), change.std("model"))


def wind_power(context: Context) -> Arrays:
    """The capacity factor of a turbine from its power curve: as a map, and by the hour of the day."""
    weather = xr.open_mfdataset(f"{context.data}/reanalysis/*.nc", chunks={"time": 96})
    speed = np.sqrt(weather.u100**2 + weather.v100**2)
    curve = {"xp": [0, 3, 5, 8, 11, 13, 25, 25.1], "fp": [0, 0, 0.08, 0.4, 0.9, 1, 1, 0]}
    power = xr.apply_ufunc(np.interp, speed, kwargs=curve, dask="parallelized", output_dtypes=[float])
    return compute_arrays(power.mean("time"), power.mean(("lat", "lon")).groupby("time.hour").mean())


def eddies(context: Context) -> Arrays:
    """The kinetic energy of eddies over the upper ocean, and the variability of the surface's vorticity."""
    ocean = xr.open_mfdataset(f"{context.data}/ocean/*.nc", chunks={"time": 1, "depth": -1, "lat": -1, "lon": -1})
    flow = ocean[["u", "v"]].sel(depth=slice(0, 250))
    eddy = flow - flow.mean("time")
    energy = (0.5 * (eddy.u**2 + eddy.v**2)).integrate("depth").mean("time").compute()
    surface = flow.isel(depth=0)
    vorticity = surface.v.differentiate("lon") - surface.u.differentiate("lat")
    return compute_arrays(energy, vorticity.std("time"))


def heavy_rain(context: Context) -> Arrays:
    """Three yearly indices of rain."""
    rain = xr.open_mfdataset(f"{context.data}/rain/*.nc", chunks={"time": -1, "lat": 70, "lon": 80}).precip
    wettest = rain.rolling(time=5).sum().resample(time="YS").max()
    intensity = rain.where(rain >= 1).resample(time="YS").mean()
    return compute_arrays(wettest, intensity, (rain > 10).resample(time="YS").sum())


def leading_modes(context: Context) -> Arrays:
    """The variance that a model's empirical orthogonal functions explain. It is mostly LAPACK."""
    field = xr.open_mfdataset(f"{context.data}/models/{MODELS[0]}-*.nc", chunks={"time": 120}).tas
    anomaly = (field - field.mean("time")) * np.sqrt(np.cos(np.deg2rad(field.lat)))
    matrix = anomaly.stack(cell=("lat", "lon")).transpose("cell", "time").chunk(cell=4608, time=-1)
    _, strengths, _ = da.linalg.svd(matrix.data)
    return compute_arrays((strengths**2 / (strengths**2).sum())[:10])


def slope_degrees(elevation: np.ndarray) -> np.ndarray:
    north, east = np.gradient(elevation, 30)
    return np.asarray(np.degrees(np.arctan(np.hypot(north, east))))


def slopes(context: Context) -> Arrays:
    """The slope of a terrain: its distribution, and a preview. It is mostly GDAL and the user's function."""
    elevation = open_raster(context, "elevation").astype("f4")
    slope = elevation.copy(data=elevation.data.map_overlap(slope_degrees, depth=1, boundary="nearest", dtype="f4"))
    counts, _ = da.histogram(slope.data, bins=45, range=(0, 90))
    return compute_arrays(counts, slope.coarsen(x=16, y=16, boundary="trim").mean())


def cell_activity(context: Context) -> Arrays:
    """The relative change of brightness in a smoothed movie. It is mostly SciPy."""
    movie = da.from_zarr(context.data / "movie.zarr").astype("f4")
    smooth = movie.map_blocks(scipy.ndimage.gaussian_filter, sigma=(0, 1, 1))
    baseline = smooth[:40].mean(axis=0)
    change = (smooth - baseline) / baseline
    return compute_arrays(change.max(axis=0), change.std(axis=0), change[:, 10:30, 100:120].mean(axis=(1, 2)))


def ship_track(context: Context) -> Arrays:
    """A model's temperatures along a ship's track, and at a mooring."""
    ocean = xr.open_mfdataset(f"{context.data}/ocean/*.nc", chunks={"time": 1, "depth": -1, "lat": -1, "lon": -1})
    along = xr.DataArray(np.linspace(0, 1, 200), dims="station")
    section = ocean.temp.interp(lat=35 + 15 * along, lon=5 + 50 * along).mean("time").compute()
    return compute_arrays(section, ocean.temp.sel(lat=48, lon=40, method="nearest"))


def flight_delays(context: Context) -> Arrays:
    """Delays by the hour, by airport, and on the busiest routes."""
    flights = dd.read_parquet(context.data / "flights").dropna(subset=["delay"])
    flights = flights.assign(hour=flights.departure.dt.hour, is_late=flights.delay > 15)
    by_hour = flights.groupby("hour").is_late.mean().compute().sort_index()
    by_airport = flights.groupby("origin").delay.agg(["mean", "std", "count"]).compute().sort_index()
    routes = flights.groupby(["origin", "destination"]).size().nlargest(10).compute()
    return compute_arrays(by_hour, by_airport, routes, flights[["delay", "miles"]].corr())
