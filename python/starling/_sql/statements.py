"""Tells from its text whether a statement only reads, and so runs in the background, and may be started again."""

from __future__ import annotations

import re
from typing import Final

_TOKEN: Final = re.compile(
    r"""--[^\n]*|/\*.*?\*/|[eE]'(?:\\.|[^'\\])*'|'[^']*'|"[^"]*"|`[^`]*`|\$(\w*)\$.*?\$\1\$|(?P<word>\w+|;)""",
    re.DOTALL,
)
"""A comment, a quoted string or name, or else a word."""
_READING: Final = frozenset(("select", "with", "values", "from", "table", "show", "describe", "desc"))
_EXPLAIN_WORDS: Final = frozenset(("explain", "analyze", "verbose"))


def only_reads(sql: str) -> bool:
    """False in doubt."""
    words = [match["word"].lower() for match in _TOKEN.finditer(sql) if match["word"]]
    for statement in " ".join(words).split(";"):
        verbs = [word for word in statement.split() if word not in _EXPLAIN_WORDS]
        # `SELECT ... INTO` creates a table, and `INSERT INTO` may follow a `WITH`.
        if verbs and (verbs[0] not in _READING or "into" in verbs):
            return False
    return True
