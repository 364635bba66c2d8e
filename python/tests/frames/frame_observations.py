"""The ways in which a program can materialize a lazy DataFrame. Each uses the executor that Dask's settings select."""

import random
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple

import dask
import dask.dataframe as dd
import numpy as np
import pandas as pd
import pyarrow.parquet as pq
from dask.dataframe.core import _concat

import starling


class Context(NamedTuple):
    client: starling.Client
    folder: Path
    rng: random.Random
    """Starts in the same state for both executors."""


class Observed(NamedTuple):
    comparable: Any
    """The part that must be equal for both executors."""
    full_result: Any = None
    """The complete computed collection, if this observation has it."""
    stored: Any = None
    """A collection that reads what was persisted or written."""


Observation = Callable[[Any, Context], Observed]


def compute(lazy: Any, context: Context) -> Observed:
    result = lazy.compute()
    return Observed(result, result)


def client_compute(lazy: Any, context: Context) -> Observed:
    result = context.client.compute(lazy).result()
    return Observed(result, result)


def persist(lazy: Any, context: Context) -> Observed:
    return _observe_persisted(lazy, lazy.persist(), context)


def fired_persist(lazy: Any, context: Context) -> Observed:
    """With `on`, tasks take over the fragments, and must give the partitions that the plan has announced."""
    stored = lazy.persist()
    starling.fire_and_forget(stored)
    return _observe_persisted(lazy, stored, context)


def _observe_persisted(lazy: Any, stored: Any, context: Context) -> Observed:
    with dask.config.set({"starling.native": "off"}):
        if not lazy.ndim:
            return compute(stored, context)
        partitions = list(dask.compute(*stored.to_delayed(optimize_graph=False)))
    whole = _concat(partitions)
    widened = [_widen_integers(partition, whole) for partition in partitions]
    return Observed({"partitions": widened, "divisions": pd.Series(stored.divisions, dtype=object)}, whole, stored)


def _widen_integers(partition: Any, whole: Any) -> Any:
    """In tasks, integers with gaps are floats only in some partitions. An empty one has no value that would differ, and
    the engine documents that it reads the column `gap` as pandas does, also from a file without gaps."""
    if partition.ndim != 2 or not partition.columns.is_unique:
        return partition
    names = [name for name in partition if name == "gap" or not len(partition)]
    names = [name for name in names if (partition[name].dtype, whole[name].dtype) == ("int64", "float64")]
    return partition.astype(dict.fromkeys(names, "float64"))


def to_parquet(lazy: Any, context: Context) -> Observed:
    folder = Path(tempfile.mkdtemp(dir=context.folder))
    _as_frame(lazy).to_parquet(folder, write_index=context.rng.random() < 0.7)
    paths = sorted(folder.iterdir(), key=lambda path: (len(path.name), path.name))
    files = [pq.ParquetFile(path).read(use_threads=False).to_pandas(use_threads=False) for path in paths]
    return Observed({"files": files, "names": pd.Series([path.name for path in paths])}, stored=dd.read_parquet(folder))


def to_partitioned_parquet(lazy: Any, context: Context) -> Observed:
    """Dask's own tasks write these files. They have a folder for each value of a constant, and a `_metadata`."""
    folder = Path(tempfile.mkdtemp(dir=context.folder))
    _as_frame(lazy).assign(folder="a").to_parquet(folder, partition_on="folder", write_metadata_file=True)
    paths = sorted(folder.rglob("*.parquet"))
    tables = [pq.ParquetFile(path).read(use_threads=False) for path in paths]
    return Observed(
        {
            "names": pd.Series([str(path.relative_to(folder)) for path in paths]),
            "schemas": pd.Series([table.schema.to_string(show_schema_metadata=False) for table in tables]),
            "files": [table.to_pandas(use_threads=False) for table in tables],
        }
    )


def to_csv(lazy: Any, context: Context) -> Observed:
    """The files are parsed, since sums of floats may differ in their last digits. `1.0` for `1` shows in the dtypes."""
    folder = Path(tempfile.mkdtemp(dir=context.folder))
    paths = lazy.to_csv(folder / "rows-*.csv", index=context.rng.random() < 0.7, na_rep="nan")
    header_rows = list(range(lazy.columns.nlevels if lazy.ndim == 2 else 1))
    files = [pd.read_csv(path, header=header_rows, skip_blank_lines=False) for path in paths]
    return Observed({"files": files, "names": pd.Series([Path(path).name for path in paths])})


def statistics(lazy: Any, context: Context) -> Observed:
    """Dask estimates quantiles from those of each partition, so they show its partitions."""
    numbers = _as_frame(lazy).select_dtypes(["int64", "float64"])
    numbers = numbers[context.rng.sample(list(numbers.columns), min(2, len(numbers.columns)))]
    summary = context.rng.choice([numbers.describe, numbers.corr, lambda: numbers.quantile([0.3, 0.5])])
    return Observed(summary().compute())


def map_partitions(lazy: Any, context: Context) -> Observed:
    def show(partition: Any, partition_info: Any = None) -> pd.DataFrame:
        number = partition_info["number"] if partition_info else -1
        return pd.DataFrame(partition).assign(partition=number, position=np.arange(len(partition)))

    return Observed(lazy.map_partitions(show, meta=show(lazy._meta), enforce_metadata=False).compute())


def head(lazy: Any, context: Context) -> Observed:
    return Observed(lazy.head(context.rng.choice([1, 3, 10]), npartitions=context.rng.choice([1, 1, -1])))


def to_dask_array(lazy: Any, context: Context) -> Observed:
    array = _two_results(lazy, context.rng)[0].to_dask_array(lengths=True)
    return Observed({"chunks": pd.Series(array.chunks[0]), "values": pd.Series(array.compute())})


def separate_results(lazy: Any, context: Context) -> Observed:
    return Observed(dict(enumerate(each.compute() for each in _two_results(lazy, context.rng))))


def joint_results(lazy: Any, context: Context) -> Observed:
    return Observed(dict(enumerate(dask.compute(*_two_results(lazy, context.rng)))))


def paired_by_position(lazy: Any, context: Context) -> Observed:
    """Persists one result, and then zips its partitions with those of another result."""

    def pair(*partitions: Any) -> pd.DataFrame:
        flat = [
            each.to_flat_index().map(_label_text) if isinstance(each, pd.MultiIndex) else each for each in partitions
        ]
        return pd.DataFrame({f"result{at}": pd.Series(each.array) for at, each in enumerate(flat)})

    first, second = _two_results(lazy, context.rng)
    options = {"meta": pair(first._meta, second._meta), "align_dataframes": False, "enforce_metadata": False}
    return Observed(dd.map_partitions(pair, first.persist(), second, **options).compute())


def _label_text(label: tuple[Any, ...]) -> str:
    """The group of both zeros is labelled with the one that comes first, which a join leaves open."""
    return str(tuple(it + 0.0 if isinstance(it, float) else it for it in label))


def _as_frame(lazy: Any) -> Any:
    return lazy if lazy.ndim == 2 else lazy.to_frame("value")


def _two_results(lazy: Any, rng: random.Random) -> list[Any]:
    """A column, and another column or the index."""
    columns = [lazy] if lazy.ndim == 1 else [lazy[name] for name in rng.sample(list(lazy.columns), len(lazy.columns))]
    return [columns[0], rng.choice([*columns[1:3], lazy.index])]


FULL_RESULT_OBSERVATIONS: list[Observation] = [*[compute] * 4, *[persist] * 2, client_compute, fired_persist]
ROW_OBSERVATIONS: list[Observation] = [
    *[to_parquet, map_partitions] * 2,
    *(head, to_dask_array, separate_results, joint_results, paired_by_position),
]
FED_OBSERVATIONS: list[Observation] = [
    to_csv,
    to_csv,
    to_parquet,
    to_partitioned_parquet,
    statistics,
    map_partitions,
    head,
]
"""Steps in Python, which the engine may give their input."""
COMPUTING_LINES: dict[str, Observation] = {"persist(f)": persist, "write_and_read(f)": to_parquet}
"""The program lines that trigger a computation. The program continues from the data that they store."""


def choose_observations(lazy: Any, rng: random.Random) -> list[Observation]:
    """Picks random observations. The first yields the complete result, and so can be checked against pandas."""
    return [
        rng.choice(FULL_RESULT_OBSERVATIONS),
        *([rng.choice(ROW_OBSERVATIONS)] if lazy.ndim and rng.random() < 0.5 else []),
    ]
