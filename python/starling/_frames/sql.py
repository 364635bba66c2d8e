"""Builds SQL statements from common table expressions (CTEs), and prunes unused CTEs and columns.

SQL snippets are strings. Users' identifiers and string literals stay hex-encoded until the final text is built, so a
search for a generated name never matches user input.
"""

from __future__ import annotations

import itertools
import re
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from starling._frames.decline import Decline, require

_NAME: Final = re.compile(r"\b(?:step|col|table|gaps)\d+\b")
_ENCODED: Final = re.compile(r"\{([0-9a-f]*)\}")


def string(value: str) -> str:
    return _quote(value, "'")


def identifier(name: str) -> str:
    return _quote(name, '"')


def _quote(text: str, mark: str) -> str:
    require("\0" not in text, "a string with a NUL")
    try:
        return "{" + (mark + text.replace(mark, mark * 2) + mark).encode().hex() + "}"
    except UnicodeEncodeError:
        raise Decline("a string that is not Unicode") from None


@dataclass
class Cte:
    """A CTE: a `SELECT`, or the union of several."""

    name: str
    columns: list[str]
    selects: list[tuple[list[str], str]]
    """For each `SELECT`: its column expressions, and the remaining text from `FROM` on."""
    is_costly: bool = False
    """True if it is expensive enough to materialize when several queries read it."""
    is_nondeterministic: bool = False
    """True if two evaluations may differ, as float sums do. It is materialized if it is read more than once."""

    def text(self, used: set[str]) -> str:
        used_positions = [i for i, name in enumerate(self.columns) if name in used]
        return " UNION ALL ".join(
            f"SELECT {', '.join(f'{values[i]} AS {self.columns[i]}' for i in used_positions) or '1 AS one'} {tail}"
            for values, tail in self.selects
        )


class Shortcut(NamedTuple):
    """A faster way to some of a CTE's columns, which may fail where the CTE would not."""

    cte: Cte
    missing_columns: set[str]
    columns_max: int
    """For more columns it is not faster."""
    table: str
    on_failure: Callable[[], None]


@dataclass
class Statement:
    """A query with the CTEs that it needs."""

    select: str
    stored_as: str | None = None
    """For a materialized CTE: the table name under which later statements read it."""
    ctes: list[str] = field(default_factory=list)
    names: Counter[str] = field(default_factory=Counter)
    """The generated names in it, each with the number of times that the engine would evaluate it."""

    def __post_init__(self) -> None:
        self.names.update(_NAME.findall(self.select))

    def prepend(self, cte: Cte) -> None:
        text, copies = cte.text(set(self.names)), self.names[cte.name]
        self.ctes.append(f"{cte.name} AS ({text})")
        for name in _NAME.findall(text):
            self.names[name] += copies

    def with_suffix(self, suffix: str) -> Statement:
        """A copy with a suffix on all generated names, so that several copies can be combined in one query."""
        select, *ctes = (_NAME.sub(rf"\g<0>{suffix}", text) for text in (self.select, *self.ctes))
        return Statement(select, ctes=ctes)

    @property
    def sql(self) -> str:
        ctes = ",\n".join(reversed(self.ctes))
        text = f"WITH {ctes}\n{self.select}" if ctes else self.select
        return _ENCODED.sub(lambda match: bytes.fromhex(match[1]).decode(), text)


class CteBuilder:
    """All CTEs of a translation, in dependency order."""

    def __init__(self) -> None:
        self._ctes: list[Cte] = []
        self._numbers = itertools.count()
        self.shortcuts: dict[str, Shortcut] = {}
        """By the name of the CTE. One is used if it has all columns that the statements need."""
        self.uses_shortcuts = True
        self.prefers_shortcuts = False
        """True to ignore their `columns_max`."""

    def new_name(self, kind: str) -> str:
        return f"{kind}{next(self._numbers)}"

    def add(self, selects: list[tuple[list[str], str]], is_costly: bool, is_nondeterministic: bool) -> Cte:
        columns = [self.new_name("col") for _ in selects[0][0]]
        self._ctes.append(Cte(self.new_name("step"), columns, selects, is_costly, is_nondeterministic))
        return self._ctes[-1]

    def add_shortcut(
        self, name: str | None, values: Mapping[str, str], table: str, columns_max: int, on_failure: Callable[[], None]
    ) -> None:
        """`values` has an expression over the table for some columns of the named CTE."""
        cte = next(item for item in reversed(self._ctes) if item.name == name)
        faster = Cte(cte.name, list(values), [(list(values.values()), f"FROM {table}")], is_costly=True)
        self.shortcuts[cte.name] = Shortcut(faster, set(cte.columns) - set(values), columns_max, table, on_failure)

    def _fastest(self, cte: Cte, readers: Iterable[Statement]) -> Cte:
        if not (self.uses_shortcuts and (shortcut := self.shortcuts.get(cte.name))):
            return cte
        used = names_in(readers).intersection(cte.columns)
        is_faster = self.prefers_shortcuts or len(used) <= shortcut.columns_max
        return shortcut.cte if is_faster and used.isdisjoint(shortcut.missing_columns) else cte

    def statements(
        self, selects: Sequence[str], materialized: Collection[str] = ()
    ) -> tuple[list[Statement], list[Statement]]:
        """Returns the statements that materialize shared CTEs and those named, in execution order, and one statement
        per `SELECT`."""
        shared: list[Statement] = []
        queries = [Statement(select) for select in selects]
        for cte in reversed(self._ctes):
            readers = [item for item in (*queries, *shared) if cte.name in item.names]
            cte = self._fastest(cte, readers)
            copies = sum(item.names[cte.name] for item in readers)
            is_shared = (cte.is_costly and len(readers) > 1) or (cte.is_nondeterministic and copies > 1)
            if is_shared or cte.name in materialized:
                shared.append(Statement(cte.text(names_in(readers)), cte.name))
            else:
                for reader in readers:
                    reader.prepend(cte)
        return shared[::-1], queries

    def width(self, names: set[str]) -> int:
        """The greatest number of these columns in one CTE."""
        return max((len(names.intersection(cte.columns)) for cte in self._ctes if cte.name in names), default=0)

    def required_names(self, select: str) -> set[str]:
        """The generated names that this `SELECT` needs, directly or not."""
        return names_in(itertools.chain(*self.statements([select])))


def names_in(statements: Iterable[Statement]) -> set[str]:
    return {name for statement in statements for name in statement.names}
