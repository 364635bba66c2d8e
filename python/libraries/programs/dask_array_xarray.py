"""dask-array as xarray's chunk manager: reductions, both methods of rechunking, persist, Zarr and `explain`."""

import dask_array.xarray
import numpy as np
import xarray as xr
from dask.distributed import Client

import starling

if __name__ == "__main__":
    dask_array.xarray.register()
    values = np.arange(24_000.0).reshape(240, 100)
    ds = xr.Dataset({"v": (("t", "x"), values)}).chunk(t=20)
    assert type(ds.v.data).__module__.startswith("dask_array")
    with Client(n_workers=2, threads_per_worker=1, dashboard_address=None) as client:
        assert np.allclose(ds.v.mean("t").compute(), values.mean(0))
        for method in (None, "tasks", "p2p"):
            assert np.array_equal(ds.v.data.rechunk((240, 10), method=method).compute(), values)
        assert float((ds.persist().v + 1).sum()) == (values + 1).sum()
        assert float(client.compute(ds.v.sum()).result()) == values.sum()
        ds.to_zarr("out.zarr", consolidated=False)
        assert np.array_equal(xr.open_zarr("out.zarr", consolidated=False).v, values)
        large = xr.DataArray(np.ones((1000, 500)), dims=("t", "x")).chunk(t=500)
        for mean in (large**2).mean("t"), (large.data**2).mean(0):
            assert "arrays of dask-array" in starling.explain(mean)
            assert np.array_equal(mean.compute(), np.ones(500))
