"""Reads and generates CSV files of Stack Overflow posts, for `posts_report.py`.

The body of a post has line breaks inside quotes. `dd.read_csv` would split a file at any line break, so this module
finds the ends of records first.
"""

from __future__ import annotations

import csv
import datetime
import io
import itertools
import random
import sys
from pathlib import Path
from typing import Any

import dask.dataframe as dd
import pandas as pd

COLUMNS = ("PostTypeId", "CreationDate", "Score", "Tags")
DTYPES = {"PostTypeId": "Int64", "Score": "Int64", "Tags": "string", "Month": "string"}
PARTITION_BYTES = 4 * 2**20


class PostsError(Exception):
    """The file is not a CSV file of posts."""


def read_posts(path: Path) -> Any:
    """A lazy data frame with the columns of `DTYPES`."""
    delimiter, positions = read_header(path)
    ranges = list(itertools.pairwise(find_boundaries(path, delimiter)))
    if not ranges:
        raise PostsError(f"{path} has a header, but no posts")
    meta = pd.DataFrame(columns=list(DTYPES)).astype(DTYPES)
    return dd.from_map(read_partition, ranges, args=(path.resolve(), delimiter, positions), meta=meta)


def read_header(path: Path) -> tuple[str, list[int]]:
    """The delimiter, and the positions of `COLUMNS`."""
    with path.open(encoding="utf-8-sig", errors="replace") as file:
        header = file.readline(2**16)
    for delimiter in ",;\t":
        names = [name.strip(' "\n').lower() for name in header.split(delimiter)]
        if all(column.lower() in names for column in COLUMNS):
            return delimiter, [names.index(column.lower()) for column in COLUMNS]
    raise PostsError(f"{path} has no header with {', '.join(COLUMNS)}: give an uncompressed CSV file of posts in UTF-8")


def find_boundaries(path: Path, delimiter: str) -> list[int]:
    """The offsets of the first post, of the end of the file, and of a post about every `PARTITION_BYTES` between."""
    csv.field_size_limit(sys.maxsize)
    offset, boundaries = 0, list[int]()
    # In Latin-1 a character is a byte.
    with path.open(encoding="latin-1", newline="") as file:
        records = csv.reader((line for line in file if (offset := offset + len(line))), delimiter=delimiter)
        for _ in records:
            if not boundaries or offset - boundaries[-1] >= PARTITION_BYTES:
                boundaries.append(offset)
    return sorted({*boundaries, offset})


def read_partition(span: tuple[int, int], path: Path, delimiter: str, positions: list[int]) -> pd.DataFrame:
    """The posts between two offsets."""
    with path.open("rb") as file:
        file.seek(span[0])
        text = file.read(span[1] - span[0]).decode(errors="replace")
    csv.field_size_limit(sys.maxsize)
    try:
        records = [row for row in csv.reader(io.StringIO(text, newline=""), delimiter=delimiter) if any(row)]
        posts = pd.DataFrame([[row[at].strip() or None for at in positions] for row in records], columns=COLUMNS)
        posts["Month"] = posts.CreationDate.astype("string").str.extract(r"^(\d{4}-\d\d)-", expand=False)
        return posts[list(DTYPES)].astype("string").astype(DTYPES)
    except (IndexError, ValueError) as error:
        problem = "too few fields" if isinstance(error, IndexError) else "a type or score that is not an integer"
        raise PostsError(f"{path} has a post with {problem} between the bytes {span[0]} and {span[1]}") from error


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
