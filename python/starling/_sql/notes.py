"""What the engine reports beside a query's rows: warnings, and the files and rows that it has skipped."""

from __future__ import annotations

import json
import struct
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from starling._protocol.wire import Buffer

_NOTES_LENGTH: Final = struct.Struct("<I")


class SkippedFile(NamedTuple):
    """A corrupt or truncated file that `on_bad_file="skip"` has left out.

    Parameters
    ----------
    file
        The path or URL.
    reason
        Why the file cannot be decoded.

    Examples
    --------
    >>> from pathlib import Path
    >>> _ = Path("whole.json").write_text('{"id": 1}'), Path("cut.json").write_text('{"id": 2')
    >>> events = Table(["whole.json", "cut.json"], on_bad_file="skip")
    >>> client.sql("SELECT * FROM events", events=events).skipped().files
    [SkippedFile(file='.../cut.json', reason='it ends within a record, in line 1')]
    """

    file: str
    reason: str


class SkippedRow(NamedTuple):
    r"""A malformed record that `on_bad_row="skip"` has left out.

    Parameters
    ----------
    file
        The path or URL.
    line
        The line in the file, from 1. `None` if the lines before it were not counted, as after a `LIMIT`.
    reason
        What is wrong with the record.

    Examples
    --------
    >>> from pathlib import Path
    >>> _ = Path("prices.csv").write_text("id,price\n1,20\n2,1,200\n3,5\n")
    >>> client.sql("SELECT * FROM prices", prices=Table("prices.csv", on_bad_row="skip")).skipped().rows
    [SkippedRow(file='.../prices.csv', line=3, reason='the record has 3 fields, but the header has 2...')]
    """

    file: str
    line: int | None
    reason: str


@dataclass(frozen=True)
class Skipped:
    """What a query has left out, as :meth:`Query.skipped` returns it. It is false if nothing was left out.

    Parameters
    ----------
    file_count
        The exact number of skipped files.
    row_count
        The exact number of skipped rows. It does not include the rows of skipped files. It is a lower bound if several
        scans read different columns of one file, and skip more than 100 of its rows.
    files
        The first 1,000 skipped files, by path.
    rows
        A sample of up to 100 skipped rows, by path and line.

    Examples
    --------
    >>> skipped = client.sql("SELECT 1").skipped()
    >>> bool(skipped), skipped.row_count
    (False, 0)
    """

    file_count: int = 0
    row_count: int = 0
    files: list[SkippedFile] = field(default_factory=list)
    rows: list[SkippedRow] = field(default_factory=list)

    def __bool__(self) -> bool:
        return bool(self.file_count or self.row_count)


class Notes(NamedTuple):
    warnings: list[str]
    skipped: Skipped


def read_notes(stream: Buffer) -> Notes:
    """Reads the JSON that follows an Arrow stream, and that is itself followed by its length. A stream without notes
    ends in four zero bytes, which are the length 0."""
    view = memoryview(stream)
    end = len(view) - _NOTES_LENGTH.size
    length = _NOTES_LENGTH.unpack_from(view, end)[0] if end >= 0 else 0
    if not length:
        return Notes([], Skipped())
    notes = json.loads(bytes(view[end - length : end]))
    skipped = notes["skipped"]
    files = [SkippedFile(entry["file"], entry["reason"]) for entry in skipped["files"]]
    rows = [SkippedRow(entry["file"], entry["line"], entry["reason"]) for entry in skipped["rows"]]
    return Notes(notes["warnings"], Skipped(skipped["file_count"], skipped["row_count"], files, rows))
