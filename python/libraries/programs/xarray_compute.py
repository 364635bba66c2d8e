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

    expected = weather()
    ds = expected.chunk(time=45, x=8).persist()
    wait(ds)
    assert_close = lambda lazy, eager: xr.testing.assert_allclose(lazy.compute(), eager)
    assert_close(xr.map_blocks(anomaly, ds.chunk(time=-1)), anomaly(expected))
    spread = lambda d: xr.apply_ufunc(
        np.ptp, d.t, input_core_dims=[["time"]], kwargs={"axis": -1}, dask="parallelized", output_dtypes=[float]
    )
    assert_close(spread(ds.chunk(time=-1)), spread(expected))
    assert_close(ds.rolling(time=7, center=True).mean(), expected.rolling(time=7, center=True).mean())
    for method in ("map-reduce", "cohorts"):
        assert_close(
            flox.xarray.xarray_reduce(ds, ds.time.dt.month, func="mean", method=method),
            expected.groupby("time.month").mean(),
        )
    assert_close(
        ds.groupby("time.month") - ds.groupby("time.month").mean(),
        expected.groupby("time.month") - expected.groupby("time.month").mean(),
    )
    assert_close(ds.resample(time="10D").max(), expected.resample(time="10D").max())
    assert_close(ds.interp(x=[0.5, 9.25]), expected.interp(x=[0.5, 9.25]))
    assert_close(ds.polyfit("time", 1), expected.polyfit("time", 1))
    xr.testing.assert_allclose(client.compute(ds.std("time")).result(), expected.std("time"))


if __name__ == "__main__":
    with Client(n_workers=2, threads_per_worker=1, dashboard_address=None) as client:
        main(client)
