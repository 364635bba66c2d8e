"""xarray: map_blocks, apply_ufunc, rolling, groupby and resample with flox."""

from dask.distributed import Client
from samples import weather


def anomaly(ds):
    return ds - ds.mean("time")


def main(client):
    import flox.xarray
    import numpy as np
    import xarray as xr
    from dask.distributed import wait

    want = weather()
    ds = want.chunk(time=45, x=8).persist()
    wait(ds)
    same = lambda lazy, eager: xr.testing.assert_allclose(lazy.compute(), eager)
    same(xr.map_blocks(anomaly, ds.chunk(time=-1)), anomaly(want))
    spread = lambda d: xr.apply_ufunc(
        np.ptp, d.t, input_core_dims=[["time"]], kwargs={"axis": -1}, dask="parallelized", output_dtypes=[float]
    )
    same(spread(ds.chunk(time=-1)), spread(want))
    same(ds.rolling(time=7, center=True).mean(), want.rolling(time=7, center=True).mean())
    for method in ("map-reduce", "cohorts"):
        same(
            flox.xarray.xarray_reduce(ds, ds.time.dt.month, func="mean", method=method),
            want.groupby("time.month").mean(),
        )
    same(
        ds.groupby("time.month") - ds.groupby("time.month").mean(),
        want.groupby("time.month") - want.groupby("time.month").mean(),
    )
    same(ds.resample(time="10D").max(), want.resample(time="10D").max())
    same(ds.interp(x=[0.5, 9.25]), want.interp(x=[0.5, 9.25]))
    same(ds.polyfit("time", 1), want.polyfit("time", 1))
    xr.testing.assert_allclose(client.compute(ds.std("time")).result(), want.std("time"))


if __name__ == "__main__":
    with Client(n_workers=2, threads_per_worker=1, dashboard_address=None) as client:
        main(client)
