"""Shuffles of data frames on a cluster: bundles, stages, and partitions that are too large for a worker.

Most tests make the client assume workers with little memory, so that small data takes the paths of large data.
"""

import collections
import os
import time
import warnings
from unittest.mock import Mock

import dask
import dask.dataframe as dd
import numpy as np
import pandas as pd
import pyarrow.parquet as pq
import pytest
from dask._task_spec import convert_legacy_graph
from pandas.testing import assert_frame_equal
from waiting import until

from starling import Client, Event, fire_and_forget, futures_of, wait
from starling._core.session import Session
from starling._dask_compat.expressions import InternalsChanged
from starling._frames.settings import find_outdated_package
from starling._graph import snapshot
from starling._shuffle import stages
from starling._shuffle.frames import planning
from starling._shuffle.frames.tasks import FrameShuffle, _agrees_with_dask, _passes_self_check
from starling.errors import OptimizationWarning, StarlingError

pytestmark = [pytest.mark.full_program, pytest.mark.own_cluster]

ROWS, SOURCES = 600, 8
needs_expressions = pytest.mark.skipif(bool(find_outdated_package()), reason="dask: slices need Dask 2025.4")


@pytest.fixture(autouse=True)
def by_tasks(client):
    with dask.config.set({"scheduler": client, "starling.native": "off", "dataframe.shuffle.method": "tasks"}):
        yield


@pytest.fixture
def submitted(monkeypatch):
    """The number of tasks by the first word of their keys."""
    counts, submit = collections.Counter(), Session.submit

    def count(session, key, *args, **kwargs):
        counts[str(key[0] if type(key) is tuple else key).partition("-")[0]] += 1
        return submit(session, key, *args, **kwargs)

    monkeypatch.setattr(Session, "submit", count)
    return counts


@pytest.fixture
def set_memory(monkeypatch):
    def set_memory(nbytes, **options):
        capacity = planning.Capacity(2, [nbytes] * 2 if nbytes else (), nbytes, **options)
        monkeypatch.setattr(stages, "_find_capacity", lambda _: capacity)

    return set_memory


@pytest.fixture
def bundled(monkeypatch):
    monkeypatch.setattr(planning, "_PIECES_PER_PARTITION_MAX", 1)


@pytest.fixture
def deferred(bundled, monkeypatch):
    """Stages futures although the tests' sources are functions."""
    monkeypatch.setattr(snapshot, "is_deterministic", lambda nodes: True)


def table(rows=lambda number: ROWS, heavy=0.0, log=None):
    def partition(number):
        if log is not None and number >= 0:
            with open(log, "a") as file:
                print(number, file=file)
        count, rng = rows(number), np.random.default_rng(abs(number))
        keys = np.where(rng.random(count) < heavy, 7, rng.integers(0, ROWS * SOURCES, count))
        frame = pd.DataFrame({"id": np.arange(count) + number * ROWS, "key": keys, "x": rng.integers(0, 99, count)})
        return frame.assign(city=pd.array(rng.choice(["a", "b", "c"], count), "string[pyarrow]"))

    return dd.from_map(partition, range(SOURCES), meta=partition(-1)[:0])


def rates():
    """Some keys are missing, and others match nothing."""
    rows = table()
    return rows[rows.id % 5 != 0][["id", "x"]].rename(columns={"id": "key", "x": "rate"})


def by_dask(collection, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr("starling._shuffle.frames.tasks._build_tasks", lambda expr: None)
        return collection.compute(scheduler="sync")


def with_partition_numbers(rows):
    return rows.map_partitions(lambda part: pd.DataFrame(part).assign(size=len(part)))


PROGRAMS = {
    "shuffle": lambda rows: rows.shuffle("key", shuffle_method="p2p"),
    "series": lambda rows: rows.key.shuffle(on_index=True, npartitions=11),
    "some partitions": lambda rows: rows.shuffle("key", shuffle_method="disk").partitions[[5, 1]],
    "merge": lambda rows: rows.merge(rates(), on="key", how="outer"),
    "two merges": lambda rows: rows.merge(rates(), on="key").merge(rates(), left_on="id", right_on="key"),
    "merge on labels": lambda rows: rows.set_index("key", sort=False).merge(rates(), on="key"),
    "set_index": lambda rows: rows.set_index("key", divisions=list(range(0, 4801, 600))),
    "drop_duplicates": lambda rows: rows.drop_duplicates("key", split_out=3),
    "through delayed": lambda rows: dd.from_delayed(rows.shuffle("key").to_delayed(), meta=rows._meta),
    "through an array": lambda rows: dd.from_dask_array(rows.shuffle("key")[["id", "x"]].values, columns=["id", "x"]),
    "apply": lambda rows: rows.groupby("x").id.apply(sum, meta=("id", "i8")),
}
PROGRAMS_IN_CI = ("some partitions", "merge", "two merges", "set_index")
"""`test_frame_exchange_variants.py` runs the others."""


@pytest.mark.usefixtures("bundled")
@pytest.mark.parametrize("program", PROGRAMS_IN_CI)
def test_programs_give_the_results_of_dask_and_run_each_function_once(program, monkeypatch, tmp_path, submitted):
    result = with_partition_numbers(PROGRAMS[program](table(log=tmp_path / "log")))
    actual = result.compute()
    assert sorted(map(int, (tmp_path / "log").read_text().split())) == list(range(SOURCES))
    assert submitted["write"] >= SOURCES
    assert submitted["read"] or program in ("some partitions", "drop_duplicates")
    assert_frame_equal(actual, by_dask(result, monkeypatch))


def test_one_task_joins_both_sides_of_a_merge_and_consumes_them(client, submitted):
    client.gather(client.compute(table().merge(rates(), on="key").map_partitions(lambda part: part.x).sum()))
    # Beside the sources, their two writes and the consumers, there are two plans and the sum.
    assert submitted.total() == 4 * SOURCES + 3


@needs_expressions
def test_many_divisions_are_sent_once(monkeypatch):
    monkeypatch.setattr("starling._shuffle.frames.divisions._DIVISIONS_MIN", 4)
    for result in (
        table().sort_values("key", na_position="first"),
        table().set_index("key", divisions=[0, 9, 99, 4800]),
    ):
        graph = convert_legacy_graph(result.optimize().dask)
        assert sum(isinstance(getattr(node, "value", None), pd.Series) for node in graph.values()) == 1
        keys = with_partition_numbers(result).compute().reset_index().key
        assert (len(keys), keys.is_monotonic_increasing) == (ROWS * SOURCES, True)


@needs_expressions
def test_without_exchanges_the_divisions_are_not_shared(monkeypatch):
    monkeypatch.setattr("starling._shuffle.frames.divisions._DIVISIONS_MIN", 4)
    with dask.config.set({"starling.skip-passes": "use_exchanges"}):
        graph = convert_legacy_graph(table().set_index("key", divisions=[0, 8, 88, 4800]).optimize().dask)
    assert not any(isinstance(getattr(node, "value", None), pd.Series) for node in graph.values())


@pytest.mark.parametrize(("error", "warning_count"), [(InternalsChanged, 0), (AttributeError, 1)])
def test_an_unexpected_error_of_the_self_check_warns(warned, monkeypatch, error, warning_count):
    monkeypatch.setattr("starling._shuffle.frames.tasks._build_tasks", Mock(side_effect=error))
    assert not _agrees_with_dask.__wrapped__()
    assert len(warned()) == warning_count


def test_a_self_check_that_runs_out_of_stack_is_repeated(warned, monkeypatch):
    _agrees_with_dask.cache_clear()
    with monkeypatch.context() as patches:
        patches.setattr("starling._shuffle.frames.tasks._build_tasks", Mock(side_effect=RecursionError))
        assert not _passes_self_check()
    assert _passes_self_check()
    assert not warned()


@needs_expressions
def test_a_merge_on_columns_sends_no_labels(monkeypatch):
    drops_labels, exchange_layer = {}, FrameShuffle.exchange_layer

    def record(shuffle):
        drops_labels[shuffle.name] = shuffle.label_groups is not None
        return exchange_layer(shuffle)

    merged = table().merge(rates(), on="key")
    # The self-check has a shuffle of its own.
    assert _agrees_with_dask()
    monkeypatch.setattr(FrameShuffle, "exchange_layer", record)
    merged.compute()
    assert list(drops_labels.values()) == [True, True]


def test_labels_are_sent_if_a_delayed_value_shares_the_shuffle_of_a_merge(monkeypatch):
    rows = table().shuffle("key")
    merged, blocks = rows.merge(rates(), on="key"), dd.from_delayed(rows.to_delayed(), meta=rows._meta)
    assert_frame_equal(dask.compute(merged, blocks)[1], by_dask(rows, monkeypatch))


def gated(rows, name):
    """The rows, once the event of this name is set."""
    return rows.map_partitions(lambda part: Event(name).wait() and part, meta=rows._meta)


def test_persist_returns_at_once_and_gets_bundles_and_the_variables_of_the_call(client, deferred, submitted):
    factor = [1]
    rows = gated(table(), "persist").map_partitions(lambda part: part.assign(x=factor[0]), meta=table()._meta)
    persisted, independent = client.persist([rows.shuffle("key"), table()])
    factor[0] = 2
    assert len(futures_of(independent)) == SOURCES
    assert all(future._task.is_sent for future in futures_of(independent))
    total = client.compute(persisted.x.sum())
    Event("persist", client).set()
    assert total.result() == ROWS * SOURCES
    assert submitted["sample"]
    assert submitted["read"]


def test_persist_measures_only_sources_that_cannot_change(client, bundled, submitted, tmp_path):
    table().to_parquet(tmp_path / "parquet")
    table().to_csv(tmp_path / "csv", index=False)
    files = dd.read_parquet(tmp_path / "parquet")
    for rows in (table(), files.map_partitions(pd.DataFrame.sample, frac=1), files.persist()):
        wait(rows.shuffle("key").persist())
        assert not submitted["sample"]
    for rows in (files[files.key > 0], dd.read_csv(tmp_path / "csv" / "*"), dd.from_pandas(files.compute(), SOURCES)):
        wait(rows.shuffle("key").persist())
        assert submitted.pop("sample")


def test_a_deferred_shuffle_starts_over_if_its_sizes_keep_the_scheduler_from_repeating(client, deferred, tmp_path):
    def fail_once(part):
        if not (tmp_path / "failed").exists():
            (tmp_path / "failed").touch()
            raise StarlingError("a source changed, and the program has already received a result of the earlier output")
        return part

    rows = table().shuffle("key")
    with pytest.warns(RuntimeWarning, match="the computation starts over"):
        assert len(client.compute(rows.map_partitions(fail_once, meta=rows._meta)).result()) == ROWS * SOURCES


@pytest.mark.parametrize("is_deferred", [False, True])
@pytest.mark.parametrize("step", ["_build_sample_tasks", "read_layer"])
def test_a_shuffle_warns_of_its_planners_error_and_gives_all_rows(
    client, deferred, warned, monkeypatch, step, is_deferred
):
    """`read_layer` fails halfway through a rewrite, when the writes have been replaced."""
    run = planning.ShufflePlanner.run

    def run_with_broken_step(planner):
        monkeypatch.setattr(planning, step, None)
        run(planner)

    monkeypatch.setattr(planning.ShufflePlanner, "run", run_with_broken_step)
    shuffled = table().shuffle("key")
    rows = client.compute(shuffled).result() if is_deferred else shuffled.compute()
    assert sorted(rows.id) == list(range(ROWS * SOURCES))
    (text,) = warned()
    assert "the planning of shuffles" in text


def test_a_shuffle_whose_planner_cannot_start_warns_and_gives_all_rows(client, deferred, warned, monkeypatch):
    monkeypatch.setattr(planning, "_find_shuffles", None)
    rows = client.compute(table().shuffle("key")).result()
    assert sorted(rows.id) == list(range(ROWS * SOURCES))
    (text,) = warned()
    assert "the planning of shuffles" in text


def test_a_deferred_shuffle_raises_a_warning_that_counts_as_an_error(client, deferred, monkeypatch):
    monkeypatch.setattr(planning.ShufflePlanner, "run", Mock(side_effect=OptimizationWarning("a pass has failed")))
    with pytest.raises(OptimizationWarning, match="a pass has failed"):
        client.compute(table().shuffle("key")).result()


def test_a_deferred_shuffle_runs_each_function_once_if_it_is_fired_or_fails(client, deferred, tmp_path):
    future = client.compute(gated(table(log=tmp_path / "log"), "fired").shuffle("key"))
    fire_and_forget(future)
    Event("fired", client).set()
    assert len(future.result()) == ROWS * SOURCES
    assert sorted(map(int, (tmp_path / "log").read_text().split())) == list(range(SOURCES))
    with pytest.raises(ZeroDivisionError):
        client.compute(table(lambda number: 1 // (number < 0)).shuffle("key")).result()


@pytest.mark.usefixtures("bundled")
@pytest.mark.parametrize(("ignore_index", "limit"), [(False, 0), (True, 400_000)])
def test_a_bundle_that_the_sample_has_underestimated_is_split(ignore_index, limit, set_memory, submitted, monkeypatch):
    set_memory(limit)
    monkeypatch.setattr(planning, "_BUNDLE_BYTES_MAX", 25_000)
    result = table(lambda number: 10 if number % 2 else 2000).shuffle("key", ignore_index=ignore_index)
    result = with_partition_numbers(result)
    assert_frame_equal(result.compute(), by_dask(result, monkeypatch))
    assert submitted["range"] > 2


@pytest.fixture
def skewed(set_memory):
    """The partition of key 7 has about half of a worker's memory."""
    set_memory(200_000)
    return table(heavy=0.5)


def join(rows, how):
    side, how = how.split()
    return rows.merge(rates(), on="key", how=how) if side == "left" else rates().merge(rows, on="key", how=how)


@needs_expressions
@pytest.mark.parametrize("how", ["left outer", "right inner"])
def test_a_frequent_key_does_not_fail_a_grouped_join(how, skewed, monkeypatch):
    joined = join(skewed, how)
    result = joined.assign(y=joined.x * joined.rate).groupby("city").agg({"y": "sum", "rate": "mean", "id": "count"})
    assert_frame_equal(result.compute(), by_dask(result, monkeypatch))


@needs_expressions
def test_a_frequent_key_does_not_fail_the_future_of_a_grouped_join(client, skewed, monkeypatch):
    result = join(skewed, "left inner").groupby("city").rate.sum().to_frame()
    assert_frame_equal(client.compute(result).result(), by_dask(result, monkeypatch))


@needs_expressions
@pytest.mark.parametrize(
    "program",
    [
        lambda joined: joined.groupby("key").rate.sum(),
        lambda joined: joined[(joined.x > joined.rate) | joined.x.isin([1, 2])].groupby("x").id.last(split_out=3),
        lambda joined: joined.shuffle("id").map_partitions(lambda part: part),
        lambda joined: joined.x.mean() + joined.rate.count(),
        lambda joined: joined.rename_axis("row").groupby("row").agg({"x": "sum", "id": "max", "city": "count"}),
    ],
    ids=["by the key", "ordered", "shuffled again", "reduced", "by the labels"],
)
def test_other_uses_of_a_join_with_a_frequent_key(program, skewed, monkeypatch):
    result = program(join(skewed, "left left"))
    actual, expected = (
        pd.DataFrame(it if it.ndim else [it]) for it in (result.compute(), by_dask(result, monkeypatch))
    )
    assert_frame_equal(actual, expected)


@needs_expressions
@pytest.mark.parametrize(
    "options",
    [{}, {"write_index": False, "partition_on": ["city"], "write_metadata_file": True}],
    ids=["plain", "options"],
)
def test_a_frequent_key_does_not_fail_a_written_join(options, skewed, monkeypatch, tmp_path, request):
    if options:
        request.getfixturevalue("bundled")
    joined = join(skewed, "left inner")
    joined.to_parquet(tmp_path / "actual", **options)
    by_dask(joined.to_parquet(tmp_path / "expected", compute=False, **options), monkeypatch)
    actual, expected = (
        {os.path.relpath(path, folder): path for path in folder.rglob("*") if path.is_file()}
        for folder in (tmp_path / "actual", tmp_path / "expected")
    )
    assert actual.keys() == expected.keys()
    assert not list((tmp_path / "actual").glob(".*"))
    for name in (name for name in actual if name.endswith(".parquet")):
        assert pq.ParquetFile(actual[name]).read().equals(pq.ParquetFile(expected[name]).read(), check_metadata=True)
    assert max(pq.read_metadata(path).num_row_groups for path in actual.values() if path.suffix) > 1
    assert len(dd.read_parquet(tmp_path / "actual")) == len(dd.read_parquet(tmp_path / "expected"))


@pytest.mark.parametrize(
    ("program", "message"),
    [
        (lambda rows: join(rows, "left inner"), r"would have \d+\.\d+ MiB.* the key key=7, .*filter out that key"),
        (lambda rows: rows.set_index("key", divisions=[0, 8, 100, 2000, 4800]), "partition 0 .* the key key=7"),
        (lambda rows: table().shuffle("id", npartitions=2), "larger `npartitions`"),
    ],
    ids=["merge", "set_index", "no frequent key"],
)
def test_a_partition_that_cannot_fit_fails_before_it_is_fetched(program, message, set_memory, tmp_path):
    set_memory(60_000)
    rows = table(lambda number: 30 * ROWS, heavy=0.5)
    consumed = program(rows).map_partitions(lambda part: (tmp_path / "consumed").touch(), meta=("x", object))
    with pytest.raises(StarlingError, match=message):
        consumed.compute()
    assert not (tmp_path / "consumed").exists()


@pytest.mark.parametrize("reason", ["half of the memory", "shared objects", "a larger worker", "no termination"])
def test_a_partition_that_may_fit_gets_only_a_warning(reason, client, set_memory, request):
    """Without objects, the partition has about 200 kB."""
    rows = table(heavy=1.0)
    if reason == "shared objects":
        texts = [[str(number) * 500] for number in range(100)]
        rows = rows.map_partitions(
            lambda part: part.assign(texts=pd.Series([texts[it] for it in part.x], dtype=object))
        )
    elif reason == "no termination":
        name = "distributed.worker.memory.terminate"
        client.run(lambda: dask.config.set({name: False}) and None)
        request.addfinalizer(lambda: client.run(lambda: dask.config.set({name: 0.95}) and None))
    options = {"announced_bytes": 50_000} if reason == "a larger worker" else {}
    set_memory(350_000 if reason in ("half of the memory", "shared objects") else 50_000, **options)
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        assert len(with_partition_numbers(rows.shuffle("key")).compute()) == ROWS * SOURCES
        until(lambda: any("may not fit in the largest worker" in str(it.message) for it in caught))


def consume_with_faults(fault, set_memory, log, npartitions=SOURCES):
    """Passes a partition that may not fit to a function, which logs each call and runs `fault(calls)`."""

    def consume(part):
        if len(part):
            with open(log, "a") as file:
                file.write("x")
            fault(len(log.read_text()))
        return pd.Series([len(part)])

    set_memory(10_000_000)
    rows = table(lambda number: 30 * ROWS, heavy=1.0)
    counts = rows.shuffle("key", npartitions=npartitions).map_partitions(consume, meta=(None, "i8"))
    with Client(n_workers=1, threads_per_worker=1, memory_limit="400MB", set_as_default=False) as small:
        return counts.compute(scheduler=small).sum()


@pytest.mark.filterwarnings("ignore:.*may not fit")
@pytest.mark.parametrize("npartitions", [SOURCES])
def test_a_partition_that_does_not_fit_fails_after_one_attempt(set_memory, tmp_path, npartitions):
    def exceed_the_limit(calls):
        filler = b"x" * 400_000_000
        time.sleep(60)
        return filler

    with pytest.raises(StarlingError, match=r"killed for its memory: .* have \d+.* the key key=7, .*filter out"):
        consume_with_faults(exceed_the_limit, set_memory, tmp_path / "log", npartitions)
    assert (tmp_path / "log").read_text() == "x"


def test_a_task_may_use_the_memory_that_workers_share(client):
    target = stages.TargetCluster(client, is_local=True)
    limits = [worker["memory_limit"] for worker in client.scheduler_info()["workers"].values()]
    assert stages._find_capacity(target) == (2, limits, limits[0], limits[0])
    with Client(set_as_default=False) as default, Client(default.scheduler.address, set_as_default=False) as other:
        total = pytest.approx(default.scheduler_info()["total_memory"], rel=0.01)
        for target in (stages.TargetCluster(default, is_local=True), stages.TargetCluster(other, is_local=False)):
            assert stages._find_capacity(target).task_bytes == [total]
