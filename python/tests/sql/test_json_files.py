"""JSON files as Python's `json.dumps` writes them."""

from __future__ import annotations

import json
import math
from pathlib import Path
from typing import Any

import pytest

from starling import Client

pytestmark = pytest.mark.full_program


def write_lines(path: Path, records: list[dict[str, Any]]) -> Path:
    path.write_text("".join(json.dumps(record) + "\n" for record in records))
    return path


@pytest.mark.parametrize("is_array", [False, True])
def test_bare_infinities_are_floats(client: Client, tmp_path: Path, is_array: bool) -> None:
    values = [1.5, math.inf, -math.inf, None]
    records = [{"x": value, "list": [value, 2.0], "text": "NaN or Infinity"} for value in values]
    path = write_lines(tmp_path / "a.json", records)
    if is_array:
        path.write_text(json.dumps(records, indent=2))
    assert repr(client.sql("SELECT * FROM t", t=path).to_arrow().to_pylist()) == repr(records)


def test_a_bare_nan_is_null_in_a_column_of_any_type(client: Client, tmp_path: Path) -> None:
    record = {"name": "NaN or not", "ok": True, "id": 2**60 + 1, "score": 0.5, "tags": ["a"]}
    path = write_lines(tmp_path / "a.jsonl", [record, dict.fromkeys(record, math.nan)])
    assert client.sql("SELECT * FROM t", t=path).to_arrow().to_pylist() == [record, dict.fromkeys(record)]


def test_a_day_of_empty_objects_is_read_together_with_other_days(client: Client, tmp_path: Path) -> None:
    quiet = {"id": 1, "labels": {}, "nested": {"inner": {}, "n": 1}, "list": [{}]}
    busy = {"id": 2, "labels": {"a": 1}, "nested": {"inner": {"a": 1}, "n": 2}, "list": [{"a": 1}]}
    for day, record in enumerate([quiet, busy]):
        client.sql(f"COPY t TO '{tmp_path}/out/{day}.parquet'", t=write_lines(tmp_path / f"{day}.jsonl", [record]))
    rows = client.sql("SELECT * FROM t ORDER BY id", t=tmp_path / "out").to_arrow().to_pylist()
    assert rows == [{"id": 1, "labels": None, "nested": {"inner": None, "n": 1}, "list": [None]}, busy]
