"""After a failed or cancelled write, each file is the old one or the whole new one, and no stale call wins."""

import gc
import importlib.util
import os
import random
import signal
import time
import warnings

import dask
import dask.array as da
import dask.bag as db
import dask.dataframe as dd
import numpy as np
import pandas as pd
import pytest
from gated_calls import KILL_SECONDS, Call, work, work_on_block
from gated_writes import WRITERS, Fault, GatedTarget, Step, gated_files
from interrupts import interrupted_when
from waiting import until

from starling import Client, LocalCluster, wait
from starling._dask_compat import patching
from starling.errors import FutureCancelledError, StallWarning

pytestmark = [
    pytest.mark.slow,
    pytest.mark.linux_only,
    pytest.mark.filterwarnings("ignore::starling.errors.StallWarning"),
]


@pytest.fixture(scope="module")
def module_client():
    with Client(n_workers=2, threads_per_worker=1, set_as_default=False) as client:
        yield client


@pytest.fixture
def client(module_client):
    gc.disable()
    try:
        with dask.config.set({"scheduler": module_client, "starling.native": "off"}):
            yield module_client
    finally:
        gc.enable()
    module_client.stop_unneeded_calls()
    wait_for_calls(module_client)


@pytest.fixture
def call(tmp_path):
    call = Call(tmp_path)
    yield call
    call.let_end()


@pytest.fixture
def folder(tmp_path):
    (tmp_path / "out").mkdir()
    return tmp_path / "out"


def wait_for_calls(client):
    client._session.finishing.wait_for(lambda _: True)


def stop(client, futures, how):
    """`futures` is the only list of them."""
    if how == "cancel":
        client.cancel(futures)
    elif how == "release":
        for future in futures:
            future.release()
    else:
        futures.clear()


def rows(value, partitions=1):
    return dd.from_pandas(pd.DataFrame({"value": [value] * partitions}), npartitions=partitions)


def start_csv(client, folder, call, value="stale"):
    """Returns once the call has opened `0.csv`, which it writes when the test lets it end."""
    files = gated_files(folder / "*.csv", Fault(Step.WRITE, 0, call))
    futures = client.compute(rows(value).to_csv(files, index=False, compute=False))
    until(call.has_begun)
    return futures


def values_in(folder):
    return list(pd.read_csv(folder / "0.csv").value)


@pytest.mark.parametrize("how", ["cancel", "release", "drop"])
def test_a_running_writer_finishes_its_file(client, folder, call, how):
    (folder / "0.csv").write_text("value\nold\n")
    stop(client, start_csv(client, folder, call, "new"), how)
    call.assert_finishes()
    wait_for_calls(client)
    assert values_in(folder) == ["new"]


@pytest.mark.parametrize("blocks", [4, 600], ids=["nodes", "templates"])
def test_no_further_write_begins(client, tmp_path, call, blocks):
    future = client.compute(da.store(da.ones(blocks, chunks=1), GatedTarget(call), lock=False, compute=False))
    until(lambda: len(call.lines()) == 2)
    future.cancel()
    until(lambda: len(client._session.finishing.refresh()) == 2)
    time.sleep(KILL_SECONDS)
    call.let_end()
    wait_for_calls(client)
    assert call.events() == ["begin", "begin", "end", "end"]


def store_after(call, folder):
    blocks = da.ones(1, chunks=1).map_blocks(work_on_block, call, meta=np.ones(0))
    return da.store(blocks, GatedTarget(Call(folder, "target")), lock=False, compute=False)


def parquet_after(call, folder):
    return rows(1).map_partitions(work_on_block, call, meta=rows(1)).to_parquet(folder, compute=False)


def csv_after(call, folder):
    return rows(1).map_partitions(work_on_block, call, meta=rows(1)).to_csv(folder / "*.csv", compute=False)


@pytest.mark.parametrize("build", [store_after, parquet_after, csv_after])
def test_a_writer_does_not_begin_after_its_function_has_finished(client, folder, call, build):
    futures = client.compute([build(call, folder)])
    until(call.has_begun)
    client.cancel(futures)
    call.assert_finishes()
    wait_for_calls(client)
    assert not os.listdir(folder)


@pytest.mark.parametrize("how", ["cancel", "drop"])
def test_the_next_write_waits_with_a_warning_and_wins(client, folder, call, how):
    stop(client, start_csv(client, folder, call), how)
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("ignore")
        warnings.simplefilter("always", StallWarning)
        futures = client.compute(rows("new").to_csv(folder / "*.csv", index=False, compute=False))
        assert client.compute(rows(3).value.sum()).result() == 3
        until(lambda: caught)
    assert "stop_unneeded_calls" in str(caught[0].message)
    assert futures[0].status == "pending"
    call.let_end()
    wait(futures)
    assert (call.events(), values_in(folder)) == (["begin", "end"], ["new"])


def test_the_next_write_waits_also_after_an_interrupt(client, folder, call):
    with interrupted_when(call.has_begun):
        rows("stale").to_csv(gated_files(folder / "*.csv", Fault(Step.WRITE, 0, call)), index=False)
    futures = client.compute(rows("new").to_csv(folder / "*.csv", index=False, compute=False))
    call.assert_finishes()
    wait(futures)
    wait_for_calls(client)
    assert values_in(folder) == ["new"]


def test_the_next_write_does_not_wait_for_a_function_of_the_user(client, folder, call):
    rows(0).to_csv(folder / "*.csv")
    with interrupted_when(call.has_begun):
        dask.delayed(work)(call).compute()
    rows("new").to_csv(folder / "*.csv")
    assert (call.is_running(), values_in(folder)) == (True, ["new"])


def let_end_soon(client, call):
    """The task takes the free slot. A write that does not wait has ended by then."""
    return client.submit(lambda: time.sleep(2 * KILL_SECONDS) or call.let_end(), pure=False)


def test_overwriting_removes_the_file_of_a_stale_call(client, folder, call):
    files = gated_files(folder, Fault(Step.OPEN, 1, call))
    future = client.compute(rows("stale", 2).to_parquet(files, compute=False))
    until(lambda: call.has_begun() and os.listdir(folder))
    future.cancel()
    ending = let_end_soon(client, call)
    rows("new").to_parquet(folder, overwrite=True)
    wait(ending)
    wait_for_calls(client)
    assert os.listdir(folder) == ["part.0.parquet"]


def array_to_zarr(path):
    return lambda: da.ones(2).to_zarr(path, compute=False)


def dataset_to_zarr(path):
    return lambda: new_dataset("xarray_zarr_overwrite").to_zarr(path, consolidated=False, compute=False)


def dataset_to_netcdf(path):
    pytest.importorskip("h5netcdf")
    return lambda: new_dataset("xarray_netcdf_overwrite").to_netcdf(path, engine="h5netcdf", compute=False)


def new_dataset(patch):
    xarray = pytest.importorskip("xarray")
    if not patching.has_expected_target(patch):
        pytest.skip("this release of xarray opens its target elsewhere")
    return xarray.Dataset({"value": ("x", da.ones(2))})


# `tests/blocks/check` runs this test with Zarr.
ZARR_WRITES = [array_to_zarr, dataset_to_zarr] if importlib.util.find_spec("zarr") else []


@pytest.mark.parametrize("build", [dataset_to_netcdf, *ZARR_WRITES])
def test_a_target_is_not_created_while_a_stale_call_runs(client, folder, call, build):
    create = build(folder / "target")
    client.cancel(start_csv(client, folder, call))
    with interrupted_when(lambda: client._session.finishing._gates):
        create()
    assert os.listdir(folder) == ["0.csv"]
    call.let_end()
    create()
    assert sorted(os.listdir(folder)) == ["0.csv", "target"]


@pytest.mark.full_program
@pytest.mark.parametrize("by", ["statement", "frame"])
def test_a_write_of_the_engine_waits_too(client, folder, call, tmp_path, by):
    rows("new", 2).to_parquet(tmp_path / "source")
    client.cancel(start_csv(client, folder, call))
    ending = let_end_soon(client, call)
    if by == "statement":
        client.sql(f"COPY (SELECT 'new' AS value) TO '{folder}/0.csv'").to_pandas()
    else:
        with dask.config.set({"starling.native": "require", "starling.native-min-size": 0}):
            dd.read_parquet(tmp_path / "source").to_parquet(folder / "parquet")
    assert call.events() == ["begin", "end"]
    assert values_in(folder) == ["new" if by == "statement" else "stale"]
    wait(ending)


def test_the_next_write_begins_if_the_process_of_the_stale_call_dies(client, folder, call):
    client.cancel(start_csv(client, folder, call))
    futures = client.compute(rows("new").to_csv(folder / "*.csv", compute=False))
    os.kill(int(call.lines()[0].split()[1]), signal.SIGKILL)
    client.gather(futures)
    assert (call.events(), values_in(folder)) == (["begin"], ["new"])


def test_the_next_write_begins_if_the_worker_of_the_stale_call_is_lost(nodes, folder, call):
    nodes.start_worker("lost")
    with nodes.client() as client:
        client.cancel(start_csv(client, folder, call))
        futures = client.compute(rows("new").to_csv(folder / "*.csv", compute=False))
        assert not futures[0]._task.is_sent
        nodes.kill("lost")
        nodes.start_worker("other")
        client.gather(futures)
    assert (call.events(), values_in(folder)) == (["begin"], ["new"])


def test_a_writer_finishes_also_under_a_new_scheduler(nodes, folder, call):
    nodes.start_worker("worker")
    with nodes.client() as client:
        futures = start_csv(client, folder, call, "new")
        nodes.kill("scheduler")
        nodes.start_scheduler()
        until(lambda: any(client.processing().values()))
        client.cancel(futures)
        call.assert_finishes()
        wait_for_calls(client)
    assert values_in(folder) == ["new"]


@pytest.mark.parametrize("how", ["cancel", "drop", "interrupt"])
def test_a_waiting_write_that_is_stopped_never_begins(client, folder, call, how):
    client.cancel(start_csv(client, folder, call))
    first, second = (rows("new").to_csv(folder / f"{name}-*.csv", compute=False) for name in ("stopped", "kept"))
    kept = client.compute(second)
    if how == "interrupt":
        with interrupted_when(lambda: len(client._session.deferrals.running) == 2):
            dask.compute(first)
    else:
        stop(client, client.compute(first), how)
    call.assert_finishes()
    wait(kept)
    until(lambda: not client._session.deferrals.running and not any(client.processing().values()))
    assert sorted(os.listdir(folder)) == ["0.csv", "kept-0.csv"]
    assert not client._session.deferrals.unsent


def test_cancelling_a_waiting_write_reaches_its_dependents_and_its_inputs(client, folder, call, tmp_path):
    client.cancel(start_csv(client, folder, call))
    source = Call(tmp_path, "source")
    (future,) = client.compute(csv_after(source, folder))
    dependent = client.submit(str, future)
    until(source.has_begun)
    future.cancel()
    source.assert_finishes()
    future.retry()
    for each in (future, dependent, client.submit(repr, future)):
        with pytest.raises(FutureCancelledError):
            each.result(timeout=60)


def test_stopping_the_calls_lets_the_next_write_begin(client, folder, call):
    client.cancel(start_csv(client, folder, call))
    futures = client.compute(rows("new").to_csv(folder / "*.csv", compute=False))
    client.stop_unneeded_calls()
    call.assert_killed()
    wait(futures)
    assert values_in(folder) == ["new"]


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_a_restart_kills_a_writer(client, folder, call, is_cancelled):
    futures = start_csv(client, folder, call)
    if is_cancelled:
        client.cancel(futures)
        futures = client.compute(rows("new").to_csv(folder / "waiting-*.csv", compute=False))
    client.restart()
    call.assert_killed()
    assert (futures[0].status, os.listdir(folder)) == ("cancelled", ["0.csv"])


@pytest.mark.parametrize(("by_address", "how"), [(False, "drop"), (True, "cancel"), (True, "hold")])
def test_a_writer_finishes_after_its_client_has_closed(folder, call, by_address, how):
    with LocalCluster(n_workers=1, threads_per_worker=1, dashboard_address=None) as cluster:
        with Client(cluster.scheduler_address if by_address else cluster, set_as_default=False) as client:
            futures = start_csv(client, folder, call)
            if how != "hold":
                stop(client, futures, how)
        call.assert_finishes()
    assert values_in(folder) == ["stale"]


def test_a_write_waits_for_the_writer_of_a_client_that_has_left(client, folder, call):
    with Client(client.cluster.scheduler_address, set_as_default=False) as earlier:
        _futures = start_csv(earlier, folder, call)
    until(lambda: client._session.rpc("unneeded_calls", is_closing=False))
    with Client(client.cluster.scheduler_address, set_as_default=False) as later:
        ending = let_end_soon(client, call)
        wait(later.compute(rows("new").to_csv(folder / "*.csv", index=False, compute=False)))
        ending.result()
    assert (call.events(), values_in(folder)) == (["begin", "end"], ["new"])


def test_a_bag_finishes_its_file_with_the_functions_that_feed_it(client, folder, call):
    lines = db.from_sequence(["a", "b"], npartitions=1).map(lambda line: work(call, line) if line == "b" else line)
    futures = client.compute(lines.to_textfiles(str(folder / "*.txt"), compute=False))
    until(call.has_begun)
    client.cancel(futures)
    time.sleep(KILL_SECONDS)
    call.let_end()
    wait_for_calls(client)
    assert [path.read_text() for path in folder.iterdir()] == ["a\nb"]


PARTITIONS = 4
ENDINGS = ["cancel", "release", "drop", "interrupt", "error"]


def contents_of(folder):
    return {str(path.relative_to(folder)): path.read_bytes() for path in folder.rglob("*") if path.is_file()}


@pytest.mark.parametrize("step", Step)
@pytest.mark.parametrize("writer", WRITERS)
def test_each_file_is_old_or_new_after_a_fault_at_any_step(client, folder, call, tmp_path, writer, step):
    """One partition stops at the step, and then the write ends in one of five ways. `STARLING_TEST_SEED` chooses
    other partitions and endings."""
    seed = f"{os.environ.get('STARLING_TEST_SEED', 0)} {writer} {step.name}"
    choices = random.Random(seed)
    partition, ending = choices.randrange(PARTITIONS), choices.choice(ENDINGS)
    print(f"seed {seed}: {ending} at partition {partition}")
    write = WRITERS[writer]
    dask.compute(write(folder, PARTITIONS, version=1), write(tmp_path / "new", PARTITIONS, version=2))
    old, new = contents_of(folder), contents_of(tmp_path / "new")
    assert old.keys() == new.keys()
    assert old != new

    fault = Fault(step, partition, call, failing_partition=(partition + 1) % PARTITIONS if ending == "error" else None)
    futures = client.compute([write(folder, PARTITIONS, version=2, fault=fault)])
    if ending == "error":
        assert isinstance(futures[0].exception(), ValueError)
    elif ending == "interrupt":
        with interrupted_when(call.has_begun):
            client.gather(futures)
        futures.clear()
    else:
        until(call.has_begun)
        stop(client, futures, ending)
    time.sleep(KILL_SECONDS)
    call.let_end()
    wait_for_calls(client)

    left = contents_of(folder)
    assert left.keys() == old.keys()
    assert [name for name in left if left[name] not in (old[name], new[name])] == []
