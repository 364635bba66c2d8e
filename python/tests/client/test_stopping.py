"""What stops, and what finishes, after an error, an interrupt or a cancellation."""

import asyncio
import ctypes
import threading
import time
import warnings

import dask
import dask.array as da
import dask.dataframe as dd
import numpy as np
import pandas as pd
import pytest
from dask._task_spec import Task
from dask.delayed import Delayed
from gated_calls import KILL_SECONDS, Call, fail_after, touch, work, work_on_block
from interrupts import interrupted_when
from waiting import until

from starling import Client, get_client
from starling._core import finishing_calls
from starling.errors import StallWarning

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def module_client():
    with Client(n_workers=2, threads_per_worker=1, set_as_default=False) as client:
        yield client


@pytest.fixture
def client(module_client):
    with dask.config.set(scheduler=module_client):
        yield module_client
    module_client.stop_unneeded_calls()
    module_client._session.finishing.wait_for(lambda _: True)


@pytest.fixture
def call(tmp_path):
    call = Call(tmp_path)
    yield call
    call.let_end()


def interrupt(collection, call, **options):
    with interrupted_when(call.has_begun) as caught:
        dask.compute(collection, **options)
    return caught


def run_on_all_slots(client):
    """Returns once both slots have become free."""
    for worker in client.nthreads():
        client.submit(abs, -1, workers=worker, pure=False, priority=-1).result(timeout=60)


def test_nothing_begins_after_an_interrupt_although_the_exception_is_kept(client, tmp_path):
    calls = [Call(tmp_path, str(number)) for number in range(20)]
    with interrupted_when(lambda: sum(call.has_begun() for call in calls) == 2) as caught:
        dask.compute([dask.delayed(work)(call) for call in calls])
    time.sleep(KILL_SECONDS)
    for call in calls:
        call.let_end()
    run_on_all_slots(client)
    assert [call.events() for call in calls if call.has_begun()] == [["begin", "end"]] * 2
    assert caught.value.__traceback__ is not None


def test_an_error_lets_the_neighbour_finish_but_not_its_dependent(client, call, tmp_path):
    dependent = dask.delayed(touch)(dask.delayed(work)(call), tmp_path / "next")
    with pytest.raises(ValueError, match="a bad row"):
        dask.compute(dependent, dask.delayed(fail_after)(call))
    call.assert_finishes()
    run_on_all_slots(client)
    assert not (tmp_path / "next").exists()


def test_the_input_of_a_failed_future_finishes(client, call):
    future = client.compute(dask.delayed(max)(dask.delayed(work)(call), dask.delayed(fail_after)(call)))
    assert isinstance(future.exception(), ValueError)
    call.assert_finishes()


class SlowCell:
    def __init__(self, call):
        self.call = call

    def __str__(self):
        return work(self.call, "slow")


def load_partition(number, call):
    if number:
        fail_after(call)
    return pd.DataFrame({"cell": pd.Series(["first", SlowCell(call), "last"], dtype=object)})


def test_a_csv_file_that_has_been_begun_is_whole(client, call, tmp_path):
    with dask.config.set({"dataframe.convert-string": False}):
        frame = dd.from_map(load_partition, [0, 1], call=call, meta={"cell": object})
        with pytest.raises(ValueError, match="a bad row"):
            frame.to_csv(tmp_path / "*.csv")
    call.assert_finishes()
    run_on_all_slots(client)
    assert list(pd.read_csv(tmp_path / "0.csv")["cell"]) == ["first", "slow", "last"]


def chain_of_blocks(call, path, blocks):
    array = da.ones(blocks, chunks=1).map_blocks(work_on_block, call, meta=np.ones(0))
    return (array + 1).map_blocks(touch, str(path), meta=np.ones(0)).sum()


def chain_of_partitions(call, path):
    frame = dd.from_pandas(pd.DataFrame({"x": [1]}), npartitions=1)
    return frame.map_partitions(work_on_block, call, meta=frame).map_partitions(touch, str(path), meta=frame)


def nested_tasks(call, path):
    return Delayed("outer", {"outer": Task("outer", touch, Task(None, work, call), path)})


CHAINS = {
    "delayed": lambda call, path: dask.delayed(touch)(dask.delayed(work)(call), path),
    "one block": lambda call, path: chain_of_blocks(call, path, 1),
    "a wide layer": lambda call, path: chain_of_blocks(call, path, 2000),
    "frame": chain_of_partitions,
    "nested tasks": nested_tasks,
}


@pytest.mark.parametrize("chain", CHAINS)
def test_a_fused_task_begins_no_further_call(client, call, tmp_path, chain):
    interrupt(CHAINS[chain](call, tmp_path / "next"), call)
    time.sleep(KILL_SECONDS)
    assert call.is_running()
    call.let_end()
    run_on_all_slots(client)
    assert call.events().count("begin") == call.events().count("end") <= 2
    assert not (tmp_path / "next").exists()


def compute_graph_within(call, path):
    graph = {"outer": Task("outer", touch, Task(None, work, call), path)}
    return dask.get(graph, "outer")


def test_a_graph_within_the_current_call_runs_to_its_end(client, call, tmp_path):
    interrupt(dask.delayed(compute_graph_within)(call, tmp_path / "next"), call)
    call.assert_finishes()
    until((tmp_path / "next").exists)


def wait_for_subtask(call, path):
    touch(get_client().submit(work, call).result(), path)


def test_a_call_that_waits_for_its_subtask_finishes(client, call, tmp_path):
    interrupt(dask.delayed(wait_for_subtask)(call, tmp_path / "next"), call)
    call.assert_finishes()
    until((tmp_path / "next").exists)


class HugeArray:
    def __reduce__(self):
        return np.broadcast_to, (1.0, (10**15,))


def test_known_pure_work_stops_at_once(client):
    def is_running():
        return "reduction" in str(client.call_stack())

    with interrupted_when(is_running):
        client.get({"total": Task("total", np.sum, HugeArray())}, "total")
    run_on_all_slots(client)


def test_held_futures_and_shared_tasks_are_untouched(client, call, tmp_path):
    shared = dask.delayed(work, pure=True)(call, 7)
    held = client.compute(shared)
    other = Call(tmp_path, "other")
    interrupt([dask.delayed(abs)(shared), shared, dask.delayed(work)(other)], other)
    call.assert_finishes()
    assert held.result() == 7


def test_futures_that_are_dropped_after_a_failed_gather_finish(client, call):
    futures = [client.submit(work, call), client.submit(fail_after, call)]
    with pytest.raises(ValueError, match="a bad row"):
        client.gather(futures)
    assert futures[0].status == "pending"
    key = futures[0].key
    del futures
    assert key not in client.futures
    call.assert_finishes()


def test_the_error_of_an_awaited_gather_does_not_keep_the_futures(client, call, tmp_path):
    futures = [client.submit(touch, client.submit(work, call), tmp_path / "next"), client.submit(fail_after, call)]
    key = futures[0].key
    gathering = client.gather(futures, asynchronous=True)
    del futures
    with pytest.raises(ValueError, match="a bad row") as caught:
        asyncio.run(gathering)
    until(lambda: key not in client.futures)
    call.assert_finishes()
    run_on_all_slots(client)
    assert not (tmp_path / "next").exists()
    assert caught.value.__traceback__ is not None


def give_up(futures, how):
    """`futures` is the only list of them."""
    if how == "drop":
        futures.clear()
    else:
        getattr(futures[0], how)()


@pytest.mark.parametrize("how", ["cancel", "release", "drop"])
def test_the_call_of_a_future_that_is_given_up_finishes(client, call, tmp_path, how):
    futures = [client.submit(touch, client.submit(work, call), tmp_path / "next")]
    until(call.has_begun)
    give_up(futures, how)
    call.assert_finishes()
    run_on_all_slots(client)
    assert not (tmp_path / "next").exists()


@pytest.mark.parametrize("how", ["cancel", "drop"])
@pytest.mark.parametrize(
    "submit",
    [
        lambda client, call: client.submit(work, call),
        lambda client, call: client.map(work, [call])[0],
        lambda client, call: client.compute(dask.delayed(work, pure=True)(call)),
    ],
    ids=["submit", "map", "compute"],
)
def test_the_same_call_waits_for_one_that_was_given_up(client, call, submit, how):
    futures = [submit(client, call)]
    until(call.has_begun)
    give_up(futures, how)
    again = submit(client, call)
    time.sleep(1)
    assert call.events() == ["begin"]
    call.let_end()
    again.result(timeout=60)
    assert call.events() == ["begin", "end", "begin", "end"]


@pytest.mark.parametrize("function_and_argument", [(np.sum, HugeArray()), (time.sleep, 600)], ids=["sum", "sleep"])
def test_a_cancelled_call_without_effects_is_killed(client, function_and_argument):
    futures = [client.submit(*function_and_argument, workers=worker, pure=False) for worker in client.nthreads()]
    until(lambda: all(client.call_stack().values()))
    client.cancel(futures)
    run_on_all_slots(client)


def hold_the_gil(call):
    call.note("begin")
    ctypes.PyDLL(None).pause()


def test_a_write_does_not_wait_for_a_function_that_holds_the_gil(client, call, tmp_path):
    frame = dd.from_pandas(pd.DataFrame({"x": [1]}), npartitions=1)
    frame.to_csv(tmp_path / "first-*.csv")
    future = client.submit(hold_the_gil, call)
    until(call.has_begun)
    future.cancel()
    frame.to_csv(tmp_path / "second-*.csv")
    assert call.is_running()
    client.stop_unneeded_calls()
    call.assert_killed()


@pytest.mark.parametrize("how", ["stop", "restart"])
def test_killing_a_call_kills_its_subtasks(client, call, tmp_path, how):
    future = client.submit(wait_for_subtask, call, tmp_path / "next")
    until(call.has_begun)
    if how == "stop":
        future.cancel()
        client.stop_unneeded_calls()
    else:
        client.restart()
    call.assert_killed()


def test_the_timeout_ends_a_finishing_call(client, call):
    # The timeout counts imports.
    worker = next(iter(client.nthreads()))
    dask.delayed(touch)(0, call.path.with_suffix(".imported")).compute(workers=worker)
    interrupt(dask.delayed(work)(call), call, workers=worker, task_timeout=4)
    call.assert_killed()


def test_a_finishing_call_keeps_its_slot(client, call):
    worker = next(iter(client.nthreads()))
    interrupt(dask.delayed(work)(call), call, workers=worker)
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        kept, later = client.scatter(5), client.submit(abs, -2, workers=worker, pure=False)
        # A cancelled task would lose its slot after 5 s.
        time.sleep(6)
        until(lambda: caught)
    assert later.status == "pending"
    (warning,) = caught
    assert warning.category is StallWarning
    assert "1 call of work" in str(warning.message)
    assert "client.stop_unneeded_calls()" in str(warning.message)
    client.stop_unneeded_calls()
    call.assert_killed()
    assert client.gather([kept, later]) == [5, 2]


def test_work_on_a_free_slot_causes_no_warning(client, call):
    taken, free = client.nthreads()
    interrupt(dask.delayed(work)(call), call, workers=taken)
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        client.submit(time.sleep, 3.5, workers=free, pure=False).result()
    assert not caught


def test_a_rerun_awaits_the_call_with_its_key(client, call):
    rerun = dask.delayed(abs)(dask.delayed(work, pure=True)(call, -3))
    interrupt(rerun, call, optimize_graph=False)
    future = client.compute(rerun, optimize_graph=False)
    time.sleep(1)
    assert call.events() == ["begin"]
    call.let_end()
    assert future.result() == 3
    assert call.events() == ["begin", "end", "begin", "end"]


def test_a_rerun_keeps_waiting_while_the_cluster_does_not_answer(client, call, monkeypatch):
    rerun = dask.delayed(work, pure=True)(call, 3)
    interrupt(rerun, call, optimize_graph=False)
    future = client.compute(rerun, optimize_graph=False)
    with monkeypatch.context() as patch:
        patch.setattr(finishing_calls, "_REQUEST_SECONDS", 1e-6)
        time.sleep(2 * KILL_SECONDS)
    assert call.events() == ["begin"]
    call.let_end()
    assert future.result(timeout=60) == 3


def test_a_rerun_ends_although_a_second_interrupt_has_hit_the_start_of_a_thread(call, monkeypatch):
    start = threading.Thread.start

    def start_unless_watcher(thread):
        if thread.name == "starling-finishing":
            raise KeyboardInterrupt
        start(thread)

    rerun = dask.delayed(work, pure=True)(call, 3)
    with Client(n_workers=1, threads_per_worker=1, set_as_default=False) as client:
        # The first submission would start that thread.
        client._session.has_submitted = True
        with monkeypatch.context() as patch:
            patch.setattr(threading.Thread, "start", start_unless_watcher)
            interrupt(rerun, call, scheduler=client, optimize_graph=False)
        future = client.compute(rerun, optimize_graph=False)
        call.let_end()
        assert future.result(timeout=30) == 3


def test_a_repeated_map_awaits_the_call_with_its_key(client, call):
    futures = client.map(work, [call], [4])
    with interrupted_when(call.has_begun) as caught:
        client.gather(futures)
    del futures
    futures = client.map(work, [call], [4])
    time.sleep(1)
    assert call.events() == ["begin"]
    call.let_end()
    assert client.gather(futures) == [4]
    assert call.events() == ["begin", "end", "begin", "end"]
    assert caught.value.__traceback__ is not None


def test_restart_kills_a_finishing_call(client, call):
    interrupt(dask.delayed(work)(call), call)
    client.restart()
    call.assert_killed()


@pytest.mark.parametrize("first_items", [range(900), [np.zeros(100_000)] * 20], ids=["plain", "arrays"])
def test_a_map_that_cannot_pickle_a_call_runs_none(client, tmp_path, first_items):
    with pytest.raises(TypeError) as caught:
        client.map(touch, [*first_items, threading.Lock()], path=str(tmp_path / "ran"), pure=False)
    run_on_all_slots(client)
    assert not (tmp_path / "ran").exists()
    assert caught.value.__traceback__ is not None


class FailsToPickle:
    def __init__(self, condition):
        self.condition = condition

    def __reduce__(self):
        until(self.condition)
        raise KeyboardInterrupt


def test_a_long_map_that_is_interrupted_releases_its_calls(client, tmp_path):
    calls = [Call(tmp_path, str(number)) for number in range(1100)]

    def begun():
        return [Call(tmp_path, path.name) for path in tmp_path.iterdir() if not path.suffix]

    held = client.submit(work, calls[5])
    with pytest.raises(KeyboardInterrupt) as caught:
        client.map(work, [*calls, FailsToPickle(lambda: len(begun()) == 2)])
    time.sleep(KILL_SECONDS)
    for call in calls:
        call.let_end()
    run_on_all_slots(client)
    assert held.result() is None
    assert [call.events() for call in begun()] == [["begin", "end"]] * 2
    assert caught.value.__traceback__ is not None


def test_a_second_interrupt_does_not_cut_the_release_short(client, tmp_path, monkeypatch):
    calls = [Call(tmp_path, str(number)) for number in range(1100)]

    def begun():
        return [Call(tmp_path, path.name) for path in tmp_path.iterdir() if not path.suffix]

    def interrupt_once(_):
        monkeypatch.undo()
        raise KeyboardInterrupt

    monkeypatch.setattr(client._session.finishing, "mark", interrupt_once)
    with pytest.raises(KeyboardInterrupt) as caught:
        client.map(work, [*calls, FailsToPickle(lambda: len(begun()) == 2)])
    time.sleep(KILL_SECONDS)
    for call in calls:
        call.let_end()
    run_on_all_slots(client)
    assert [call.events() for call in begun()] == [["begin", "end"]] * 2
    assert caught.value.__traceback__ is not None


def test_a_persist_that_is_interrupted_releases_its_tasks(client, call, tmp_path):
    first = dask.delayed(work)(call)
    second = dask.delayed(touch)(first, tmp_path / "next")
    last = dask.delayed(max)(second, first, Task(None, id, FailsToPickle(call.has_begun)), dask_key_name="last")
    with pytest.raises(KeyboardInterrupt) as caught:
        client.persist([first, second, last], optimize_graph=False)
    call.assert_finishes()
    run_on_all_slots(client)
    assert not (tmp_path / "next").exists()
    assert caught.value.__traceback__ is not None


def test_a_thread_stops_between_its_calls(call, tmp_path):
    with Client(processes=False, n_workers=1, threads_per_worker=1, set_as_default=False) as client:
        interrupt(CHAINS["one block"](call, tmp_path / "next"), call, scheduler=client)
        time.sleep(KILL_SECONDS)
        call.let_end()
        run_on_all_slots(client)
    assert not (tmp_path / "next").exists()
