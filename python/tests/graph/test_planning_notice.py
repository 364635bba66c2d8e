"""A client that plans for long says so, and names chunks that would help."""

import logging
import threading

import dask.array as da
import pytest

from starling import Client
from starling._dask_compat.array_layers import find_arrays
from starling._graph import planning_notice


def advice_for(array: da.Array) -> str:
    return planning_notice.advise_chunks(find_arrays(array.dask).values())


def test_the_advice_is_a_multiple_of_the_chunks_of_the_input() -> None:
    maps = da.zeros((100_000, 721, 1440), dtype="f4", chunks=(1, -1, -1))
    assert advice_for(maps.astype("f8") + 1) == (
        " An input of shape (100000, 721, 1440) has 100,000 blocks of 3.96 MiB."
        " With chunks=(32, 721, 1440) where it is opened or created, it would have 3,125 blocks of 126.74 MiB."
    )


def test_the_advice_names_a_step_that_splits_blocks() -> None:
    assert "chunks=(10,) in the step that splits it" in advice_for(da.zeros(2560, chunks=256).rechunk(1))


def test_there_is_no_advice_for_few_or_large_blocks() -> None:
    few = da.zeros(1000, chunks=1)
    assert advice_for(few) == advice_for(few[few > 0]) == ""
    assert advice_for(da.zeros((100_000, 10_000_000), chunks=(1, -1))) == ""


@pytest.mark.slow
def test_a_slow_client_warns_once_while_it_works(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    messages: list[str] = []
    has_warned = threading.Event()

    class Listener(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            messages.append(record.getMessage())
            has_warned.set()

    def optimize_slowly(graph: object, keys: object) -> object:
        assert has_warned.wait(60)
        return graph

    monkeypatch.setattr(logging.getLogger("starling.planning"), "handlers", [Listener()])
    monkeypatch.setattr(planning_notice, "_DELAY_SECONDS", 0.01)
    monkeypatch.setattr(da.Array, "__dask_optimize__", staticmethod(optimize_slowly))
    assert client.compute(da.ones(2048, chunks=1).sum()).result() == 2048
    (message,) = messages
    assert "still planning" in message
    assert "chunks=(8,)" in message
