"""The note that leads from an exception to its data, and `Client.debug`."""

from __future__ import annotations

import gc
import os
import traceback
import weakref
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import dask
import dask.array as da
import dask.dataframe as dd
import numpy as np
import pandas as pd
import pytest
import xarray as xr

from starling import Client, ProcessEnded, get_client, wait
from starling._graph.error_notes import _without_secrets


@pytest.fixture(autouse=True)
def on_cluster(client: Client) -> Iterator[None]:
    with client.as_current(), dask.config.set(scheduler=client):
        yield


def calibrate(block: Any, bad: int = 750) -> Any:
    first = np.asarray(block).flat[0] if len(block) else None
    if bad in np.asarray(block):
        raise ValueError(f"bad reading after {first}")
    return block


def readings(blocks: int = 10) -> da.Array:
    return da.arange(100 * blocks, chunks=100).map_blocks(calibrate, dtype=int)


def note_of_call(call: Callable[[], object]) -> str:
    with pytest.raises(ValueError, match="bad reading") as raised:
        call()
    (note,) = raised.value.__notes__
    origin, _, worker = note.rpartition(", on the worker ")
    assert worker in {entry["name"] for entry in get_client().scheduler_info(-1)["workers"].values()}
    return origin


def note_of(collection: Any) -> str:
    """It is the same for a future, for a persisted collection, and for `compute`, which fails last."""
    client = get_client()
    of_future = note_of_call(lambda: client.compute(collection).result())
    of_persisted = note_of_call(lambda: collection.persist().compute())
    note = note_of_call(collection.compute)
    assert of_future == of_persisted == note
    return note


def debugged_variables(client: Client, *args: Any, **options: Any) -> dict[str, Any]:
    with pytest.raises(ValueError, match="bad reading") as raised:
        client.debug(*args, **options)
    *_, (frame, _) = traceback.walk_tb(raised.value.__traceback__)
    return dict(frame.f_locals)


@pytest.mark.parametrize(
    "build",
    [
        lambda: readings(),
        lambda: (readings() + 1).sum(),
        lambda: readings()[700:800] * 2,
        lambda: readings()[::-1].map_blocks(lambda block: block, dtype=int),
        lambda: (readings(600) + 1).sum(),
        lambda: xr.apply_ufunc(calibrate, xr.DataArray(da.arange(1000, chunks=100)), dask="parallelized").sum(),
    ],
)
def test_the_note_has_the_block_of_the_function(client: Client, build: Any) -> None:
    assert note_of(build()) == "Raised in calibrate, on block (7,) = [700:800]"
    assert debugged_variables(client)["first"] == 700


def test_the_note_has_the_block_of_a_function_that_takes_its_id() -> None:
    def check(block: Any, block_id: Any = None) -> Any:
        if block_id == (2, 0):
            raise ValueError("bad reading")
        return block

    noise = da.random.default_rng(0).random((400, 50), chunks=(100, 50))
    assert note_of(noise.map_blocks(check, dtype=float).sum()) == "Raised in check, on block (2, 0) = [200:300, :]"


def test_the_key_in_a_note_loses_its_secrets(client: Client) -> None:
    key = ("https://ann:secret@host/a.csv?token=1", 0)
    note = note_of_call(lambda: client.get({key: (calibrate, np.array([750]))}, key))
    assert note == "Raised in calibrate, by the task ('https://host/a.csv', 0)"


def test_the_note_follows_uneven_chunks_through_a_transpose() -> None:
    array = da.from_array(np.arange(1000).reshape(100, 10), chunks=((10, 60, 30), 10))
    assert note_of(array.map_blocks(calibrate, dtype=int).T + 1) == "Raised in calibrate, on block (2, 0) = [70:100, :]"


@pytest.mark.parametrize("kind", ["csv", "parquet"])
def test_the_note_has_the_partition_and_its_file(client: Client, tmp_path: Path, kind: str) -> None:
    for number in range(3):
        frame = pd.DataFrame({"reading": [749 + number - 1] * 2})
        getattr(frame, f"to_{kind}")(tmp_path / f"{number}.{kind}", index=False)
    frame = getattr(dd, f"read_{kind}")(f"{tmp_path}/*.{kind}")
    checked = frame.map_partitions(calibrate, meta=frame._meta)
    assert note_of(checked) == f"Raised in calibrate, on partition 2, from {tmp_path}/2.{kind}"
    assert debugged_variables(client)["first"] == 750
    assert "from" not in note_of(frame.repartition(npartitions=1).map_partitions(calibrate, meta=frame._meta))


def test_the_note_has_the_file_of_a_block(tmp_path: Path) -> None:
    xr.Dataset({"reading": ("time", np.arange(1000))}).to_netcdf(tmp_path / "readings.nc")
    with xr.open_dataset(tmp_path / "readings.nc", chunks={"time": 100}) as dataset:
        note = note_of(dataset.reading.data.map_blocks(calibrate, dtype=int).sum())
    assert note == f"Raised in calibrate, on block (7,) = [700:800], from {tmp_path}/readings.nc"


@pytest.mark.parametrize("write", ["to_parquet", "to_csv"])
def test_a_failed_write_of_a_frame_names_its_input(tmp_path: Path, write: str) -> None:
    for number in range(3):
        pd.DataFrame({"reading": [748 + number]}).to_csv(tmp_path / f"{number}.csv", index=False)
    frame = dd.read_csv(f"{tmp_path}/*.csv")
    call = getattr(frame.map_partitions(calibrate, meta=frame._meta), write)
    assert note_of_call(lambda: call(tmp_path / "out")).endswith(f", from {tmp_path}/2.csv")


@pytest.mark.parametrize("blocks", [4, 1000])
def test_a_failed_write_of_an_array_names_its_input_and_never_its_target(tmp_path: Path, blocks: int) -> None:
    def write(array: da.Array, name: str) -> str:
        checked = xr.Dataset({"reading": ("time", array.map_blocks(calibrate, dtype=int))})
        return note_of_call(lambda: checked.to_netcdf(tmp_path / name))

    xr.Dataset({"reading": ("time", np.arange(1000))}).to_netcdf(tmp_path / "readings.nc")
    with xr.open_dataset(tmp_path / "readings.nc", chunks={"time": 1000 // blocks}) as dataset:
        assert write(dataset.reading.data, "out.nc").endswith(f", from {tmp_path}/readings.nc")
    assert "from" not in write(da.arange(1000, chunks=250), "other.nc")


@pytest.mark.parametrize(
    ("path", "shown"),
    [
        ("https://ann:p@ss@host/a.csv?token=1&b=2", "https://host/a.csv"),
        ("zip://a.csv::s3://key:secret@bucket/b.zip?signature", "zip://a.csv::s3://bucket/b.zip"),
        ("https://host/a.csv?$filter=id eq 'a'&token=1", "https://host/a.csv"),
        ("/data/who?.csv", "/data/who?.csv"),
    ],
)
def test_a_url_loses_its_secrets(path: str, shown: str) -> None:
    assert _without_secrets(path) == shown


def test_a_persisted_collection_leads_to_its_block(client: Client) -> None:
    persisted = readings().persist()
    wait(persisted)
    assert note_of_call(client.futures_of(persisted)[7].result) == "Raised in calibrate, on block (7,) = [700:800]"
    assert note_of(persisted[::-1].sum()) == "Raised in calibrate, on block (7,) = [700:800]"
    gc.collect()
    # Another test of this client has had futures of a write.
    assert debugged_variables(client, force=True)["first"] == 700
    assert debugged_variables(client, persisted, force=True)["first"] == 700


def test_a_future_that_a_shuffle_has_deferred_leads_to_its_partition(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(_rows: pd.DataFrame) -> pd.DataFrame:
        raise ValueError("bad reading")

    monkeypatch.setattr("starling._shuffle.frames.planning._PIECES_PER_PARTITION_MAX", 1)
    rows = dd.from_pandas(pd.DataFrame({"key": np.arange(1000) % 97}), npartitions=4).shuffle("key")
    with dask.config.set({"starling.native": "off"}):
        persisted = rows.map_partitions(fail, meta=rows._meta).persist()
    notes = {note_of_call(future.result) for future in client.futures_of(persisted)}
    assert notes == {f"Raised in fail, on partition {number}" for number in range(4)}


def test_an_odd_argument_of_another_function_leaves_the_note_whole() -> None:
    summed = readings().cumsum(0).map_blocks(lambda block, options: block, options={"piece": 3}, dtype=int)
    assert note_of(summed) == "Raised in calibrate, on block (7,) = [700:800]"


def test_the_note_outlives_the_persisted_collection_that_has_failed() -> None:
    persisted = readings(1200).persist()
    for _ in range(3):
        persisted = (persisted[600:900] + 1 if len(persisted) > 300 else persisted + 1).persist()
    gc.collect()
    assert note_of_call(persisted.compute) == "Raised in calibrate, on block (7,) = [700:800]"


def test_the_futures_of_a_failed_graph_keep_no_input_alive(client: Client) -> None:
    class Offset:
        def __call__(self, block: Any, other: Any, table: Any) -> Any:
            return calibrate(block + other)

    persisted, zeros, table, function = da.arange(1000, chunks=100).persist(), np.zeros(1000), np.ones(10), Offset()
    inputs = [weakref.ref(each) for each in (client.futures_of(persisted)[7]._task, zeros, table, function)]
    other = da.from_array(zeros, chunks=100, name=False)
    failed = da.map_blocks(function, persisted, other, table=table, dtype=float).persist()
    wait(failed)
    del persisted, zeros, table, function, other
    gc.collect()
    assert [reference() for reference in inputs] == [None] * 4
    assert note_of_call(failed.compute) == "Raised in __call__, on block (7,) = [700:800]"


def test_a_finished_graph_leaves_no_outline(client: Client) -> None:
    persisted = (readings(7) + 1).persist()
    wait(persisted)
    assert {future._task.origins for future in client.futures_of(persisted)} == {()}


def test_a_chain_of_futures_keeps_a_bounded_number_of_outlines(client: Client) -> None:
    persisted = readings()[700:800]
    for _ in range(20):
        persisted = (persisted + 1).persist()
    (future,) = client.futures_of(persisted)
    assert len(future._task.origins) == 16


@pytest.mark.slow
def test_debug_takes_a_future_and_refuses_a_crash() -> None:
    with Client(n_workers=1, threads_per_worker=1) as client, client.as_current():
        with pytest.raises(ValueError, match="no task has failed"):
            client.debug()
        failed = client.submit(calibrate, client.submit(np.arange, 700, 800))
        assert not hasattr(failed.exception(), "__notes__")
        assert debugged_variables(client)["first"] == 700
        assert debugged_variables(client, client.persist(readings()))["first"] == 700

        def crash(caller: int) -> str:
            return "survived" if os.getpid() == caller else os._exit(1)

        with pytest.raises(ProcessEnded):
            dask.delayed(crash)(os.getpid()).compute(scheduler=client)
        with pytest.raises(ValueError, match=r"killed its process.*force=True"):
            client.debug()
        assert client.debug(force=True) == "survived"


def test_debug_says_that_functions_run_again(client: Client, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(ValueError, match="bad reading"):
        dask.delayed(calibrate)(dask.delayed(np.arange)(700, 800)).compute()
    assert debugged_variables(client)["first"] == 700
    assert "other functions run again" in capsys.readouterr().err


def test_debug_descends_to_an_input_that_fails_now(client: Client, tmp_path: Path) -> None:
    def load(marker: Path) -> Any:
        if marker.exists():
            raise ValueError("bad reading of the input")
        marker.touch()
        return np.arange(700, 800)

    with pytest.raises(ValueError, match="bad reading after"):
        dask.delayed(calibrate)(dask.delayed(load)(tmp_path / "loaded")).compute()
    assert debugged_variables(client) == {"marker": tmp_path / "loaded"}


def test_debug_repeats_a_write_only_with_force(client: Client, tmp_path: Path) -> None:
    written = dd.from_pandas(pd.DataFrame({"a": [1]}), npartitions=1).to_csv(tmp_path / "*.csv", compute=False)
    with pytest.raises(ValueError, match="bad reading"):
        dask.delayed(lambda _: calibrate([750]))(written).compute()
    (tmp_path / "0.csv").unlink()
    with pytest.raises(ValueError, match=r"would write again.*force=True"):
        client.debug()
    assert not (tmp_path / "0.csv").exists()
    assert debugged_variables(client, force=True)["first"] == 750


def test_debug_keeps_no_persisted_data_alive(client: Client) -> None:
    persisted = da.arange(1000, chunks=100).persist()
    tasks = [weakref.ref(future._task) for future in client.futures_of(persisted)]
    assert note_of(persisted.map_blocks(calibrate, dtype=int).sum()) == "Raised in calibrate, on block (7,) = [700:800]"
    assert debugged_variables(client)["first"] == 700
    del persisted
    gc.collect()
    assert [task() for task in tasks] == [None] * 10
    with pytest.raises(ValueError, match="has been dropped"):
        client.debug()
