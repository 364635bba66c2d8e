"""Starling asks no more of a server than it can take, and an error stands only if Dask would have met it. `check` in
this folder has the packages."""

import collections
import contextlib
import contextvars
import datetime
import os
import signal
import socket
import threading
import time
import types
import warnings
from concurrent.futures import ThreadPoolExecutor, wait

import aiohttp
import dask
import dask.array as da
import dask.dataframe as dd
import fsspec
import numpy as np
import obstore
import pandas as pd
import pyarrow.fs
import pytest
import xarray as xr
import zarr
from block_runs import ANY_SIZE
from dask._task_spec import Task
from interrupts import interrupted_when
from slow_store import CLOSE, CREDENTIAL, RESET, SlowStore, s3_options
from waiting import until

from starling import Client, StallWarning, get_worker
from starling._resume.dask_io import write_hooks
from starling._resume.journal.folder import StoreFolder
from starling._worker.stalled_requests import hedging
from starling._worker.store_waits import gates, waiting, watcher

pytestmark = pytest.mark.filterwarnings(
    "ignore::PendingDeprecationWarning:rioxarray",
    "ignore:a call to .* has failed:starling.StallWarning",
    "ignore:Client.. starts another local cluster",
)

VALUES = np.arange(1, 1 + 64 * 4096.0).reshape(64, 4096)
CHUNK_BYTES = VALUES[0].nbytes
ZARR_CONCURRENCY = 10
STORE_WAITS = "starling._worker.store_waits"
NO_RETRIES = {"config_kwargs": {"retries": {"total_max_attempts": 1}}}


def start_cluster(**options):
    return Client(**{"n_workers": 1, "threads_per_worker": 1, "dashboard_address": None} | options)


@pytest.fixture(scope="module")
def client():
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("AWS_EC2_METADATA_DISABLED", "true")
        patch.setenv("GDAL_DISABLE_READDIR_ON_OPEN", "EMPTY_DIR")
        with start_cluster() as client:
            yield client


@pytest.fixture
def store(client, tmp_path):
    zarr.create_array(tmp_path / "data/x", data=VALUES, chunks=(1, 4096), compressors=None)
    with SlowStore(tmp_path, 0.05).serving() as store, dask.config.set(ANY_SIZE):
        # The first wait of a process keeps its slot.
        client.submit(da.core.getter, open_array(store), (0,), pure=False).result()
        client.submit(gates.begin_computation, pure=False).result()
        # On a busy machine any request may stall, and its copy would change the counts.
        client.submit(set_copies, False, pure=False).result()
        store.requests.clear()
        yield store


def set_copies(are_allowed):
    hedging._budget = hedging.CopyBudget()
    if not are_allowed:
        hedging._budget.try_spend = lambda silent_seconds: False


@pytest.fixture
def patch_worker(client):
    """Takes the dotted name of an attribute, and its value until the end of the test."""

    def start():
        get_worker().patch_of_test = pytest.MonkeyPatch()

    def patch(name, value):
        client.submit(lambda: get_worker().patch_of_test.setattr(name, value), pure=False).result()

    client.submit(start, pure=False).result()
    yield patch
    client.submit(lambda: get_worker().patch_of_test.undo(), pure=False).result()


@pytest.fixture(params=["on", "off"], ids=["direct", "by Zarr"])
def _either_reader(request):
    with dask.config.set({"starling.native": request.param}):
        yield


def open_array(store, library="http", **options):
    if library == "s3fs":
        return zarr.open_array("s3://data/x", mode="r+", storage_options=s3_options(store.url) | options)
    url = f"{store.url}/data/x"
    if library == "obstore":
        source = obstore.store.HTTPStore.from_url(url, client_options={"allow_http": True}, **options)
        return zarr.open_array(zarr.storage.ObjectStore(source), mode="r", zarr_format=3)
    return zarr.open_array(url, mode="r", zarr_format=3, storage_options=options or None)


def read(store, library="http", rows=1, **options):
    """A block has `rows` chunks."""
    array = da.from_zarr(open_array(store, library, **options), chunks=(rows, 4096))
    store.requests.clear()
    return array


def check_sum(array):
    np.testing.assert_array_equal(array.sum(axis=0).compute(), VALUES[: len(array)].sum(axis=0))


def numbers_in_flight(store):
    return [request.in_flight for request in store.requests]


def attempts(store, method="GET"):
    return collections.Counter(request.path for request in store.requests if request.method == method)


def repeat_until_requests_overlap(store, check):
    """On a busy machine, computing outlasts the reads, and so none overlap. A slower store makes up for that."""
    for latency_seconds in 0.05, 0.2, 0.6:
        store.latency_seconds = latency_seconds
        store.requests.clear()
        check()
        if max(numbers_in_flight(store)) > 1:
            return
    pytest.fail("no requests have overlapped")


def limit_requests(store, most, refusal):
    store.intercept = lambda request: request.in_flight > most and refusal


@pytest.mark.parametrize(("way", "native"), [(CLOSE, "on"), (RESET, "off"), (502, "on"), (500, "off"), (403, "on")])
def test_a_job_finishes_whatever_a_full_server_does_with_surplus(store, way, native):
    array = read(store, rows=4)[:48]
    store.latency_seconds = 0.15
    limit_requests(store, 5, way)
    with dask.config.set({"starling.native": native}):
        check_sum(array)
    assert max(numbers_in_flight(store)) > 5


def geotiffs(store):
    import rioxarray

    scenes = []
    for number, part in enumerate(np.split(VALUES, 16)):
        image = xr.DataArray(part, {"y": [9.0, 7.0, 5.0, 3.0], "x": np.arange(4096.0)})
        image.rio.to_raster(store.folder / f"data/{number}.tif")
        scenes.append(rioxarray.open_rasterio(f"{store.url}/data/{number}.tif", chunks=-1, lock=False).data[0])
    return da.concatenate(scenes)


def netcdf_file(store):
    layout = {"v": {"chunksizes": (1, 4096), "zlib": True}}
    noise = np.random.default_rng(0).random((64, 4096))
    data = xr.Dataset({"v": (("t", "x"), VALUES), "noise": (("t", "x"), noise)})
    data.to_netcdf(store.folder / "data/a.nc", engine="h5netcdf", encoding=layout)
    return xr.open_dataset(fsspec.open(f"{store.url}/data/a.nc").open(), engine="h5netcdf", chunks={"t": 4}).v.data


def parquet_files(store):
    dd.from_array(VALUES.reshape(-1, 1), 4 * 4096, ["v"]).to_parquet(store.folder / "data/rows")
    return dd.read_parquet([f"{store.url}/data/rows/part.{number}.parquet" for number in range(16)]).v.optimize()


def parquet_files_through_arrow(store):
    parquet_files(store)
    keys = {"access_key": CREDENTIAL, "secret_key": CREDENTIAL, "region": "us-east-1"}
    file_system = pyarrow.fs.S3FileSystem(endpoint_override=store.url, **keys)
    files = [f"data/rows/part.{number}.parquet" for number in range(16)]
    return dd.read_parquet(files, filesystem=file_system).v.optimize()


def csv_files_without_sizes(store):
    files = dd.from_array(VALUES.reshape(-1, 1), 4 * 4096, ["v"]).to_csv(store.folder / "data/rows", index=False)
    store.sends_sizes = False
    return dd.read_csv([f"{store.url}/data/rows/{os.path.basename(file)}" for file in files], blocksize=None).v


@pytest.mark.parametrize(
    ("job", "refusal"),
    [
        (geotiffs, CLOSE),
        (geotiffs, 503),
        (netcdf_file, CLOSE),
        (parquet_files, CLOSE),
        (parquet_files, 503),
        (parquet_files_through_arrow, 403),
        (csv_files_without_sizes, 429),
    ],
)
def test_each_format_is_read_from_a_server_for_one_request_at_a_time(store, job, refusal):
    result = job(store)
    limit_requests(store, 1, refusal)
    repeat_until_requests_overlap(store, lambda: np.testing.assert_array_equal(np.ravel(result.compute()), VALUES.flat))


def test_a_job_finishes_on_a_server_that_refuses_further_connections(store):
    array = read(store)
    stopped = threading.Event()

    def stop_listening(request):
        if request.in_flight == 2 and not stopped.is_set():
            stopped.set()
            store.shutdown()
            store.socket.close()

    store.intercept = stop_listening
    check_sum(array)
    assert stopped.is_set()
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection(store.server_address)


def test_a_read_that_times_out_beside_surplus_is_repeated_at_dasks_number(store):
    array = read(store, client_kwargs={"timeout": aiohttp.ClientTimeout(total=2)})[:24]
    released = threading.Event()
    held = []

    def hold(request):
        if request.in_flight > 1 and not held:
            held.append(request.path)
            released.wait()

    store.intercept = hold
    try:
        repeat_until_requests_overlap(store, lambda: check_sum(array))
    finally:
        released.set()
    assert attempts(store)[held[0]] > 1


def test_a_slow_link_gets_few_requests_and_so_keeps_within_the_timeout(store):
    store.latency_seconds = 0
    store.link_bytes_per_second = CHUNK_BYTES / 0.1
    check_sum(read(store, client_kwargs={"timeout": aiohttp.ClientTimeout(total=2)})[:48])
    # A noisy round may pass for one gain. Without a limit, 32 requests would take 3.2 s each.
    assert 1 < store.most_sending <= 8
    assert set(attempts(store).values()) == {1}


@pytest.mark.usefixtures("_either_reader")
@pytest.mark.parametrize(("library", "rows"), [("http", 1), ("http", 16), ("obstore", 1)])
def test_a_web_server_first_gets_dasks_requests_and_more_while_that_is_faster(store, library, rows):
    store.latency_seconds = 0.2
    check_sum(read(store, library, rows))
    dask_number = min(rows, ZARR_CONCURRENCY)
    numbers = numbers_in_flight(store)
    assert max(numbers[: dask_number + 1]) <= dask_number
    assert max(numbers) > dask_number + 2


def test_s3_gets_many_requests_at_once(store):
    array = read(store, "s3fs", rows=32)[:32]
    together = threading.Barrier(32, timeout=30)
    store.intercept = lambda request: len(store.requests) <= 32 and together.wait() is None
    check_sum(array)
    assert not together.broken


def test_an_error_at_dasks_number_stands(store):
    array = read(store)[:21]
    store.intercept = lambda request: request.path.endswith("c/20/0") and CLOSE
    with pytest.raises(aiohttp.ServerDisconnectedError):
        check_sum(array)
    numbers = [request.in_flight for request in store.requests if request.path.endswith("c/20/0")]
    assert len(numbers) > 1
    assert numbers[-1] == 1


def test_a_read_without_surplus_is_not_repeated(store):
    array = read(store)[:1]
    store.intercept = lambda request: CLOSE
    with pytest.raises(aiohttp.ServerDisconnectedError):
        check_sum(array)
    assert len(store.requests) <= 2


def test_a_read_is_repeated_if_the_copy_of_another_may_have_caused_its_drop(client, store):
    client.submit(set_copies, True, pure=False).result()
    remote = open_array(store)
    released = threading.Event()

    def serve_with_a_stalled_original(request):
        counts = attempts(store)
        if request.path.endswith("c/0/0") and counts[request.path] == 1:
            released.wait(60)
        # aiohttp makes the second attempt by itself.
        return request.path.endswith("c/1/0") and counts[request.path] <= 2 and CLOSE

    store.intercept = serve_with_a_stalled_original
    reads = [Task(None, da.core.getter, remote, (row,)) for row in (0, 1)]
    try:
        total = client.get({"total": Task("total", np.add, *reads)}, "total")
    finally:
        released.set()
    np.testing.assert_array_equal(total, VALUES[0] + VALUES[1])
    assert [attempts(store)[f"data/x/c/{row}/0"] for row in (0, 1)] == [2, 3]


def test_the_requests_of_a_users_function_get_no_surplus_and_no_repeat(store):
    url = f"{store.url}/data"

    def look_up(block):
        file_system = fsspec.filesystem("http")
        assert file_system.exists(f"{url}/x/zarr.json")
        with pytest.raises(aiohttp.ClientResponseError):
            file_system.cat_file(f"{url}/forbidden-{block[0, 0]}")
        return block

    array = read(store)[:16].map_blocks(look_up, meta=VALUES[:0])
    store.intercept = lambda request: "forbidden" in request.path and 403
    repeat_until_requests_overlap(store, lambda: check_sum(array))
    own = [request for request in store.requests if "/c/" not in request.path]
    assert [request.in_flight for request in own] == [1] * 32


async def own_session(**options):
    return aiohttp.ClientSession(**options)


@pytest.mark.parametrize(
    ("library", "options"),
    [
        ("s3fs", None),
        ("s3fs", NO_RETRIES),
        ("http", {"get_client": own_session}),
        ("obstore", {"retry_config": {"max_retries": 0}}),
    ],
    ids=["speculative=False", "botocore", "get_client", "obstore"],
)
def test_reads_that_may_not_be_repeated_stay_at_dasks_number_and_fail_once(store, library, options):
    array = read(store, library, **options or {})[:16]
    with dask.annotate(**{} if options else {"speculative": False}):
        check_sum(array)
        assert numbers_in_flight(store) == [1] * 16
        store.requests.clear()
        store.intercept = lambda request: request.path.endswith("c/7/0") and 403
        with pytest.raises(Exception, match=r"403|AccessDenied"):
            check_sum(array)
    assert attempts(store)["data/x/c/7/0"] == 1


@pytest.fixture
def _s3_gives_up(patch_worker):
    """s3fs and botocore try once, without a setting that Starling would take for the user's."""

    async def never(*_, **__):
        return False

    patch_worker("s3fs.S3FileSystem.retries", 1)
    patch_worker("aiobotocore.endpoint.AioEndpoint._needs_retry", never)


@pytest.mark.usefixtures("_s3_gives_up")
@pytest.mark.parametrize(
    "options", [{}, {"config_kwargs": {"retries": {"max_attempts": 10}}}], ids=["", "many retries"]
)
def test_reads_of_s3_are_repeated_after_a_drop(store, options):
    array = read(store, "s3fs", rows=32, **options)[:32]
    limit_requests(store, 12, CLOSE)
    repeat_until_requests_overlap(store, lambda: check_sum(array))
    assert max(attempts(store).values()) > 1


def limit_uploads(store, refusal):
    """The server takes one upload at a time. Each lasts until it has refused one, so that it surely does."""
    has_refused = threading.Event()

    def intercept(request):
        is_upload = request.method == "PUT" and ("/c/" in request.path or "part" in request.path)
        if not is_upload and request.method not in ("DELETE", "POST"):
            return None
        if request.in_flight == 1:
            has_refused.wait(1)
            return None
        has_refused.set()
        return refusal()

    store.intercept = intercept
    return has_refused


@pytest.mark.usefixtures("_s3_gives_up", "_either_reader")
def test_zarr_is_written_to_a_gateway_that_drops_surplus_uploads(store):
    target = open_array(store, "s3fs")
    has_refused = limit_uploads(store, lambda: CLOSE)
    (da.from_array(VALUES[:16], (1, 4096)) * 2).store(target, lock=False)
    assert has_refused.is_set()
    np.testing.assert_array_equal(zarr.open_array(store.folder / "data/x")[:16], 2 * VALUES[:16])


@pytest.mark.usefixtures("_either_reader")
def test_empty_chunks_are_deleted_through_a_gateway_that_refuses_surplus(store):
    target = open_through_obstore(store)
    has_refused = limit_uploads(store, lambda: 403)
    (da.from_array(VALUES[:8], (1, 4096)) * 0).store(target, lock=False)
    assert has_refused.is_set()
    assert not zarr.open_array(store.folder / "data/x")[:8].any()


@pytest.mark.parametrize("kind", ["csv", "parquet"])
def test_a_frame_is_written_to_a_gateway_that_refuses_surplus_uploads(store, kind):
    rows = dd.from_pandas(pd.DataFrame({"v": range(80)}), 8)
    has_refused = limit_uploads(store, lambda: 403)
    getattr(rows, f"to_{kind}")("s3://data/rows", storage_options=s3_options(store.url))
    assert has_refused.is_set()
    written = pd.concat(map(getattr(pd, f"read_{kind}"), store.folder.glob("data/rows/*")))
    assert sorted(written.v) == list(range(80))


def test_an_append_is_not_repeated(store):
    rows = dd.from_pandas(pd.DataFrame({"v": range(80)}), 8)
    store.intercept = lambda request: attempts(store, "PUT")["data/rows.csv"] == 5 and 403
    with pytest.raises(PermissionError):
        rows.to_csv("s3://data/rows.csv", single_file=True, storage_options=s3_options(store.url))
    assert attempts(store, "PUT")["data/rows.csv"] == 5


def test_a_conditional_write_gets_no_surplus_and_no_repeat(store):
    rows = dd.from_pandas(pd.DataFrame({"v": range(80)}), 8)
    options = s3_options(store.url) | {"s3_additional_kwargs": {"IfNoneMatch": "*"}}
    store.intercept = lambda request: len(attempts(store, "PUT")) == 6 and 403
    with pytest.raises(PermissionError):
        rows.to_csv("s3://data/rows", storage_options=options)
    assert set(attempts(store, "PUT").values()) == {1}
    assert set(numbers_in_flight(store)) == {1}


def test_a_cancelled_upload_gets_one_last_attempt_without_its_pause(client, store):
    rows = dd.from_pandas(pd.DataFrame({"v": range(80)}), 8)
    store.refusal_headers = {"Retry-After": "250"}
    has_refused = limit_uploads(store, lambda: 503)
    futures = client.compute(rows.to_csv("s3://data/rows", storage_options=s3_options(store.url), compute=False))
    assert has_refused.wait(100)
    store.intercept = lambda request: None
    client.cancel(futures)
    until(lambda: not client._session.finishing.refresh())
    written = {path.name: len(pd.read_csv(path)) for path in store.folder.glob("data/rows/*")}
    assert written == {path.rpartition("/")[2]: 10 for path in attempts(store, "PUT") if "/rows/" in path}


def test_an_upload_of_a_file_does_not_block_the_journal_of_another_task(client, store):
    def look_into_journal():
        with waiting.requesting(gates.GateGroup(allows_repeats=False)):
            return StoreFolder("s3://data").has("x/zarr.json")

    def wait_for_other_task(_):
        request = ThreadPoolExecutor().submit(contextvars.Context().run, look_into_journal)
        get_worker().has_blocked = bool(wait([request], 60).not_done)

    options = s3_options(store.url)

    def listen():
        fsspec.config.conf["s3"] = options
        write_hooks.install()
        write_hooks.clients.append(types.SimpleNamespace(before_open=wait_for_other_task))

    def stop_listening():
        del fsspec.config.conf["s3"]
        write_hooks.clients.clear()
        return get_worker().has_blocked

    client.submit(listen).result()
    try:
        dd.from_pandas(pd.DataFrame({"v": range(8)}), 1).to_csv("s3://data/rows", storage_options=options)
    finally:
        assert not client.submit(stop_listening).result()


def open_through_obstore(store, name="x", **client_options):
    """It gives up soon, without a limit on its attempts, which Starling would take for the user's wish."""
    keys = {"access_key_id": CREDENTIAL, "secret_access_key": CREDENTIAL, "region": "us-east-1"}
    options = {
        "client_options": {"allow_http": True, **client_options},
        "retry_config": {"retry_timeout": datetime.timedelta(milliseconds=1)},
    }
    source = obstore.store.S3Store("data", prefix=name, endpoint=store.url, **keys, **options)
    return zarr.open_array(zarr.storage.ObjectStore(source), mode="r+")


def test_a_job_finishes_after_obstore_has_given_up_on_surplus(store):
    array = da.from_zarr(open_through_obstore(store))[:16]
    limit_requests(store, 1, 503)
    repeat_until_requests_overlap(store, lambda: check_sum(array))


def test_an_upload_that_times_out_beside_surplus_is_repeated(store):
    target = open_through_obstore(store, timeout="2s")
    released = threading.Event()
    has_refused = threading.Event()

    def starve_one_upload(request):
        with store.lock:
            is_starved = request.in_flight > 1 and not has_refused.is_set()
            if is_starved:
                has_refused.set()
        if is_starved:
            released.wait()
            return CLOSE
        has_refused.wait(0.5)

    store.intercept = starve_one_upload
    try:
        (da.from_array(VALUES[:16], (1, 4096)) * 2).store(target, lock=False)
    finally:
        released.set()
    assert has_refused.is_set()
    np.testing.assert_array_equal(zarr.open_array(store.folder / "data/x")[:16], 2 * VALUES[:16])


def test_a_job_waits_for_a_quota_that_dask_cannot_reach(store):
    # One task requests all chunks at once. Dask would request ten at a time, and so get to the last two after 3 s.
    array = read(store, "s3fs", rows=32)[:32]
    store.latency_seconds = 1
    times = []

    def allow_30_requests_at_first(request):
        with store.lock:
            times.append(time.monotonic())
            return len(times) > 30 and times[-1] < times[0] + 2.8 and 403

    store.intercept = allow_30_requests_at_first
    check_sum(array)


def test_no_call_waits_for_a_quota_beyond_its_limit(client, store, patch_worker):
    array = read(store)[:1]
    store.intercept = lambda request: 403
    patch_worker(f"{STORE_WAITS}.repeats._WAIT_SECONDS_MAX", 1)
    patch_worker(f"{STORE_WAITS}.gates.Gate.due_at", lambda gate: time.monotonic() + 3600)
    assert client.compute(array).exception(timeout=100).status == 403


def test_a_missing_file_raises_its_own_error(store):
    result = parquet_files(store)
    (store.folder / "data/rows/part.9.parquet").unlink()
    with pytest.raises(FileNotFoundError, match=r"part\.9"):
        result.compute()


@pytest.mark.usefixtures("_either_reader")
def test_a_missing_chunk_is_no_error(store):
    for row in range(0, 16, 2):
        (store.folder / f"data/x/c/{row}/0").unlink()
    assert read(store, "s3fs", rows=16)[:16].sum().compute() == VALUES[1:16:2].sum()
    assert set(attempts(store).values()) == {1}


def test_after_a_wrong_key_only_one_upload_of_a_block_is_repeated(store):
    target = open_array(store, "s3fs")
    store.intercept = lambda request: time.sleep(0.3) or 403
    with pytest.raises(PermissionError):
        (da.from_array(VALUES[:32], -1) * 2).store(target, lock=False)
    assert sum(attempts(store, "PUT").values()) <= 32 + 1


@pytest.mark.parametrize("job", [read, parquet_files])
def test_a_server_that_is_away_for_an_hour_gets_the_usual_attempts_and_a_warning(store, patch_worker, job):
    result = read(store)[:1] if job is read else job(store).partitions[0].optimize()
    patch_worker(f"{STORE_WAITS}.repeats._PAUSES_SECONDS", [0.01] * 7)
    patch_worker(f"{STORE_WAITS}.watcher._SILENCE_SECONDS", 0.01)
    store.refusal_headers = {"Retry-After": "3600"}
    refused = []

    def refuse_reads(request):
        if request.method == "HEAD":
            return None
        refused.append(request)
        if len(refused) == 8:
            until(lambda: any(store.url.removeprefix("http://") in str(warning.message) for warning in caught))
        return 503

    store.intercept = refuse_reads
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always", StallWarning)
        with pytest.raises(aiohttp.ClientResponseError, match="503"):
            result.compute()
    assert len(refused) == 8


def test_each_request_of_a_read_gets_its_own_attempts_after_a_503(store):
    result = parquet_files(store).partitions[0].optimize()
    store.requests.clear()
    store.intercept = lambda request: len(store.requests) % 3 and 503
    np.testing.assert_array_equal(result.compute(), VALUES[:4].flat)


def test_a_gate_has_no_thread_once_it_is_idle(client, store):
    check_sum(read(store)[:1])
    until(lambda: not client.submit(lambda: len(watcher._watched), pure=False).result())


@pytest.mark.usefixtures("_s3_gives_up")
@pytest.mark.parametrize("job", [read, lambda store: read(store, "s3fs"), parquet_files], ids=["web", "S3", "Parquet"])
def test_an_interrupt_ends_the_wait_for_a_pause(client, store, job):
    result = job(store).map_partitions(lambda rows: rows) if job is parquet_files else job(store)[:4]
    store.requests.clear()
    store.refusal_headers = {"Retry-After": "250"}
    store.intercept = lambda request: request.method == "GET" and 503
    with interrupted_when(lambda: attempts(store)):
        result.compute()
    until(lambda: not client._session.finishing.exist())
    assert client.submit(abs, -1, pure=False, priority=-1).result(timeout=100) == 1


@pytest.mark.parametrize("library", ["http", "s3fs"])
def test_retry_after_pauses_the_requests_to_that_host(store, library):
    array = read(store, library, rows=4)
    store.refusal_headers = {"Retry-After": "2"}
    times = []

    def refuse_first(request):
        times.append(time.monotonic())
        return request is store.requests[0] and 503

    store.intercept = refuse_first
    # Surplus could be sent before the refusal arrives.
    with dask.annotate(speculative=False):
        check_sum(array[:16])
    early = [request.path for request in store.requests[: np.searchsorted(times, times[0] + 2)]]
    # Those that were sent with the first cannot know of the pause.
    assert len(set(early)) == len(early) <= 4


def test_retry_after_does_not_pause_another_host(client, store):
    store.refusal_headers = {"Retry-After": "60"}
    array = open_array(store, get_client=own_session)
    with SlowStore(store.folder).serving() as other:
        other_array = read(other)[:4]
        store.intercept = lambda request: 429
        with pytest.raises(aiohttp.ClientResponseError):
            client.submit(da.core.getter, array, (0,), pure=False).result()
        np.testing.assert_array_equal(client.compute(other_array).result(timeout=50), VALUES[:4])


@pytest.mark.parametrize("refusal", [429, CLOSE])
def test_a_refused_number_is_tried_again_only_in_the_next_computation(store, refusal):
    array = read(store, rows=4)
    store.latency_seconds = 0.15
    limit_requests(store, 5, refusal)
    for _ in range(2):
        store.requests.clear()
        check_sum(array)
        numbers = numbers_in_flight(store)
        refused = [position for position, number in enumerate(numbers) if number > 5]
        assert refused
        # They were one burst.
        assert refused[-1] - refused[0] < 16 < len(numbers) - refused[-1]
        time.sleep(1.2)


@pytest.mark.parametrize("library", ["http", "s3fs"])
def test_a_job_finishes_on_a_store_that_refuses_even_dasks_number(store, library):
    array = read(store, library, rows=4)[:8]
    store.latency_seconds = 0.15
    limit_requests(store, 2, 503)
    check_sum(array)
    assert max(numbers_in_flight(store)) > 2


@pytest.mark.parametrize(
    ("library", "rows", "least", "most"), [("http", 1, 2, 2), ("s3fs", 1, 3, 8), ("s3fs", 16, 9, ZARR_CONCURRENCY)]
)
def test_a_slot_gets_its_share_of_the_nodes_requests_and_at_least_dasks(client, store, library, rows, least, most):
    def set_slots(count):
        get_worker().nthreads = count
        gates.begin_computation()

    array = read(store, library, rows)
    store.latency_seconds = 0.15 if library == "http" else 0.4
    # The other 63 slots would only cost memory.
    client.submit(set_slots, 64, pure=False).result()
    try:
        check_sum(array[:32])
    finally:
        client.submit(set_slots, 1, pure=False).result()
    assert least <= max(numbers_in_flight(store)) <= most


@pytest.fixture
def _without_overlap(client):
    client.run(dask.config.set, {"starling.overlap-io": False})
    yield
    client.run(dask.config.set, {"starling.overlap-io": True})


@pytest.mark.usefixtures("_without_overlap", "_either_reader")
@pytest.mark.parametrize(("library", "rows"), [("http", 1), ("s3fs", 1), ("s3fs", 4), ("s3fs", 32)])
def test_without_overlap_no_more_reads_are_in_flight_than_with_dask(store, library, rows):
    store.latency_seconds = 0.15 if rows > 1 else 0.02
    check_sum(read(store, library, rows)[:32])
    assert min(rows, 2) <= max(numbers_in_flight(store)) <= min(rows, ZARR_CONCURRENCY)


@pytest.mark.usefixtures("_without_overlap")
def test_without_overlap_uploads_and_netcdf_keep_to_dasks_number_too(store):
    result = netcdf_file(store)
    target = open_array(store, "s3fs")
    store.requests.clear()
    check_sum(result)
    assert max(numbers_in_flight(store)) == 1
    (da.from_array(VALUES, (32, 4096)) * 2).store(target, lock=False)
    assert 1 < max(numbers_in_flight(store)) <= ZARR_CONCURRENCY


@pytest.mark.usefixtures("_without_overlap")
def test_without_overlap_a_stalled_request_gets_no_copy(client, store):
    client.submit(set_copies, True, pure=False).result()
    array = read(store)[:8]
    store.intercept = lambda request: request.path.endswith("c/7/0") and time.sleep(1.5)
    check_sum(array)
    assert numbers_in_flight(store) == [1] * 8


@pytest.mark.parametrize("options", [{"n_workers": 2}, {"threads_per_worker": 2, "processes": False}], ids=str)
def test_the_surplus_of_one_slot_does_not_fail_another(store, options):
    array = read(store)
    limit_requests(store, 2, CLOSE)
    with start_cluster(**options):
        check_sum(array)
    assert max(numbers_in_flight(store)) > 2


@pytest.mark.parametrize("options", [{"n_workers": 2}, {"threads_per_worker": 2, "processes": False}], ids=str)
def test_other_slots_drop_their_surplus_before_a_last_attempt(store, options):
    zarr.create_array(store.folder / "data/long", shape=(4096, 64), chunks=(1, 64), dtype="f8")
    long = open_through_obstore(store, "long")
    short = read(store, "s3fs")[:1]
    store.latency_seconds = 0.3
    has_refused = threading.Event()

    # The busy slot meets no error, and so would not slow down by itself.
    def refuse_short_job(request):
        if "/x/" in request.path and (request.in_flight > 1 + ZARR_CONCURRENCY or not has_refused.is_set()):
            has_refused.set()
            return 403

    store.intercept = refuse_short_job
    with start_cluster(**options) as client:
        busy = client.compute(da.from_zarr(long, chunks=-1).sum())
        until(lambda: store.in_flight > 2 * ZARR_CONCURRENCY)
        check_sum(short)
        assert not busy.done()
        busy.cancel()


def test_a_killed_slot_does_not_keep_an_error_from_standing(store):
    remote = open_array(store, "s3fs")
    released = threading.Event()
    store.intercept = lambda request: 403 if request.path.endswith("c/63/0") else not released.wait(100)
    with start_cluster(n_workers=2) as client, dask.config.set({"starling.native": "on"}):
        first, second = client.nthreads()
        process = client.submit(os.getpid, workers=[first]).result()
        busy = client.compute(da.from_zarr(remote, chunks=(32, 4096))[:32].sum(), workers=[first])
        until(lambda: store.in_flight == 32)
        busy.cancel()
        with contextlib.suppress(ProcessLookupError):
            os.kill(process, signal.SIGKILL)
        released.set()
        with pytest.raises(PermissionError):
            client.submit(da.core.getter, remote, (63,), workers=[second]).result(timeout=100)


@pytest.mark.usefixtures("_either_reader")
@pytest.mark.parametrize("library", ["http", "obstore"])
def test_a_404_for_surplus_becomes_no_fill_value(store, library):
    array = read(store, library)
    limit_requests(store, 1, 404)
    repeat_until_requests_overlap(store, lambda: check_sum(array))


def test_a_404_for_the_surplus_of_another_slot_becomes_no_fill_value(store):
    with start_cluster(threads_per_worker=2):
        array = read(store)
        limit_requests(store, 2, 404)
        check_sum(array)


def test_a_host_is_trusted_after_a_few_confirmed_404s(store, tmp_path):
    for row in range(0, len(VALUES), 2):
        (tmp_path / f"data/x/c/{row}/0").unlink()
    array = read(store)

    def overlaps_without_repeats():
        store.requests.clear()
        np.testing.assert_array_equal(array.sum(axis=0).compute(), VALUES[1::2].sum(axis=0))
        return max(numbers_in_flight(store)) > 1 and max(attempts(store).values()) == 1

    until(overlaps_without_repeats)


def test_tasks_that_take_turns_keep_their_folders(client, store, tmp_path, monkeypatch):
    def name_folder(block):
        return np.full((1, 1), int(os.path.basename(os.getcwd())))

    futures = []
    for number in (1, 2):
        (tmp_path / str(number)).mkdir()
        monkeypatch.chdir(tmp_path / str(number))
        names = (read(store) + number).map_blocks(name_folder, chunks=(1, 1), meta=np.empty((0, 0), int))
        futures.append(client.compute(names))
    assert [set(names.flat) for names in client.gather(futures)] == [{1}, {2}]
