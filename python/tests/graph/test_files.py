"""Tasks that read and write HDF5 and netCDF files."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import dask.array as da
import h5py
import netCDF4
import numpy as np
import pytest
import xarray as xr

from starling import Client

VALUES = np.arange(2400.0).reshape(24, 100)


@pytest.fixture(scope="module", autouse=True)
def default_client(client: Client) -> Iterator[None]:
    with Client(client.cluster):
        yield


def data_set() -> xr.Dataset:
    return xr.Dataset({"values": (("time", "x"), da.from_array(VALUES, (2, 100)) + 1)})


@pytest.mark.slow
@pytest.mark.parametrize("engine", ["netcdf4", "h5netcdf", "scipy"])
def test_chunks_are_written_to_netcdf_and_read_back(tmp_path: Path, engine: str) -> None:
    data_set().to_netcdf(tmp_path / "first.nc", engine=engine)
    with xr.open_dataset(tmp_path / "first.nc", engine=engine, chunks={"time": 5}) as first:
        (first * 2).to_netcdf(tmp_path / "second.nc", engine=engine)
    with xr.open_dataset(tmp_path / "second.nc", engine=engine) as second:
        np.testing.assert_array_equal(second["values"], (VALUES + 1) * 2)


def test_an_open_hdf5_file_is_read_by_tasks(tmp_path: Path) -> None:
    with h5py.File(tmp_path / "values.h5", "w") as file:
        file["group/x"] = VALUES
    with h5py.File(tmp_path / "values.h5") as file:
        assert da.from_array(file["group/x"], (5, 100)).sum().compute() == VALUES.sum()


def test_an_open_netcdf_file_is_read_by_tasks(tmp_path: Path) -> None:
    data_set().compute().to_netcdf(tmp_path / "values.nc", engine="netcdf4")
    with netCDF4.Dataset(tmp_path / "values.nc") as file:
        assert da.from_array(file["values"], (5, 100)).sum().compute() == (VALUES + 1).sum()


def test_a_file_that_is_open_for_writing_has_a_helpful_error(tmp_path: Path) -> None:
    with h5py.File(tmp_path / "values.h5", "w") as file:
        file["x"] = VALUES
        with pytest.raises(TypeError, match="open it with mode 'r'"):
            da.from_array(file["x"], (5, 100)).sum().compute()
