"""Reads and generates CSV files of Stack Overflow posts, for `posts_report.py`.

The body of a post has line breaks inside quotes, which `dd.read_csv` handles on Starling. The rest of this module
checks the values, so that a row of totals or a date in another format is an error, and does not distort the report.
"""

from __future__ import annotations

import contextlib
import csv
import datetime
import io
import itertools
import random
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

import dask.dataframe as dd
import pandas as pd

COLUMNS = ("PostTypeId", "CreationDate", "Score", "Tags")
DTYPES = {"PostTypeId": "Int64", "Score": "Int64", "Tags": "string", "Month": "string"}
SURPLUS = "the field after the last column"
PARTITION_BYTES = 4 * 2**20
TAIL_BYTES = 2**16
TITLE_LINES_MAX = 20
POST_TYPE_MAX = 20
INTEGER = r"^\+?(-?[0-9]{1,18})(?:[.,]00?)?$"
"""pandas writes `12.0` in a column with gaps. `12.000` is refused, since it may mean 12 or 12,000."""
DATE = r"^([0-9]{4})[-/.](0?[1-9]|1[0-2])[-/.][0-9]{1,2}(?:$|[T ])"
"""The year must come first, since `01/02/2024` may lie in January or in February."""


class PostsError(Exception):
    """The file is not a CSV file of posts."""


class InvalidValue(Exception):
    """A task has found a value that no post has. The arguments are its column, the value, and what is wrong with it."""


class Header(NamedTuple):
    line: int
    delimiter: str
    line_end: str
    names: list[str]
    """A name for each field. Those that the report does not use are numbers."""


def read_posts(path: Path) -> Any:
    """A lazy data frame with the columns of `DTYPES`."""
    header = read_header(path)
    check_last_row(path, header)
    text = dd.read_csv(
        path.resolve(),
        blocksize=PARTITION_BYTES,
        sample=PARTITION_BYTES,
        sep=header.delimiter,
        lineterminator="\r" if header.line_end == "\r" else None,
        skiprows=header.line,
        names=[*header.names, SURPLUS],
        index_col=False,
        skipinitialspace=True,
        dtype="string",
    )
    return text.map_partitions(parse_posts, meta=pd.DataFrame(columns=list(DTYPES)).astype(DTYPES))


def read_header(path: Path) -> Header:
    """Finds the line with the names of `COLUMNS`, in any case, which may follow a title."""
    known = {name.lower(): name for name in ("Id", *COLUMNS)}
    with path.open(encoding="utf-8-sig", newline="") as file:
        for number, line in enumerate(itertools.islice(file, TITLE_LINES_MAX), start=1):
            for delimiter in ",;\t|":
                fields = [field.strip().strip('"').strip().lower() for field in line.split(delimiter)]
                names = [known.get(field, str(position)) for position, field in enumerate(fields)]
                if not set(COLUMNS) <= set(names):
                    continue
                if len(set(names)) < len(names):
                    raise PostsError(f"{path}, line {number}: the header has a column twice")
                if not any(rest.strip() for rest in file):
                    raise PostsError(f"{path} has a header, but no posts")
                return Header(number, delimiter, line[-1], names)
    raise PostsError(f"{path} has no header with {', '.join(COLUMNS)}: give an uncompressed CSV file of posts in UTF-8")


def check_last_row(path: Path, header: Header) -> None:
    """Refuses a file that was cut short within a row, whose missing fields pandas would take for empty ones."""
    field_count = max(map(header.names.index, COLUMNS)) + 1
    if len(guess_last_row(path, header)) >= field_count:
        return
    for line, row in read_rows(path, header):
        if len(row) < field_count:
            raise PostsError(f"{path}, line {line}: the row has fewer fields than the header: is the file complete?")


def guess_last_row(path: Path, header: Header) -> list[str]:
    """Reads only the end of the file. The guess is right if all quotes come in pairs."""
    with path.open("rb") as file:
        file.seek(max(path.stat().st_size - TAIL_BYTES, 0))
        lines = file.read().rstrip(b"\r\n").splitlines(keepends=True)
    tail = b""
    for line in reversed(lines):
        tail = line + tail
        if tail.count(b'"') % 2 == 0:
            break
    text = io.StringIO(tail.decode(errors="replace"), newline="")
    rows = list(csv.reader(text, delimiter=header.delimiter, skipinitialspace=True))
    return rows[-1] if rows else []


def parse_posts(text: pd.DataFrame) -> pd.DataFrame:
    """Converts a partition of strings, without its empty rows."""
    text = text.apply(lambda column: column.str.strip().replace("", pd.NA)).dropna(how="all")
    require(text[SURPLUS], text[SURPLUS].isna(), "so the row has more fields than the header")

    no_post = "so this row is no post: remove totals, notes and repeated headers"
    if "Id" in text:
        require(text.Id, parse_integers(text.Id).notna(), no_post)
    types = parse_integers(text.PostTypeId)
    require(text.PostTypeId, types.between(1, POST_TYPE_MAX).fillna(False), no_post)

    scores = parse_integers(text.Score)
    require(text.Score, text.Score.isna() | scores.notna(), "which is not an integer: write only digits and a sign")
    dates = text.CreationDate.str.extract(DATE)
    require(text.CreationDate, text.CreationDate.isna() | dates[0].notna(), "which is not a date like 2024-01-31")
    months = dates[0] + "-" + dates[1].str.zfill(2)
    return pd.DataFrame({"PostTypeId": types, "Score": scores, "Tags": text.Tags, "Month": months}).astype(DTYPES)


def parse_integers(text: pd.Series) -> pd.Series:
    """Any other value becomes missing."""
    return text.str.extract(INTEGER, expand=False).astype("Int64")


def require(values: pd.Series, is_valid: pd.Series, problem: str) -> None:
    """Raises `InvalidValue` for the first value that is not valid."""
    if not is_valid.all():
        raise InvalidValue(values.name, values[~is_valid].fillna("").iloc[0], problem)


@contextlib.contextmanager
def locating_errors(path: Path) -> Iterator[None]:
    """Turns the errors of reading a file into a `PostsError` with the line, which a task does not know."""
    try:
        yield
    except InvalidValue as error:
        column, value, problem = error.args
        shown = repr(value[:60]) if value else "empty"
        raise PostsError(f"{path}{find_value(path, column, value)}: {column} is {shown}, {problem}") from None
    except UnicodeDecodeError:
        raise PostsError(f"{path}{find_invalid_text(path)}: the text is not UTF-8: save the file in UTF-8") from None
    except pd.errors.ParserError as error:
        problem = "a quote is never closed" if "EOF" in str(error) else "a row has more fields than the header"
        raise PostsError(f"{path}: {problem}") from None


def find_value(path: Path, column: str, value: str) -> str:
    """Names the line of the first row that has this value."""
    header = read_header(path)
    position = [*header.names, SURPLUS].index(column)
    for line, row in read_rows(path, header):
        field = row[position].strip() if position < len(row) else ""
        if field == value:
            return f", line {line}"
    return ""


def read_rows(path: Path, header: Header) -> Iterator[tuple[int, list[str]]]:
    """Yields each row that is not empty, with its first line. This is slow, and serves to locate an error."""
    csv.field_size_limit(sys.maxsize)
    with path.open(encoding="utf-8-sig", errors="replace", newline="") as file:
        lines = itertools.islice(file, header.line, None)
        rows = csv.reader(lines, delimiter=header.delimiter, skipinitialspace=True)
        line = header.line + 1
        for row in rows:
            if "".join(row).strip():
                yield line, row
            line = header.line + rows.line_num + 1


def find_invalid_text(path: Path) -> str:
    """Names the first line that is not UTF-8."""
    with path.open("rb") as file:
        for number, line in enumerate(file, start=1):
            try:
                line.decode()
            except UnicodeDecodeError:
                return f", line {number}"
    return ""


def generate_posts(path: Path, count: int) -> None:
    """Writes random posts, the same ones each time."""
    generator = random.Random(1)
    tags = ["python", "pandas", "numpy", "rust", "sql", "dask", "linux", "git", "xarray", "docker", "regex", "slurm"]
    weights = [1 / rank for rank in range(1, len(tags) + 1)]
    body = '<p>Why does this print "nan", and not a number?</p>\n\n<pre>print(frame.mean())\n</pre>\n'
    unfinished = path.with_suffix(".part")
    with unfinished.open("w", newline="") as file:
        writer = csv.writer(file)
        writer.writerow(["Id", "Body", *COLUMNS])
        for number in range(1, count + 1):
            is_question = generator.random() < 0.4
            created = datetime.datetime(2024, 1, 1) + datetime.timedelta(days=730 * (number / count) ** 0.7)
            score = int(generator.paretovariate(1.2)) - generator.choice((1, 1, 1, 3))
            chosen = dict.fromkeys(generator.choices(tags, weights, k=3)) if is_question else {}
            labels = "".join(f"<{tag}>" for tag in chosen)
            writer.writerow([number, body, 1 if is_question else 2, created.isoformat("T", "seconds"), score, labels])
    unfinished.replace(path)
