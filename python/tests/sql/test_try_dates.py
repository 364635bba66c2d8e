"""`try_to_date` and `try_to_timestamp` give NULL for bad values."""

from __future__ import annotations

from datetime import date, datetime
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from sql_session import Session

from starling import StarlingError

pytestmark = pytest.mark.full_program


def test_bad_values_are_null_and_formats_are_tried_in_order(sql: Session, tmp_path: Path) -> None:
    texts = ["2024-02-29", "29.02.2024", "02/29/2024", "30.02.2024", "", None]
    pq.write_table(pa.table({"id": range(len(texts)), "text": texts}), tmp_path / "t.parquet")
    sql.open(tmp_path / "t.parquet")
    for call, expected in [
        ("try_to_date(text)", {0: date(2024, 2, 29)}),
        ("try_to_date(text, '%d.%m.%Y', '%m/%d/%Y')", dict.fromkeys([1, 2], date(2024, 2, 29))),
        ("try_to_timestamp(text || ' 10:30', '%d.%m.%Y %H:%M')", {1: datetime(2024, 2, 29, 10, 30)}),
    ]:
        rows = sql.rows(f"SELECT {call} AS parsed FROM t ORDER BY id")
        assert [row["parsed"] for row in rows] == [expected.get(number) for number in range(len(texts))], call


def test_constants_numbers_and_dates_are_parsed(sql: Session) -> None:
    row = sql.row("SELECT try_to_date('never'), try_to_date(20240229, '%Y%m%d'), try_to_date(DATE '2024-02-29')")
    assert row == (None, date(2024, 2, 29), date(2024, 2, 29))


@pytest.mark.parametrize("wrong_format", ["yyyy-MM-dd", "%Y-%Q"])
def test_a_wrong_format_is_an_error(sql: Session, wrong_format: str) -> None:
    with pytest.raises(StarlingError, match="is not a format of try_to_date"):
        sql.row(f"SELECT try_to_date('2024-02-29', '{wrong_format}')")
