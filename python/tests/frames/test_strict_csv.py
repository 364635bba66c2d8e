"""CSV files that are read with pandas' values, or not at all."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pandas as pd
import pyarrow as pa
import pytest

from starling import Client, StarlingError
from starling._sql.arrow_exchange import CsvFiles, fetch_rows

pytestmark = pytest.mark.full_program

NULLS = ["", "NA", "nan"]


def read(client: Client, folder: Path, schema: Any, *contents: bytes, nulls: list[str] = NULLS) -> Any:
    paths = [folder / f"[{number}].csv" for number in range(len(contents))]
    for path, content in zip(paths, contents, strict=True):
        path.write_bytes(content)
    return fetch_rows(client, "SELECT * FROM t", {"t": CsvFiles(paths, pa.schema(schema), ",", nulls)})


@pytest.mark.parametrize(
    "content",
    [
        b'a,b\n1, x \n2,"NA"\n3, NA\n4,""\n5,"x,""y""\nz"\n6,x"y\n7,"\\"\n8,#',
        b"\xef\xbb\xbfa,b\r\n\r\n+1,True\r\n \t\r\n007,FALSE\r\n",
        b"a,b\n0.1,1e-7\n-inf,nan\n,.5\n0.30000000000000004,5.\n",
        b'a\nx\n\n  \n""\n" "\ny;z\n',
        b",b,\n1,x,\n2,y,\n",
        b"time,b\n2024-01-02 03:04:05.5,x\n,y\n2024-01-02 03:04:05.123456,z\n",
        b"time\n2024-01-02\n",
        b"time\n2024-01-02T03:04:05+09:00\n",
    ],
)
def test_values_match_pandas(client: Client, tmp_path: Path, content: bytes) -> None:
    (path := tmp_path / "file.csv").write_bytes(content)
    dates = ["time"] if content.startswith(b"time") else []
    expected = pa.table(pd.read_csv(path, na_values=NULLS, keep_default_na=False, parse_dates=dates))
    assert read(client, tmp_path, expected.schema, content).equals(expected)


def test_an_empty_field_is_missing_only_if_it_is_listed(client: Client, tmp_path: Path) -> None:
    rows = read(client, tmp_path, {"x": "string", "y": "string"}, b"a,b\n,NA\n", b"a,b\n", nulls=["NA"])
    assert rows.to_pylist() == [{"x": "", "y": None}]


def test_numbers_are_rejected_as_nulls() -> None:
    with pytest.raises(ValueError, match="are numbers"):
        CsvFiles([], pa.schema([]), ",", ["-1"])


def test_a_large_file_is_strict_in_all_its_ranges(client: Client, tmp_path: Path) -> None:
    content = b"a,b\n" + (b'"x\n' + b"y" * 100 + b'", NA\n') * 30_000
    assert read(client, tmp_path, {"a": "string", "b": "string"}, content)["b"].to_pylist() == [" NA"] * 30_000


@pytest.mark.parametrize(
    ("kind", "lines"),
    [
        *(("string", lines) for lines in [b"x", b"x,y,", b'x,"y', b'x,"y"z', b"x,\xe4", b"x,y\0z"]),
        *(("int64", b"x," + field) for field in [b"1.5", b" NA", b" ", b"9223372036854775808", "\u22121".encode()]),
        *(("float64", b"x," + field) for field in [b"NAN", b'"1,5"', b"."]),
        ("bool", b"x,1"),
        *(("timestamp[ms]", b"x,2024-01-02 03:04:" + end) for end in [b"05Z", b"05.1234", b"60", b"05\nx,2024-01-02"]),
    ],
)
def test_malformed_rows_are_errors(client: Client, tmp_path: Path, kind: str, lines: bytes) -> None:
    with pytest.raises(StarlingError, match=r"0\]\.csv"):
        read(client, tmp_path, {"a": "string", "b": kind}, b"a,b\n" + lines + b"\n")


@pytest.mark.parametrize("content", [b"", b"b,a\n1,2\n", b"a\n1\n", b"title\na,b\n1,2\n", "a,b\n".encode("utf-16")])
def test_malformed_headers_are_errors(client: Client, tmp_path: Path, content: bytes) -> None:
    with pytest.raises(StarlingError, match=r"1\]\.csv"):
        read(client, tmp_path, {"a": "int64", "b": "int64"}, b"a,b\n1,2\n", content)
