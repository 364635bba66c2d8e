"""Classifies the failures of tasks. The released `TaskFailure` has only a text, and no other module matches on that."""

from __future__ import annotations

import enum
import re
from typing import NamedTuple


class FailureKind(enum.Enum):
    """The value is the pattern of the message. The first match counts."""

    SOURCE_CHANGED = "the program has already received a result of the earlier output"
    SAVED_RESULT_LOST = "^a saved result can no longer be read"
    META_MISMATCH = "MetaMismatch"
    PARQUET_REFUSED = "Parquet error"
    COPIES_DIFFER = "is not the same file on all nodes"
    CSV_BLOCK_UNREADABLE = r"cannot read block (?P<block>\d+) of (?P<source>\S+):"
    OTHER = ""


class ClassifiedFailure(NamedTuple):
    kind: FailureKind
    source: str | None = None
    """The name of the `read_csv` expression whose task has failed."""
    block: int | None = None
    """The number of that task's block."""


def classify(error: BaseException) -> ClassifiedFailure:
    """Also recognizes an exception of a task whose type and message are part of a query's error."""
    kind, match = next((kind, match) for kind in FailureKind if (match := re.search(kind.value, str(error))))
    fields = match.groupdict()
    return ClassifiedFailure(kind, fields.get("source"), int(fields["block"]) if fields.get("block") else None)
