"""The validation after each pass finds what a faulty pass may leave behind."""

import operator

import dask.array as da
import pytest
from dask._task_spec import Task, TaskRef

from starling import _fallbacks, _passes
from starling._graph.graph import Exchange, TaskGraph
from starling._graph.pipeline import Pass
from starling._graph.validation import InvalidGraphError, validate

NODES = {
    "pair": Task("pair", divmod, TaskRef("future"), 2),
    "first": Task("first", operator.getitem, TaskRef("pair"), 0),
    "second": Task("second", operator.getitem, TaskRef("pair"), 1),
    "sum": Task("sum", operator.add, TaskRef("first"), TaskRef("second")),
    "negated": Task("negated", operator.neg, TaskRef("sum")),
    "result": Task("result", abs, TaskRef("negated")),
}
VALID = {
    "nodes": NODES,
    "wanted": ["result"],
    "outputs": {"result"},
    "splits": {"pair": {0: 0, 1: 1}},
    "order": ["future", *NODES],
    "groups": {"result": ["sum", "negated", "result"]},
}


def without(key):
    return {name: node for name, node in NODES.items() if name != key}


def test_a_valid_graph_passes():
    validate(TaskGraph(**VALID), NODES)


@pytest.mark.parametrize(
    ("fault", "message"),
    [
        ({"nodes": without("first")}, "'first' is needed, but has no node"),
        ({"nodes": without("result")}, "'result' is needed, but has no node"),
        ({"nodes": NODES | {"sum": Task("sum", abs, TaskRef("invented"))}}, "'invented' is needed"),
        ({"outputs": {"sum"}}, "the outputs are not"),
        ({"existing": {"sum": None}}, "'sum' is on the cluster, but would run again"),
        ({"whole_outputs": {"pair"}}, "'pair' is split, but needed whole"),
        ({"splits": {"pair": {0: 0, 1: 2}}}, "not numbered in order"),
        ({"splits": {"pair": {0: 0, 2: 1}}}, "'second' takes none of its parts"),
        ({"nodes": NODES | {"sum": Task("sum", sum, TaskRef("pair"))}}, "'sum' takes none of its parts"),
        ({"exchanges": {"sum": Exchange(["pair"], {0: 0})}}, "other parts than its exchange"),
        ({"order": ["future", *NODES, "sum"]}, "'sum' twice"),
        ({"order": [*NODES, "future"]}, "'pair' before one of its dependencies"),
        ({"order": ["future", "pair"]}, "lacks a wanted key"),
        ({"groups": {"result": ["sum", "negated"]}}, "ends with another step"),
        ({"groups": {"negated": ["sum", "negated"], "result": ["negated", "result"]}}, "in two groups"),
        ({"groups": {"sum": ["first", "sum"]}}, "an input that is not an earlier step"),
        ({"checkpoints": {"negated"}}, "'negated' must stay a task"),
        ({"groups": {"first": ["pair", "first"]}, "splits": {}}, "'second' needs 'pair', which is a step of another"),
    ],
)
def test_a_fault_is_found(fault, message):
    with pytest.raises(InvalidGraphError, match=message):
        validate(TaskGraph(**VALID | fault), NODES)


def drop_inputs(graph, target):
    graph.nodes = {key: node for key, node in graph.nodes.items() if key in graph.outputs}


def change_in_place(graph, target):
    graph.nodes["extra"] = Task("extra", int)


def insert_pass(monkeypatch, function):
    passes = _passes.GRAPH_PASSES
    monkeypatch.setattr(_passes, "GRAPH_PASSES", (*passes[:2], Pass(function, is_optional=True), *passes[2:]))


@pytest.mark.parametrize(("function", "message"), [(drop_inputs, "has no node"), (change_in_place, "in place")])
def test_in_tests_a_computation_names_the_faulty_pass(client, monkeypatch, function, message):
    insert_pass(monkeypatch, function)
    with pytest.raises(InvalidGraphError, match=f"the pass {function.__name__} has left an invalid graph: .*{message}"):
        da.ones(4, chunks=2).sum().compute(scheduler=client)


def test_a_lowering_pass_must_keep_the_dependencies(client, monkeypatch):
    def forget_inputs(lowered):
        return {key: Task(key, int) for key in lowered.graph}

    monkeypatch.setattr(_passes, "LOWERING_PASSES", (forget_inputs,))
    with pytest.raises(InvalidGraphError, match="the pass forget_inputs has changed the dependencies"):
        da.ones(4, chunks=2).sum().compute(scheduler=client)


def test_the_graphs_of_users_are_not_validated(client, monkeypatch):
    monkeypatch.delenv(_fallbacks.STRICT_VARIABLE)
    insert_pass(monkeypatch, change_in_place)
    assert da.ones(4, chunks=2).sum().compute(scheduler=client) == 4
