"""Test rows of all types for Delta Lake and Iceberg tables, and random filters that exercise file pruning."""

from __future__ import annotations

import datetime
import decimal
import random

import duckdb
import pyarrow as pa

START = datetime.datetime(2024, 1, 30, 23, 59, 59, 999_999)
TOWNS = ["New York", "a/b=c", None, "Köln", "100%20+", "z" * 80]


def make_rows(ids):
    times = [START + datetime.timedelta(days=n // 3) for n in ids]
    return pa.table(
        {
            "town": pa.array([TOWNS[n // 2 % len(TOWNS)] for n in ids], pa.string()),
            "id": ids,
            "small": pa.array([n // 4 - 1 if n % 5 else None for n in ids], pa.int32()),
            "day": [time.date() for time in times],
            "wall": times,
            "instant": pa.array(times, pa.timestamp("us", "UTC")),
            "price": pa.array([decimal.Decimal(n // 3) / 4 for n in ids], pa.decimal128(9, 2)),
            "is_new": [n > 5 for n in ids],
            "tags": [[{"n": n}] for n in ids],
            "counts": pa.array([{"a": n} for n in ids], pa.map_(pa.string(), pa.int64())),
        }
    )


def check_random_filters(sql, rows, seed, count=15):
    """Compares the rows that pass conditions at the bounds of files with those that DuckDB finds in `rows`."""
    rng, records = random.Random(seed), rows.to_pylist()

    def term():
        column = rng.choice(["town", "id", "small", "day", "wall", "instant", "price", "is_new"])
        value = rng.choice(records)[column]
        if value is None:
            return f"{column} IS {rng.choice(['NULL', 'NOT NULL'])}"
        literal = value if isinstance(value, int) else f"'{value}'"
        return f"{column} {rng.choice(['=', '=', '<', '<=', '>', '>=', '<>'])} {literal}"

    for _ in range(count):
        condition = rng.choice(["{}", "{} AND {}", "{} OR {}", "NOT ({} AND {})"]).format(term(), term())
        expected = duckdb.from_arrow(rows).filter(condition).select("id").fetchall()
        assert sql.ids(condition) == sorted(n for (n,) in expected), condition
