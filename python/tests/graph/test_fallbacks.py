"""An optimization that fails costs only speed, and gives one warning."""

import dataclasses
import importlib
import operator
import sys
import threading
import types
from unittest.mock import Mock

import dask
import dask.array as da
import dask.bag as db
import dask.dataframe as dd
import numpy as np
import pandas as pd
import pytest
from dask._task_spec import Task, TaskRef
from waiting import until

import starling
from starling import Client, OptimizationWarning, ResumeError, _passes
from starling._dask_compat import import_hooks, lazy_tasks, numba_cache, overlap_layers, patching, sources
from starling._dask_compat.patches import PATCHES, Patch
from starling._dask_compat.remote_access import RemoteFunction
from starling._graph import pipeline
from starling._worker import input_cache
from starling._worker.cloning.kinds import NotClonableError
from starling._worker.store_waits import hooks as store_hooks

VALUES = np.random.default_rng(0).random((600, 400))
PASSES = _passes.GRAPH_PASSES
OPTIONAL = [
    "find_updates_in_place",
    "inline_reads",
    "localize_rechunks",
    "mirror_products",
    "rewrite_blocks",
    "join_halos",
    "join_unknown",
    "fuse_tasks",
    "find_speculative",
    "find_function_names",
    "mark_partitions",
    "find_wide_layers",
]


def fail(*_, **__):
    raise ZeroDivisionError("a fault of this test")


def break_passes(monkeypatch, names, failure=fail):
    """Each does all its work, and then leaves the graph unusable."""

    def broken(graph_pass):
        def run(graph, target):
            graph_pass.run(graph, target)
            graph.native.update(graph.nodes)
            graph.splits.update({key: {0: 0, 1: 1} for key in graph.nodes})
            graph.nodes = {}
            failure()

        run.__name__ = graph_pass.name
        return dataclasses.replace(graph_pass, run=run) if graph_pass.name in names else graph_pass

    monkeypatch.setattr(_passes, "GRAPH_PASSES", tuple(map(broken, PASSES)))


def check_array(client, log):
    def note_call(block):
        with open(log, "a") as file:
            file.write(".")
        return block

    log.write_text("")
    array = da.from_array(VALUES, (100, 400)).rechunk((300, 100)) * 2
    array = array.map_overlap(note_call, depth=1, boundary="periodic", meta=VALUES[:0]) + 1
    np.testing.assert_allclose(array.sum(0).compute(scheduler=client), (VALUES * 2 + 1).sum(0))
    assert log.read_text() == "." * array.npartitions


def check_bag(client):
    groups = db.range(400, npartitions=4).map(operator.neg).groupby(lambda number: number % 3, shuffle="tasks")
    assert sorted(groups.starmap(lambda _, items: len(items)).compute(scheduler=client)) == [133, 133, 134]


def check_frame(client):
    frame = pd.DataFrame({"key": np.arange(200) % 7, "value": np.arange(200)})
    with dask.config.set({"starling.native": "off"}):
        shuffled = dd.from_pandas(frame, npartitions=4).shuffle("key", shuffle_method="tasks")
        pd.testing.assert_frame_equal(shuffled.compute(scheduler=client).sort_index(), frame)


def test_these_are_all_optional_passes():
    assert [each.name for each in PASSES if each.is_optional] == OPTIONAL


@pytest.mark.slow
@pytest.mark.parametrize("name", OPTIONAL)
def test_a_failed_pass_changes_no_result_and_warns_once(client, warned, monkeypatch, tmp_path, name):
    break_passes(monkeypatch, [name])
    check_array(client, tmp_path / "calls")
    check_bag(client)
    check_frame(client)
    (text,) = warned()
    assert f"without the pass {name}, which has failed: ZeroDivisionError: a fault of this test" in text


def test_all_optional_passes_may_fail_together(client, warned, monkeypatch, tmp_path):
    break_passes(monkeypatch, OPTIONAL)
    check_array(client, tmp_path / "calls")
    persisted = da.ones(10, chunks=5).persist(scheduler=client)
    assert client.compute(persisted.sum()).result() == 10
    assert len(warned()) == len(OPTIONAL)


def test_tasks_keep_their_slots_if_updates_in_place_are_unknown(client, warned, monkeypatch):
    graphs = []
    submit_steps = pipeline.submit_steps
    monkeypatch.setattr(
        pipeline, "submit_steps", lambda graph, *args: graphs.append(graph) or submit_steps(graph, *args)
    )
    da.ones(3).compute(scheduler=client)
    break_passes(monkeypatch, ["find_updates_in_place"])
    da.ones(3).compute(scheduler=client)
    assert [graph.keeps_slots for graph in graphs] == [False, True]


@pytest.mark.parametrize("name", [each.name for each in PASSES if each.name not in OPTIONAL])
def test_the_failure_of_another_pass_is_raised(client, warned, monkeypatch, name):
    break_passes(monkeypatch, [name])
    with pytest.raises(ZeroDivisionError):
        da.ones(3).compute(scheduler=client)
    assert not warned()


@pytest.mark.parametrize("error", [ResumeError, starling.VersionMismatch, starling.ClusterLost, KeyboardInterrupt])
def test_an_optional_pass_may_still_refuse(client, warned, monkeypatch, error):
    def refuse():
        raise error

    break_passes(monkeypatch, ["fuse_tasks"], refuse)
    with pytest.raises(error):
        da.ones(3).compute(scheduler=client)


def test_a_fault_of_the_graph_is_raised_without_a_warning(client, warned, monkeypatch):
    break_passes(monkeypatch, ["rewrite_blocks"])
    with pytest.raises(RuntimeError, match="has a cycle"):
        client.get({"a": Task("a", abs, TaskRef("b")), "b": Task("b", abs, TaskRef("a"))}, "a")
    assert not warned()


def test_a_task_that_cannot_be_pickled_is_raised_without_a_warning(client, warned):
    lock = threading.Lock()
    graph = {("x", number): Task(("x", number), max, number, lock if number > 100 else 0) for number in range(300)}
    with pytest.raises(TypeError, match="pickle"):
        client.get(graph, list(graph))
    assert not warned()


def test_in_our_tests_a_failure_is_an_error(client, monkeypatch):
    break_passes(monkeypatch, ["fuse_tasks"])
    with pytest.raises(OptimizationWarning, match=r"(?s)the pass fuse_tasks.*Traceback.*ZeroDivisionError"):
        da.ones(3).compute(scheduler=client)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("target", "subject"),
    [
        ("_dask_compat.lazy_lowering._fuse_chains", "lazy lowering"),
        ("_dask_compat.lowered._largest_block_bytes", "the sizes of blocks"),
        ("_dask_compat.array_layers._find_arrays", "the shapes of arrays"),
        ("_graph.templates.compile_pattern", "templates of tasks"),
    ],
)
def test_a_large_graph_is_sent_without_a_failed_step(client, warned, monkeypatch, target, subject):
    monkeypatch.setattr(f"starling.{target}", fail)
    with dask.config.set({"starling.native": "off"}):
        assert (da.arange(1200, chunks=1) + 1).sum().compute(scheduler=client) == 720_600
    (text,) = warned()
    assert subject in text


@pytest.mark.parametrize(
    ("target", "subject"),
    [
        ("_shuffle.frames.hashing.replace_steps", "the pass hash_directly"),
        ("_dask_compat.meta_cache._schema_of", "the cache of metas"),
    ],
)
def test_a_frame_is_computed_without_a_failed_step(client, warned, monkeypatch, target, subject):
    monkeypatch.setattr(f"starling.{target}", fail)
    frame = dd.from_pandas(pd.DataFrame({"key": [1, 2, 1, 2], "value": [1, 2, 3, 4], "other": 0}), npartitions=2)
    totals = frame[frame.value > 1].groupby("key").value.sum().compute(scheduler=client)
    assert totals.to_dict() == {1: 3, 2: 6}
    (text,) = warned()
    assert subject in text


def test_a_layer_without_a_pattern_is_expanded_by_dask(warned, monkeypatch):
    array = da.ones(4, chunks=2) + 1
    monkeypatch.setattr(lazy_tasks, "flatten_task", fail)
    assert lazy_tasks.BlockwiseLayer(array.dask.layers[array.name], inline=lambda value: value).pattern is None
    (text,) = warned()
    assert "the patterns of blockwise layers" in text


def test_a_failed_self_check_of_overlaps_warns(warned, monkeypatch):
    monkeypatch.setattr(overlap_layers.OverlapLayer, "build_tasks", fail)
    assert not overlap_layers._builds_the_tasks_of_dask.__wrapped__()
    (text,) = warned()
    assert "the lazy lowering of map_overlap" in text


@pytest.mark.parametrize(("error", "warning_count"), [(PermissionError, 0), (AttributeError, 1)])
def test_a_kernel_is_compiled_without_its_cache(warned, monkeypatch, error, warning_count):
    numba = types.SimpleNamespace(guvectorize=lambda: lambda kernel: "compiled")
    monkeypatch.setattr(numba_cache, "_find_root", Mock(side_effect=error))
    assert numba_cache.guvectorize(numba)(abs) == "compiled"
    assert len(warned()) == warning_count


@pytest.mark.parametrize(("error", "warning_count"), [(NotClonableError, 0), (RecursionError, 0), (AttributeError, 1)])
def test_an_input_that_cannot_be_copied_stays_as_it_was_loaded(warned, monkeypatch, error, warning_count):
    monkeypatch.setattr("starling._worker.cloning.planner.plan_clones", Mock(side_effect=error))
    holder = ["loaded"]
    input_cache._keep(None, input_cache._Entry(b""), holder, [b""], [])
    assert holder == ["loaded"]
    assert len(warned()) == warning_count


def test_a_source_that_cannot_be_classified_is_unknown(warned, tmp_path):
    import fsspec

    file = fsspec.open(tmp_path / "a")
    file.path = None
    assert sources.repeat_for(file) is sources.Repeat.NOTHING
    (text,) = warned()
    assert "the classification of fsspec.OpenFile, which has failed: TypeError" in text


def test_a_known_source_that_lacks_a_member_warns(warned, tmp_path):
    import fsspec

    file = fsspec.open(tmp_path / "a")
    del file.mode
    assert sources.repeat_for(file) is sources.Repeat.NOTHING
    (text,) = warned()
    assert "the classification of fsspec.OpenFile, which has failed: AttributeError" in text


def test_a_call_that_cannot_be_classified_warns_unless_it_fails_too(warned):
    target = RemoteFunction("library", "read", describe=lambda source: source.no_such_member)
    with pytest.raises(ValueError, match="invalid literal"):
        store_hooks._call(target, int, "x")
    assert not warned()
    assert store_hooks._call(target, int, "1") == 1
    (text,) = warned()
    assert "the classification of calls of read, which has failed: AttributeError" in text


def test_a_failed_patch_for_speed_does_not_fail_the_import(warned, monkeypatch, tmp_path):
    (tmp_path / "patched_library.py").write_text("value = 1")
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setitem(import_hooks._hooks, "patched_library", {})
    monkeypatch.setitem(PATCHES, "failing", Patch("patched_library:value", "fails"))
    patching.replace("failing", fail)
    assert importlib.import_module("patched_library").value == 1
    del sys.modules["patched_library"]
    (text,) = warned()
    assert "the patch of patched_library.value" in text


def break_worker():
    from starling._blocks.rules import storage
    from starling._blocks.selections import pushing
    from starling._dask_compat import remote_access
    from starling._protocol import fresh_lists

    def fail(*_):
        raise ZeroDivisionError

    pushing._count_calls_through_last_selection = fail
    storage.xarray_sources.unwrap = fail
    remote_access._backend_of = fail
    fresh_lists.has_fresh_items = fail


class Source:
    """It notes each read in a file, and fails in its last rows."""

    shape, dtype, ndim = VALUES.shape, VALUES.dtype, 2

    def __init__(self, log):
        self.log = log

    def __getitem__(self, index):
        with open(self.log, "a") as file:
            file.write(f"{index[0].start}\n")
        if index[0].start == 500:
            raise PermissionError("the last rows are secret")
        return VALUES[index]


@pytest.mark.slow
def test_failures_on_workers_repeat_no_read_hide_no_error_and_warn_the_client_once(warned, tmp_path):
    log = tmp_path / "reads"
    array = da.from_array(Source(log), (100, 400), meta=VALUES[:0], name="source")
    with Client(n_workers=2, threads_per_worker=1, set_as_default=False, dashboard_address=None) as client:
        client.register_worker_callbacks(break_worker)
        total = (array * 2 + 1)[:500].sum().compute(scheduler=client)
        np.testing.assert_allclose(total, (VALUES * 2 + 1)[:500].sum())
        with pytest.raises(PermissionError, match="secret"):
            (array * 2 + 1)[500:].sum().compute(scheduler=client)
        assert sorted(map(int, log.read_text().split())) == list(range(0, 600, 100))

        numbers = db.range(400, npartitions=2).map(operator.neg)
        assert dask.compute(numbers.sum(), numbers.min(), scheduler=client) == (-79_800, -399)

        until(lambda: len(warned()) >= 5)
    subjects = sorted(text.removeprefix("Starling continues without ").partition(",")[0] for text in warned())
    assert subjects == [
        "native decoding of xarray's variables",
        "the classification of calls of getter",
        "the native form of dask:getter",
        "the packing of lists",
        "the pass push_selections",
    ]
