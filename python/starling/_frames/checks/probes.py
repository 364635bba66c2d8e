"""Probes: tiny dask.dataframe computations, each with the result that the SQL translation assumes. `self_checks` runs
them.

The expected results are literals, so that a change in pandas is detected too. Each probe uses few expression classes
besides the one under test, so that one upstream change fails few probes.
"""

from __future__ import annotations

import contextlib
import functools
import threading
import uuid
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final, NamedTuple

import dask.dataframe as dd
import fsspec
import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.fs
import pyarrow.parquet as pq

from starling._dask_compat.expressions import FrameBase, FusedIO, RepartitionQuantiles, divisions_cache
from starling._dask_compat.expressions_known import installed_class
from starling._dask_compat.parquet_reads import fsspec_parts, fsspec_reader, read_tables

_TASKS: Final = {"shuffle_method": "tasks"}
_ties_lock: Final = threading.Lock()
_ties_users: Final[list[Any]] = []
"""The key in Dask's cache of divisions, once for each probe that needs it. Probes nest, and run on several threads."""


class Probe(NamedTuple):
    make_collection: Callable[[Any], Any]
    """Builds a collection or an expression from the value of `source`."""
    expected: str
    """As :func:`render` writes it."""
    wrappers: Sequence[str] = ()
    """The `WRAPPER_PROBES` that must also pass, because tasks match the translation only with those patches."""
    classes: Sequence[str] = ()
    """Other classes that must have their known signatures."""
    source: Callable[[], contextlib.AbstractContextManager[Any]] | None = None
    """Provides the argument of `make_collection`, by default a frame of four rows."""

    @contextlib.contextmanager
    def build(self) -> Iterator[Any]:
        """Yields the probe's expression, which can be computed inside the `with` block."""
        with self.source() if self.source else contextlib.nullcontext(_table()) as source:
            built = self.make_collection(source)
            yield built.expr if isinstance(built, FrameBase) else built


def render(partitions: Sequence[Any]) -> str:
    """The dtypes, and then the rows of each partition as `label:value,value`. `-` is a missing value."""
    first = partitions[0]
    if isinstance(first, tuple):
        return " ".join(f"{label}:{_render_value(tuple(sorted(values)))}" for label, values in first[0].items())
    if isinstance(first, pd.Index):
        return " | ".join(" ".join(map(_render_value, index)) for index in partitions)
    if not isinstance(first, (pd.DataFrame, pd.Series)):
        return f"{_render_dtype(np.asarray(first).dtype)} {_render_value(first)}"
    dtypes = [first.dtype] if first.ndim == 1 else first.dtypes
    return " | ".join([",".join(map(_render_dtype, dtypes)), *map(_render_rows, partitions)])


def _render_rows(partition: Any) -> str:
    columns = [partition] if partition.ndim == 1 else [column for _, column in partition.items()]
    rows = zip(partition.index, *columns, strict=True)
    return " ".join(f"{_render_value(row[0])}:{_render_value(row[1:])}" for row in rows)


def _render_dtype(dtype: Any) -> str:
    if isinstance(dtype, np.dtype) and dtype.kind != "O":
        return f"{dtype.kind}{dtype.itemsize}"
    return "str" if pd.api.types.is_string_dtype(dtype) else str(dtype)


def _render_value(value: Any) -> str:
    if isinstance(value, tuple):
        return ",".join(map(_render_value, value))
    if pd.isna(value):
        return "-"
    if isinstance(value, (bool, np.bool_)):
        return "T" if value else "F"
    return f"{value:g}" if isinstance(value, (float, np.floating)) else str(value)


@functools.cache
def _table() -> Any:
    """Two partitions. The groups of `k` and `g` first appear in sorted order, so they need no wrapper."""
    columns = {
        "k": np.array([0, 1, 0, 1], "int64"),
        "g": [0.0, np.nan, 0.0, 1.0],
        "n": np.array([3, -4, 2, 7], "int64"),
        "x": [0.5, np.nan, -2.5, 7.0],
        "b": [True, False, False, True],
        "s": pd.array(["ab", None, "ba", "a"], "string[pyarrow]"),
        "t": np.array([0, 1, 3, 4], "datetime64[D]").astype("datetime64[us]"),
    }
    table = dd.from_pandas(pd.DataFrame(columns), npartitions=2)
    # Slicing the partitions, and converting their strings, takes longer than most probes.
    vars(table.expr)["_layer"] = functools.cache(table.expr._layer)
    return table


def _resampled(name: str, expected: str) -> Probe:
    """The weeks end on Sundays, and the second is empty."""

    def make_collection(_: Any) -> Any:
        hours = np.array([1, 73, 74, 75, 300], "datetime64[h]").astype("datetime64[us]")
        series = dd.from_pandas(pd.Series([4.0, 1.0, 1.0, np.nan, 2.0], hours), npartitions=1)
        return getattr(series.resample("W"), name)()

    dtype, *values = expected.split()
    rows = (f"1970-01-{day} 00:00:00:{value}" for day, value in zip(("04", "11", "18"), values, strict=True))
    return Probe(make_collection, f"{dtype} | {' '.join(rows)}", ["last bin of resample"])


def _resampled_to_sunday(_: Any) -> Any:
    days = np.array([0, 4, 10], "datetime64[D]").astype("datetime64[us]")
    return dd.from_pandas(pd.Series(1.0, days), npartitions=1).repartition(divisions=list(map(pd.Timestamp, days)))


def _categories() -> Any:
    columns = {"k": [1, 0, 1], "c": pd.Categorical(["c", "a", "c"], ["a", "b", "c"]), "x": [1.0, 2.0, 4.0]}
    return dd.from_pandas(pd.DataFrame(columns), npartitions=2)


def _one_partition(**columns: list[Any]) -> Any:
    return dd.from_pandas(pd.DataFrame(columns), npartitions=1)


@functools.cache
def _join_sides(partitions: int) -> list[Any]:
    """Each has a repeated key, a missing key, and a key that the other lacks."""
    sides = {"u": [0.0, np.nan, 1.0, 0.0], "v": [np.nan, 5.0, 0.0, 0.0]}
    values = [1.0, 2.0, 3.0, 4.0]
    return [dd.from_pandas(pd.DataFrame({"g": keys, name: values}), partitions) for name, keys in sides.items()]


def _join(how: str, partitions: int = 1, **options: Any) -> Callable[[Any], Any]:
    def make_collection(_: Any) -> Any:
        left, right = _join_sides(partitions)
        return left.merge(right, how=how, on="g", **_TASKS, **options)

    return make_collection


@contextlib.contextmanager
def _ties() -> Iterator[Any]:
    """Enough equal keys for NumPy's quicksort to reorder them. With cached divisions, a sort does not sample."""
    keys = [np.nan if row == 13 else float(row * 2 % 3) for row in range(22)]
    table = dd.from_pandas(pd.DataFrame({"key": keys, "row": np.arange(22, dtype="int64")}), npartitions=2)
    entry = (table["key"].expr._name, 2, True, 128e6, 1.0)
    with _ties_lock:
        _ties_users.append(entry)
        divisions_cache[entry] = ([0.0, 3.0, 3.0], [0.0, 0.0], [2.0, 2.0], False)
    try:
        yield table
    finally:
        with _ties_lock:
            _ties_users.remove(entry)
            if entry not in _ties_users:
                divisions_cache.pop(entry, None)


@contextlib.contextmanager
def _files(*contents: bytes) -> Iterator[list[str]]:
    """URLs of files in memory."""
    memory, folder = fsspec.filesystem("memory"), f"memory://starling-{uuid.uuid4().hex}"
    paths = [f"{folder}/{number}.parquet" for number in range(len(contents))]
    try:
        memory.pipe(dict(zip(paths, contents, strict=True)))
        yield paths
    finally:
        memory.rm(folder, recursive=True)


def _parquet_files() -> contextlib.AbstractContextManager[list[str]]:
    contents = []
    for numbers, words in (([1, 2], ["a", None]), ([3, 4], ["b", "a"])):
        sink = pa.BufferOutputStream()
        pq.write_table(pa.table({"n": numbers, "s": words}), sink)
        contents.append(sink.getvalue().to_pybytes())
    return _files(*contents)


def _read_parquet(paths: list[str], **options: Any) -> Any:
    # By default Dask reads the footers of files that are not local by tasks.
    return dd.read_parquet(paths, metadata_task_size=0, **options)


def _read_by_arrow(paths: list[str]) -> Any:
    filesystem = pyarrow.fs.PyFileSystem(pyarrow.fs.FSSpecHandler(fsspec.filesystem("memory")))
    return dd.read_parquet(paths[0].removeprefix("memory:/").rpartition("/")[0], filesystem=filesystem).expr


def _fuse_by_arrow(paths: list[str]) -> Any:
    read = _read_by_arrow(paths)
    # Dask would collect statistics by tasks.
    vars(read)["approx_statistics"] = lambda: {"columns": []}
    return installed_class("FusedParquetIO")(read)


def _read_tables(paths: list[str]) -> Any:
    read = _read_parquet(paths, filters=[("s", "!=", "a")]).expr
    (table,) = read_tables(fsspec_reader(read, ["n"]), fsspec_parts(read)[0])
    return _one_partition(**table.to_pydict())


def _from_graph(_: Any) -> Any:
    layer = {("a", 0): pd.Series([1.0]), ("b", 0): pd.Series([2.0])}
    return installed_class("FromGraph")(layer, layer["a", 0][:0], (None,) * 3, [("b", 0), ("a", 0)], "probe")


def shuffle_example() -> Any:
    """A lowered `TaskShuffle` with blocks of each kind."""
    lowered = _table().shuffle("n", npartitions=2, **_TASKS).expr.lower_completely()
    return next(expr for expr in lowered.walk() if type(expr) is installed_class("TaskShuffle"))


def _simplified(collection: Any) -> Any:
    return collection.expr.simplify()


_GROUPS: Final = ("sorted groups",)
_GROUPS_WITH_DROPNA: Final = (*_GROUPS, "missing group keys")

_ROW_PROBES: Final = {
    "Add": Probe(lambda t: t.n + t.x, "f8 | 0:3.5 1:- | 2:-0.5 3:14"),
    "Sub": Probe(lambda t: t.n - t.k, "i8 | 0:3 1:-5 | 2:2 3:6"),
    "Mul": Probe(lambda t: t.n * t.b, "i8 | 0:3 1:0 | 2:0 3:7"),
    "Div": Probe(lambda t: t.n / t.k, "f8 | 0:inf 1:-4 | 2:inf 3:7"),
    "FloorDiv": Probe(lambda t: t.n // 3, "i8 | 0:1 1:-2 | 2:0 3:2"),
    "Mod": Probe(lambda t: t.n % 3, "i8 | 0:0 1:2 | 2:2 3:1"),
    "Pow": Probe(lambda t: t.x**2, "f8 | 0:0.25 1:- | 2:6.25 3:49"),
    "And": Probe(lambda t: t.b & t.k.astype(bool), "b1 | 0:F 1:F | 2:F 3:T"),
    "Or": Probe(lambda t: t.b | t.k.astype(bool), "b1 | 0:T 1:T | 2:F 3:T"),
    "XOr": Probe(lambda t: t.b ^ t.k.astype(bool), "b1 | 0:T 1:T | 2:F 3:F"),
    "LT": Probe(lambda t: t.x < 0.5, "b1 | 0:F 1:F | 2:T 3:F"),
    "LE": Probe(lambda t: t.x <= 0.5, "b1 | 0:T 1:F | 2:T 3:F"),
    "GT": Probe(lambda t: t.x > 0.5, "b1 | 0:F 1:F | 2:F 3:T"),
    "GE": Probe(lambda t: t.x >= 0.5, "b1 | 0:T 1:F | 2:F 3:T"),
    "EQ": Probe(lambda t: t.x == 0.5, "b1 | 0:T 1:F | 2:F 3:F"),
    "NE": Probe(lambda t: t.x != 0.5, "b1 | 0:F 1:T | 2:T 3:T"),
    "LTSeries": Probe(lambda t: t.x.lt(0.5), "b1 | 0:F 1:F | 2:T 3:F"),
    "LESeries": Probe(lambda t: t.x.le(0.5), "b1 | 0:T 1:F | 2:T 3:F"),
    "GTSeries": Probe(lambda t: t.x.gt(0.5), "b1 | 0:F 1:F | 2:F 3:T"),
    "GESeries": Probe(lambda t: t.x.ge(0.5), "b1 | 0:T 1:F | 2:F 3:T"),
    "EQSeries": Probe(lambda t: t.x.eq(0.5), "b1 | 0:T 1:F | 2:F 3:F"),
    "NESeries": Probe(lambda t: t.x.ne(0.5), "b1 | 0:F 1:T | 2:T 3:T"),
    "Invert": Probe(lambda t: ~t.b, "b1 | 0:F 1:T | 2:T 3:F"),
    "Neg": Probe(lambda t: -t.x, "f8 | 0:-0.5 1:- | 2:2.5 3:-7"),
    "Abs": Probe(lambda t: t.x.abs(), "f8 | 0:0.5 1:- | 2:2.5 3:7"),
    "IsNa": Probe(lambda t: t.x.isna(), "b1 | 0:F 1:T | 2:F 3:F"),
    "NotNull": Probe(lambda t: t.x.notnull(), "b1 | 0:T 1:F | 2:T 3:T"),
    "Where": Probe(lambda t: t.n.where(t.b, 0), "i8 | 0:3 1:0 | 2:0 3:7"),
    "Mask": Probe(lambda t: t.x.mask(t.b), "f8 | 0:- 1:- | 2:-2.5 3:-"),
    "Between": Probe(lambda t: t.x.between(0.5, 7), "b1 | 0:T 1:F | 2:F 3:T"),
    "Clip": Probe(lambda t: t.x.clip(0, 2), "f8 | 0:0.5 1:- | 2:0 3:2"),
    "AsType": Probe(lambda t: t.x.fillna(1.5).astype("int32"), "i4 | 0:0 1:1 | 2:-2 3:7"),
    "Round": Probe(lambda t: t.x.round(), "f8 | 0:0 1:- | 2:-2 3:7"),
    "Fillna": Probe(lambda t: t.x.fillna(1), "f8 | 0:0.5 1:1 | 2:-2.5 3:7"),
    "Isin": Probe(lambda t: t.s.isin(["a", "ba"]), "b1 | 0:F 1:F | 2:T 3:T", classes=["_DelayedExpr"]),
    "PropertyMap": Probe(lambda t: t.t.dt.day_of_week, "i4 | 0:3 1:4 | 2:6 3:0"),
    "FunctionMap": Probe(lambda t: t.s.str.startswith("a"), "boolean | 0:T 1:- | 2:F 3:T"),
    "SplitMap": Probe(lambda t: t.s.fillna("b").str.split("b", n=1, expand=True)[0], "str | 0:a 1: | 2: 3:a"),
    "CatBlockwise": Probe(lambda t: t.s.str.cat(t.s, sep="+"), "str | 0:ab+ab 1:- | 2:ba+ba 3:a+a"),
    "MethodOperator": Probe(lambda t: t.n.sub(t.x), "f8 | 0:2.5 1:- | 2:4.5 3:0"),
    "Replace": Probe(lambda t: t.n.replace({3: 2, 2: 0}), "i8 | 0:2 1:-4 | 2:0 3:7"),
    "Map": Probe(lambda t: t.n.map({3: 0.5, 7: 1.5}, meta=("n", "f8")), "f8 | 0:0.5 1:- | 2:- 3:1.5"),
    "Apply": Probe(lambda t: t.n.apply(abs, meta=("n", "i8")), "i8 | 0:3 1:4 | 2:2 3:7"),
    "ToNumeric": Probe(lambda t: dd.to_numeric(t.x), "f8 | 0:0.5 1:- | 2:-2.5 3:7"),
    "ToDatetime": Probe(lambda t: dd.to_datetime(t.k, unit="D").dt.day, "i4 | 0:1 1:2 | 2:1 3:2"),
    "ToTimedelta": Probe(lambda t: dd.to_timedelta(t.k, unit="D") > pd.Timedelta(0), "b1 | 0:F 1:T | 2:F 3:T"),
    "UFuncElemwise": Probe(lambda t: np.floor(t.x), "f8 | 0:0 1:- | 2:-3 3:7"),
    "CaseWhen": Probe(lambda t: t.n.case_when([(t.b, t.k)]), "i8 | 0:0 1:-4 | 2:2 3:1"),
    "CombineFirst": Probe(lambda t: t.x.combine_first(t.x.isna().astype("f8")), "f8 | 0:0.5 1:1 | 2:-2.5 3:7"),
    "MapPartitions": Probe(lambda t: t[["n", "x"]].sum(axis=1), "f8 | 0:3.5 1:-4 | 2:-0.5 3:14"),
    "VarColumns": Probe(lambda t: t[["n", "k"]].var(axis=1), "f8 | 0:4.5 1:12.5 | 2:2 3:18"),
    "Query": Probe(lambda t: t[["n", "s"]].query("n < 0 | s != 'a' & n > 2").n, "i8 | 0:3 1:-4 | "),
    "Eval": Probe(lambda t: t[["s"]].eval("s != 'a'"), "b1 | 0:T 1:T | 2:T 3:F"),
    "Projection": Probe(lambda t: t[["n", "k"]], "i8,i8 | 0:3,0 1:-4,1 | 2:2,0 3:7,1"),
    "Drop": Probe(lambda t: t[["k", "n"]].drop(columns="k"), "i8 | 0:3 1:-4 | 2:2 3:7"),
    "Assign": Probe(lambda t: t[["k"]].assign(one=1, k=t.n), "i8,i8 | 0:3,1 1:-4,1 | 2:2,1 3:7,1"),
    "Filter": Probe(lambda t: t.n[t.b], "i8 | 0:3 | 3:7"),
    "DropnaSeries": Probe(lambda t: t.x.dropna(), "f8 | 0:0.5 | 2:-2.5 3:7"),
    "DropnaFrame": Probe(lambda t: t[["n", "x"]].dropna(), "i8,f8 | 0:3,0.5 | 2:2,-2.5 3:7,7"),
    "RenameFrame": Probe(lambda t: t[["k", "n"]].rename(columns={"k": "z"}), "i8,i8 | 0:0,3 1:1,-4 | 2:0,2 3:1,7"),
    "RenameSeries": Probe(lambda t: t.n.rename("z"), "i8 | 0:3 1:-4 | 2:2 3:7"),
    "RenameAxis": Probe(lambda t: t.n.rename_axis("z"), "i8 | 0:3 1:-4 | 2:2 3:7"),
    "ColumnsSetter": Probe(
        lambda t: installed_class("ColumnsSetter")(t[["k", "n"]], ["n", "k"]), "i8,i8 | 0:0,3 1:1,-4 | 2:0,2 3:1,7"
    ),
    "AddPrefix": Probe(lambda t: t[["n"]].add_prefix("z"), "i8 | 0:3 1:-4 | 2:2 3:7"),
    "AddSuffix": Probe(lambda t: t[["n"]].add_suffix("z"), "i8 | 0:3 1:-4 | 2:2 3:7"),
    "ToFrame": Probe(lambda t: t.n.to_frame(), "i8 | 0:3 1:-4 | 2:2 3:7"),
    "ClearDivisions": Probe(lambda t: t.n.clear_divisions(), "i8 | 0:3 1:-4 | 2:2 3:7"),
    "_DeepCopy": Probe(lambda t: installed_class("_DeepCopy")(t.n), "i8 | 0:3 1:-4 | 2:2 3:7"),
    "ArrowStringConversion": Probe(
        lambda t: installed_class("ArrowStringConversion")(t[["s", "n"]]), "str,i8 | 0:ab,3 1:-,-4 | 2:ba,2 3:a,7"
    ),
}

_AGGREGATE_PROBES: Final = {
    "Sum": Probe(lambda t: t.x.sum(), "f8 5"),
    "Mean": Probe(lambda t: t.x.mean(), "f8 1.66667"),
    "Min": Probe(lambda t: t.x.min(), "f8 -2.5"),
    "Max": Probe(lambda t: t.x.max(), "f8 7"),
    "Count": Probe(lambda t: t.x.count(), "i8 3"),
    "Var": Probe(lambda t: t.x.var(), "f8 23.5833"),
    "Any": Probe(lambda t: t.b.any(), "b1 T"),
    "All": Probe(lambda t: t.b.all(), "b1 F"),
    "std": Probe(lambda t: t.x.std(), "f8 4.85627"),
    "IdxMin": Probe(lambda t: t.k.idxmin(), "i8 0"),
    "IdxMax": Probe(lambda t: t.k.idxmax(), "i8 1"),
    "Len": Probe(lambda t: installed_class("Len")(t.x), "i8 4", classes=["Index"]),
    "Size": Probe(lambda t: t.x.size, "i8 4"),
    "groupby.Sum": Probe(lambda t: t.groupby("g").x.sum(), "f8 | 0:-2 1:7", _GROUPS),
    "groupby.Min": Probe(lambda t: t.groupby("k").x.min(), "f8 | 0:-2.5 1:7", _GROUPS),
    "groupby.Max": Probe(lambda t: t.groupby("k").x.max(), "f8 | 0:0.5 1:7", _GROUPS),
    "groupby.Count": Probe(lambda t: t.groupby("k").x.count(), "i8 | 0:2 1:1", _GROUPS),
    "groupby.First": Probe(lambda t: t.groupby("k").x.first(), "f8 | 0:0.5 1:7", _GROUPS),
    "groupby.Last": Probe(lambda t: t.groupby("k").x.last(), "f8 | 0:-2.5 1:7", _GROUPS),
    "groupby.IdxMin": Probe(
        lambda t: _one_partition(k=[0] * 3, n=[2, 1, 1]).groupby("k").n.idxmin(), "i8 | 0:1", _GROUPS
    ),
    "groupby.IdxMax": Probe(
        lambda t: _one_partition(k=[0] * 3, n=[1, 2, 2]).groupby("k").n.idxmax(), "i8 | 0:1", _GROUPS
    ),
    "groupby.ValueCounts": Probe(lambda t: t.groupby("k").g.value_counts(), "i8 | 0,0:2 1,1:1", _GROUPS),
    "groupby.Size": Probe(lambda t: t.groupby("g").size(), "i8 | 0:2 1:1", _GROUPS),
    "groupby.Mean": Probe(lambda t: t[["k", "x"]].groupby("k").mean(), "f8 | 0:-1 1:7", _GROUPS_WITH_DROPNA),
    "groupby.Var": Probe(lambda t: t[["k", "x"]].groupby("k").var(), "f8 | 0:4.5 1:-", _GROUPS_WITH_DROPNA),
    "groupby.Std": Probe(lambda t: t[["k", "x"]].groupby("k").std(), "f8 | 0:2.12132 1:-", _GROUPS_WITH_DROPNA),
    "groupby.NUnique": Probe(
        lambda t: t.groupby("k").g.nunique(split_out=1), "i8 | 0:1 1:1", [*_GROUPS, "missing nunique keys"]
    ),
    "groupby.Median": Probe(lambda t: t.groupby("k").x.median(**_TASKS), "f8 |  | 0:-1 1:7"),
    "groupby.GroupbyAggregation": Probe(
        lambda t: t.groupby("g").agg({"x": ["sum", "mean"], "n": "min"}), "f8,f8,i8 | 0:-2,-1,2 1:7,7,7", _GROUPS
    ),
    "ValueCounts": Probe(lambda t: t.g.value_counts(split_out=1), "i8 | 0:2 1:1"),
    "normalized value_counts": Probe(
        lambda t: t.g.value_counts(normalize=True, split_out=1), "f8 | 0:0.666667 1:0.333333"
    ),
    "value_counts of categories": Probe(lambda t: _categories().c.value_counts(sort=False), "i8 | a:1 b:0 c:2"),
    "known categories": Probe(
        lambda t: t.s.astype(pd.CategoricalDtype(["ba", "a", "ab"])).cat.codes, "i1 | 0:2 1:-1 | 2:0 3:1"
    ),
    "unknown categories": Probe(
        lambda t: t.s.astype("category").value_counts(sort=False, split_out=1), "i8 | ab:1 a:1 ba:1"
    ),
    "Categorize": Probe(
        lambda t: installed_class("Categorize")(t[["k"]], {"k": pd.Series([1, 0])}, None),
        "category | 0:0 1:1 | 2:0 3:1",
    ),
    "GetCategories": Probe(lambda t: installed_class("GetCategories")(t, ["s", "k"], False, None), "s:a,ab,ba k:0,1"),
    "PivotTable": Probe(lambda t: _categories().pivot_table("k", "c", "x", "sum"), "f8,f8,f8 | 0:2,0,0 1:0,0,5"),
    **{
        f"Resample{name}": _resampled(name.lower(), expected)
        for name, expected in {
            "Sum": "f8 6 0 2",
            "Count": "i8 3 0 1",
            "Size": "i8 4 0 1",
            "NUnique": "i8 2 0 1",
            "Mean": "f8 2 - 2",
            "Median": "f8 1 - 2",
            "Min": "f8 1 - 2",
            "Max": "f8 4 - 2",
            "First": "f8 4 - 2",
            "Last": "f8 1 - 2",
            "Var": "f8 3 - -",
            "Std": "f8 1.73205 - -",
        }.items()
    },
    "Unique": Probe(lambda t: t.x.unique(split_out=1), "f8 | 0:0.5 1:- 2:-2.5 3:7"),
    "DropDuplicates": Probe(lambda t: t.g.drop_duplicates(keep="last", split_out=1), "f8 | 1:- 2:0 3:1"),
    "sorted value_counts": Probe(
        lambda t: _one_partition(n=[*range(22), *range(0, 22, 3)]).n.value_counts(sort=True).index,
        "0 3 6 9 12 15 18 21 1 2 4 5 7 8 10 11 13 14 16 17 19 20",
    ),
    "shuffled groups": Probe(
        lambda t: t.groupby("t").n.sum(split_out=3, **_TASKS).to_frame().reset_index(drop=True),
        "i8 | 0:7 | 0:3 1:-4 | 0:2",
    ),
}

_ORDER_PROBES: Final = {
    "Merge": Probe(_join("inner"), "f8,f8,f8 | 0:0,1,3 1:0,1,4 2:-,2,1 3:0,4,3 4:0,4,4"),
    "inner join": Probe(
        lambda t: _one_partition(k=[2, 1, 2, 1, 0], u=[0, 1, 2, 3, 4]).merge(
            _one_partition(k=[2, 0, 0, 0], v=[0, 1, 2, 3])
        ),
        "i8,i8,i8 | 0:2,0,0 1:2,2,0 2:0,4,1 3:0,4,2 4:0,4,3",
    ),
    "left join": Probe(_join("left"), "f8,f8,f8 | 0:0,1,3 1:0,1,4 2:-,2,1 3:1,3,- 4:0,4,3 5:0,4,4"),
    "right join": Probe(_join("right"), "f8,f8,f8 | 0:-,2,1 1:5,-,2 2:0,1,3 3:0,4,3 4:0,1,4 5:0,4,4"),
    "outer join": Probe(_join("outer"), "f8,f8,f8 | 0:0,1,3 1:0,1,4 2:0,4,3 3:0,4,4 4:1,3,- 5:5,-,2 6:-,2,1"),
    "leftsemi join": Probe(_join("leftsemi"), "f8,f8 | 0:0,1 1:-,2 2:0,4"),
    "shuffled join": Probe(
        _join("inner", 2, broadcast=False),
        "f8,f8,f8 | 0:-,2,1 | 0:0,1,3 1:0,1,4 2:0,4,3 3:0,4,4",
        classes=["BlockwiseMerge"],
    ),
    "broadcast join": Probe(
        _join("left", 2, broadcast=True),
        "f8,f8,f8 | 0:-,2,1 0:0,1,3 1:0,1,4 | 0:1,3,- 1:0,4,3 2:0,4,4",
        classes=["BroadcastJoin"],
    ),
    "Concat": Probe(lambda t: dd.concat([t.n, t.k]), "i8 | 0:3 1:-4 | 2:2 3:7 | 0:0 1:1 | 2:0 3:1"),
    "Index": Probe(lambda t: t.index, "0 1 | 2 3"),
    "ResetIndex": Probe(lambda t: t.n.reset_index(), "i8,i8 | 0:0,3 1:1,-4 | 0:2,2 1:3,7"),
    "Repartition": Probe(lambda t: t.n.repartition(npartitions=1), "i8 | 0:3 1:-4 2:2 3:7"),
    "Head": Probe(lambda t: t.n.head(3, npartitions=-1, compute=False), "i8 | 0:3 1:-4 2:2", classes=["Elemwise"]),
    "SortValues": Probe(
        lambda t: _one_partition(x=[1, np.nan, 0]).sort_values("x"), "f8 | 2:0 0:1 1:-", ["stable sort"]
    ),
    "SetIndex": Probe(
        lambda t: _one_partition(x=[1.0, 0.0], y=[2.0, 3.0]).set_index("x"), "f8 | 0:3 1:2", ["stable index"]
    ),
    "NFirst": Probe(
        lambda t: _simplified(t[["x"]].sort_values("x").head(2, compute=False)), "f8 | 2:-2.5 0:0.5", ["top-k"]
    ),
    "ties of nlargest": Probe(
        lambda t: _one_partition(n=[row % 3 for row in range(22)]).n.nlargest(30).index,
        "2 5 8 11 14 17 20 1 4 7 10 13 16 19 0 3 6 9 12 15 18 21",
    ),
    "NLargest": Probe(lambda t: t.x.nlargest(2), "f8 | 3:7 0:0.5", ["top-k projection"]),
    "NSmallest": Probe(lambda t: t.x.nsmallest(4), "f8 | 2:-2.5 0:0.5 3:7 1:-", ["top-k projection"]),
}

_FILE_PROBES: Final = {
    "ReadParquetFSSpec": Probe(_read_parquet, "i8,str | 0:1,a 1:2,- | 0:3,b 1:4,a", source=_parquet_files),
    "Parquet filters": Probe(
        lambda paths: _read_parquet(paths, filters=[("s", "!=", "a")]),
        "i8,str | 0:2,- | 0:3,b",
        source=_parquet_files,
    ),
    "FusedIO": Probe(
        lambda paths: FusedIO(_read_parquet(paths, columns=["n"]).expr),
        "i8 | 0:1 1:2 | 0:3 1:4",
        source=_parquet_files,
    ),
    "Parquet tables": Probe(_read_tables, "i8 | 0:2", source=_parquet_files),
    "ReadParquetPyarrowFS": Probe(_read_by_arrow, "i8,str | 0:1,a 1:2,- | 0:3,b 1:4,a", source=_parquet_files),
    "FusedParquetIO": Probe(_fuse_by_arrow, "i8,str | 0:1,a 1:2,- 2:3,b 3:4,a", source=_parquet_files),
    "FromGraph": Probe(_from_graph, "f8 | 0:2 | 0:1"),
    "FromMapProjectable": Probe(
        dd.read_csv, "i8,f8,str | 0:1,-,a,b 1:2,0.5,-", source=lambda: _files(b'n,x,s\n1,NA,"a,b"\n\n2,0.5,\n')
    ),
}

WRAPPER_PROBES: Final = {
    "sorted groups": Probe(lambda t: t.groupby("n").size().index, "-4 2 3 7", classes=["groupby.Head", "groupby.Tail"]),
    "missing group keys": Probe(lambda t: t[["g", "n"]].groupby("g").mean().index, "0 1"),
    "missing nunique keys": Probe(
        lambda t: t.groupby("g", dropna=False).n.nunique(split_out=1), "i8 | 0:2 1:1 -:1", classes=["groupby.NUnique"]
    ),
    "numbered keys": Probe(
        lambda t: t.rename(columns={"k": 1, "n": 0}).groupby([1, 0]).size().index, "0,2 0,3 1,-4 1,7", _GROUPS
    ),
    "partitions of a median": Probe(
        lambda t: _one_partition(count=[t.groupby("k").x.median(split_every=3).npartitions]), "i8 | 0:2"
    ),
    "stable sort": Probe(
        lambda t: t.sort_values("key", na_position="first", **_TASKS).index,
        "13 0 3 6 9 12 15 18 21 2 5 8 11 14 17 20 1 4 7 10 16 19 | ",
        classes=["SortValues", "_SetPartitionsPreSetIndex"],
        source=_ties,
    ),
    "stable index": Probe(
        lambda t: t.dropna().set_index("key", divisions=[0.0, 3.0, 4.0], **_TASKS).set_index("row", sort=False).index,
        "0 3 6 9 12 15 18 21 2 5 8 11 14 17 20 1 4 7 10 16 19 | ",
        classes=["SetIndex", "SetPartition", "SortIndexBlockwise"],
        source=_ties,
    ),
    "top-k": Probe(
        lambda t: _simplified(t[["x"]].sort_values("x", na_position="first").head(2, compute=False)),
        "f8 | 1:- 2:-2.5",
        classes=["SortValues", "NFirst", "NLast", "Chunk", "TreeReduce"],
    ),
    "top-k of set_index": Probe(
        lambda t: _simplified(t[["n", "k"]].set_index("n", drop=False).head(1, compute=False)),
        "i8,i8 | -4:-4,1",
        classes=["SetIndex", "Head", "Tail"],
    ),
    "top-k projection": Probe(
        lambda t: _simplified(t[["x", "n"]].nlargest(1, "x")[["n"]]), "i8 | 3:7", classes=["NLargest", "NSmallest"]
    ),
    "last bin of resample": Probe(
        lambda t: _resampled_to_sunday(t).resample("W").sum(), "f8 | 1970-01-04 00:00:00:1 | 1970-01-11 00:00:00:2"
    ),
    "seeded sample": Probe(
        lambda t: _one_partition(seed=[RepartitionQuantiles(t.n, 2).operand("random_state")]),
        "i8 | 0:0",
        classes=["RepartitionQuantiles"],
    ),
}
"""The probes that pass only if `task_order` and `task_faults` have wrapped Dask's methods, and the wrappers work."""

PROBES: Final = _ROW_PROBES | _AGGREGATE_PROBES | _ORDER_PROBES | _FILE_PROBES | WRAPPER_PROBES
"""Keyed by expression class, or by a lower-case name for a behaviour that only some uses of a rule depend on."""
