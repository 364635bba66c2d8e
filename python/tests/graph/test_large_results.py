"""A result that is too large for a worker is joined by the client, or refused before any process is killed."""

import os
import time

import dask
import dask.array as da
import dask.bag as db
import dask.dataframe as dd
import numpy as np
import pandas as pd
import pytest
from waiting import until

from starling import Client
from starling._graph import large_results

pytestmark = [pytest.mark.slow, pytest.mark.linux_only]

MB = 1000 * 1000


@pytest.fixture(scope="module")
def small():
    """A client whose worker cannot join 240 MB."""
    with Client(n_workers=1, threads_per_worker=1, memory_limit=400 * MB, set_as_default=False) as client:
        yield client


@pytest.fixture
def joins(small, monkeypatch):
    """Says who has joined each result that might have been too large."""
    found = []
    is_for_client = large_results._is_for_client

    def note(*args):
        found.append("client" if is_for_client(*args) else "worker")
        return found[-1] == "client"

    monkeypatch.setattr(large_results, "_is_for_client", note)
    return found


@pytest.fixture
def client_of_300_mb(monkeypatch):
    monkeypatch.setattr(large_results._os, "memory_limit", lambda: 300 * MB)


def grid(megabytes):
    """Blocks of 10 MB, each filled with its number."""
    numbers = da.arange(megabytes // 10, chunks=1, dtype="f8")
    return numbers.map_blocks(lambda number: np.full((1, 1_250_000), number[0]), new_axis=1, chunks=(1, 1_250_000))


def frame(megabytes):
    def partition(number):
        return pd.DataFrame({"value": np.full(1_250_000, number)})

    return dd.from_map(partition, range(megabytes // 10), meta={"value": "i8"})


def test_the_client_joins_an_array(small, joins):
    result, total = dask.compute(grid(240), grid(240)[:, 0].sum(), scheduler=small)
    assert (result.shape, result.flags.writeable, total, joins) == ((24, 1_250_000), True, 276, ["client"])
    np.testing.assert_array_equal(result[:, -1], np.arange(24))


def test_the_client_joins_a_frame(small, joins):
    result = frame(240).compute(scheduler=small)
    assert (len(result), joins) == (30_000_000, ["client"])
    assert list(result.value.iloc[::1_250_000]) == list(range(24))


def test_the_client_joins_a_persisted_array_and_keeps_it(small, joins):
    persisted = small.persist(grid(120))
    assert persisted.compute(scheduler=small).shape == (12, 1_250_000)
    assert (persisted[:, 0].sum().compute(scheduler=small), joins) == (66, ["client"])


def test_a_worker_joins_what_has_turned_out_small(small, joins, client_of_300_mb):
    # Its declared shape has 8 GB.
    corners = da.ones((100, 10_000_000), chunks=(10, -1)).map_blocks(lambda block: block[:1, :1].copy())
    assert corners.compute(scheduler=small).shape == (10, 1)
    assert db.range(20, npartitions=10).compute(scheduler=small) == list(range(20))
    assert joins == ["worker", "worker"]


def test_a_worker_still_joins_what_the_client_could_only_receive(small, joins, client_of_300_mb):
    assert (grid(110).compute(scheduler=small).shape, joins) == ((11, 1_250_000), ["worker"])


def test_small_arrays_and_writes_take_one_stage(small, joins, tmp_path):
    class Sink:
        def __setitem__(self, index, block):
            (tmp_path / str(index[0].start)).touch()

    grid(20).compute(scheduler=small)
    da.store(grid(240), Sink(), lock=False, scheduler=small)
    assert (len(os.listdir(tmp_path)), joins) == (24, [])


@pytest.mark.parametrize(("build", "size"), [(grid, r"9\.31 GiB,"), (frame, r"about 9\.31 GiB \(.* of its 1000 part")])
def test_what_fits_nowhere_is_refused_early_with_its_size(small, client_of_300_mb, tmp_path, build, size):
    def count(part):
        (tmp_path / str(time.monotonic_ns())).touch()
        return part

    collection = build(10_000)
    counted = (collection.map_blocks if build is grid else collection.map_partitions)(count, meta=collection._meta)
    with pytest.raises(MemoryError, match=rf"compute\(\) has {size}.*at most 381\.47 MiB.*to_zarr") as raised:
        counted.compute(scheduler=small)
    # The traceback is still alive.
    until(lambda: not any(small.has_what().values()) and not any(small.processing().values()))
    assert raised.tb is not None
    assert len(os.listdir(tmp_path)) < 1000


def test_the_error_of_a_partition_is_raised(small):
    def fail_in_third(block):
        if block[0, 0] == 2:
            raise ZeroDivisionError("the third block")
        return block

    with pytest.raises(ZeroDivisionError, match="the third block"):
        grid(240).map_blocks(fail_in_third, dtype="f8").compute(scheduler=small)


@pytest.mark.parametrize(("build", "size"), [(grid, r"228\.88 MiB,"), (frame, r"(about )?228\.\d+ MiB")])
def test_a_future_that_fits_no_worker_is_refused_with_its_size(small, build, size):
    process = small.submit(os.getpid, pure=False).result()
    refused, total = small.compute([build(240), grid(30)[:, 0].sum()])
    with pytest.raises(MemoryError, match=rf"client\.compute\(\) has {size}.*at most 381\.47 MiB.*own compute"):
        refused.result()
    assert (total.result(), small.submit(os.getpid, pure=False).result()) == (3, process)


def test_a_future_that_has_turned_out_small_is_an_ordinary_one(small, tmp_path):
    def held(number):
        until((tmp_path / "gate").exists)
        return pd.DataFrame({"value": [number]})

    rows = dd.from_map(held, range(10), meta={"value": "i8"})
    future = small.compute(rows)
    assert not future._task.is_sent
    length, again = small.submit(len, future), small.compute(rows)
    (tmp_path / "gate").touch()
    assert (list(future.result().value), length.result()) == (list(range(10)), 10)
    assert again._task is future._task


def test_a_future_still_gets_what_fits_a_worker(small):
    assert small.compute(grid(110)).result().shape == (11, 1_250_000)


def test_a_future_has_the_error_of_its_partition(small):
    with pytest.raises(ZeroDivisionError):
        small.compute(db.range(20, npartitions=10).map(lambda number: 1 / number)).result()


def test_a_future_has_the_note_of_a_persisted_block(small):
    def fail(block, block_id):
        return block * (1 / (block_id[0] - 3))

    persisted = small.persist(grid(110).map_blocks(fail, meta=np.empty((0, 0))))
    with pytest.raises(ZeroDivisionError) as raised:
        small.compute(persisted).result()
    (note,) = raised.value.__notes__
    assert note.startswith("Raised in fail, on block (3, 0) = [3:4, :], on the worker ")


def test_dropping_a_future_releases_its_partitions(small):
    future = small.compute(db.range(1000, npartitions=1000).map(time.sleep))
    until(lambda: any(small.processing().values()))
    del future
    until(lambda: not any(small.has_what().values()) and not any(small.processing().values()))
