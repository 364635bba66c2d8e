"""`may_join`, the one judgement of which steps may share a task."""

from __future__ import annotations

import itertools
import operator
import types
from typing import Any

import pytest

from starling._dask_compat.exchange import exchange_tasks
from starling._dask_compat.graphs import Task, TaskRef
from starling._dask_compat.joins import (
    ONLY_COMPUTES,
    READS_ANY_SOURCE,
    UNKNOWN_FUNCTION,
    Facts,
    Join,
    Reads,
    Writes,
    may_join,
)
from starling._declines import collect_declines
from starling._graph.graph import TaskGraph
from starling._shuffle.inlining import inline_reads

WRITES_FILES = Facts(writes=Writes.FILES)
WRITES_IN_PLACE = Facts(writes=Writes.IN_PLACE)
READS_STORE = Facts(reads=Reads.REMOTE)
SEVERAL_RESULTS = Facts(has_several_results=True)
FLAG = (False, True)
ALL_FACTS = [Facts(*values) for values in itertools.product(Reads, Writes, FLAG, FLAG, FLAG)]


@pytest.mark.parametrize(
    ("earlier", "later", "join", "reason"),
    [
        (WRITES_FILES, ONLY_COMPUTES, Join.CHAIN, "repeat a finished write"),
        (READS_STORE, WRITES_IN_PLACE, Join.CHAIN, "read what a failed write has changed"),
        (UNKNOWN_FUNCTION, WRITES_IN_PLACE, Join.CHAIN, "read what a failed write has changed"),
        (ONLY_COMPUTES, WRITES_IN_PLACE, Join.REGION, "only end a chain"),
        (UNKNOWN_FUNCTION, ONLY_COMPUTES, Join.BRANCHES, "failure of another block"),
        (ONLY_COMPUTES, UNKNOWN_FUNCTION, Join.REGION, "may change an array"),
        (ONLY_COMPUTES, READS_STORE, Join.PICK, "may wait"),
        (READS_STORE, UNKNOWN_FUNCTION, Join.AROUND_UNKNOWN, "may change a source"),
        (READS_ANY_SOURCE, ONLY_COMPUTES, Join.HOISTED_FOR_FUTURES, "several futures"),
    ],
)
def test_a_refusal_has_its_reason_and_reaches_the_log(earlier: Facts, later: Facts, join: Join, reason: str) -> None:
    with collect_declines() as declines:
        verdict = may_join(earlier, later, join, has_retries=False, key="step")
    assert not verdict
    assert verdict.reason is not None
    assert reason in verdict.reason
    assert declines[verdict.reason].first_key == "step"


@pytest.mark.parametrize(
    ("earlier", "later", "join"),
    [
        (UNKNOWN_FUNCTION, UNKNOWN_FUNCTION, Join.CHAIN),
        (UNKNOWN_FUNCTION, WRITES_FILES, Join.CHAIN),
        (UNKNOWN_FUNCTION, SEVERAL_RESULTS, Join.AFTER_UNKNOWN),
        (READS_ANY_SOURCE, ONLY_COMPUTES, Join.BRANCHES),
        (READS_ANY_SOURCE, READS_ANY_SOURCE, Join.REGION),
        (READS_STORE, UNKNOWN_FUNCTION, Join.BEFORE_UNKNOWN),
    ],
)
def test_only_retries_keep_these_apart(earlier: Facts, later: Facts, join: Join) -> None:
    assert may_join(earlier, later, join, has_retries=False)
    assert not may_join(earlier, later, join, has_retries=True)


@pytest.mark.parametrize("join", [Join.REGION, Join.BATCH])
@pytest.mark.parametrize("has_retries", FLAG)
def test_steps_that_may_follow_themselves_may_join_each_other(join: Join, has_retries: bool) -> None:
    """Regions and batches rely on this, and ask once for each task."""
    members = [facts for facts in ALL_FACTS if may_join(facts, facts, join, has_retries)]
    assert ONLY_COMPUTES in members
    for later in members:
        assert may_join(Facts.of_all(members), later, join, has_retries)


def careless(value: object) -> object:
    return value


@pytest.mark.parametrize(
    ("function", "retries", "is_inlined"), [(careless, 0, True), (careless, 1, False), (operator.neg, 1, True)]
)
def test_a_function_in_a_shuffles_read_is_not_repeated_by_its_consumer(
    function: Any, retries: int, is_inlined: bool
) -> None:
    exchange, (bundle,) = exchange_tasks("exchange", [("write", 0)], 1)
    tasks = [
        Task(("write", 0), list),
        Task(("read", 0), function, TaskRef(bundle)),
        Task(("consumer", 0), careless, TaskRef(("read", 0))),
    ]
    graph = TaskGraph(exchange | {task.key: task for task in tasks}, [("consumer", 0)], options={"retries": retries})
    session = types.SimpleNamespace(keys=types.SimpleNamespace(are_sent=False))
    target: Any = types.SimpleNamespace(session=session)
    inline_reads(graph, target)
    assert (("read", 0) not in graph.nodes) is is_inlined
