"""The direct reader gives what each engine of xarray gives, for the layouts of netCDF3 and netCDF4."""

import io
import itertools
import subprocess
import sys

import fsspec
import h5py
import netCDF4
import numpy as np
import pytest
import xarray as xr
from block_runs import compute, load_kernels, observe, outcomes, random_block
from dask.array.core import getter
from stored_reads import assert_reads_directly, read, source_of
from test_block_rules import assert_same, check_cases, pick

from starling._blocks.chunks import codecs
from starling._blocks.chunks.netcdf import layouts
from starling._blocks.chunks.xarray_sources import unwrap

pytestmark = pytest.mark.linux_only

CLASSIC_DTYPES = ["i1", "i2", "i4", "f4", "f8"]
ALL_DTYPES = [*CLASSIC_DTYPES, "u1", "u2", "u4", "i8", "u8"]
EVERYTHING = (slice(None), slice(None))


@pytest.fixture(autouse=True, scope="module")
def _kernels():
    load_kernels()


def add_variable(rng, group, name, shape, dtype, **options):
    """Some of its rows may stay unwritten."""
    variable = group.createVariable(name, dtype, ("t", "y", "x"), fill_value=pick(rng, [None, 7]), **options)
    variable.set_auto_maskandscale(False)
    variable.setncatts(pick(rng, [{}, {"scale_factor": np.float32(0.1)}, {"scale_factor": 0.5, "add_offset": 3.0}]))
    variable.note = "n" * pick(rng, [1, 2, 20_003])
    start = pick(rng, [0, shape[0] - 1])
    variable[start : shape[0]] = random_block(rng, shape, dtype, specials=False)[start:]


def add_dimensions(rng, group, shape):
    group.createDimension("t", pick(rng, [shape[0], None]))
    group.createDimension("y", shape[1])
    group.createDimension("x", shape[2])


def assert_variable_is_read_directly(rng, path, engine, **options):
    options |= {"engine": engine, "mask_and_scale": rng.random() < 0.8}
    selection = pick(rng, [{}, {}, {"y": slice(None, None, -1)}, {"t": -1}, {"x": [2, 0, 2], "y": [1, 0]}])
    with xr.open_dataset(path, **options) as plain:
        expected = plain.v.isel(selection).values
    with open(path, "rb") as file, fsspec.open(str(path)) as opened:
        given = pick(rng, [path, file, opened, io.BytesIO(path.read_bytes())]) if engine == "h5netcdf" else path
        with xr.open_dataset(given, **options) as data:
            source = source_of(data.isel(selection).chunk(token=str(path)).v)
            if given is path:
                # As on a worker, which has not opened it yet.
                data.close()
            assert_reads_directly(rng, source, expected)


@pytest.mark.slow
def test_netcdf3(tmp_path, monkeypatch):
    numbers = itertools.count()

    def case(rng):
        monkeypatch.setattr(layouts, "_SLAB_BYTES_MAX", pick(rng, [4000, 1 << 20]))
        path = tmp_path / f"{next(numbers)}.nc"
        kind = pick(rng, ["CLASSIC", "64BIT_OFFSET", "64BIT_DATA"])
        shape = pick(rng, [(5, 3, 7), (3, 151, 203), (2, 2, 3001)])
        names = pick(rng, ["v", "av", "avb"])
        with netCDF4.Dataset(path, "w", format=f"NETCDF3_{kind}") as file:
            add_dimensions(rng, file, shape)
            file.createVariable("scalar", "i2")
            for name in names:
                add_variable(rng, file, name, shape, pick(rng, ALL_DTYPES if kind == "64BIT_DATA" else CLASSIC_DTYPES))
        suits_scipy = kind != "64BIT_DATA" and len(names) > 1
        assert_variable_is_read_directly(rng, path, "scipy" if suits_scipy and rng.random() < 0.6 else "netcdf4")

    check_cases(case, "read", factor=0.2)


@pytest.mark.slow
def test_netcdf4(tmp_path):
    numbers = itertools.count()

    def case(rng):
        path = tmp_path / f"{next(numbers)}.nc"
        engine = pick(rng, ["netcdf4", "h5netcdf"])
        shape = pick(rng, [(5, 3, 7), (3, 151, 203)])
        group = pick(rng, [None, "a/b"])
        endian = pick(rng, ["native", "native", "big"])
        dtype = np.dtype(pick(rng, ALL_DTYPES)).newbyteorder(endian)
        with netCDF4.Dataset(path, "w") as file:
            has_plugins = engine == "netcdf4" and file.has_zstd_filter() and file.has_bzip2_filter()
            chunked = {
                "chunksizes": [pick(rng, [length, length // 2, length // 3]) for length in shape],
                "compression": pick(rng, [None, "zlib", "zlib", *["zstd", "bzip2"] * has_plugins]),
                "complevel": 1,
                "shuffle": rng.random() < 0.6,
                "fletcher32": rng.random() < 0.4,
            }
            parent = file.createGroup(group) if group else file
            add_dimensions(rng, parent, shape)
            options = {"endian": endian if dtype.itemsize > 1 else "native", **pick(rng, [{}, chunked, chunked])}
            add_variable(rng, parent, "v", shape, dtype, **options)
        assert_variable_is_read_directly(rng, path, engine, group=group)

    check_cases(case, "read", factor=0.3)


def open_source(path, engine="netcdf4", **options):
    with xr.open_dataset(path, engine=engine, chunks=-1, **options) as data:
        return source_of(data.v)


@pytest.mark.parametrize("limits", [(9, 50), (None, 50), (9, None), (None, None)], ids=str)
def test_each_index_of_chunks_with_missing_and_unfiltered_ones(tmp_path, limits):
    with h5py.File(tmp_path / "a.h5", "w", libver="v110") as file:
        layout = {"chunks": (2, 10), "maxshape": limits, "compression": "gzip", "fletcher32": True, "fillvalue": 3}
        variable = file.create_dataset("v", (9, 50), "i4", **layout)
        variable[3:] = np.arange(300).reshape(6, 50)
        variable.id.write_direct_chunk((0, 20), np.arange(20, dtype="i4").tobytes(), filter_mask=0b11)
    source = open_source(tmp_path / "a.h5", "h5netcdf", phony_dims="sort")
    block, reason = read(getter, source, EVERYTHING)
    np.testing.assert_array_equal(block, getter(source, EVERYTHING), strict=True)
    assert bool(reason) == (limits == (9, None))


@pytest.mark.parametrize("value", [0, 1, 255])
@pytest.mark.parametrize("length", [1, 2, 2049, 131_070])
@pytest.mark.parametrize("uses_numcodecs", [True, False])
def test_the_checksum_is_that_of_hdf5_at_the_edges_of_its_modulus(value, length, uses_numcodecs, monkeypatch):
    if not uses_numcodecs:
        monkeypatch.setattr(codecs, "is_installed", lambda package: False)
    with h5py.File(io.BytesIO(), "w") as file:
        variable = file.create_dataset("v", data=np.full(length, value, "u1"), chunks=length, fletcher32=True)
        _, stored = variable.id.read_direct_chunk((0,))
    assert len(codecs._verify_fletcher32(np.frombuffer(stored, "u1"))) == length


@pytest.mark.parametrize("filters", [{"fletcher32": True}, {"zlib": True}], ids=str)
def test_a_damaged_chunk_raises_the_error_of_the_library(tmp_path, filters):
    path = tmp_path / "a.nc"
    data = xr.Dataset({"v": (("t", "x"), np.random.default_rng(0).random((2, 900)))})
    data.to_netcdf(path, engine="netcdf4", encoding={"v": {"chunksizes": (1, 900), **filters}})
    with h5py.File(path) as file:
        start = file["v"].id.get_chunk_info(1).byte_offset
    content = bytearray(path.read_bytes())
    content[start + 500] ^= 1
    path.write_bytes(content)
    source = open_source(path)
    assert not read(getter, source, (slice(1), slice(None)))[1]
    with pytest.raises(RuntimeError, match="HDF error"):
        read(getter, source, EVERYTHING)


def test_a_truncated_netcdf3_file_gives_what_the_library_gives(tmp_path):
    path = tmp_path / "a.nc"
    xr.Dataset({"v": (("t", "x"), np.ones((2, 9000)))}).to_netcdf(path, engine="scipy")
    path.write_bytes(path.read_bytes()[:-50_000])
    source = open_source(path)
    ours, _ = observe(lambda: read(getter, source, EVERYTHING)[0])
    assert_same(ours, observe(lambda: getter(source, EVERYTHING))[0])


def test_a_declined_read_keeps_its_native_decoders(tmp_path):
    with netCDF4.Dataset(tmp_path / "a.nc", "w") as file:
        file.createDimension("t", None)
        file.createDimension("x", 5)
        file.createVariable("longer", "i2", "t")[:3] = 1
        file.createVariable("v", "i2", ("t", "x"), fill_value=-1)[:2] = 4
        file["v"].scale_factor = 0.5
    with outcomes() as counts:
        block, reason = read(getter, open_source(tmp_path / "a.nc"), EVERYTHING)
    np.testing.assert_array_equal(block[:, 0], [2, 2, np.nan])
    assert "another shape" in reason
    assert counts == {"_mask": 1, "_scale": 1}


def test_values_that_the_program_has_changed_do_not_come_from_the_file(tmp_path):
    xr.Dataset({"v": (("t", "x"), np.ones((2, 9)))}).to_netcdf(tmp_path / "a.nc")
    with xr.open_dataset(tmp_path / "a.nc") as data:
        data.v[0] = 5
    assert compute(data.chunk(t=1).v.sum())[0] == 54


def test_blocks_share_a_decoded_chunk_until_the_file_is_written_again(tmp_path, monkeypatch):
    decoded = []
    inflate = codecs._inflate
    monkeypatch.setattr(codecs, "_inflate", lambda *args: decoded.append(None) or inflate(*args))
    for value in 1, 2:
        data = xr.Dataset({"v": (("t", "x"), np.full((6, 900), value))})
        data.to_netcdf(tmp_path / "a.nc", encoding={"v": {"chunksizes": (6, 900), "zlib": True}})
        source = open_source(tmp_path / "a.nc")
        for row in range(6):
            assert (read(getter, source, (row, slice(None)))[0] == value).all()
        # The check of the first block has opened it.
        unwrap(source).backend.datastore.close()
        assert len(decoded) == value


@pytest.mark.slow
def test_netcdf4_needs_no_further_package(tmp_path):
    encoding = {"v": {"zlib": True, "shuffle": False, "fletcher32": True}}
    xr.Dataset({"v": ("x", np.arange(900))}).to_netcdf(tmp_path / "a.nc", encoding=encoding)
    script = """if True:
        import sys
        sys.modules.update(dict.fromkeys(["dask", "deflate", "h5py", "numcodecs", "scipy"]))
        from xarray.backends import netCDF4_
        from starling._blocks.chunks.netcdf.variables import NetcdfChunks
        with netCDF4_.NetCDF4DataStore.open(sys.argv[1]) as store:
            wrapper = netCDF4_.NetCDF4ArrayWrapper("v", store)
        assert NetcdfChunks(wrapper).read((slice(5, 8),)).tolist() == [5, 6, 7]
    """
    subprocess.run([sys.executable, "-c", script, tmp_path / "a.nc"], check=True)
