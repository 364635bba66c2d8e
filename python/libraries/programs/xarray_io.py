"""xarray reads and writes NetCDF and Zarr."""

import tempfile

from dask.distributed import Client
from samples import weather


def main(client, folder):
    import dask
    import xarray as xr

    expected = weather()
    for i in range(6):
        expected.isel(time=slice(60 * i, 60 * i + 60)).to_netcdf(f"{folder}/in{i}.nc")
    for engine in ("netcdf4", "h5netcdf"):
        with xr.open_mfdataset(f"{folder}/in*.nc", parallel=True, engine=engine, chunks={"time": 20}) as ds:
            xr.testing.assert_allclose(ds.mean("time").compute(), expected.mean("time"))
            ds.to_netcdf(f"{folder}/{engine}.nc", engine=engine)
            xr.testing.assert_equal(xr.load_dataset(f"{folder}/{engine}.nc"), expected)
        print(engine, "ok", flush=True)
    ds = expected.chunk(time=30)
    delayed_write = ds.to_netcdf(f"{folder}/later.nc", compute=False)
    client.compute(delayed_write).result()
    xr.testing.assert_equal(xr.load_dataset(f"{folder}/later.nc"), expected)
    months, parts = zip(*ds.groupby("time.month"))
    xr.save_mfdataset(parts, [f"{folder}/m{month:02}.nc" for month in months])
    with xr.open_mfdataset(f"{folder}/m*.nc") as reopened:
        xr.testing.assert_equal(reopened.compute(), expected)
    ds.isel(time=slice(180)).to_zarr(f"{folder}/a.zarr", consolidated=False)
    ds.isel(time=slice(180, None)).to_zarr(f"{folder}/a.zarr", append_dim="time", consolidated=False)
    xr.testing.assert_equal(xr.open_zarr(f"{folder}/a.zarr", consolidated=False).compute(), expected)
    ds.to_zarr(f"{folder}/r.zarr", compute=False, consolidated=False)
    regions = [
        ds.isel(time=slice(i, i + 90)).to_zarr(f"{folder}/r.zarr", region="auto", compute=False, consolidated=False)
        for i in range(0, 360, 90)
    ]
    dask.compute(*regions)
    xr.testing.assert_equal(xr.open_zarr(f"{folder}/r.zarr", consolidated=False).compute(), expected)


if __name__ == "__main__":
    with (
        tempfile.TemporaryDirectory() as folder,
        Client(n_workers=2, threads_per_worker=1, dashboard_address=None) as client,
    ):
        main(client, folder)
