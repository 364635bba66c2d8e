"""A task that waits for an object store holds no slot. `check` in this folder has the packages."""

import collections
import contextlib
import functools
import itertools
import json
import operator
import os
import pickle
import signal
import sqlite3
import threading
import time
import types
import uuid
from concurrent.futures import ThreadPoolExecutor, wait
from urllib.parse import urljoin
from urllib.request import ProxyHandler, Request, build_opener

import aiohttp
import dask
import dask.array as da
import dask.dataframe as dd
import fsspec
import icechunk
import numpy as np
import obstore
import pandas as pd
import pyarrow.fs
import pytest
import s3fs
import xarray as xr
import zarr
from block_runs import ANY_SIZE, compute, load_kernels, rewrite
from careless_functions import ReusingSource
from dask._task_spec import Task
from dask.dataframe.io.csv import _write_csv
from interrupts import interrupted_when
from slow_store import CREDENTIAL, SlowStore, s3_options
from waiting import until

from starling import Client, get_client, get_worker, native_calls
from starling._dask_compat.remote_access import describe_read_block, describe_write_block
from starling._protocol import main_thread
from starling._resume.dask_io import write_hooks
from starling._worker.stalled_requests import hedging
from starling._worker.store_waits import depth, gates, hosts

pytestmark = pytest.mark.filterwarnings("ignore::PendingDeprecationWarning:rioxarray")

VALUES = np.arange(1, 1 + 16 * 400.0).reshape(16, 400)


@pytest.fixture(scope="module")
def client():
    """It has one slot, so any two requests at the same time are an overlap. Some tests end its process."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("AWS_EC2_METADATA_DISABLED", "true")
        patch.setenv("GDAL_DISABLE_READDIR_ON_OPEN", "EMPTY_DIR")
        with Client(n_workers=1, threads_per_worker=1, dashboard_address="127.0.0.1:0") as client:
            yield client


@pytest.fixture
def store(client, tmp_path):
    """Over HTTP too it counts as an object store, so that the first reads overlap. `test_overloaded_stores.py` tests
    web servers."""

    def forget():
        depth._history_by_name.cache_clear()
        gates.begin_computation()
        # The copy of a request that a test holds would pass for an overlap.
        hedging._may_copy = lambda source: False
        hosts._web_host = lambda url: hosts.StoreHost("web server", is_cloud=True)

    zarr.create_array(tmp_path / "data/x", data=VALUES, chunks=(1, 400))
    with SlowStore(tmp_path, 0.03).serving() as store:
        # The first wait of a process keeps its slot.
        client.submit(da.core.getter, open_array(store), (0,), pure=False).result()
        client.submit(forget, pure=False).result()
        store.requests.clear()
        yield store


def open_array(store, library="http", name="x", **options):
    if library == "s3fs":
        return zarr.open_array(f"s3://data/{name}", mode="r+", storage_options=s3_options(store.url) | options)
    target = f"{store.url}/data/{name}"
    if library == "obstore":
        target = zarr.storage.ObjectStore(obstore.store.HTTPStore.from_url(target, client_options={"allow_http": True}))
    return zarr.open_array(target, mode="r", zarr_format=3)


def through(function, array):
    """One task for each block, which ends in a function of the user."""
    return da.from_zarr(array).map_blocks(function, meta=VALUES[:0])


def expect_overlap(store, method="GET"):
    """Holds the first request until another arrives, however slow the machine is. Returns an event for that."""
    overlapped = threading.Event()
    numbers = itertools.count()
    is_holding = threading.Event()

    def intercept(request):
        # All tasks of Icechunk wait for one download of these.
        if "/snapshots/" in request.path or "/manifests/" in request.path:
            return
        if request.method == method and next(numbers) == 0:
            is_holding.set()
            overlapped.wait(20)
            is_holding.clear()
        elif request.method == method and is_holding.is_set():
            overlapped.set()

    store.requests.clear()
    store.intercept = intercept
    return overlapped


def most_in_flight(store):
    return max(request.in_flight for request in store.requests if "/c/" in request.path)


@contextlib.contextmanager
def expect_native(function):
    def count():
        return sum(row.calls for row in native_calls() if (row.function, row.outcome) == (function, "native"))

    before = count()
    with dask.config.set(ANY_SIZE):
        yield
    assert count() > before, native_calls()


def exclusively(folder):
    """A function of blocks that fails if two of its calls overlap, in whichever processes."""

    def run_alone(block):
        (folder / "running").mkdir()
        time.sleep(0.005)
        (folder / "running").rmdir()
        return block

    return run_alone


@pytest.mark.parametrize("native", ["on", "off"])
@pytest.mark.parametrize("library", ["http", "s3fs", "obstore"])
def test_reads_overlap_with_one_request_each_and_the_users_function_does_not(store, library, native):
    result = through(exclusively(store.folder), open_array(store, library))
    overlapped = expect_overlap(store)
    with dask.config.set({"starling.native": native} | ANY_SIZE):
        np.testing.assert_array_equal(result.compute(), VALUES)
    assert overlapped.is_set()
    assert [request.method for request in store.requests] == ["GET"] * 16


def test_a_failed_prefetch_is_reported_unless_a_read_fails_too(warned, store, monkeypatch):
    load_kernels()
    monkeypatch.setattr("starling._blocks.chunks.zarr.reading.ZarrReader.announce", None)
    # Each task has two reads.
    total = da.from_zarr(open_array(store), name="left") + da.from_zarr(open_array(store), name="right")
    (store.folder / "data/x/c/3/0").write_bytes(b"damaged")
    with pytest.raises(RuntimeError, match="decompression"):
        compute(total.blocks[3])
    assert not warned()
    np.testing.assert_array_equal(compute(total.blocks[0])[0], 2 * VALUES[:1])
    (text,) = warned()
    assert "the prefetching of chunks" in text


@pytest.mark.parametrize(
    ("block", "index", "region"),
    [
        (VALUES[0], (slice(0, 400),), (3, slice(None))),
        (VALUES[:1], (slice(0, 1),), None),
        (VALUES[:1], slice(0, 1), None),
        (VALUES[:1], None, (slice(0, 1),)),
        (VALUES, ..., None),
    ],
)
def test_an_unusual_index_of_a_write_is_declined(store, block, index, region):
    assert describe_write_block(block, open_array(store), index, region, False, False, False) is None


def test_a_read_with_an_ellipsis_counts_as_one_of_the_whole_array(store):
    assert describe_read_block(open_array(store), (..., 0, 0)).block_bytes == VALUES.nbytes


def icechunk_job(store):
    repository = icechunk.Repository.create(icechunk.local_filesystem_storage(str(store.folder / "data/ice")))
    session = repository.writable_session("main")
    zarr.create_array(session.store, data=VALUES, chunks=(4, 400))
    session.commit("first")
    keys = {"access_key_id": CREDENTIAL, "secret_access_key": CREDENTIAL, "region": "us-east-1"}
    place = {"endpoint_url": store.url, "allow_http": True, "force_path_style": True}
    remote = icechunk.Repository.open(icechunk.s3_storage(bucket="data", prefix="ice", **keys, **place))
    return through(lambda block: block, zarr.open_array(remote.readonly_session("main").store, mode="r"))


def shards_job(store):
    zarr.create_array(store.folder / "data/shards", data=VALUES, chunks=(2, 400), shards=(4, 400))
    return through(lambda block: block, open_array(store, name="shards"))


def netcdf_job(store, values=VALUES):
    for number, part in enumerate(np.split(values, 4)):
        xr.Dataset({"v": (("t", "x"), part)}).to_netcdf(store.folder / f"data/{number}.nc", engine="h5netcdf")
    files = [s3fs.S3FileSystem(**s3_options(store.url)).open(f"data/{number}.nc") for number in range(4)]
    return xr.open_mfdataset(files, engine="h5netcdf", combine="nested", concat_dim="t", parallel=True).v


def geotiff_job(store):
    import rioxarray

    scenes = []
    for number, part in enumerate(np.split(VALUES, 8)):
        image = xr.DataArray(part, {"y": [9.0, 7.0], "x": np.arange(400.0)})
        image.rio.to_raster(store.folder / f"data/{number}.tif")
        scenes.append(rioxarray.open_rasterio(f"{store.url}/data/{number}.tif", chunks=-1, lock=False).data[0])
    return da.concatenate(scenes)


def odc_job(store):
    """One band, with a GeoTIFF for each time."""
    import rasterio
    from odc import loader
    from odc.geo.geobox import GeoBox, GeoboxTiles

    scenes = np.split(VALUES, 8)
    grid = GeoBox((2, 400), rasterio.Affine(10, 0, 0, 0, -10, 20), "EPSG:3857")
    sources = []
    for number, scene in enumerate(scenes):
        path = store.folder / f"data/{number}.tif"
        with rasterio.open(path, "w", "GTiff", 400, 2, 1, "EPSG:3857", grid.affine, "float64") as file:
            file.write(scene, 1)
        sources.append({"v": loader.RasterSource(f"{store.url}/data/{number}.tif")})
    dataset = loader.chunked_load(
        load_cfg={"v": loader.RasterLoadParams("float64")},
        template=loader.RasterGroupMetadata({("v", 1): loader.RasterBandMetadata("float64")}),
        srcs=sources,
        tyx_bins={(number, 0, 0): [number] for number in range(len(scenes))},
        gbt=GeoboxTiles(grid, grid.shape),
        tss=list(pd.date_range("2024-01-01", periods=len(scenes)).to_pydatetime()),
        env={},
        rdr=loader.RioDriver(),
        chunks={},
    )
    return dataset.v


def parquet_job(store):
    dd.from_array(VALUES.reshape(-1, 1), 1600, ["v"]).to_parquet(store.folder / "data/rows")
    return dd.read_parquet("s3://data/rows", storage_options=s3_options(store.url))


def csv_job(store):
    dd.from_array(VALUES.reshape(-1, 1), 1600, ["v"]).to_csv(store.folder / "data/rows", index=False)
    return dd.read_csv("s3://data/rows/*", storage_options=s3_options(store.url))


@pytest.mark.parametrize("job", [icechunk_job, shards_job, netcdf_job, geotiff_job, odc_job, parquet_job, csv_job])
def test_the_reads_of_each_format_overlap(store, job):
    result = job(store)
    overlapped = expect_overlap(store)
    np.testing.assert_array_equal(np.ravel(result.compute()), VALUES.ravel())
    assert overlapped.is_set()


def test_tasks_share_a_read_only_session_of_icechunk_and_see_a_later_commit(client, store):
    result = icechunk_job(store)
    store.requests.clear()
    np.testing.assert_array_equal(result.compute(), VALUES)
    assert 0 < sum("manifests" in request.path for request in store.requests) < result.npartitions

    def write_row(target, row):
        zarr.open_array(target)[row] = 0
        return np.flatnonzero(zarr.open_array(target)[:, 0] == 0).tolist()

    def read_corner(source):
        return zarr.open_array(source, mode="r")[0, 0]

    repository = icechunk.Repository.open(icechunk.local_filesystem_storage(str(store.folder / "data/ice")))
    session = repository.writable_session("main")
    fork = session.fork()
    assert [client.submit(write_row, fork.store, row, pure=False).result() for row in (0, 4)] == [[0], [4]]
    assert client.submit(read_corner, repository.readonly_session("main").store, pure=False).result() == 1
    write_row(session.store, 0)
    session.commit("second")
    assert client.submit(read_corner, repository.readonly_session("main").store, pure=False).result() == 0


def icechunk_credentials():
    return icechunk.S3StaticCredentials(CREDENTIAL, CREDENTIAL)


def test_a_session_of_icechunk_with_a_function_for_credentials_is_not_shared(client, store):
    icechunk_job(store)
    place = {"endpoint_url": store.url, "allow_http": True, "force_path_style": True, "region": "us-east-1"}
    storage = icechunk.s3_storage(bucket="data", prefix="ice", get_credentials=icechunk_credentials, **place)
    pickled = pickle.dumps(icechunk.Repository.open(storage).readonly_session("main").store)
    assert client.submit(lambda: pickle.loads(pickled)._store is not pickle.loads(pickled)._store).result()


def test_tasks_share_an_obstore_only_if_it_is_an_input_with_the_same_settings_and_environment(client, store):
    create = functools.partial(obstore.store.S3Store, "data", endpoint=store.url, access_key_id=CREDENTIAL)

    def is_new(source):
        seen = vars(get_worker()).setdefault("stores_of_test", [])
        seen.append(source)
        return not any(earlier is source for earlier in seen[:-1])

    def gets_new(source):
        return client.submit(is_new, source, pure=False).result()

    first, second = create(secret_access_key="a"), create(secret_access_key="b")
    assert [gets_new(first), gets_new(first), gets_new(second)] == [True, False, True]
    client.submit(lambda: os.environ.update(TOKEN_OF_TEST="renewed")).result()
    assert gets_new(first)
    assert client.submit(lambda: create(secret_access_key="a") is not create(secret_access_key="a")).result()


def test_a_netcdf_file_is_downloaded_once_to_open_it_and_not_taken_for_its_successor(store):
    values = np.random.default_rng(0).random((16, 20_000))
    result = netcdf_job(store, values)
    assert store.sent_bytes < 1.6 * values.nbytes
    np.testing.assert_array_equal(result.compute(), values)
    np.testing.assert_array_equal(netcdf_job(store, -values).compute(), -values)


def test_the_requests_for_the_versions_of_netcdf_files_overlap(store):
    result = netcdf_job(store)
    overlapped = expect_overlap(store, "HEAD")
    with expect_native("getter"):
        np.testing.assert_array_equal((result * 2).compute(), VALUES * 2)
    assert overlapped.is_set()
    assert sum(request.method == "HEAD" for request in store.requests) == 4


def test_a_reduction_of_remote_chunks_has_larger_tasks_than_one_of_local_chunks(store):
    def count_reading_tasks(array):
        expression = dask.base.collections_to_expr([da.from_zarr(array, inline_array=True).mean(0)]).optimize()
        graph, _ = rewrite(expression, expression.__dask_keys__())
        return sum(not node.dependencies for node in graph.nodes.values() if hasattr(node, "func"))

    local = zarr.create_array(store.folder / "data/maps", shape=(64, 1024, 1024), chunks=(1, 1024, 1024), dtype="f4")
    assert count_reading_tasks(local) == 64
    assert count_reading_tasks(open_array(store, name="maps")) == 16


def test_a_workers_old_listing_does_not_give_a_netcdf_file_its_old_layout(client, store):
    file_system = s3fs.S3FileSystem(**s3_options(store.url))
    for names in ("uv", "vu"):
        variables = {name: (("t", "x"), VALUES * ord(name)) for name in names}
        xr.Dataset(variables).to_netcdf(store.folder / "data/a.nc", engine="h5netcdf")
        client.submit(file_system.ls, "data", pure=False).result()
        with xr.open_dataset(file_system.open("data/a.nc"), engine="h5netcdf") as data, expect_native("getter"):
            np.testing.assert_array_equal((data.chunk(t=8, token=names).v / ord("v")).compute(), VALUES)


def test_an_upload_that_waits_for_the_journal_does_not_block_the_journals_requests(client, store):
    file_system = s3fs.S3FileSystem(**s3_options(store.url), max_concurrency=1)

    def wait_for_saving_thread(_):
        time.sleep(0.1)
        request = ThreadPoolExecutor().submit(file_system.info, "data/x/zarr.json", refresh=True)
        assert not wait([request], 20).not_done

    def listen():
        write_hooks.install()
        write_hooks.clients.append(types.SimpleNamespace(before_upload=wait_for_saving_thread, after_upload=id))

    client.submit(listen).result()
    try:
        with expect_native("load_store_chunk"):
            (da.ones((2, 400), chunks=(1, 400)) * 2).store(open_array(store, "s3fs", max_concurrency=1), lock=False)
    finally:
        client.submit(lambda: write_hooks.clients.clear()).result()


@pytest.mark.parametrize("native", ["on", "off"])
def test_uploads_overlap_and_a_refused_one_fails_its_task(client, store, native):
    target = open_array(store, "s3fs")
    source = da.from_array(-VALUES, (1, 400))
    overlapped = expect_overlap(store, "PUT")
    with dask.config.set({"starling.native": native} | ANY_SIZE):
        source.store(target, lock=False)
        np.testing.assert_array_equal(zarr.open_array(store.folder / "data/x"), -VALUES)
        assert overlapped.is_set()
        store.intercept = lambda request: request.path.endswith("c/5/0") and 403
        futures = client.futures_of(source.store(target, lock=False, compute=False).persist())
        failed = [future for future in futures if future.exception()]
    assert [(future.key[1], type(future.exception())) for future in failed] == [(5, PermissionError)]


@pytest.mark.parametrize("kind", ["csv", "parquet"])
def test_the_uploads_of_frames_overlap(store, kind):
    rows = dd.from_pandas(pd.DataFrame({"v": range(40)}), 4)
    overlapped = expect_overlap(store, "PUT")
    hold = store.intercept
    store.intercept = lambda request: "part" in request.path and hold(request)
    getattr(rows, f"to_{kind}")("s3://data/rows", storage_options=s3_options(store.url))
    assert overlapped.is_set()
    assert len(list(store.folder.glob("data/rows/*"))) == 4


def test_writes_to_parts_of_a_chunk_lose_nothing(store):
    da.from_array(-VALUES[:2], (1, 100)).store(open_array(store, "s3fs"), lock=False)
    np.testing.assert_array_equal(zarr.open_array(store.folder / "data/x")[:2], -VALUES[:2])


def test_nothing_is_read_from_an_array_while_it_is_written(store):
    array = open_array(store, "s3fs")
    through(lambda block: block + 1, array).store(array, lock=False)
    np.testing.assert_array_equal(zarr.open_array(store.folder / "data/x"), VALUES + 1)
    assert most_in_flight(store) == 1


@pytest.mark.parametrize("order", [1, -1])
def test_nothing_is_read_ahead_if_one_part_of_a_concatenation_is_written(store, order):
    zarr.create_array(store.folder / "data/y", data=VALUES, chunks=(1, 400))
    first, second = [open_array(store, "s3fs", name) for name in "xy"][::order]
    joined = da.concatenate([da.from_zarr(first)[:8], da.from_zarr(second)[8:]])
    joined.store(open_array(store, "s3fs"), lock=False)
    assert most_in_flight(store) == 1


def test_a_retry_reads_again_and_only_its_own_chunk(client, store):
    result = through(lambda block: block, open_array(store))
    file = store.folder / "data/x/c/7/0"
    chunk = file.read_bytes()
    file.write_bytes(b"damaged")

    def repair(request):
        if sum(earlier.path == "data/x/c/7/0" for earlier in store.requests) > 1:
            file.write_bytes(chunk)

    store.intercept = repair
    np.testing.assert_array_equal(client.compute(result, retries=1).result(), VALUES)
    counts = collections.Counter(request.path for request in store.requests if "/c/" in request.path)
    assert [path for path in counts if counts[path] > 1] == ["data/x/c/7/0"]


@pytest.mark.parametrize(
    "reason", ["lock", "own class", "own function", "unknown store", "timeout", "limit", "setting"]
)
def test_a_read_keeps_its_slot(client, store, reason):
    array = open_array(store)

    class Own:
        shape, dtype, ndim = VALUES.shape, VALUES.dtype, 2

        def __getitem__(self, index):
            return array[index]

    if reason == "unknown store":
        array = zarr.open_array(zarr.storage.WrapperStore(array.store), mode="r", zarr_format=3)
    elif reason == "limit":
        array = open_array(store, "s3fs", max_concurrency=1)
    result = da.from_array(Own() if reason == "own class" else array, (1, 400), lock=reason == "lock", name=False)[:4]
    if reason == "own function":
        result = da.arange(4, chunks=1).map_blocks(
            lambda row: da.core.getter(array, (int(row[0]), slice(1))), dtype="f8"
        )
    client.run(dask.config.set, {"starling.overlap-io": reason != "setting"})
    try:
        client.compute(result, **({"task_timeout": 600} if reason == "timeout" else {})).result()
    finally:
        client.run(dask.config.set, {"starling.overlap-io": True})
    assert most_in_flight(store) == 1


def test_a_stalled_task_without_a_slot_still_gets_a_copy(store):
    parquet_job(store)
    keys = {"access_key": CREDENTIAL, "secret_key": CREDENTIAL, "region": "us-east-1"}
    file_system = pyarrow.fs.S3FileSystem(endpoint_override=store.url, request_timeout=600, **keys)
    rows = dd.read_parquet("data/rows", filesystem=file_system).optimize()
    released = threading.Event()
    numbers = itertools.count()
    store.intercept = lambda request: request.method == "GET" and next(numbers) == 0 and not released.wait()
    try:
        with dask.annotate(speculative=True):
            np.testing.assert_array_equal(rows.compute().v, VALUES.ravel())
    finally:
        released.set()


def test_a_task_may_wait_for_the_cluster_after_its_read(store):
    result = through(lambda block: get_client().submit(np.negative, block).result(), open_array(store))
    np.testing.assert_array_equal(result.compute(), -VALUES)


@pytest.mark.parametrize("kind", ["native", "original", "few blocks", "delayed", "parquet", "csv"])
def test_the_users_code_stays_on_the_main_thread_while_reads_overlap(client, store, kind):
    def set_up():
        get_worker().state_of_test = state = threading.local()
        state.database = sqlite3.connect(":memory:")
        return np.seterr(divide="raise")

    class Model:
        def __reduce__(self):
            return Model, ()

        def __init__(self):
            self.database = sqlite3.connect(":memory:")

        def __call__(self, block):
            signal.signal(signal.SIGALRM, signal.SIG_DFL)
            self.database.execute("SELECT 1")
            self.database.close()
            get_worker().state_of_test.database.execute("SELECT 1")
            assert np.geterr()["divide"] == "raise"
            assert get_worker().get_current_task()
            return block

    if kind in ("parquet", "csv"):
        rows = parquet_job(store) if kind == "parquet" else csv_job(store)
        result = rows.map_partitions(Model(), meta={"v": "f8"})
    elif kind == "delayed":
        blocks = da.from_zarr(open_array(store)).to_delayed().ravel()
        result = dask.delayed(np.concatenate)([dask.delayed(Model())(block) for block in blocks])
    else:
        source = da.from_zarr(open_array(store), chunks=(8 if kind == "few blocks" else 1, 400))
        result = (source * 2).map_blocks(Model(), meta=VALUES[:0]) / 2
    overlapped = expect_overlap(store)
    settings = {"starling.native": "on" if kind == "native" else "off"} | ANY_SIZE
    earlier = client.submit(set_up, pure=False).result()
    try:
        with dask.config.set(settings):
            np.testing.assert_array_equal(np.ravel(result.compute()), VALUES.ravel())
    finally:
        client.submit(np.seterr, **earlier, pure=False).result()
    assert overlapped.is_set()


def test_known_functions_follow_the_main_threads_settings(client, store):
    earlier = client.submit(np.seterr, divide="raise", pure=False).result()
    try:
        with dask.config.set(ANY_SIZE), pytest.raises(FloatingPointError):
            (da.from_zarr(open_array(store))[:1] / 0).compute()
    finally:
        client.submit(np.seterr, **earlier, pure=False).result()


def test_later_tasks_begin_on_the_main_thread_until_one_waits_again(client, store):
    def describe(_):
        return threading.current_thread().name, main_thread.task_thread() == threading.get_ident()

    assert set(client.gather(client.map(describe, range(300)))) == {("MainThread", False), ("MainThread", True)}
    np.testing.assert_array_equal(through(lambda block: block, open_array(store)).compute(), VALUES)
    assert client.submit(describe, None).result() == ("MainThread", False)


def test_a_cancellation_reaches_a_function_on_the_main_thread(client, store):
    folder = store.folder

    def spin():
        try:
            while True:
                (folder / "spins").touch()
                time.sleep(0.01)
        finally:
            (folder / "stopped").touch()

    array = open_array(store)
    released = threading.Event()
    store.intercept = lambda request: not released.wait()
    try:
        neighbour = client.submit(da.core.getter, array, (0,))
        until(lambda: store.in_flight == 1)
        spinning = client.submit(spin)
        until((folder / "spins").exists)
        spinning.cancel()
        client.stop_unneeded_calls()
        until((folder / "stopped").exists)
    finally:
        released.set()
    np.testing.assert_array_equal(neighbour.result(), VALUES[0])


def test_the_dashboard_shows_the_wait_and_a_cancelled_job_sends_no_more(client, store):
    def get(route):
        link, _, token = client.dashboard_link.partition("#token=")
        request = Request(urljoin(link, f"api/v1/{route}"), headers={"Authorization": f"Bearer {token}"})
        with build_opener(ProxyHandler({})).open(request, timeout=30) as response:
            return json.load(response)

    def shows_wait():
        rows = get(f"jobs/{client._session.rpc('publish_native_calls')}/store-traffic")
        return rows and round(rows[0]["requests_in_flight"]) == 2 and rows[0]["waiting_slots"] > 0.5

    folder = store.folder
    result = through(lambda block: (folder / "ran").touch(), open_array(store))
    released = threading.Event()
    store.intercept = lambda request: not released.wait()
    store.requests.clear()
    try:
        future = client.compute(result)
        until(lambda: store.in_flight == 2 and shows_wait())
        future.cancel()
        # Both reads finish, and their tasks have been told to begin no further call.
        until(lambda: len(client._session.finishing.refresh()) == 2)
    finally:
        released.set()
    client._session.finishing.wait_for(lambda _: True)
    client.submit(abs, -1, pure=False, priority=-1).result()
    until(lambda: store.in_flight == 0)
    assert len(store.requests) == 2
    assert not (store.folder / "ran").exists()


def test_a_task_that_has_read_ahead_begins_no_call_after_an_interrupt(client, store):
    folder = store.folder
    result = through(lambda block: (folder / "ran").touch(), open_array(store))
    released = threading.Event()
    store.intercept = lambda request: not released.wait()
    try:
        with interrupted_when(lambda: store.in_flight == 2):
            result.compute()
        # This returns once the workers have told their processes.
        client._session.finishing.exist()
    finally:
        released.set()
    client._session.finishing.wait_for(lambda _: True)
    client.submit(abs, -1, pure=False, priority=-1).result()
    assert not (folder / "ran").exists()


def test_cancelling_a_task_that_is_stuck_repeats_no_neighbour(client, store):
    folder = store.folder

    def hang(block):
        (folder / "hangs").touch()
        time.sleep(600)

    array = open_array(store)
    released = threading.Event()
    store.intercept = lambda request: request.path.endswith("c/0/0") and not released.wait()
    try:
        neighbour = client.submit(da.core.getter, array, (0,))
        until(lambda: store.in_flight == 1)
        stuck = client.submit(hang, None)
        until((folder / "hangs").exists)
    finally:
        released.set()
    stuck.cancel()
    client.stop_unneeded_calls()
    np.testing.assert_array_equal(neighbour.result(), VALUES[0])
    assert sum("/c/" in request.path for request in store.requests) == 1


@pytest.mark.parametrize("options", [{}, {"float_format": str}], ids=["waits", "keeps its turn"])
def test_a_cancelled_upload_leaves_no_truncated_file(client, store, options):
    folder = store.folder

    class SlowCell:
        def __str__(self):
            (folder / "writes").touch()
            while not (folder / "cancelled").exists():
                time.sleep(0.01)
            return "last"

    array = open_array(store)
    file = fsspec.open("s3://data/rows.csv", "wt", **s3_options(store.url))
    released = threading.Event()
    store.intercept = lambda request: request.path.endswith("c/0/0") and not released.wait()
    try:
        neighbour = client.submit(da.core.getter, array, (0,))
        until(lambda: store.in_flight == 1)
        rows = pd.DataFrame({"v": ["first", SlowCell()]})
        upload = client.submit(_write_csv, rows, file, index=False, pure=False, **options)
        until((folder / "writes").exists)
        upload.cancel()
        client.stop_unneeded_calls()
        # A task gets time to finish before it is interrupted.
        time.sleep(2)
        (folder / "cancelled").touch()
        until((folder / "data/rows.csv").exists)
    finally:
        released.set()
    neighbour.result()
    assert (folder / "data/rows.csv").read_text().split() == ["v", "first", "last"]


def test_the_neighbours_of_a_crash_run_again_one_at_a_time(store):
    folder = store.folder
    run_alone = exclusively(folder)

    def crash_once(block):
        if not (folder / "crashed").exists():
            (folder / "crashed").touch()
            os._exit(1)
        return run_alone(block)

    result = through(crash_once, open_array(store)).blocks[:2]
    expect_overlap(store)
    np.testing.assert_array_equal(result.compute(), VALUES[:2])


def double_into_buffer(block, kind):
    """Each thread has one buffer."""
    buffer = vars(threading.current_thread()).setdefault("buffer_of_test", np.empty((1, 400)))
    np.multiply(block, 2, out=buffer)
    return {"array": buffer, "view": buffer[:], "dict": {"block": buffer}}[kind]


@pytest.mark.parametrize("native", ["on", "off"])
@pytest.mark.parametrize("kind", ["array", "view", "dict", "source"])
def test_a_reused_buffer_keeps_its_values_during_a_later_read(store, kind, native):
    remote = open_array(store)
    source = ReusingSource(2 * VALUES)
    name = f"difference-{uuid.uuid4().hex}"
    tasks = {}
    for row in range(len(VALUES)):
        # The nesting fixes the order of the calls, which Dask's fusion would choose.
        index = slice(row, row + 1), slice(0, 400)
        read = Task(None, da.core.getter, remote, index)
        if kind == "source":
            doubled = Task(None, da.core.getter, source, index)
        else:
            doubled = Task(None, double_into_buffer, VALUES[index], kind)
        if kind == "dict":
            doubled = Task(None, operator.getitem, doubled, "block")
        tasks[name, row, 0] = Task((name, row, 0), operator.sub, doubled, read)
    difference = da.Array(tasks, name, ((1,) * len(VALUES), (400,)), meta=VALUES[:0])
    if kind != "dict":
        expect_overlap(store)
    with dask.config.set({"starling.native": native} | ANY_SIZE):
        np.testing.assert_array_equal(difference.compute(), VALUES)
    assert (most_in_flight(store) > 1) == (kind != "dict")


@pytest.mark.parametrize("native", ["on", "off"])
@pytest.mark.parametrize("kind", ["array", "dict"])
def test_a_reused_buffer_keeps_its_values_during_its_upload(store, kind, native):
    # A block has more chunks than a task uploads at once.
    zarr.create_array(store.folder / "data/y", shape=VALUES.shape, chunks=(1, 10), dtype="f8")
    doubled = da.from_array(VALUES, (1, 400), name=False).map_blocks(double_into_buffer, kind, meta=VALUES[:0])
    if kind == "dict":
        doubled = doubled.map_blocks(operator.getitem, "block", meta=VALUES[:0])
    with dask.config.set({"starling.native": native} | ANY_SIZE):
        doubled.store(open_array(store, "s3fs", "y"), lock=False)
    np.testing.assert_array_equal(zarr.open_array(store.folder / "data/y"), 2 * VALUES)
    rows = [request.path.split("/")[-2] for request in store.requests if request.method == "PUT"]
    assert len(list(itertools.groupby(rows))) > len(VALUES), "the uploads of blocks have not overlapped"


@pytest.mark.parametrize("kind", ["csv", "parquet"])
def test_a_frame_in_a_reused_buffer_keeps_its_values_during_its_upload(store, kind):
    def double(frame):
        buffer = vars(threading.current_thread()).setdefault("column_of_test", np.empty(5))
        return pd.DataFrame({"v": np.multiply(frame.v.to_numpy(), 2, out=buffer)}, copy=False)

    rows = dd.from_pandas(pd.DataFrame({"v": np.arange(80.0)}), 16).map_partitions(double, meta={"v": "f8"})
    overlapped = expect_overlap(store, "PUT")
    hold = store.intercept
    store.intercept = lambda request: "part" in request.path and hold(request)
    getattr(rows, f"to_{kind}")("s3://data/rows", storage_options=s3_options(store.url))
    written = pd.concat(map(getattr(pd, f"read_{kind}"), store.folder.glob("data/rows/*")))
    assert sorted(written.v) == list(range(0, 160, 2))
    assert overlapped.is_set()


def test_a_functions_options_of_rasterio_reach_only_its_own_requests(store):
    import rasterio

    url = f"{store.url}/data/private"

    def read_privately(block):
        with rasterio.Env(GDAL_HTTP_HEADERS=f"Authorization: {CREDENTIAL}"):
            with contextlib.suppress(rasterio.RasterioIOError):
                rasterio.open(f"{url}-{block[0, 0]}.tif")
            time.sleep(0.2)
        return block

    result = geotiff_job(store).map_blocks(read_privately, meta=VALUES[:0])
    # The later requests of a read then begin while the function runs for an earlier one.
    store.latency_seconds = 0.2
    store.requests.clear()
    np.testing.assert_array_equal(result.compute(), VALUES)
    assert {("private" in request.path, request.authorization) for request in store.requests} == {
        (True, CREDENTIAL),
        (False, None),
    }
    assert max(request.in_flight for request in store.requests) > 1


def test_options_of_rasterio_that_stay_open_apply_to_all_reads_until_they_are_closed(client, store):
    import rasterio

    def enter():
        get_worker().options_of_test = rasterio.Env(GDAL_HTTP_HEADERS=f"Authorization: {CREDENTIAL}").__enter__()

    def enter_and_leave(block):
        with rasterio.Env(GDAL_HTTP_HEADERS="Authorization: other"):
            return block

    def headers_of_job(name):
        (store.folder / name / "data").mkdir(parents=True)
        job = geotiff_job(types.SimpleNamespace(folder=store.folder / name, url=f"{store.url}/{name}"))
        store.requests.clear()
        job.map_blocks(enter_and_leave, meta=VALUES[:0]).compute()
        return {request.authorization for request in store.requests}

    client.run(enter)
    try:
        assert headers_of_job("open") == {CREDENTIAL}
    finally:
        client.run(lambda: get_worker().options_of_test.__exit__())
    assert headers_of_job("closed") == {None}


def test_a_refusal_of_a_web_server_can_be_printed(store):
    array = da.from_zarr(open_array(store))
    store.intercept = lambda request: 403
    with pytest.raises(aiohttp.ClientResponseError) as raised:
        array[0].compute()
    assert raised.value.status == 403
    assert "403" in str(raised.value)
    assert f"{store.url}/data/x/c/0/0" in str(raised.value)
