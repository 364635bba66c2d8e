"""Builds SQL from steps (CTEs), and prunes the steps and columns that a result does not need.

SQL snippets are strings. Users' identifiers and string literals stay hex-encoded until the final text is built, so a
search for a generated name never matches user input.
"""

from __future__ import annotations

import itertools
import re
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import Final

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
class SqlStep:
    """A CTE: a `SELECT`, or the union of several."""

    name: str
    columns: list[str]
    selects: list[tuple[list[str], str]]
    """The expression of each column, and all that follows the list of columns."""
    is_costly: bool = False
    """True if several queries should share one run."""
    is_unstable: bool = False
    """True if two runs may differ, as sums of floats do. All its readers must share one."""

    def text(self, used: set[str]) -> str:
        kept = [at for at, name in enumerate(self.columns) if name in used]
        return " UNION ALL ".join(
            f"SELECT {', '.join(f'{values[at]} AS {self.columns[at]}' for at in kept) or '1 AS one'} {tail}"
            for values, tail in self.selects
        )


@dataclass
class Statement:
    """A query with the steps that it needs."""

    select: str
    stored_as: str | None = None
    """The name by which later statements read the rows."""
    steps: list[str] = field(default_factory=list)
    names: Counter[str] = field(default_factory=Counter)
    """The generated names in it, each with the number of times that the engine would evaluate it."""

    def __post_init__(self) -> None:
        self.names.update(_NAME.findall(self.select))

    def prepend(self, step: SqlStep) -> None:
        text, copies = step.text(set(self.names)), self.names[step.name]
        self.steps.append(f"{step.name} AS ({text})")
        for name in _NAME.findall(text):
            self.names[name] += copies

    def with_suffix(self, suffix: str) -> Statement:
        """A copy with other generated names, so that one query can have both."""
        select, *steps = (_NAME.sub(rf"\g<0>{suffix}", text) for text in (self.select, *self.steps))
        return Statement(select, steps=steps)

    @property
    def sql(self) -> str:
        steps = ",\n".join(reversed(self.steps))
        text = f"WITH {steps}\n{self.select}" if steps else self.select
        return _ENCODED.sub(lambda found: bytes.fromhex(found[1]).decode(), text)


class SqlSteps:
    """All steps of a translation. Each reads only earlier ones."""

    def __init__(self) -> None:
        self._steps: list[SqlStep] = []
        self._numbers = itertools.count()

    def new_name(self, kind: str) -> str:
        return f"{kind}{next(self._numbers)}"

    def add(self, selects: list[tuple[list[str], str]], is_costly: bool, is_unstable: bool) -> SqlStep:
        columns = [self.new_name("col") for _ in selects[0][0]]
        self._steps.append(SqlStep(self.new_name("step"), columns, selects, is_costly, is_unstable))
        return self._steps[-1]

    def statements(self, selects: Sequence[str]) -> tuple[list[Statement], list[Statement]]:
        """The statements of shared steps in the order in which they must run, and one for each `SELECT`."""
        shared: list[Statement] = []
        wanted = [Statement(select) for select in selects]
        for step in reversed(self._steps):
            readers = [each for each in (*wanted, *shared) if step.name in each.names]
            copies = sum(each.names[step.name] for each in readers)
            if (step.is_costly and len(readers) > 1) or (step.is_unstable and copies > 1):
                shared.append(Statement(step.text(names_in(readers)), step.name))
            else:
                for reader in readers:
                    reader.prepend(step)
        return shared[::-1], wanted

    def required_names(self, select: str) -> set[str]:
        """The generated names that this `SELECT` needs, directly or not."""
        return names_in(itertools.chain(*self.statements([select])))


def names_in(statements: Iterable[Statement]) -> set[str]:
    return {name for statement in statements for name in statement.names}
