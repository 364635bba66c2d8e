"""Dask's collections on a cluster."""

from __future__ import annotations

import gc
import os
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import dask
import numpy as np
import pandas as pd
import pytest
from submitted import on_submit
from waiting import until

import starling
from starling import Client, futures_of, get_worker, wait

da = pytest.importorskip("dask.array")
db = pytest.importorskip("dask.bag")
dd = pytest.importorskip("dask.dataframe")


@pytest.fixture(autouse=True)
def _scheduler(client: Client) -> Iterator[None]:
    with dask.config.set(scheduler=client):
        yield


def add(a: Any, b: Any) -> Any:
    return a + b


def test_a_traceback_goes_from_the_program_to_its_task() -> None:
    with pytest.raises(TypeError) as raised:
        dask.delayed(add)(1, "a").compute()
    assert [entry.name for entry in raised.traceback[1:]] == ["compute", "compute", "run_computation", "add"]


@pytest.mark.slow
def test_tasks_of_a_local_cluster_have_the_settings_of_the_program() -> None:
    with dask.config.set({"array.chunk-size": "3 MiB", "own": object()}), Client(set_as_default=False) as other_client:
        found = other_client.submit(
            lambda: [dask.config.get(name, None) for name in ("array.chunk-size", "own", "scheduler")]
        )
        assert found.result() == ["3 MiB", None, None]


def test_an_array_is_computed() -> None:
    assert da.arange(100, chunks=7).sum().compute() == 4950


def test_frames_are_merged() -> None:
    frame = dd.from_pandas(pd.DataFrame({"a": range(100), "b": 1}), npartitions=3)
    assert len(frame.merge(frame, on="a").compute()) == 100


def test_a_computation_keeps_no_tasks(client: Client) -> None:
    before = set(client._session._by_number)
    gc.disable()
    try:
        da.arange(100, chunks=7).sum().compute()
        until(lambda: set(client._session._by_number) <= before)
    finally:
        gc.enable()


def test_a_persisted_array_is_used_again() -> None:
    persisted = da.ones(10, chunks=5).persist()
    assert (persisted + 1).sum().compute() == 20


def test_persisting_twice_keeps_the_parts() -> None:
    array = da.ones(10, chunks=5)
    first, second = array.persist(), array.persist()
    del second
    assert first.sum().compute() == 10


def collections() -> list[Any]:
    """An array, a frame and a bag of three parts each."""
    frame = dd.from_pandas(pd.DataFrame({"a": range(6)}), npartitions=3)
    return [da.arange(6, chunks=2), frame.a + 1, db.range(6, npartitions=3)]


def test_persisted_collections_have_a_future_of_each_part() -> None:
    assert [len(futures_of(collection.persist())) for collection in collections()] == [3, 3, 3]


def test_persisted_collections_are_waited_for() -> None:
    done, not_done = wait([collection.persist() for collection in collections()])
    assert ([future.status for future in done], not_done) == (["finished"] * 9, set())


def test_a_persisted_collection_is_cancelled(client: Client) -> None:
    persisted = dask.delayed(time.sleep)(600).persist()
    client.cancel(persisted)
    assert [future.status for future in futures_of(persisted)] == ["cancelled"]


def test_a_cancelled_frame_is_persisted_anew(client: Client) -> None:
    frame = dd.from_pandas(pd.DataFrame({"a": range(4)}), npartitions=2) + 2
    cancelled = frame.persist()
    client.cancel(cancelled)
    again = frame.persist()
    assert again.a.sum().compute() == 14


def test_a_bag_is_grouped() -> None:
    groups = db.range(6, npartitions=3).groupby(lambda number: number % 2).compute()
    assert sorted((key, sorted(numbers)) for key, numbers in groups) == [(0, [0, 2, 4]), (1, [1, 3, 5])]


def test_an_array_is_rechunked() -> None:
    expected = np.arange(16).reshape(4, 4)
    assert (da.from_array(expected, chunks=(4, 1)).rechunk((1, 4)).compute() == expected).all()


def test_a_data_set_of_xarray_is_persisted_and_computed() -> None:
    xarray = pytest.importorskip("xarray")
    persisted = xarray.Dataset({"a": ("x", np.arange(6.0))}).chunk(2).persist()
    assert (len(futures_of(persisted)), float(persisted.a.mean())) == (3, 2.5)


def test_an_annotation_chooses_the_worker(client: Client) -> None:
    addresses = list(client.nthreads()) * 2
    calls = []
    for address in sorted(addresses, reverse=True):
        with dask.annotate(workers=[address]):
            calls.append(dask.delayed(lambda: get_worker().address)())
    assert list(dask.compute(*calls, optimize_graph=False)) == sorted(addresses, reverse=True)


def test_the_tasks_of_a_collection_have_a_time_limit() -> None:
    with pytest.raises(starling.TaskTimeout):
        dask.delayed(time.sleep)(600).compute(task_timeout=0.01)


def test_a_client_that_is_not_the_default_shuffles_by_tasks() -> None:
    assert "disk" not in str(list(shuffled().optimize().dask)).lower()


def process_of_a_computation() -> int:
    return int(dask.delayed(os.getpid)().compute(scheduler="sync"))


def test_a_task_may_compute_by_itself(client: Client) -> None:
    assert client.submit(process_of_a_computation).result() != os.getpid()


def test_compute_gives_a_future_of_each(client: Client) -> None:
    futures = client.compute([da.ones(4, chunks=2).sum(), dask.delayed(add)(1, 2)])
    assert client.gather(futures) == [4, 3]


def test_a_future_is_an_argument_of_delayed_calls(client: Client) -> None:
    assert dask.delayed(add)(client.submit(abs, -3), 4).compute() == 7


def test_a_plain_graph_is_computed(client: Client) -> None:
    assert client.get({"x": 1, "y": (add, "x", 2)}, ["x", ["y"]]) == [1, [3]]


def test_an_unknown_key_is_named(client: Client) -> None:
    with pytest.raises(KeyError, match="nowhere"):
        client.get({"x": 1}, "nowhere")


def test_an_exception_is_raised_as_itself() -> None:
    with pytest.raises(TypeError, match="unsupported operand"):
        dask.delayed(add)(1, "a").compute()


def test_large_blocks_come_back_as_they_were() -> None:
    expected = np.arange(1 << 18)
    assert (da.from_array(expected, chunks=1 << 17).compute() == expected).all()


def shuffled() -> Any:
    return dd.from_pandas(pd.DataFrame({"a": range(60), "b": 1}), npartitions=8).shuffle("a")


def count_submitted(client: Client, collection: Any, monkeypatch: pytest.MonkeyPatch) -> int:
    """The number of tasks submitted to compute the collection."""
    calls: list[bytes] = []
    on_submit(client, monkeypatch, calls.append)
    collection.compute()
    return len(calls)


def test_shuffled_frames_have_all_rows() -> None:
    assert sorted(shuffled().compute()["a"]) == list(range(60))


def test_a_shuffle_has_no_tasks_for_its_pieces(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    assert count_submitted(client, shuffled(), monkeypatch) < 8 * 8


def test_a_rechunk_has_one_step_and_no_tasks_for_its_pieces(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    columns = da.random.default_rng(1).random((20, 20), chunks=(20, 1))
    assert count_submitted(client, columns.rechunk((1, 20)), monkeypatch) <= 2 * 20 + 2


@pytest.mark.slow
@pytest.mark.parametrize("chunks", [(7, 300), (170, 41), (300, 300)])
def test_large_blocks_are_cut_at_any_place(chunks: tuple[int, int]) -> None:
    numbers = da.arange(600 * 600, chunks=600 * 250).reshape(600, 600)
    rechunked = numbers.rechunk((600, 130)).map_blocks(np.negative).rechunk(chunks)
    assert (rechunked.compute() == -np.arange(600 * 600).reshape(600, 600)).all()


def delayed_pair() -> Any:
    return dask.delayed(divmod, pure=True)(17, 5)


def test_different_parts_can_meet_in_a_task() -> None:
    both = delayed_pair()
    assert dask.delayed(add)(both[0], both[1]).compute() == 5


def test_parts_can_be_taken_of_parts() -> None:
    both = dask.delayed(lambda: [[1, 2], [3, 4]])()
    first, second = both[0], both[1]
    assert dask.compute(first[0] + first[1], second[0] + second[1], optimize_graph=False) == (3, 7)


def test_a_part_can_be_a_result() -> None:
    both = delayed_pair()
    assert dask.compute(both[0], both[1]) == (3, 2)


def test_a_task_that_is_a_result_has_no_parts() -> None:
    both = delayed_pair()
    assert dask.compute(both, both[0], both[1]) == ((3, 2), 3, 2)


def record_run(value: Any, runs: Path) -> Any:
    with runs.open("a") as file:
        file.write("x")
    return value


def recording_frame(runs: Path) -> Any:
    frame = dd.from_pandas(pd.DataFrame({"a": range(8)}), npartitions=4)
    return frame.map_partitions(record_run, runs, meta=frame._meta)


def test_frames_that_are_computed_together_share_their_steps(tmp_path: Path) -> None:
    frame = recording_frame(tmp_path / "runs")
    low, high, whole = dask.compute(frame[frame.a < 3], frame[frame.a >= 3], frame)
    assert (len(low), len(high), len(whole), (tmp_path / "runs").read_text()) == (3, 5, 8, "x" * 4)


def test_the_steps_of_frames_are_fused(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    frame = dd.from_pandas(pd.DataFrame({"a": range(8)}), npartitions=4)
    assert count_submitted(client, ((frame.a + 1) * 2 - 3).abs().sum(), monkeypatch) <= 2 * 4 + 2


def test_futures_that_are_computed_together_share_their_steps(client: Client, tmp_path: Path) -> None:
    shared, frame = dask.delayed(record_run)(1, tmp_path / "calls"), recording_frame(tmp_path / "frames")
    results = client.compute([shared + 1, frame.a.sum(), shared + 2, frame.a.max()], sync=True)
    assert (results, [(tmp_path / name).read_text() for name in ("calls", "frames")]) == ([2, 28, 3, 7], ["x", "xxxx"])


def mixed() -> list[Any]:
    call = dask.delayed(abs)(-1)
    return [da.arange(3).sum(), call, da.arange(4).sum(), call, 5]


def test_collections_of_several_kinds_keep_their_order(client: Client) -> None:
    persisted = client.persist(mixed())
    assert client.compute(mixed(), sync=True) == [*(each.compute() for each in persisted[:4]), 5] == [3, 1, 6, 1, 5]


def test_what_is_kept_is_not_computed_again(tmp_path: Path) -> None:
    call = dask.delayed(record_run)(1, tmp_path / "runs")
    _kept = call.persist()
    assert ((call + 1).compute(), (tmp_path / "runs").read_text()) == (2, "x")


def test_what_has_failed_is_computed_again(client: Client, tmp_path: Path) -> None:
    call = dask.delayed(os.listdir)(tmp_path / "later")
    failed = client.compute(call)
    assert isinstance(failed.exception(), FileNotFoundError)
    (tmp_path / "later").mkdir()
    assert call.compute() == []


def test_a_dict_of_collections_is_computed(client: Client) -> None:
    assert client.compute({"a": [dask.delayed(abs)(-1)]}).result() == {"a": [1]}


def test_a_graph_gives_futures(client: Client) -> None:
    assert client.get({"unsynced": (abs, -1)}, "unsynced", sync=False).result() == 1


def test_the_future_of_a_collection_is_an_argument_of_others(client: Client) -> None:
    computed = client.compute(da.ones(4, chunks=2))
    assert da.from_delayed(computed, (4,), float).sum().compute() == 4


def test_a_future_is_an_argument_of_each_block(client: Client) -> None:
    five = client.scatter(5)
    assert da.ones(4, chunks=2).map_blocks(add, five, dtype=float).sum().compute() == 24


def test_what_needs_a_cancelled_task_is_computed_again(client: Client, tmp_path: Path) -> None:
    first = dask.delayed(until)((tmp_path / "go").exists)
    second = dask.delayed(str)(first)
    persisted, _doomed = first.persist(), client.compute(second)
    client.cancel(persisted)
    again = client.compute(second)
    (tmp_path / "go").touch()
    assert again.result() == "None"


def test_a_failed_collection_that_was_persisted_twice_keeps_its_exception() -> None:
    call = dask.delayed(divmod)(1, 0)
    first = call.persist()
    wait(first)
    call.persist()
    with pytest.raises(ZeroDivisionError):
        first.compute()


def test_a_key_that_is_given_by_hand_may_name_other_work(client: Client) -> None:
    _kept = client.get({"by hand": (abs, -1)}, "by hand", sync=False)
    assert client.get({"by hand": (abs, -2)}, "by hand") == 2
