"""The direct reader of netCDF4 reads the file, the object and the type that xarray reads, or declines."""

import os
import pickle

import dask
import h5py
import numpy as np
import pytest
import xarray as xr
from block_runs import compute, load_kernels
from waiting import until

from starling import NativeWarning
from starling._blocks.chunks import codecs
from starling._blocks.chunks.netcdf.variables import NetcdfChunks
from starling._blocks.decline import Declined
from starling._dask_compat import held_files

pytestmark = pytest.mark.linux_only

VALUES = np.arange(4 * 10_000).reshape(4, -1) % 900 - 450
EVERYTHING = (slice(None), slice(None))


@pytest.fixture(autouse=True, scope="module")
def _kernels():
    load_kernels()


def add_variable(group, name, values, dtype="i4"):
    group.create_dataset(name, values.shape, dtype, chunks=(1, 10_000), compression="gzip", shuffle=True)[...] = values


def reader_of(path, name, group=None):
    store = xr.backends.NetCDF4DataStore.open(str(path), group=group)
    wrapper = xr.backends.netCDF4_.NetCDF4ArrayWrapper(name, store)
    store.close()
    return NetcdfChunks(wrapper)


def publish(path, value, engine="netcdf4"):
    """Each value has its own scale, and its own stored integer."""
    encoding = {"dtype": "i2", "scale_factor": 1 / value, "_FillValue": -1}
    if engine != "scipy":
        encoding |= {"zlib": True, "chunksizes": (1, 40_000)}
    data = xr.Dataset({"v": (("t", "x"), np.full((4, 40_000), float(value)))})
    data.to_netcdf(f"{path}.new", engine=engine, encoding={"v": encoding})
    os.replace(f"{path}.new", path)


@pytest.mark.parametrize(("group", "name"), [(None, "external"), (None, "soft"), ("linked", "v")])
def test_a_variable_of_another_file_is_declined(tmp_path, group, name):
    with h5py.File(tmp_path / "other.h5", "w") as file:
        add_variable(file, "g/v", -VALUES)
    with h5py.File(tmp_path / "main.h5", "w") as file:
        add_variable(file, "g/v", VALUES)
        file["external"] = h5py.ExternalLink("other.h5", "/g/v")
        file["linked"] = h5py.ExternalLink("other.h5", "/g")
        file["soft"] = h5py.SoftLink("/external")
    np.testing.assert_array_equal(reader_of(tmp_path / "main.h5", "v", "g").read(EVERYTHING), VALUES)
    with pytest.raises(Declined, match="behind a link"):
        reader_of(tmp_path / "main.h5", name, group).read(EVERYTHING)


@pytest.mark.parametrize(("precision", "offset"), [(12, 0), (24, 8)])
def test_a_type_that_hdf5_converts_is_declined(tmp_path, precision, offset):
    stored = (h5py.h5t.STD_I16LE if precision < 16 else h5py.h5t.STD_I32LE).copy()
    stored.set_precision(precision)
    stored.set_offset(offset)
    with h5py.File(tmp_path / "a.h5", "w") as file:
        add_variable(file, "v", VALUES, h5py.Datatype(stored))
    with pytest.raises(Declined, match="converts the stored type"):
        reader_of(tmp_path / "a.h5", "v").read(EVERYTHING)


def test_a_reader_whose_first_block_is_wrong_leaves_the_variable_to_xarray(tmp_path, monkeypatch):
    publish(tmp_path / "a.nc", 2)
    monkeypatch.setitem(codecs._DECODERS, "shuffle", lambda _, planes, target: np.copyto(target, planes))
    data = xr.open_dataset(tmp_path / "a.nc", chunks={})
    data.close()
    with data, pytest.warns(NativeWarning, match="direct reader of /v") as caught:
        assert (compute(data.v + 1)[0] == 3).all()
    assert [warning.category for warning in caught].count(NativeWarning) == 1


def test_a_file_that_xarray_has_open_is_not_opened_by_its_path(tmp_path):
    publish(tmp_path / "a.nc", 2)
    with xr.open_dataset(tmp_path / "a.nc", chunks={}) as data:
        publish(tmp_path / "a.nc", 4)
        assert (compute(data.v + 1)[0] == 3).all()


@pytest.mark.slow
@pytest.mark.parametrize("native", ["on", "off"])
@pytest.mark.parametrize("engine", ["netcdf4", "h5netcdf", "scipy"])
def test_a_process_keeps_to_its_file_when_another_takes_the_path(client, tmp_path, engine, native):
    path = tmp_path / "a.nc"

    def replace_file(block):
        if (tmp_path / "b.nc").exists():
            os.replace(tmp_path / "b.nc", path)
        return block

    def means():
        with xr.open_dataset(path, engine=engine, chunks={"t": 1}) as data:
            blocks = data.v.data.map_blocks(replace_file, meta=np.empty((0, 0)))
            return client.compute(blocks.mean(1), workers=min(client.nthreads())).result().tolist()

    publish(path, 2, engine)
    publish(tmp_path / "b.nc", 4, engine)
    with dask.config.set({"starling.native": native}):
        assert means() == [2] * 4
        assert means() == [4] * 4
    # The worker has left no lock on it.
    xr.Dataset().to_netcdf(path, engine=engine)


@pytest.mark.parametrize("native", ["on", "off"])
def test_a_process_that_has_not_begun_reads_the_file_of_the_client_or_raises(client, tmp_path, native):
    publish(tmp_path / "a.nc", 2)
    publish(tmp_path / "b.nc", 2)
    with xr.open_dataset(tmp_path / "b.nc") as other:
        closed = pickle.dumps(other)
    publish(tmp_path / "b.nc", 4)
    with xr.open_dataset(tmp_path / "a.nc", chunks={}) as data, dask.config.set({"starling.native": native}):
        publish(tmp_path / "a.nc", 4)
        assert (data.v + 1).mean().compute(scheduler=client) == 3
    with pytest.raises(OSError, match="has been replaced"):
        client.submit(lambda: pickle.loads(closed).load()).result()


def test_deleted_files_do_not_accumulate_and_an_idle_process_closes_all(tmp_path, monkeypatch):
    def count_open():
        links = (os.path.realpath(f"/proc/self/fd/{number}") for number in os.listdir("/proc/self/fd"))
        return sum(link.startswith(str(tmp_path)) for link in links)

    for _ in range(8):
        publish(tmp_path / "a.nc", 2)
        reader_of(tmp_path / "a.nc", "v").read(EVERYTHING)
    assert 0 < count_open() <= 5
    monkeypatch.setattr(held_files, "_IDLE_SECONDS", 0)
    until(lambda: count_open() == 0)
