"""A helper that runs SQL over tables written by other tools, and compares the rows."""

from __future__ import annotations

import re


class Session:
    """A client with one table, `t`."""

    def __init__(self, client):
        self.client = client

    def open(self, location):
        """Registers the table as `--table` does."""
        self.client.sql("SELECT 1", t=str(location)).to_arrow()
        return self

    def create(self, location, stored_as="PARQUET", columns="", rest=""):
        """Registers the table with `CREATE EXTERNAL TABLE`."""
        self.rows("DROP TABLE IF EXISTS t")
        self.rows(f"CREATE EXTERNAL TABLE t {columns} STORED AS {stored_as} LOCATION '{location}' {rest}")
        return self

    def rows(self, query="SELECT * FROM t ORDER BY id"):
        return self.client.sql(query).to_arrow().to_pylist()

    def row(self, query):
        [row] = self.rows(query)
        return tuple(row.values())

    def ids(self, condition="true"):
        return [row["id"] for row in self.rows(f"SELECT id FROM t WHERE {condition} ORDER BY id")]

    def plan(self, query):
        return self.rows(f"EXPLAIN {query}")[-1]["plan"]

    def files_read(self, condition="true"):
        """The number of Parquet files that the workers get for a condition, if there are few."""
        plan = self.plan(f"SELECT * FROM t WHERE {condition}")
        assert "MeshExec" in plan
        return len(set(re.findall(r"[^\s\[]+\.parquet", plan)))


def by_id(table):
    """The rows of an Arrow table."""
    return sorted(table.to_pylist(), key=lambda row: row["id"])
