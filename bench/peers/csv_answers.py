"""Shared by the CSV drivers: the file's schema, and conversion of results to the format of the expected answers.

Every system is given the schema, as Starling is by its row types, so none has to infer it.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

NUMBERS = {
    "Id", "PostTypeId", "AcceptedAnswerId", "ParentId", "Score", "ViewCount", "OwnerUserId", "AnswerCount",
    "CommentCount", "FavoriteCount",
}  # fmt: skip
COLUMNS = [
    "Id", "PostTypeId", "AcceptedAnswerId", "ParentId", "CreationDate", "Score", "ViewCount", "Body", "OwnerUserId",
    "Title", "Tags", "AnswerCount", "CommentCount", "FavoriteCount",
]  # fmt: skip


def count(records: int) -> dict[str, Any]:
    return {"records": int(records)}


def by_type(rows: Iterable[tuple[Any, ...]]) -> dict[str, Any]:
    """The answer from rows of (post type, count, sum of scores)."""
    rows = [(str(int(kind)), int(number), int(score)) for kind, number, score in rows]
    return {
        "by_post_type": {kind: number for kind, number, _ in rows},
        "score_sum_by_post_type": {kind: score for kind, _, score in rows},
    }


def top_tags(rows: Iterable[tuple[Any, ...]]) -> dict[str, Any]:
    """The answer from rows of (tag, count) in any order."""
    rows = sorted(((str(tag), int(number)) for tag, number in rows), key=lambda row: (-row[1], row[0]))
    return {"top_tags": [list(row) for row in rows[:20]]}


def months(rows: Iterable[tuple[Any, ...]]) -> dict[str, Any]:
    """The answer from rows of (month, count)."""
    return {"questions_per_month": {str(month): int(number) for month, number in rows}}
