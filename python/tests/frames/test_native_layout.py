"""The engine and Python's tasks give a frame the same labels, order and partitions."""

import random

import dask
import dask.dataframe as dd
import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from frame_comparison import difference_in_any_order, strict_difference
from frame_sources import edge_case_table
from pandas.testing import assert_frame_equal

import starling
from starling._frames.checks import pandas_quirks, self_checks
from starling._frames.compute import outcomes
from starling._frames.plan import nodes as plan_nodes
from starling._frames.translate import group_layout, hash_check
from starling._sql import arrow_exchange

pytestmark = [pytest.mark.full_program, pytest.mark.usefixtures("native_frames")]

RANDOM = np.random.default_rng(0)
SALES = pd.DataFrame(
    {"shop": RANDOM.integers(0, 30, 360), "day": RANDOM.integers(0, 4, 360), "cost": RANDOM.integers(0, 9, 360) / 2}
).assign(tip=1.0, note="")
SHOPS = pd.DataFrame({"shop": RANDOM.integers(5, 40, 40), "area": np.arange(40) / 2})
KEYS = edge_case_table(random.Random(0), 80).to_pandas().drop(columns="day")
KEYS = KEYS.assign(
    nullable=KEYS.gap.astype("Int64"),
    maybe=KEYS.gap.astype("Int64") > 0,
    unsigned=KEYS.big.astype("uint64"),
    day=KEYS.t.astype("timestamp[us][pyarrow]").dt.date,
    label=pd.Categorical(KEYS.s, ["b", "unused", "a", "ab"]),
    grade=pd.Categorical(KEYS.gap, [2, 0, 1]),
)


def mode(name):
    return dask.config.set({"starling.native": name})


@pytest.fixture(scope="module")
def tables(tmp_path_factory):
    folder, options = tmp_path_factory.mktemp("tables"), {"compute_kwargs": {"scheduler": "sync"}, "write_index": False}
    sources = {"sales": (SALES, 18), "shops": (SHOPS, 2), "one": (SHOPS, 1)}
    for name, (data, count) in sources.items():
        dd.from_pandas(data, count).to_parquet(folder / name, **options)
    SALES.to_csv(folder / "sales.csv", index=False)
    return {name: dd.read_parquet(folder / name) for name in sources} | {
        "csv": dd.read_csv(folder / "sales.csv", blocksize=1500)
    }


def partitions(lazy):
    kept = lazy.persist()
    with mode("off"):
        return list(dask.compute(*kept.to_delayed(optimize_graph=False)))


def assert_same_for_both(lazy, observe, has_quirk=False):
    """With `has_quirk`, the installed pandas has a behaviour for which the engine may decline."""
    outcomes.clear()
    found = observe(lazy)
    assert outcomes == {"native": 1} or (has_quirk and outcomes == {"declined": 1})
    with mode("off"):
        assert strict_difference({"seen": found}, {"seen": observe(lazy)}) is None


@pytest.mark.parametrize("key", [*KEYS, ["s", "t", "x"], ["tiny", "label"]], ids=str)
def test_keys_have_the_hash_of_the_installed_pandas(key):
    has_quirk = pandas_quirks.HASHES_BITS_OF_FLOATS and any(it.kind == "f" for it in pd.DataFrame(KEYS[key]).dtypes)
    sizes = dd.from_pandas(KEYS, 2).groupby(key, dropna=False, observed=True).size(split_out=5)
    assert_same_for_both(sizes, partitions, has_quirk)


@pytest.mark.parametrize(
    "program",
    [
        # Dask fuses the files, and chooses `split_out` for the number that is left.
        "sales.groupby(['shop', 'day', 'tip']).cost.sum().reset_index()",
        "sales.groupby('shop').sum(split_out=2, split_every=4)[['cost', 'day']]",
        "sales.groupby('shop').cost.median()",
        "sales.shop.value_counts()",
        "sales.shop.value_counts(sort=True)",
        "sales.shop.unique()",
        "sales[['shop', 'day']].drop_duplicates(keep='last')",
        "csv[['shop']].drop_duplicates().repartition(npartitions=1).reset_index(drop=True).reset_index()",
        "sales.merge(one)",
        "one.merge(sales)",
        "sales.merge(shops)",
        "sales.merge(shops, how='left', broadcast=True)[['shop', 'area']]",
        "sales.merge(shops, how='right', broadcast=False)[['shop', 'cost']]",
        "sales.merge(shops, how='outer')[['shop', 'cost', 'area']].repartition(npartitions=4)",
        "sales.merge(shops, broadcast=False).groupby(['shop', 'day']).area.sum(split_out=True)",
        "dd.concat([sales.merge(one), sales.merge(shops)]).reset_index()",
        # Dask moves the filter before the numbering.
        "(lambda it: it[it.cost > 50])(sales.groupby('shop').cost.sum().reset_index() * 2)",
        "(lambda it: it[it.cost > 25])(sales.groupby('shop').cost.sum().reset_index())",
        "sales.merge(shops).sort_values('cost').head(20, compute=False)",
        "sales.groupby('shop').cost.sum(split_out=3).reset_index().sort_values('cost').reset_index(drop=True)",
    ],
)
def test_both_executors_give_the_same_rows_and_partitions(tables, program):
    lazy = eval(program, {"dd": dd, **tables})
    has_quirk = (
        (
            pandas_quirks.REORDERS_INNER_JOINS
            and "merge" in program
            and "how=" not in program
            and "groupby" not in program
        )
        or (pandas_quirks.HASHES_BITS_OF_FLOATS and "'tip'" in program)
        or (pandas_quirks.RANKS_BY_QUICKSORT and "sort=True" in program)
    )
    with mode("require"):
        assert_same_for_both(lazy, lambda it: it.compute(), has_quirk)
        assert_same_for_both(lazy, partitions, has_quirk)


@pytest.mark.parametrize(
    "program",
    [
        # The sample must be the same.
        "sales.merge(shops).sort_values('cost')",
        # The integers are floats in some partitions.
        "sales.merge(shops, how='outer')",
        # Dask's `meta` has another dtype for the counts.
        "sales.note.unique().to_frame().groupby('note').size().reset_index().note.value_counts()",
    ],
)
def test_partitions_are_those_of_tasks_where_the_engine_declines(tables, program):
    lazy = eval(program, dict(tables))
    found = partitions(lazy)
    with mode("off"):
        assert strict_difference({"seen": found}, {"seen": partitions(lazy)}) is None


@pytest.mark.parametrize("functions", [["sum", "mean", "std"], ["mean", "median"]])
def test_aggregates_of_float32_have_the_dtypes_of_tasks(functions):
    assert_same_for_both(dd.from_pandas(KEYS, 2).groupby("k").agg({"half": functions}).round(4), partitions)


def test_python_reads_the_same_partitions_beside_the_engine(tables):
    sales = tables["sales"][["shop", "day", "cost", "tip"]]
    assert_same_for_both(sales.cost - sales.groupby(["shop", "day"]).tip.sum().max(), partitions)


@pytest.mark.parametrize("native", ["on", "off"])
def test_groups_of_one_partition_are_sorted(native):
    with mode(native):
        found = dd.from_pandas(KEYS, 3).groupby(["t", "s"], dropna=False).agg({"n": "max"}).compute()
    expected = KEYS.groupby(["t", "s"], dropna=False).agg({"n": "max"})
    assert_frame_equal(found.reset_index(), expected.reset_index(), check_dtype=False)


@pytest.mark.parametrize("sort", [None, False])
def test_agg_by_keys_that_an_earlier_step_has_shuffled_has_the_partitions_of_tasks(tables, sort):
    shops = tables["sales"].shop.unique().to_frame()
    lazy = shops.groupby("shop", sort=sort).agg({"shop": "sum"}, split_out=3)
    with mode("on"):
        found = partitions(lazy)
    with mode("off"):
        assert strict_difference(found, partitions(lazy)) is None


def test_groups_whose_keys_are_objects_in_meta_have_the_order_of_tasks(tmp_path):
    for number, days in enumerate([[None, 19_000, 0], [0, None], [19_000], [None, 3]]):
        pq.write_table(pa.table({"day": pa.array(days, pa.date32())}), tmp_path / f"part.{number}.parquet")
    lazy = dd.read_parquet(tmp_path).day.unique().to_frame().groupby("day", dropna=False).size()
    with mode("on"):
        found = lazy.compute()
    with mode("off"):
        assert strict_difference(found, lazy.compute()) is None


@pytest.mark.parametrize("native", ["on", "off"])
@pytest.mark.parametrize("na_position", ["first", "last"])
def test_sorts_of_several_partitions_are_stable(native, na_position):
    rows = SALES[["cost", "shop"]].assign(cost=SALES.cost.where(SALES.shop > 1))
    expected = rows.sort_values("cost", na_position=na_position, kind="stable")
    with mode(native):
        lazy = dd.from_pandas(rows, 3).sort_values("cost", na_position=na_position)
        assert_frame_equal(lazy.head(40), expected.head(40))
        assert_frame_equal(pd.concat(partitions(lazy)), expected)
        assert_frame_equal(
            dd.from_pandas(rows, 3).set_index("shop").compute(), rows.set_index("shop").sort_index(kind="stable")
        )


@pytest.mark.parametrize("native", ["on", "off"])
def test_a_sort_of_one_partition_has_the_ties_of_pandas(tables, native):
    def program(rows):
        return rows.groupby(["shop", "day"]).size().to_frame("rows").sort_values("rows")

    with mode(native):
        lazy = program(tables["sales"].repartition(npartitions=1))
        assert_frame_equal(lazy.compute(), program(SALES))
        assert_frame_equal(lazy.head(30), program(SALES).head(30))


@pytest.mark.parametrize("native", ["on", "off"])
@pytest.mark.parametrize(
    "program",
    [
        lambda it: it.groupby("shop").agg({"cost": ["sum", "max"], "day": ["min"]})["cost"],
        lambda it: it.groupby("shop").cost.sum().reset_index().nlargest(3, "cost")[["shop"]],
        lambda it: it.groupby("shop")[["cost"]].sum().sort_values("cost").set_index("cost", drop=False).head(1),
        lambda it: (
            it.groupby(it.day.replace({0: "none"})).cost.sum().to_frame().nlargest(1, "cost").reset_index(drop=True)
        ),
    ],
)
def test_steps_around_groups_and_sorts_give_the_values_of_pandas(tables, native, program):
    with mode(native):
        assert_frame_equal(dask.compute(program(tables["sales"]))[0], program(SALES))


@pytest.mark.parametrize("native", ["on", "off"])
@pytest.mark.parametrize("split_out", [1, 2])
@pytest.mark.parametrize(("function", "options"), [("mean", {}), ("std", {}), ("nunique", {"dropna": False})])
def test_missing_keys_are_dropped_as_in_pandas(native, split_out, function, options):
    def program(rows, **splits):
        return getattr(rows.groupby(["gap", "t"], **options).n, function)(**splits)

    with mode(native):
        found = program(dd.from_pandas(KEYS, 3), split_out=split_out, split_every=2).compute()
    assert difference_in_any_order(found, program(KEYS)) is None


def test_missing_keys_of_ordered_partitions_are_where_dask_leaves_them():
    lazy = (
        dd.from_pandas(pd.DataFrame({"key": [0, np.nan, 1, 2, np.nan, 3], "row": range(6)}), 2).sort_values("key").row
    )
    found = lazy.compute()
    with mode("off"):
        assert list(found) == list(lazy.compute())


def test_a_reduction_with_an_invalid_split_every_raises_the_error_of_dask(tables):
    with mode("on"), pytest.raises(ValueError, match="split_every must be"):
        tables["sales"].cost.sum(split_every=1).compute()


def test_a_merge_may_have_more_partitions_than_it_asks_for(tables, tmp_path):
    """Dask ignores `npartitions` once it has fused the files of one side to a single partition."""
    with mode("off"):
        dd.from_pandas(SALES, 2).to_parquet(tmp_path / "wide", write_index=False)
    merged = tables["csv"].merge(dd.read_parquet(tmp_path / "wide")[["shop"]], npartitions=1)
    sizes = merged.groupby("shop").size(split_out=True)
    assert sizes.optimize().npartitions > 1
    with mode("on"):
        found = sizes.compute()
    with mode("off"):
        assert strict_difference({"seen": found}, {"seen": sizes.compute()}) is None


def test_require_warns_if_only_tasks_give_the_order(tables):
    lazy = tables["sales"].sort_values("cost").reset_index(drop=True)
    with mode("require"), pytest.warns(RuntimeWarning, match="sample of a sort"):
        assert list(lazy.compute().cost) == sorted(SALES.cost)


@pytest.mark.parametrize("observe", ["compute", "persist", "to_parquet"])
def test_compare_finds_another_layout(tables, observe, tmp_path, monkeypatch):
    def run(folder):
        lazy = tables["sales"].groupby(["shop", "day"])[["cost"]].sum(split_out=3).reset_index()
        getattr(lazy, observe)(*[tmp_path / folder] * (observe == "to_parquet"))

    with mode("compare"):
        run("right")
        hash_partition = group_layout.hash_partition
        monkeypatch.setattr(group_layout, "hash_partition", lambda keys, count: hash_partition(keys[:1], count))
        with pytest.raises(starling.NativeError, match="disagree"):
            run("wrong")


def test_tasks_take_over_if_pandas_hashes_differently(tables, monkeypatch):
    assert self_checks.find_change("shuffled groups") is None
    hash_array = pd.core.util.hashing.hash_array
    monkeypatch.setattr(pd.core.util.hashing, "hash_array", lambda *args, **kwargs: ~hash_array(*args, **kwargs))
    monkeypatch.setattr(hash_check, "_checked", set())
    assert tables["sales"].groupby("shop").size(split_out=2).compute().sum() == len(SALES)
    assert outcomes == {"failed": 1}


@pytest.mark.parametrize(("keys", "is_shuffled"), [(["shop", "day"], False), (["shop", "day", "tip"], True)], ids=str)
def test_a_query_starts_before_the_optimizer_has_chosen_the_partitions_of_its_groups(
    tables, monkeypatch, keys, is_shuffled
):
    def record(module, name):
        function = getattr(module, name)
        monkeypatch.setattr(module, name, lambda *args: events.append(name) or function(*args))

    lazy = tables["sales"].groupby(keys).cost.sum().reset_index()
    assert_same_for_both(lazy, lambda it: it.compute())
    events = []
    record(plan_nodes, "optimize_logical")
    record(arrow_exchange, "start_query")
    with mode("on"):
        assert_same_for_both(lazy, lambda it: it.compute())
        assert events == ["start_query", "optimize_logical", *["start_query"] * is_shuffled]
        assert lazy.compute().index.is_unique != is_shuffled


@pytest.mark.parametrize("split_every", [2, 5])
@pytest.mark.parametrize("is_shuffled", [True, False])
def test_a_median_with_split_every_has_all_groups_in_the_order_of_tasks(split_every, is_shuffled):
    rows = dd.from_pandas(SALES.rename(columns={"shop": "k"}), 3)
    medians = (rows.shuffle("k") if is_shuffled else rows).groupby("k").cost.median(split_every=split_every)
    with mode("on"):
        found = medians.compute()
    with mode("off"):
        assert strict_difference(found, medians.compute()) is None
    assert found.sort_index().tolist() == SALES.groupby("shop").cost.median().tolist()
