"""The tasks that the client holds behind a future stop, finish and are reused as that future's own would be.

The garbage collector is off, so a reference cycle that keeps a task fails these tests.
"""

import dataclasses
import gc
import time
from collections.abc import Callable

import dask
import dask.array as da
import dask.bag as db
import dask.dataframe as dd
import numpy as np
import pandas as pd
import pytest
from gated_calls import KILL_SECONDS, Call, fail_after, work
from interrupts import interrupted_when
from waiting import until

from starling import Client, wait
from starling._frames.compute import outcomes
from starling._graph import snapshot
from starling._shuffle.frames import planning

pytestmark = [
    pytest.mark.slow,
    pytest.mark.linux_only,
    pytest.mark.filterwarnings("ignore::starling.errors.StallWarning"),
]

PARTITIONS = 12
"""So many of an unknown size may be too large for a worker of the tests."""
ON_ENGINE = {"starling.native": "on", "starling.native-min-size": 0}


@pytest.fixture(scope="module")
def module_client():
    with Client(n_workers=2, threads_per_worker=1, memory_limit="2GB", set_as_default=False) as client:
        yield client


@pytest.fixture
def client(module_client, monkeypatch):
    # With these, a small shuffle of the tests' functions waits for a sample, as a large one of files does.
    monkeypatch.setattr(planning, "_PIECES_PER_PARTITION_MAX", 1)
    monkeypatch.setattr(snapshot, "is_deterministic", lambda nodes: True)
    gc.disable()
    try:
        with dask.config.set({"scheduler": module_client, "starling.native": "off"}):
            yield module_client
    finally:
        gc.enable()
    module_client.stop_unneeded_calls()
    until(lambda: not module_client._session.deferrals.running and not any(module_client.processing().values()))


@dataclasses.dataclass
class Source:
    """The function of each partition. The first two calls take the two slots, and run until the test lets them end."""

    first: Call
    second: Call
    later: Call
    second_fails: bool = False

    def __call__(self, number):
        if claim(self.first):
            work(self.first)
        elif claim(self.second):
            if self.second_fails:
                fail_after(self.first)
            work(self.second)
        else:
            self.later.note("begin")
            # The slot of a call that has failed is free until the client has heard of the failure.
            until(self.later.may_end)
        return number

    def has_begun(self):
        return self.first.has_begun() and self.second.has_begun()

    def let_end(self):
        for call in (self.first, self.second, self.later):
            call.let_end()

    def count_calls(self):
        return sum(call.events().count("begin") for call in (self.first, self.second, self.later))


def claim(call):
    try:
        call.path.with_suffix(".claimed").touch(exist_ok=False)
    except FileExistsError:
        return False
    return True


@pytest.fixture
def source(tmp_path):
    source = Source(Call(tmp_path, "first"), Call(tmp_path, "second"), Call(tmp_path, "later"))
    yield source
    source.let_end()


def large_frame(source, count=PARTITIONS):
    return dd.from_map(lambda number: pd.DataFrame({"key": [source(number)]}), range(count), meta={"key": "i8"})


def large_bag(source):
    return db.from_sequence(range(PARTITIONS), npartitions=PARTITIONS).map(source)


def large_array(source):
    def block(numbers):
        return np.full((1, 1), source(numbers[0]))

    return da.arange(PARTITIONS, chunks=1).map_blocks(block, new_axis=1, chunks=(1, 10**7), meta=np.empty((0, 0), int))


def staged_shuffle(source):
    return large_frame(source).shuffle("key", shuffle_method="tasks").map_partitions(len).sum()


def submit_dependent(client, source):
    """The call is buffered, and is all that holds the deferred future."""
    return client.submit(len, client.compute(large_frame(source)))


def query_persisted(client, source):
    """The engine's plan is all that holds the persisted partitions."""
    frame = large_frame(source).persist()
    with dask.config.set(ON_ENGINE):
        return client.compute(frame.groupby("key").size())


STARTS: dict[str, Callable] = {
    "large frame": lambda client, source: client.compute(large_frame(source)),
    "large bag": lambda client, source: client.compute(large_bag(source)),
    "large array": lambda client, source: client.compute(large_array(source)),
    "staged shuffle": lambda client, source: client.compute(staged_shuffle(source)),
    "buffered call": submit_dependent,
    "engine": query_persisted,
}
each_deferral = pytest.mark.parametrize(
    "kind", [pytest.param(kind, marks=[pytest.mark.full_program] if kind == "engine" else []) for kind in STARTS]
)


def start(client, source, kind):
    future = STARTS[kind](client, source)
    assert not future._task.is_sent
    return future


def wait_until_released(client):
    """The scheduler has then forgotten all tasks, also those that are finishing their calls."""
    until(lambda: not client._session.deferrals.running)
    until(lambda: not any(client.processing().values()) and not any(client.has_what().values()))


def let_calls_end(client, source):
    source.let_end()
    client._session.finishing.wait_for(lambda _: True)


@each_deferral
@pytest.mark.parametrize("how", ["cancel", "release", "drop"])
def test_the_work_stops_with_its_future(client, source, kind, how):
    futures = [start(client, source, kind)]
    until(source.has_begun)
    if how == "drop":
        futures.clear()
    else:
        getattr(futures[0], how)()
    wait_until_released(client)
    source.first.assert_finishes()
    source.second.assert_finishes()


@each_deferral
@pytest.mark.filterwarnings("ignore::starling.NativeWarning")
def test_a_running_call_finishes_after_an_error(client, source, kind):
    source.second_fails = True
    future = start(client, source, kind)
    assert isinstance(future.exception(), ValueError)
    wait_until_released(client)
    source.first.assert_finishes()
    let_calls_end(client, source)
    assert source.count_calls() <= 2


@each_deferral
def test_running_calls_finish_if_the_future_is_dropped_after_an_interrupt(client, source, kind):
    futures = [start(client, source, kind)]
    with interrupted_when(source.has_begun):
        client.gather(futures)
    futures.clear()
    wait_until_released(client)
    source.first.assert_finishes()
    assert source.second.is_running()
    let_calls_end(client, source)
    assert not source.later.has_begun()


@each_deferral
def test_a_call_finishes_after_an_interrupt_and_a_cancellation(client, source, kind):
    future = start(client, source, kind)
    with interrupted_when(source.has_begun):
        client.gather(future)
    future.cancel()
    source.first.assert_finishes()


@pytest.mark.parametrize("build", [large_frame, staged_shuffle])
def test_a_held_result_is_not_computed_again(client, source, build):
    collection = build(source)
    future = client.compute(collection)
    assert not future._task.is_sent
    source.let_end()
    wait([future, client.compute(collection)])
    assert np.array_equal(collection.compute(), future.result())
    wait(client.compute(collection))
    assert source.count_calls() == PARTITIONS


def test_a_blocking_computation_shares_the_partitions_of_a_pending_future(client, source):
    frame = large_frame(source)
    future = client.compute(frame)
    with interrupted_when(source.has_begun):
        frame.compute()
    time.sleep(KILL_SECONDS)
    source.let_end()
    assert frame.compute().equals(future.result())
    assert source.count_calls() == PARTITIONS


@pytest.mark.full_program
@pytest.mark.parametrize("method", ["compute", "persist"])
def test_a_held_result_of_the_engine_is_not_computed_again(client, source, tmp_path, method):
    dd.from_pandas(pd.DataFrame({"key": [1, 2, 1, 3]}), 2).to_parquet(tmp_path / "keys")
    sizes = dd.read_parquet(tmp_path / "keys").groupby("key").size()
    sizes = sizes.map_partitions(lambda part: source(part), meta=sizes)
    source.let_end()
    with dask.config.set(ON_ENGINE):
        runs_before = outcomes["native"]
        held = getattr(client, method)(sizes)
        assert outcomes["native"] == runs_before + 1
        wait(held)
        assert sizes.compute().to_dict() == client.compute(sizes).result().to_dict() == {1: 2, 2: 1, 3: 1}
        assert source.count_calls() == 1
        del held
        sizes.compute()
        assert source.count_calls() == 2
