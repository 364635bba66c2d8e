"""The client's work grows linearly with a graph, from its lowering to its last pickle. No task runs."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator

import dask
import dask.array as da
import pytest

from count_growth import Work, count_work, find_superlinear
from starling import Client
from starling._blocks import settings
from starling._dask_compat import lazy_lowering
from starling._graph import pipeline, templates
from starling._graph.target import TargetCluster

SIZES = (80, 240)


def maps(blocks: int, length: int = 1000) -> da.Array:
    return da.ones((blocks, length, length), dtype="f4", chunks=(1, -1, -1)) * 2


SHAPES: dict[str, Callable[[int], list[da.Array]]] = {
    "wide gather": lambda blocks: [maps(blocks)],
    "series at a point": lambda blocks: [maps(blocks)[:, 3, 4]],
    "two reductions": lambda blocks: [maps(blocks).mean(0), maps(blocks).max((1, 2))],
    "anomaly": lambda blocks: [maps(blocks) - maps(blocks).mean(0)],
    "stencil on small blocks": lambda blocks: [da.diff(maps(blocks, 4), axis=0).sum(0)],
    "unknown function": lambda blocks: [maps(blocks).map_blocks(lambda block: block).sum(0, split_every=blocks)],
}


class Planned(Exception):
    """All tasks have been pickled."""


def discard_steps(_graph: object, _target: object, steps: Iterable[object]) -> None:
    deque(steps, maxlen=0)
    raise Planned


@pytest.fixture(scope="module")  # type: ignore[untyped-decorator]
def client() -> Iterator[Client]:
    with Client(n_workers=1, threads_per_worker=1, host="127.0.0.1", dashboard_address=None) as client:
        yield client


@pytest.mark.parametrize("shape", SHAPES)  # type: ignore[untyped-decorator]
def test_planning_is_linear(client: Client, shape: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pipeline, "submit_steps", discard_steps)
    monkeypatch.setattr(TargetCluster, "expected_threads", lambda _: 1)
    # Graphs of the sizes from which these apply would take minutes to trace.
    monkeypatch.setattr(lazy_lowering, "_BLOCKS_MIN", 1)
    monkeypatch.setattr(templates, "_WIDTH_MIN", 1)
    monkeypatch.setattr(settings, "MANY_TASKS_MIN", 1)

    def plan(arrays: list[da.Array]) -> None:
        with pytest.raises(Planned):
            dask.compute(*arrays, scheduler=client)

    def measure(blocks: int) -> Work:
        arrays = SHAPES[shape](blocks)
        return count_work(lambda: plan(arrays), blocks, "starling")

    # Checks and caches of a first run would count for the smaller graph.
    plan(SHAPES[shape](SIZES[0]))
    small, large = map(measure, SIZES)
    assert large.lines["rewrite_blocks"]
    assert find_superlinear(small, large) == []


def copy_for_each(items: list[int]) -> None:
    def prepend(item: int) -> tuple[int, ...]:
        return item, *items

    for item in items:
        prepend(item)


def search_for_each(items: list[int]) -> None:
    for item in items:
        for other in items:
            if other == item:
                break


@pytest.mark.parametrize(("function", "unit"), [(copy_for_each, "bytes"), (search_for_each, "lines")])  # type: ignore[untyped-decorator]
def test_quadratic_work_is_found(function: Callable[[list[int]], None], unit: str) -> None:
    def measure(size: int) -> Work:
        return count_work(lambda: function(list(range(size))), size, __name__)

    findings = find_superlinear(*map(measure, SIZES))
    assert any(finding.startswith(function.__name__) and finding.endswith(unit) for finding in findings)
