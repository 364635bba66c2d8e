"""Unit tests of each graph pass. The session is real, but no cluster is at the other end of its socket."""

from __future__ import annotations

import array
import gc
import json
import operator
import pickle
import socket
import weakref
from collections.abc import Iterator, Sequence
from typing import Any

import dask
import pytest

from starling._core.client_base import ClientBase
from starling._core.scopes import Scope
from starling._core.session import Session
from starling._core.task import Failure
from starling._dask_compat.graphs import Alias, DataNode, TaskRef
from starling._dask_compat.graphs import Task as DaskTask
from starling._graph.culling import cull_tasks
from starling._graph.fusion import fuse_tasks
from starling._graph.graph import TaskGraph
from starling._graph.lookup import bind_inputs, look_up_futures
from starling._graph.order import order_tasks
from starling._graph.pickling import pickle_tasks
from starling._graph.pipeline import run_passes, submit_graph
from starling._graph.speculation import find_speculative
from starling._graph.splitting import split_outputs
from starling._graph.steps import Output, ReturnResults, ScatterData, StartActor, Step, SubmitCall
from starling._graph.submitting import submit_steps
from starling._graph.target import TargetCluster
from starling._passes import GRAPH_PASSES, read_settings
from starling._protocol.wire import Connection
from starling.dask import _RUNNERS
from starling.errors import RAISED

TOKEN = "0123456789abcdef"
BLOCKS = [(name, 0) for name in "abc"]


class OfflineTarget(TargetCluster):
    """Stubs the RPCs that need a cluster."""

    def __init__(self, session: Session) -> None:
        client = ClientBase()
        client._session = session
        super().__init__(client, is_local=True)
        self.order: Sequence[int] = ()
        self.requests: list[tuple[list[int], list[int]]] = []

    def expected_threads(self) -> int:
        return 2

    def best_order(self, ends: bytes, inputs: bytes) -> Sequence[int]:
        self.requests.append((list(array.array("I", ends)), list(array.array("I", inputs))))
        return self.order


@pytest.fixture
def target() -> Iterator[OfflineTarget]:
    client_socket, other = socket.socketpair()
    with client_socket, other:
        connection = Connection(client_socket)
        session = Session(connection)
        yield OfflineTarget(session)
        session.lose("the test has ended")
        connection.close()


def task(key: Any, *dependencies: Any) -> DaskTask:
    return DaskTask(key, max, *map(TaskRef, dependencies))


def select(key: Any, source: Any, index: Any) -> DaskTask:
    return DaskTask(key, operator.getitem, TaskRef(source), index)


def graph_of(*nodes: Any, wanted: list[Any], **fields: Any) -> TaskGraph:
    return TaskGraph({node.key: node for node in nodes}, wanted, **fields)


def chain_of_blocks(function: Any = operator.neg, **fields: Any) -> TaskGraph:
    a, b, c = BLOCKS
    nodes = task(a), DaskTask(b, function, TaskRef(a)), DaskTask(c, function, TaskRef(b))
    return graph_of(*nodes, wanted=[c], **{"order": BLOCKS, "outputs": {c}, **fields})


def register_task(target: TargetCluster, key: Any) -> Any:
    """A pending task that later graphs can find."""
    pending = target.session.new_task(key)
    target.session.name(key, pending)
    return pending


def steps_of(graph: TaskGraph, target: TargetCluster) -> list[Any]:
    run_passes(graph, target, GRAPH_PASSES, read_settings())
    return list(pickle_tasks(graph, _RUNNERS))


def test_lookup_reuses_a_task_whose_key_has_a_token(target: TargetCluster) -> None:
    key = f"load-{TOKEN}"
    pending, graph = register_task(target, key), graph_of(task(key), wanted=[key])
    look_up_futures(graph, target)
    assert (graph.existing, graph.ambiguous) == ({key: pending}, set())
    pending.status, pending.failure = "error", Failure(RAISED, "it has failed")
    look_up_futures(graph, target)
    assert graph.existing == {}


def test_lookup_reuses_nothing_that_depends_on_a_key_without_a_token(target: TargetCluster) -> None:
    derived, other = f"derived-{TOKEN}", f"other-{TOKEN}"
    pending = {key: register_task(target, key) for key in ("x", derived, other)}
    graph = graph_of(task("x"), task(derived, "x"), task(other), wanted=[derived, other])
    look_up_futures(graph, target)
    assert (graph.existing, graph.ambiguous) == ({other: pending[other]}, {"x", derived})
    graph.has_named_layer = True
    look_up_futures(graph, target)
    assert graph.existing == {}


def test_an_undefined_key_is_bound_to_its_future_or_refused(target: TargetCluster) -> None:
    graph = graph_of(task("y", "x"), wanted=["y"], order=["x", "y"])
    with pytest.raises(KeyError, match="the graph has no task 'x'"):
        bind_inputs(graph, target)
    pending = register_task(target, "x")
    bind_inputs(graph, target)
    assert graph.existing == {"x": pending}


def test_culling_drops_unneeded_and_existing_tasks_and_leaves_the_given_mapping(target: TargetCluster) -> None:
    nodes = task("a"), task("b", "a"), task("c", "b"), Alias("result", "c"), task("unneeded")
    graph = graph_of(*nodes, wanted=["result"], existing={"b": register_task(target, "b")})
    original_nodes = graph.nodes
    cull_tasks(graph, target)
    assert (set(graph.nodes), graph.outputs, len(original_nodes)) == ({"c", "result"}, {"c"}, 5)


@pytest.mark.parametrize(("actors", "expected"), [(None, set()), (False, set()), (True, {"b"}), (["name"], {"a"})])
def test_culling_finds_the_actors(target: TargetCluster, actors: Any, expected: set[str]) -> None:
    graph = graph_of(task("a"), Alias("name", "a"), task("b", "a"), wanted=["b"], options={"actors": actors})
    cull_tasks(graph, target)
    assert graph.actors == expected


def test_an_unknown_actor_is_refused(target: TargetCluster) -> None:
    with pytest.raises(KeyError, match="no task 'b' for an actor"):
        cull_tasks(graph_of(task("a"), wanted=["a"], options={"actors": "b"}), target)


@pytest.mark.parametrize(
    ("others", "outputs", "expected"),
    [
        ([select("b", "name", 2)], set(), {"source": {2: 0, 7: 1}}),
        ([select("b", "source", 7)], set(), {}),
        ([select("b", "source", 2)], {"source"}, {}),
        ([select("b", "source", 2), task("whole", "source")], set(), {}),
        ([select("b", "source", "column")], set(), {}),
        ([select("b", "a", 0), select("c", "a", 1)], set(), {}),
    ],
)
def test_an_output_is_split_only_if_all_dependents_select_items(
    target: TargetCluster, others: list[Any], outputs: set[str], expected: dict[str, Any]
) -> None:
    nodes = task("source"), Alias("name", "source"), select("a", "source", 7), *others
    graph = graph_of(*nodes, wanted=[], outputs=outputs)
    split_outputs(graph, target)
    assert graph.splits == expected


def test_a_small_graph_is_ordered_without_the_cluster(target: OfflineTarget) -> None:
    graph = graph_of(task("c", "b"), task("b", "future"), wanted=["c"])
    order_tasks(graph, target)
    assert (graph.order, target.requests) == (["future", "b", "c"], [])


def test_a_larger_graph_takes_the_order_of_the_cluster(target: OfflineTarget) -> None:
    leaves = list("bcdefgh")
    graph = graph_of(task("a"), *(task(leaf, "a") for leaf in leaves), wanted=leaves)
    target.order = [0, 7, 6, 5, 4, 3, 2, 1]
    order_tasks(graph, target)
    assert (graph.order, target.requests) == (list("ahgfedcb"), [(list(range(8)), [0] * 7)])


def test_a_cycle_is_refused(target: TargetCluster) -> None:
    with pytest.raises(RuntimeError, match="the graph has a cycle"):
        order_tasks(graph_of(task("a", "b"), task("b", "a"), wanted=["a"]), target)


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({}, [BLOCKS]),
        ({"options": {"retries": 1, "task_timeout": 5}}, [BLOCKS]),
        ({"options": {"retries": 1}, "annotations": {"retries": {BLOCKS[0]: 1, BLOCKS[2]: 2}}}, [BLOCKS[:2]]),
        ({"function": max}, [BLOCKS]),
        ({"function": max, "options": {"retries": 1}}, []),
        ({"annotations": {"priority": {BLOCKS[0]: 1}}}, [BLOCKS[1:]]),
        ({"actors": {BLOCKS[2]}}, [BLOCKS[:2]]),
        ({"outputs": set(BLOCKS[1:])}, [BLOCKS[:2]]),
        ({"splits": {BLOCKS[0]: {0: 0, 1: 1}}}, []),
    ],
)
def test_fusion_keeps_apart_what_needs_its_own_task(target: TargetCluster, fields: Any, expected: list[Any]) -> None:
    graph = chain_of_blocks(**fields)
    fuse_tasks(graph, target)
    assert graph.groups == {steps[-1]: steps for steps in expected}


def test_fusion_follows_the_setting_of_dask(target: TargetCluster) -> None:
    graph = chain_of_blocks()
    with dask.config.set({"optimization.fuse.active": False}):
        fuse_tasks(graph, target)
    assert graph.groups == {}


def test_a_group_is_pickled_as_one_call() -> None:
    call, results = pickle_tasks(chain_of_blocks(groups={BLOCKS[-1]: BLOCKS}), _RUNNERS)
    assert isinstance(call, SubmitCall)
    assert (call.key, call.inputs, call.is_silent) == (BLOCKS[-1], [], False)
    assert results == ReturnResults({BLOCKS[-1]: call.output})


def test_only_a_large_value_is_scattered_and_an_alias_is_no_task(target: TargetCluster) -> None:
    nodes = DataNode("small", 1), DataNode("large", bytes(20_000)), Alias("name", "large"), task("y", "small", "name")
    scatter, call, _ = steps_of(graph_of(*nodes, wanted=["y"]), target)
    assert (type(scatter), call.key, call.inputs) == (ScatterData, "y", [scatter.output])


def test_annotations_override_the_options_of_the_call(target: TargetCluster) -> None:
    fields = {"options": {"priority": 1}, "annotations": {"priority": {"b": 5}}}
    *calls, _ = steps_of(graph_of(task("a"), task("b", "a"), wanted=["b"], **fields), target)
    assert [(json.loads(call.options)["priority"], call.is_silent) for call in calls] == [(1, True), (5, False)]


def test_a_task_reads_one_part_directly_and_different_parts_through_other_tasks(target: TargetCluster) -> None:
    nodes = task("source"), select("a", "source", 0), select("b", "source", 1), task("one", "b"), task("both", "a", "b")
    *steps, _ = steps_of(graph_of(*nodes, wanted=["one", "both"]), target)
    calls = {call.key: call for call in steps}
    parts = {key: json.loads(call.options).get("part") for key, call in calls.items()}
    assert parts == {"source": None, "one": [1, 2, 1], "a": [0, 2, 1], "b": [1, 2, 1], "both": None}
    assert calls["one"].inputs == [calls["source"].output]
    assert set(calls["both"].inputs) == {calls["a"].output, calls["b"].output}


def test_an_actor_gets_a_part_through_another_task(target: TargetCluster) -> None:
    nodes = task("source"), select("a", "source", 0), select("b", "source", 1), task("actor", "a"), task("other", "b")
    _, part, actor, *_ = steps_of(graph_of(*nodes, wanted=["actor", "other"], options={"actors": "actor"}), target)
    assert (part.key, type(actor), actor.arguments["a"]._task) == ("a", StartActor, part.output)


def test_tasks_are_pickled_one_at_a_time() -> None:
    unpicklable = DaskTask("b", max, TaskRef("a"), (item for item in ()))
    steps = pickle_tasks(graph_of(task("a"), unpicklable, wanted=["b"], order=["a", "b"]), _RUNNERS)
    assert isinstance(next(steps), SubmitCall)
    with pytest.raises(TypeError, match="generator"):
        next(steps)


def one_call(key: str) -> list[Step]:
    output = Output()
    return [SubmitCall(output, key, [b"call"], [], b"", False), ReturnResults({key: output})]


def test_submitting_lists_only_kept_futures_and_renames_a_key_that_is_taken(target: TargetCluster) -> None:
    (unlisted,) = submit_steps(graph_of(wanted=["x"]), target, one_call("x")).values()
    assert (unlisted.key, target.session.find("x")) == ("x", None)
    graph = graph_of(wanted=["x"], keeps_futures=True, ambiguous={"x"})
    first, second = (submit_steps(graph, target, one_call("x"))["x"] for _ in range(2))
    assert (first.key, second.key[:2]) == ("x", "x-")
    assert target.session.listed() == {"x": first._task, second.key: second._task}


@pytest.fixture
def without_gc() -> Iterator[None]:
    gc.disable()
    yield
    gc.enable()


def live_keys(session: Session) -> set[Any]:
    return {alive.key for alive in session._tasks()}


@pytest.mark.usefixtures("without_gc")
def test_only_the_futures_hold_tasks(target: TargetCluster) -> None:
    nodes = DataNode("large", bytes(20_000)), task("a", "future", "large"), task("b", "a")
    pending = register_task(target, "future")
    futures = submit_graph(graph_of(*nodes, wanted=["b"]), target, _RUNNERS, GRAPH_PASSES, read_settings())
    del pending
    assert live_keys(target.session) == {"b", "data-large"}
    result = weakref.ref(futures.pop("b")._task)
    assert (result(), live_keys(target.session)) == (None, set())


@pytest.mark.usefixtures("without_gc")
def test_an_error_releases_the_tasks_that_were_submitted(target: TargetCluster) -> None:
    unpicklable = DaskTask("b", max, TaskRef("a"), (item for item in ()))
    with pytest.raises(TypeError) as raised, Scope(target.session):
        submit_graph(graph_of(task("a"), unpicklable, wanted=["b"]), target, _RUNNERS, GRAPH_PASSES, read_settings())
    assert (target.session.has_submitted, live_keys(target.session)) == (True, set())
    assert raised.tb is not None


def test_the_runners_are_pickled_by_their_released_names() -> None:
    assert [pickle.loads(pickled).__name__ for pickled in _RUNNERS] == ["_run", "_split", "_take"]
    assert all(b"starling.dask" in pickled for pickled in _RUNNERS)


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({}, BLOCKS[:2]),
        ({"options": {"resources": {"db": 1}}}, []),
        ({"annotations": {"resources": {BLOCKS[0]: {"db": 1}}}}, BLOCKS[1:2]),
        ({"options": {"resources": {"db": 1}, "speculative": True}}, BLOCKS),
    ],
)
def test_a_read_with_resources_gets_a_copy_only_on_request(
    target: TargetCluster, fields: Any, expected: list[Any]
) -> None:
    read = pytest.importorskip("dask.bytes.core").read_block_from_file
    file = pytest.importorskip("fsspec").open(__file__)
    nodes = {key: DaskTask(key, function, file) for key, function in zip(BLOCKS, (read, read, print), strict=True)}
    find_speculative(graph := TaskGraph(nodes, BLOCKS, **fields), target)
    assert graph.speculative == set(expected)
