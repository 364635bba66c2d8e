"""Differential testing of random SQL queries against DuckDB. A seed determines the tables and the queries.

STARLING_PROGRAM=... PYTHONPATH=python python python/tests/sql/sql_differential.py --seeds 200
"""

from __future__ import annotations

import argparse
import random
import sys
import tempfile
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Literal

import duckdb
import pyarrow as pa
import pyarrow.parquet as pq
from sql_generator import TABLES, QueryGenerator, edge_table, random_table

from starling import Client, StarlingError

LOW_MEMORY_LIMIT = "32MiB"
LOW_MEMORY_ROWS = 150_000
OVERFLOW_SETTING = "starling.wrap_integer_overflow"


@dataclass
class Outcome:
    """The result of one query. Only with little memory may a query be `out of memory`."""

    kind: Literal["same", "same overflow", "out of memory", "different", "failed"]
    report: str

    @property
    def is_fault(self) -> bool:
        return self.kind in ("different", "failed")

    @property
    def is_same(self) -> bool:
        return self.kind in ("same", "same overflow")


def start_client(low_memory: bool) -> Client:
    """A client of a new two-worker cluster."""
    limit = LOW_MEMORY_LIMIT if low_memory else "auto"
    return Client(n_workers=2, threads_per_worker=1, memory_limit=limit, set_as_default=False)


def count_rows(table: pa.Table, is_ordered: bool = False) -> Counter[tuple[object, ...]]:
    """The rows as a multiset in which NaN equals itself, with the columns in the order of their names.

    With `is_ordered` each row starts with its position.
    """
    columns = [table[name].to_pylist() for name in sorted(table.column_names)]
    cells = [[f"{cell + 0.0:.10g}" if isinstance(cell, float) else cell for cell in column] for column in columns]
    positions = [range(len(table))] if is_ordered else []
    return Counter(zip(*positions, *cells, strict=True))


def create_tables(
    client: Client, oracle: duckdb.DuckDBPyConnection, rng: random.Random, folder: Path, low_memory: bool
) -> None:
    """Gives Starling Parquet files with several row groups, and DuckDB the same rows without their statistics.

    All tables are sorted by `id`. Some say so in their files, and some in their statements.
    """
    sizes = [LOW_MEMORY_ROWS] if low_memory else [0, 1, 8, 8, 20, 20, 20, 40, 40, 40]
    tables = {name: random_table(rng, rng.choice(sizes)) for name in TABLES} | {"edges": edge_table(rng)}
    for name, table in tables.items():
        # With one unit of time, DuckDB needs no cast that it could move to a constant.
        fields = [(f.name, pa.timestamp("us") if pa.types.is_timestamp(f.type) else f.type) for f in table.schema]
        oracle.from_arrow(table.cast(pa.schema(fields))).create(name)
        (folder / name).mkdir()
        file_rows = len(table) // rng.randint(1, 3) + 1
        order = rng.choice(["unknown", "in files", "declared"])
        sorting = [pq.SortingColumn(0)] if order == "in files" else None
        for start in range(0, max(1, len(table)), file_rows):
            rows = table.slice(start, file_rows)
            path = folder / name / f"{start}.parquet"
            pq.write_table(rows, path, file_rows // 3 + 1, write_page_index=True, sorting_columns=sorting)
        if order == "declared":
            client.sql(f"DROP TABLE IF EXISTS {name}").to_arrow()
            client.sql(
                f"CREATE EXTERNAL TABLE {name} STORED AS PARQUET LOCATION '{folder / name}/' WITH ORDER (id)"
            ).to_arrow()
        else:
            client.sql("SELECT 1", **{name: folder / name}).to_arrow()


def choose_settings(client: Client, rng: random.Random, low_memory: bool) -> None:
    """Makes small tables use the code paths of large ones: partitioned joins and many batches."""
    broadcast = rng.choice([0, 1_000_000])
    settings = {
        "optimizer.hash_join_single_partition_threshold": broadcast,
        "optimizer.hash_join_single_partition_threshold_rows": broadcast,
        "execution.batch_size": 8192 if low_memory else rng.choice([7, 8192]),
        "execution.parquet.pushdown_filters": rng.choice(["false", "false", "true"]),
    }
    for name, value in settings.items():
        client.sql(f"SET datafusion.{name} = {value}").to_arrow()


def overflows(oracle: duckdb.DuckDBPyConnection, query: str) -> bool:
    """DuckDB's optimizer would skip an operand if statistics show that the other one is 0 or NULL."""
    oracle.execute("PRAGMA disable_optimizer")
    try:
        oracle.sql(query).fetchall()
    except duckdb.OutOfRangeException:
        return True
    finally:
        oracle.execute("PRAGMA enable_optimizer")
    return False


def expect_overflow(client: Client, query: str, title: str) -> Outcome:
    try:
        client.sql(query).to_arrow()
    except StarlingError as error:
        return Outcome("same overflow" if OVERFLOW_SETTING in str(error) else "failed", f"{title}\n  {error}")
    return Outcome("different", f"{title}\n  no overflow")


def compare_seed(client: Client, seed: int, queries: int, low_memory: bool) -> Iterator[Outcome]:
    """The outcomes of the first queries of a seed."""
    rng = random.Random(seed)
    with tempfile.TemporaryDirectory() as folder, duckdb.connect(config={"threads": 1}) as oracle:
        oracle.execute("SET integer_division = true")
        create_tables(client, oracle, rng, Path(folder), low_memory)
        choose_settings(client, rng, low_memory)
        for index in range(queries):
            generator = QueryGenerator(rng, low_memory)
            query = generator.query()
            title = f"seed {seed}, query {index}: {query}"
            if generator.overflow_probe and overflows(oracle, generator.overflow_probe):
                yield expect_overflow(client, query, title)
                continue
            expected = count_rows(oracle.sql(query).to_arrow_table(), generator.is_ordered)
            try:
                got = count_rows(client.sql(query).to_arrow(), generator.is_ordered)
            except StarlingError as error:
                is_exhausted = low_memory and "--memory-limit" in str(error)
                yield Outcome("out of memory" if is_exhausted else "failed", f"{title}\n  {error}")
                continue
            missing, extra = (expected - got).most_common(3), (got - expected).most_common(3)
            yield Outcome("same" if got == expected else "different", f"{title}\n  missing {missing}, extra {extra}")


def main() -> int:
    """Prints each query whose result differs from DuckDB's, and the counts. Returns 1 on a mismatch or error."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--first-seed", type=int, default=0)
    parser.add_argument("--seeds", type=int, default=200)
    parser.add_argument("--queries", type=int, default=50, help="for each seed")
    parser.add_argument("--low-memory", action="store_true", help=f"large tables, and workers with {LOW_MEMORY_LIMIT}")
    options = parser.parse_args()
    counts: Counter[str] = Counter()
    has_fault = False
    with start_client(options.low_memory) as client:
        for seed in range(options.first_seed, options.first_seed + options.seeds):
            for outcome in compare_seed(client, seed, options.queries, options.low_memory):
                counts[outcome.kind] += 1
                has_fault |= outcome.is_fault
                if not outcome.is_same:
                    print(f"{outcome.kind}: {outcome.report}", flush=True)
    print(f"{counts.total()} queries:", ", ".join(f"{count} {kind}" for kind, count in counts.most_common()))
    return int(has_fault)


if __name__ == "__main__":
    sys.exit(main())
