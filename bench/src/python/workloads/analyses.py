"""Ten further programs like those of `notebooks.py`: five with data frames, and five with arrays."""

from __future__ import annotations

from collections.abc import Callable

import dask.array as da
import dask.dataframe as dd
import numpy as np
import pandas as pd
import scipy.ndimage
import xarray as xr

from . import Context
from .archive import MODELS
from .notebooks import Arrays, area_mean, compute_arrays, open_raster


def read_trips(context: Context) -> dd.DataFrame:
    pattern = f"{context.data}/taxi-trips/*.csv"
    return dd.read_csv(pattern, parse_dates=["pickup", "dropoff"], dtype={"passengers": "float64"})


def taxi_tips(context: Context) -> Arrays:
    """Tips as a share of the fare by weekday and hour, after a look at the data."""
    trips = read_trips(context)
    first_fares = trips.head().fare
    paid = trips[(trips.fare > 0) & (trips.payment == "card")]
    paid = paid.assign(share=paid.tip / paid.fare, minutes=(paid.dropoff - paid.pickup).dt.total_seconds() / 60)
    by_time = paid.groupby(
        [paid.pickup.dt.dayofweek.rename("weekday"), paid.pickup.dt.hour.rename("hour")]
    ).share.mean()
    speeds = (paid.miles / paid.minutes * 60)[paid.minutes > 1]
    return compute_arrays(first_fares, by_time.compute().sort_index(), speeds.mean(), speeds.std())


def fill_gaps(context: Context) -> Callable[[], Arrays]:
    """Drops the columns that are mostly empty, fills the gaps of the others, and writes Parquet by payment."""
    trips = read_trips(context)
    missing = (trips.isna().sum() / len(trips)).compute()
    trips = trips.drop(columns=list(missing[missing > 0.5].index))
    usual_count = trips.passengers.value_counts().compute().idxmax()
    trips = trips.fillna({"passengers": usual_count}).astype({"passengers": "int8"})
    trips.to_parquet(context.output, partition_on=["payment"], write_index=False)

    def read_totals() -> Arrays:
        written = pd.read_parquet(context.output)
        return compute_arrays(missing, written.groupby("payment", observed=True)[["passengers", "fare"]].sum())

    return read_totals


def fleet_usage(context: Context) -> Arrays:
    """The airports that each aircraft serves, and delays by its age, which another table has."""
    flights = dd.read_parquet(context.data / "flights").persist()
    served = flights[["aircraft", "destination"]].drop_duplicates().groupby("aircraft").size().compute()
    fleet = pd.DataFrame({"aircraft": np.arange(2000), "built": 1990 + np.arange(2000) * 7 % 33})
    aged = flights.merge(fleet, on="aircraft")
    by_age = aged.groupby((2023 - aged.built) // 5).agg({"delay": ["mean", "max"], "miles": "sum"}).compute()
    cancelled = flights.delay.isna().groupby(flights.departure.dt.month).mean().compute()
    return compute_arrays(served.sort_index(), by_age.sort_index(), cancelled.sort_index())


def air_quality(context: Context) -> Arrays:
    """Daily means and a running mean from compressed exports of sensors, and the stations that exceed a limit."""
    readings = dd.read_csv(f"{context.data}/sensors/*.csv.gz", blocksize=None, parse_dates=["time"])
    readings = readings[readings.particles.between(0, 500)].set_index("time")
    daily = readings[["particles", "temperature"]].resample("1D").mean().compute()
    station = readings[readings.station == "station-007"].particles.rolling("24h").mean().compute()
    exceedances = (readings.particles > 50).groupby(readings.station).sum().compute()
    return compute_arrays(daily, station.describe(), exceedances.sort_index())


def label_customers(customers: pd.DataFrame, limits: pd.Series) -> pd.DataFrame:
    classes = pd.cut(customers.spent, [-np.inf, *limits, np.inf], labels=["low", "middle", "high"])
    return customers.assign(segment=classes.astype(str))


def segments(context: Context) -> Callable[[], Arrays]:
    """The recency, frequency and value of each customer, with a segment from the user's function, written as CSV."""
    trips = read_trips(context)
    trips["total"] = trips.fare + trips.tip
    customers = trips.groupby("customer").agg(last=("pickup", "max"), rides=("fare", "count"), spent=("total", "sum"))
    customers["idle_days"] = (trips.pickup.max().compute() - customers["last"]).dt.days
    mean = customers.spent.mean().compute()
    labelled = customers.map_partitions(label_customers, pd.Series([0.8, 1.2]) * round(mean))
    labelled.to_csv(f"{context.output}/customers-*.csv")

    def read_totals() -> Arrays:
        written = pd.concat(map(pd.read_csv, sorted(context.output.iterdir())))
        return compute_arrays(written.groupby("segment")[["rides", "spent", "idle_days"]].mean())

    return read_totals


def growing_season(context: Context) -> Arrays:
    """Growing degree days from hourly temperatures, and the day on which each cell reaches a sum."""
    air = xr.open_mfdataset(f"{context.data}/reanalysis/*.nc", chunks={"time": 168}).t2m - 273.15
    days = air.resample(time="D")
    degrees = ((days.max().clip(max=30) + days.min().clip(min=10)) / 2 - 10).clip(min=0)
    total = degrees.cumsum("time")
    return compute_arrays(total.isel(time=-1), area_mean((total < 200).sum("time")))


def heat_content(context: Context) -> Arrays:
    """The heat of the upper ocean as a series and a map of its change, and the mean profile of stratification."""
    ocean = xr.open_mfdataset(f"{context.data}/ocean/*.nc")
    thickness = ocean.depth.diff("depth").reindex(depth=ocean.depth, fill_value=1)
    heat = (ocean.temp * thickness * 4.1).sel(depth=slice(0, 300)).sum("depth", min_count=1)
    series = area_mean(heat).compute()
    change = heat.isel(time=slice(-4, None)).mean("time") / heat.isel(time=slice(4)).mean("time")
    return compute_arrays(series, change, ocean.temp.differentiate("depth").mean(("time", "lat", "lon")))


def bias_correction(context: Context) -> Callable[[], Arrays]:
    """Gives one model the monthly means and spreads of another, on a coarser grid, and writes it to Zarr."""
    model, reference = (
        xr.open_mfdataset(f"{context.data}/models/{name}-*.nc", chunks={"time": 120}).tas.coarsen(lon=2).mean()
        for name in MODELS[:2]
    )
    months, reference_months = model.groupby("time.month"), reference.groupby("time.month")
    scaled = (months - months.mean()).groupby("time.month") * (reference_months.std() / months.std())
    corrected = scaled.groupby("time.month") + reference_months.mean()
    corrected.rename("tas").chunk(time=120).drop_encoding().to_zarr(context.output, consolidated=False)
    return lambda: compute_arrays(xr.open_zarr(context.output, consolidated=False).tas[::7])


def marine_heatwaves(context: Context) -> Arrays:
    """The days a year above each cell's 90th percentile, and a diagram of the equator's temperature over time."""
    sea = xr.open_zarr(context.data / "sea-surface.zarr").sst
    basin = sea.sel(lat=slice(-40, 20), lon=slice(40, 280)).chunk(time=-1, lat=20, lon=40)
    is_hot = basin > basin.quantile(0.9, "time")
    lasting = is_hot.rolling(time=5).sum() == 5
    equator = sea.sel(lat=slice(-5, 5)).mean("lat").rolling(time=31, center=True).mean()
    return compute_arrays(area_mean(lasting.groupby("time.year").sum()), equator[::10])


def flood_extent(context: Context) -> Arrays:
    """The land below three water levels by class of cover, after small patches are removed. It is partly SciPy."""
    elevation = open_raster(context, "elevation").data
    cover = open_raster(context, "cover").data
    areas = []
    for level in (880, 890, 900):
        flooded = (elevation < level).map_overlap(scipy.ndimage.binary_opening, depth=2, boundary="none", dtype=bool)
        areas.append(da.bincount(cover.ravel(), weights=flooded.ravel(), minlength=12))
    return compute_arrays(*areas)
