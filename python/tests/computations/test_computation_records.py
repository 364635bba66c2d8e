"""`Client.computations`: what counts as one computation, and its name, counts and outcome."""

from __future__ import annotations

import asyncio
import gc
import inspect
import operator
import sys
import threading
import tracemalloc
import weakref
from collections.abc import Callable
from pathlib import Path
from types import FrameType

import dask
import dask.array as da
import dask.dataframe as dd
import pandas as pd
import pytest
from computation_tasks import fetch, hold, last_computation, nap, tasks_by_function
from interrupts import interrupted_when
from nodes import Nodes
from waiting import until

from starling import Client, Computation, Future, get_client, get_task_stream, wait
from starling._computations.counts import _is_chore
from starling._core import computation_context


def next_line() -> str:
    return f"{Path(__file__).name}:{inspect.stack(0)[1].lineno + 1}"


def since(client: Client, number: int) -> list[Computation]:
    return [computation for computation in client.computations() if computation.number > number]


@pytest.fixture
def start(client: Client) -> int:
    """A number that precedes those of the test's computations."""
    return max((computation.number for computation in client.computations()), default=0)


def test_each_kind_of_call_is_named_by_its_line(client: Client, start: int) -> None:
    lines = [next_line()]
    dask.delayed(abs)(-1).compute(scheduler=client)
    lines += [next_line()]
    wait(client.compute(dask.delayed(abs)(-2)))
    lines += [next_line()]
    wait(da.ones(4, chunks=2).persist(scheduler=client))
    lines += [next_line()]
    client.gather(client.map(abs, [-3, -4]))
    client.submit(abs, -5).result()
    expected = list(zip(lines, ["compute", "compute", "persist", "map"], ["finished"] * 4, strict=True))
    assert [(each.name, each.kind, each.outcome) for each in since(client, start)] == expected


def test_an_asynchronous_get_is_named_by_its_line(client: Client) -> None:
    async def compute() -> str:
        line = next_line()
        await client.get({"x": (abs, -1)}, "x", asynchronous=True)
        return line

    assert asyncio.run(compute()) == last_computation(client).name


def test_a_computation_within_a_task_is_left_out(client: Client, start: int) -> None:
    def compute_inside() -> tuple[int, int]:
        return dask.delayed(abs)(-7).compute(scheduler=get_client()), len(get_client().computations())

    assert client.submit(compute_inside).result() == (7, 0)
    assert since(client, start) == []


@pytest.mark.parametrize("is_blocking", [True, False])
def test_a_failure_has_calls_but_no_source_or_credentials(client: Client, is_blocking: bool) -> None:
    failing = dask.delayed(fetch)("https://ann:pa55@example.com/a.nc?token=t0ps3cret")
    with pytest.raises(ValueError, match="pa55"):
        failing.compute(scheduler=client) if is_blocking else client.compute(failing).result()
    computation = last_computation(client)
    assert (computation.outcome, computation.error.type) == ("failed", "ValueError")
    assert "example.com/a.nc" in computation.error.message
    assert not any(secret in computation.error.message for secret in ("ann:", "pa55", "t0ps3cret"))
    first, *_, innermost = computation.error.traceback
    assert (first.filename, innermost.name, innermost.line, innermost.locals) == (__file__, "fetch", "", None)


@pytest.mark.parametrize("is_blocking", [True, False])
def test_a_failure_has_its_cause(client: Client, is_blocking: bool) -> None:
    def wrap() -> None:
        try:
            fetch("https://ann:pa55@example.com/a.nc")
        except ValueError as error:
            raise RuntimeError("no data") from error

    failing = dask.delayed(wrap)()
    with pytest.raises(RuntimeError):
        failing.compute(scheduler=client) if is_blocking else client.compute(failing).result()
    cause = last_computation(client).error.cause
    assert (cause.type, cause.traceback[-1].name, cause.cause) == ("ValueError", "fetch", None)
    assert "example.com/a.nc" in cause.message
    assert "pa55" not in cause.message


def test_a_syntax_error_loses_its_source_text(client: Client) -> None:
    wait(client.map(compile, ["password: = 1"], ["text"], ["exec"]))
    error = last_computation(client).error
    assert error.type == "SyntaxError"
    assert "password" not in error.message


def test_a_call_that_cannot_be_pickled_has_failed(client: Client) -> None:
    with pytest.raises(TypeError):
        client.map(abs, [threading.Lock()])
    assert last_computation(client).error.type == "TypeError"


@pytest.mark.parametrize(("stop", "outcome"), [(Future.cancel, "cancelled"), (Future.release, "released")])
def test_the_history_does_not_keep_a_task_alive(client: Client, stop: Callable[[Future], None], outcome: str) -> None:
    (future,) = client.map(abs, [-1], resources={"missing": 1}, pure=False)
    task = weakref.ref(future._task)
    assert last_computation(client).outcome == "running"
    stop(future)
    del future
    until(lambda: task() is None)
    assert last_computation(client).outcome == outcome


def test_two_computations_of_one_task_both_end(client: Client, start: int, tmp_path: Path) -> None:
    first, second = (client.map(hold, [1, 1], gate=tmp_path / "gate") for _ in range(2))
    assert [each.outcome for each in since(client, start)] == ["running"] * 2
    (tmp_path / "gate").touch()
    wait(first + second)
    assert [each.outcome for each in since(client, start)] == ["finished"] * 2


@pytest.mark.slow
def test_all_tasks_of_a_graph_are_counted_with_their_time(client: Client) -> None:
    slow = dask.delayed(nap)(1)
    dask.compute([dask.delayed(operator.add)(slow, number) for number in range(30)], scheduler=client)
    computation = last_computation(client)
    assert tasks_by_function(computation) == {"nap": 1, "add": 30}
    assert (computation.tasks, computation.finished_tasks, computation.is_exact) == (31, 31, True)
    assert computation.functions[0].name == "nap"
    assert 1 < computation.functions[0].seconds <= computation.seconds


@pytest.mark.slow
def test_concurrent_computations_count_only_their_own_tasks(client: Client, start: int, tmp_path: Path) -> None:
    held = client.map(hold, [1], gate=tmp_path / "gate")
    others = [client.submit(nap, number, 0.01) for number in range(5)]
    client.gather(client.map(nap, range(4), seconds=0.3) + others)
    running, ended = since(client, start)
    assert (running.outcome, running.tasks, running.finished_tasks) == ("running", 1, 0)
    assert (ended.outcome, ended.tasks, ended.finished_tasks) == ("finished", 4, 4)
    (tmp_path / "gate").touch()
    wait(held)
    assert since(client, start)[0].finished_tasks == 1


@pytest.mark.slow
def test_more_tasks_than_the_scheduler_usually_remembers_are_counted(client: Client) -> None:
    client.gather(client.map(nap, range(6001), [1.1] + [0] * 6000))
    computation = last_computation(client)
    assert (computation.finished_tasks, computation.is_exact) == (6001, True)


@pytest.mark.slow
def test_a_retried_task_counts_once(client: Client, tmp_path: Path) -> None:
    def fail_once(mark: Path) -> None:
        if not mark.exists():
            mark.touch()
            raise OSError
        nap(None)

    wait(client.map(fail_once, [tmp_path / "mark"], retries=1))
    computation = last_computation(client)
    assert (computation.tasks, computation.finished_tasks, computation.failed_tasks) == (1, 1, 0)


@pytest.mark.slow
def test_the_time_left_is_estimated_once_tasks_are_measured(client: Client) -> None:
    futures = client.map(nap, range(1000), seconds=0.1)
    until(lambda: last_computation(client).seconds_left is not None)
    computation = last_computation(client)
    client.cancel(futures)
    # Each task takes at least 0.1 s, on at most two slots.
    assert computation.seconds_left >= (1000 - computation.finished_tasks) * 0.1 / 2.2


def count_without_chores(records: list[dict[str, object]]) -> int:
    """The key of an engine's task is its label and its id."""
    return sum(not _is_chore(str(record["key"]).rpartition("-")[0]) for record in records)


@pytest.mark.slow
@pytest.mark.parametrize("native", ["off", pytest.param("on", marks=pytest.mark.full_program)])
@pytest.mark.parametrize("kind", ["compute", "persist"])
def test_the_stages_of_a_frame_are_one_computation(client: Client, start: int, native: str, kind: str) -> None:
    frame = dd.from_pandas(pd.DataFrame({"key": range(600), "value": 1.0}), npartitions=3)
    slow = frame.map_partitions(nap, 0.6, meta=frame)
    joined = slow.merge(frame, on="key", broadcast=False).groupby("key").value_x.sum(split_out=2)
    settings = {"scheduler": client, "starling.native": native, "starling.native-min-size": 0}
    with dask.config.set(settings), get_task_stream(client) as stream:
        wait(getattr(joined, kind)())
    (computation,) = since(client, start)
    assert (computation.kind, computation.outcome) == (kind, "finished")
    assert computation.tasks == computation.finished_tasks == count_without_chores(stream.data)


@pytest.mark.slow
@pytest.mark.full_program
@pytest.mark.parametrize("statement", ["SELECT key % 7, count(*) FROM t GROUP BY 1", "COPY (SELECT * FROM t) TO '{}/'"])
def test_the_tasks_of_a_query_are_counted(client: Client, start: int, statement: str, tmp_path: Path) -> None:
    frame = dd.from_pandas(pd.DataFrame({"key": range(600)}), npartitions=2)
    with get_task_stream(client) as stream:
        text = statement.format(tmp_path / "out") + (" STORED AS PARQUET" if "COPY" in statement else "")
        client.sql(text, t=frame.map_partitions(nap, meta=frame)).to_pandas()
    (computation,) = since(client, start)
    assert (computation.kind, computation.outcome) == ("sql", "finished")
    assert computation.tasks == computation.finished_tasks == count_without_chores(stream.data) > 2
    assert not any("FROM" in name for name in tasks_by_function(computation))


@pytest.mark.slow
def test_ctrl_c_cancels_a_computation(client: Client, tmp_path: Path) -> None:
    def hold_after_start(folder: Path) -> None:
        (folder / "begun").touch()
        hold(None, folder / "gate")

    with interrupted_when((tmp_path / "begun").exists):
        dask.delayed(hold_after_start)(tmp_path).compute(scheduler=client)
    (tmp_path / "gate").touch()
    assert last_computation(client).outcome == "cancelled"


@pytest.mark.slow
@pytest.mark.parametrize("is_blocking", [True, False])
def test_an_interrupt_at_any_call_leaves_the_next_computation_its_own(client: Client, is_blocking: bool) -> None:
    """CPython handles signals when a function begins, and after a call into C."""

    def run(value: int) -> object:
        return client.get({"x": (abs, value)}, "x") if is_blocking else client.gather(client.map(abs, [value]))[0]

    calls_left = 0

    def interrupt(frame: FrameType, event: str, _: object) -> None:
        nonlocal calls_left
        if event in ("call", "c_return") and "_computations" in frame.f_code.co_filename:
            calls_left -= 1
            if calls_left == 0:
                raise KeyboardInterrupt

    for position in range(1, 1000):
        calls_left = position
        try:
            sys.setprofile(interrupt)
            run(-position)
        except KeyboardInterrupt:
            pass
        finally:
            sys.setprofile(None)
        assert computation_context.computation.get() is None
        before = last_computation(client).number if client.computations() else 0
        assert run(position) == position
        assert [each.outcome for each in since(client, before)] == ["finished"]
        if calls_left > 0:
            break
    assert position > 20
    until(lambda: not client._session.computations.open)


@pytest.mark.slow
def test_memory_stays_flat_over_many_computations(client: Client) -> None:
    def traced_bytes_after(count: int) -> int:
        for number in range(count):
            client.gather(client.map(abs, [number], pure=False))
        gc.collect()
        only_these = tracemalloc.Filter(True, "*/_computations/*")
        return sum(trace.size for trace in tracemalloc.take_snapshot().filter_traces([only_these]).traces)

    tracemalloc.start()
    try:
        early, late = traced_bytes_after(200), traced_bytes_after(1000)
    finally:
        tracemalloc.stop()
    assert late < early + 8000
    assert len(client.computations()) == 100


@pytest.mark.slow
def test_counts_go_on_under_a_new_leader(nodes: Nodes, tmp_path: Path) -> None:
    nodes.start_worker("worker")
    with nodes.client() as client:
        early = [dask.delayed(nap)(number, 0) for number in range(5)]
        held = dask.delayed(hold)(early, tmp_path / "gate")
        future = client.compute(dask.delayed(len)([dask.delayed(nap)(held, 0) for _ in range(4)] + early))
        until(lambda: last_computation(client).finished_tasks == 5)
        nodes.kill("scheduler")
        assert last_computation(client).finished_tasks == 5
        nodes.start_scheduler()
        until(lambda: not last_computation(client).is_exact)
        assert "at least 5 of 11 tasks" in repr(last_computation(client))
        (tmp_path / "gate").touch()
        assert future.result() == 9
        computation = last_computation(client)
    assert (computation.outcome, computation.tasks) == ("finished", 11)
    assert computation.finished_tasks == 11 if computation.is_exact else 10 <= computation.finished_tasks <= 11
