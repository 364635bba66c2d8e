"""Workers write and read Zarr through Icechunk and obstore."""

import os

import dask.array as da
import icechunk
import numpy as np
import obstore.store
import xarray as xr
import zarr
from dask.distributed import Client
from icechunk.dask import store_dask

if __name__ == "__main__":
    values = np.arange(24_000.0).reshape(240, 100)
    array = da.from_array(values, chunks=(20, 100))
    with Client(n_workers=2, threads_per_worker=1, dashboard_address=None):
        repository = icechunk.Repository.create(icechunk.local_filesystem_storage("icechunk"))
        session = repository.writable_session("main")
        layout = {"shape": array.shape, "chunks": array.chunksize, "dtype": array.dtype, "dimension_names": ("t", "x")}
        zarr.group(session.store).create_array("v", **layout)
        session.commit("the layout")
        session = repository.writable_session("main")
        session.merge(store_dask(sources=[array], targets=[zarr.open_array(session.fork().store, path="v")]))
        snapshot = session.commit("the values")

        objects = zarr.storage.ObjectStore(obstore.store.LocalStore(os.path.abspath("objects"), mkdir=True))
        xr.Dataset({"v": (("t", "x"), array)}).to_zarr(objects, consolidated=False)

        for store in (repository.readonly_session(snapshot_id=snapshot).store, objects):
            stored = xr.open_zarr(store, consolidated=False).v
            assert stored.chunks is not None
            assert np.array_equal(stored.compute(), values)
