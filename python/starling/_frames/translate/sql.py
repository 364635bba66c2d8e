"""Builds SQL statements from common table expressions (CTEs), and prunes unused CTEs and columns.

SQL snippets are strings. Users' identifiers and string literals stay hex-encoded until the final text is built, so a
search for a generated name never matches user input.
"""

from __future__ import annotations

import functools
import itertools
import re
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from starling._frames.decline import Decline, require

_NAME: Final = re.compile(r"\b(?:step|col|table|gaps)\d+\b")
_ALIAS: Final = re.compile(r" AS col\d+")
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
    """True if it is expensive enough to materialize if it is read more than once."""
    is_nondeterministic: bool = False
    """True if two evaluations may differ, as float sums do. It is then materialized too."""
    is_reduction: bool = False
    """True if it aggregates without `GROUP BY`. It must have one row even if none of its columns is used."""

    def text(self, used: set[str], rewrite: Callable[[str], str] = str) -> str:
        used_positions = [i for i, name in enumerate(self.columns) if name in used]
        constant = "count(*) AS one" if self.is_reduction else "1 AS one"
        return " UNION ALL ".join(
            rewrite(
                f"SELECT {', '.join(f'{values[i]} AS {self.columns[i]}' for i in used_positions) or constant} {tail}"
            )
            for values, tail in self.selects
        )


class Shortcut(NamedTuple):
    """A faster way to some of a CTE's columns, which may fail where the CTE would not."""

    cte: Cte
    missing_columns: set[str]
    table: str
    on_failure: Callable[[], None]


@dataclass(eq=False)
class Extension:
    """The rows of a CTE that pass some filters, stored with more columns that come from outside of SQL.

    The new columns count as columns of that CTE. A `SELECT` that uses one reads the extension instead.
    """

    name: str
    relation: str
    filters: tuple[str, ...]
    columns: dict[str, dict[str, str]] = field(default_factory=dict)
    """For each new column, the expressions that it is computed from, by name."""
    formulas: dict[str, str] = field(default_factory=dict)
    """SQL for the new columns, if running the query has found some. The extension is then a plain CTE."""

    @property
    def from_clause(self) -> str:
        return f"FROM {self.relation}" + (f" WHERE {' AND '.join(self.filters)}" if self.filters else "")


@dataclass
class Statement:
    """A query with the CTEs that it needs."""

    select: str
    stored_as: str | None = None
    """For a materialized CTE: the table name under which later statements read it."""
    ctes: list[str] = field(default_factory=list)
    names: Counter[str] = field(default_factory=Counter)
    """The generated names in it, each with the number of times that the engine would evaluate it."""
    added: Sequence[str] = ()
    """For an :class:`Extension`: the stored table's columns beside `passed`. The query gives their inputs."""
    passed: Sequence[str] = ()
    is_costly: bool = False

    def __post_init__(self) -> None:
        self.names.update(_NAME.findall(self.select))

    def prepend(self, cte: Cte, rewrite: Callable[[str], str]) -> None:
        text, copies = cte.text(set(self.names), rewrite), self.names[cte.name]
        self.ctes.append(f"{cte.name} AS ({text})")
        self.is_costly |= cte.is_costly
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
        self._ctes: list[Cte | Extension] = []
        self._extension_of: dict[str, Extension] = {}
        self._numbers = itertools.count()
        self.shortcuts: dict[str, Shortcut] = {}
        """By the name of the CTE. One is used if it has all columns that the statements need."""
        self.uses_shortcuts = True

    def new_name(self, kind: str) -> str:
        return f"{kind}{next(self._numbers)}"

    def add(
        self,
        selects: list[tuple[list[str], str]],
        is_costly: bool,
        is_nondeterministic: bool,
        is_reduction: bool = False,
    ) -> Cte:
        columns = [self.new_name("col") for _ in selects[0][0]]
        self._ctes.append(
            cte := Cte(self.new_name("step"), columns, selects, is_costly, is_nondeterministic, is_reduction)
        )
        return cte

    def add_extension(self, relation: str, filters: tuple[str, ...]) -> Extension:
        self._ctes.append(extension := Extension(self.new_name("step"), relation, filters))
        return extension

    def add_column(self, extension: Extension, name: str, inputs: dict[str, str]) -> None:
        extension.columns[name], self._extension_of[name] = inputs, extension

    def can_read(self, extension: Extension, names: Iterable[str]) -> bool:
        """True if everything with these names is defined before the extension."""
        steps = (self._extension_of[name].name if name in self._extension_of else name for name in names)
        return all(_number_of(name) < _number_of(extension.name) for name in steps if name.startswith("step"))

    def add_shortcut(
        self, name: str | None, values: Mapping[str, str], table: str, on_failure: Callable[[], None]
    ) -> None:
        """`values` has an expression over the table for some columns of the named CTE."""
        cte = next(item for item in reversed(self._ctes) if item.name == name and isinstance(item, Cte))
        faster = Cte(cte.name, list(values), [(list(values.values()), f"FROM {table}")], is_costly=True)
        self.shortcuts[cte.name] = Shortcut(faster, set(cte.columns) - set(values), table, on_failure)

    def _fastest(self, cte: Cte, readers: Iterable[Statement]) -> Cte:
        if not (self.uses_shortcuts and (shortcut := self.shortcuts.get(cte.name))):
            return cte
        return shortcut.cte if names_in(readers).isdisjoint(shortcut.missing_columns) else cte

    def statements(
        self, selects: Sequence[str], materialized: Collection[str] = ()
    ) -> tuple[list[Statement], list[Statement]]:
        """Returns the statements that materialize shared CTEs and those named, in execution order, and one statement
        per `SELECT`."""
        shared: list[Statement] = []
        reads: dict[Extension, set[str]] = {}
        redirect = functools.partial(self._redirect, reads) if self._extension_of else str
        queries = [Statement(redirect(select)) for select in selects]
        for item in reversed(self._ctes):
            if isinstance(item, Extension) and item not in reads:
                continue
            cte = self._extend(item, reads[item], redirect) if isinstance(item, Extension) else item
            if isinstance(cte, Statement):
                shared.append(cte)
                continue
            readers = [it for it in (*queries, *shared) if cte.name in it.names]
            cte = self._fastest(cte, readers)
            copies = sum(it.names[cte.name] for it in readers)
            # The engine evaluates a CTE for each reference. A write of a join can store only the inputs of that join.
            is_stored = cte.is_nondeterministic or (cte.is_costly and (len(readers) > 1 or not materialized))
            if (is_stored and copies > 1) or cte.name in materialized:
                shared.append(Statement(cte.text(names_in(readers), redirect), cte.name))
            else:
                for reader in readers:
                    reader.prepend(cte, redirect)
        return shared[::-1], queries

    def width(self, names: set[str]) -> int:
        """The greatest number of these columns in one CTE."""
        return max((len(names.intersection(cte.columns)) for cte in self._ctes if cte.name in names), default=0)

    def _redirect(self, reads: dict[Extension, set[str]], select: str) -> str:
        """Lets a `SELECT` read the last extension whose columns it uses, and records the names that it needs."""
        used = _NAME.findall(_ALIAS.sub("", select))
        extensions = {self._extension_of[name] for name in used if name in self._extension_of}
        if not extensions:
            return select
        last = max(extensions, key=lambda item: _number_of(item.name))
        replacement = f"FROM {last.name}" + " WHERE TRUE" * bool(last.filters)
        select, count = re.subn(rf"{re.escape(last.from_clause)}(?!\w)", replacement, select)
        require(count == 1, "steps in Python on different rows")
        reads.setdefault(last, set()).update(_NAME.findall(_ALIAS.sub("", select)))
        return select

    def _extend(self, extension: Extension, names: set[str], redirect: Callable[[str], str]) -> Statement | Cte:
        (columns,) = (cte.columns for cte in self._ctes if cte.name == extension.relation)
        others = (
            name
            for name, owner in self._extension_of.items()
            if owner is not extension and owner.relation == extension.relation
        )
        passed = [name for name in (*columns, *others) if name in names]
        added = [name for name in extension.columns if name in names]
        if extension.formulas:
            values = [*passed, *(extension.formulas[name] for name in added)]
            return Cte(extension.name, [*passed, *added], [(values, extension.from_clause)])
        inputs = {f"{text} AS {alias}": None for name in added for alias, text in extension.columns[name].items()}
        select = f"SELECT {', '.join([*passed, *inputs])} {extension.from_clause}"
        return Statement(redirect(select), extension.name, added=added, passed=passed)

    def required_names(self, select: str) -> set[str]:
        """The generated names that this `SELECT` needs, directly or not."""
        return names_in(itertools.chain(*self.statements([select])))


def generated_names(texts: Iterable[str]) -> set[str]:
    return {name for text in texts for name in _NAME.findall(text)}


def _number_of(step: str) -> int:
    return int(step.removeprefix("step"))


def names_in(statements: Iterable[Statement]) -> set[str]:
    return {name for statement in statements for name in statement.names}
