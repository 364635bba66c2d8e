"""Each pass has a log line, and each optional one a switch."""

import logging
import re

import dask
import dask.array as da
import dask.dataframe as dd
import numpy as np
import pandas as pd
import pytest

from starling import _passes
from starling._graph import pipeline
from starling._graph.pipeline import Pass

VALUES = np.arange(36.0 * 36).reshape(36, 36)
NAMES = [
    pipeline.LAZY_LOWERING,
    *(each.__name__ for each in _passes.LOWERING_PASSES),
    *(each.name for each in _passes.GRAPH_PASSES),
]


@pytest.fixture
def log_of(client, caplog):
    """Computes a collection, and returns the line of each pass by its name."""

    def compute(collection, expected):
        caplog.clear()
        with caplog.at_level(logging.DEBUG, "starling.passes"):
            np.testing.assert_allclose(collection.compute(scheduler=client), expected)
        lines = [record.getMessage() for record in caplog.records if record.name == "starling.passes"]
        assert [line.partition(": ")[0] for line in lines] == NAMES
        return dict(line.split(": ", 1) for line in lines)

    return compute


@pytest.fixture
def submitted(monkeypatch):
    graphs = []
    pickle_tasks = pipeline.pickle_tasks
    monkeypatch.setattr(pipeline, "pickle_tasks", lambda graph, it: graphs.append(graph) or pickle_tasks(graph, it))
    return graphs


def overlap():
    return da.from_array(VALUES, 12).map_overlap(np.negative, depth=1, boundary="none")


def test_a_line_has_the_changes_and_the_time(log_of):
    lines = log_of(overlap(), -VALUES)
    assert all(re.search(r" \[\d+\.\d ms\]$", line) for line in lines.values())
    before, after = re.match(r"(\d+) -> (\d+) tasks \(9 added, 40 removed, 9 replaced\)", lines["join_halos"]).groups()
    assert int(before) - int(after) == 31
    assert lines["order_tasks"].startswith(f"order 0 -> {after} [")
    assert lines["find_exchanges"].startswith("no change [")


def test_a_line_says_why_its_pass_has_declined(log_of):
    with dask.config.set({"starling.native": "off", "optimization.fuse.active": False}):
        lines = log_of(overlap(), -VALUES)
    assert lines["rewrite_blocks"].startswith("no change; declined: starling.native is off [")
    assert lines["fuse_tasks"].startswith("no change; declined: optimization.fuse.active is false [")
    assert re.search(r"declined: the halos of a block .* \(9 times, as for \('getitem-", lines["join_halos"])


def test_a_line_says_that_its_pass_has_failed(client, caplog, monkeypatch):
    def divide(graph, target):
        raise ZeroDivisionError

    monkeypatch.setattr(_passes, "GRAPH_PASSES", (Pass(divide),))
    with caplog.at_level(logging.DEBUG, "starling.passes"), pytest.raises(ZeroDivisionError):
        da.ones(3).compute(scheduler=client)
    assert caplog.messages[-1].startswith("divide: failed with ZeroDivisionError [")


@pytest.mark.parametrize("name", _passes.OPTIONAL_NAMES)
def test_a_switch_skips_only_its_pass(log_of, name):
    with dask.config.set({"starling.skip-passes": [name]}):
        lines = log_of(overlap(), -VALUES)
    assert [each for each, line in lines.items() if line == "switched off by starling.skip-passes"] == [name]


def test_without_optional_passes_the_tasks_are_those_of_dask(client, submitted):
    array = overlap()
    with dask.config.set({"starling.native": "off"}):
        client.gather(client.get(dict(array.dask), array.__dask_keys__(), sync=False))
        with dask.config.set({"starling.skip-passes": "all"}):
            client.gather(client.get(dict(array.dask), array.__dask_keys__(), sync=False))
            np.testing.assert_array_equal(array.compute(scheduler=client), -VALUES)
    default, plain, computed = submitted
    assert default.groups
    assert (plain.nodes.keys(), plain.groups) == (dict(array.dask).keys(), {})
    assert not any("halos" in str(key) for key in computed.nodes)
    # Nobody has looked for an update in place.
    assert computed.keeps_slots


@pytest.mark.slow
def test_lazy_lowering_can_be_switched_off(log_of, submitted):
    total = (da.arange(1200, chunks=1) + 1).sum()
    with dask.config.set({"starling.native": "off"}):
        assert re.match(r"\d+ tasks, [1-9]\d+ of them lazy", log_of(total, 720_600)["lower_lazily"])
        with dask.config.set({"starling.skip-passes": "lower_lazily"}):
            log_of(total, 720_600)
    assert all(type(node).__module__.startswith("dask.") for node in submitted[-1].nodes.values())


@pytest.mark.slow
def test_the_switches_hold_for_the_later_stages_of_a_shuffle(client, submitted):
    frame = pd.DataFrame({"key": np.arange(400) % 7, "value": np.arange(400)})
    # `all` would also switch off the exchange, which has the stages.
    with dask.config.set({"starling.native": "off", "starling.skip-passes": _passes.OPTIONAL_NAMES}):
        future = client.compute(dd.from_pandas(frame, npartitions=40).shuffle("key"))
    pd.testing.assert_frame_equal(future.result().sort_index(), frame)
    assert submitted
    assert all(graph.keeps_slots and not graph.groups for graph in submitted)


@pytest.mark.parametrize("setting", [["join_halos", "fuse_tasks"], "join_halos,fuse_tasks", "join_halos, fuse_tasks"])
def test_the_setting_is_a_list_or_a_string(setting):
    with dask.config.set({"starling.skip-passes": setting}):
        assert _passes.read_settings().skipped == {"join_halos", "fuse_tasks"}


def test_the_setting_can_come_from_the_environment():
    with dask.config.set(dask.config.collect_env({"DASK_STARLING__SKIP_PASSES": "join_halos,fuse_tasks"})):
        assert _passes.read_settings().skipped == {"join_halos", "fuse_tasks"}


@pytest.mark.parametrize("setting", ["join_halo", ["all", "cull_tasks"], True, {"join_halos": False}])
def test_another_name_is_an_error_that_lists_the_optional_passes(client, submitted, setting):
    message = "starling.skip-passes has .* not an optional pass: use all, or some of lower_lazily, .*join_halos"
    with dask.config.set({"starling.skip-passes": setting}), pytest.raises(ValueError, match=message):
        da.ones(3).compute(scheduler=client)
    assert not submitted


def test_the_manual_lists_the_passes_in_their_order(pytestconfig):
    page = (pytestconfig.rootpath.parent / "docs/internals/python.md").read_text()
    rows = re.findall(r"^\| `(\w+)` \| (optional|required) \|", page, re.MULTILINE)
    assert rows == [(name, "optional" if name in _passes.OPTIONAL_NAMES else "required") for name in NAMES]
