"""Writes the generated part of the manual's page of Dask's names: `python/libraries/check --page`."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Final

from inventory import classify
from inventory.table import NOT_IN_MANUAL
from starling._distributed import refused
from starling._settings import table
from starling._settings.support import Support, SupportStatus, warns

PAGE: Final = Path(__file__).parents[3] / "docs" / "reference" / "dask-names.md"
_MARKER: Final = "<!-- `python/libraries/check --page` generates the rest of this page. -->\n"
_CLUSTER: Final = re.compile(r"^\w*Cluster")
_HEADINGS: Final = {
    SupportStatus.WORKS: "in Starling",
    SupportStatus.WARNS: "gives a warning or an error",
    SupportStatus.NO_EFFECT: "why Starling can ignore it",
}


def text() -> str:
    """The page, with its present introduction."""
    return "\n".join([PAGE.read_text().partition(_MARKER)[0] + _MARKER, *_sections()])


def _sections() -> Iterator[str]:
    yield "## Methods and parameters\n"
    yield from _tables(
        {entry.name: entry.support for entry in classify.entries() if entry.support and _is_shown(entry)}
    )

    yield "## Missing names\n"
    yield "`hasattr` is false for these names, and using or importing a name raises an error with this advice."
    yield "A `*` stands for the names of a module or class that Starling does not provide.\n"
    advice = {name.removeprefix("distributed."): text for name, text in refused.REFUSED.items()}
    advice |= {f"{name.removeprefix('distributed.')}.*": text for name, text in refused.INTERNAL_MODULES.items()}
    advice |= {f"{cls}.{name}": text for cls, members in refused.MEMBERS.items() for name, text in members.items()}
    sentences = {name: warns(f"{text[0].upper()}{text[1:]}.") for name, text in advice.items()}
    yield _table("missing", "advice", sentences)

    yield "## Settings\n"
    yield "The tables omit the prefix `distributed.` from the keys that have it."
    yield "A `*` stands for all keys of a section."
    yield "Every key of `jobqueue` works, except that a custom `worker-command` raises an error.\n"
    settings = _collapse_sections({key: setting.support for key, setting in table.SETTINGS.items()})
    yield from _tables(
        {key.removeprefix("distributed."): each for key, each in (settings | table.FURTHER_SETTINGS).items()}
    )

    yield "## Command-line options\n"
    yield "`starling scheduler --help` and `starling worker --help` describe the effect of each of Dask's options.\n"


def _tables(supports: Mapping[str, Support]) -> Iterator[str]:
    for status, heading in _HEADINGS.items():
        if rows := {name: support for name, support in supports.items() if support.status is status}:
            yield _table("name", heading, rows)


def _table(left: str, right: str, supports: Mapping[str, Support]) -> str:
    """A table with one row for each text."""
    names_by_text: dict[str, list[str]] = {}
    for name, support in supports.items():
        names_by_text.setdefault(support.text, []).append(name)
    rows = (f"| {_cell(names)} | {text} |\n" for text, names in names_by_text.items())
    return f"| {left} | {right} |\n|---|---|\n{''.join(rows)}"


def _cell(names: list[str]) -> str:
    """Lists names, with the parameters of each function together, and `*Cluster` in place of many such classes."""
    names = [name.removeprefix("distributed.").removeprefix("dask_jobqueue.") for name in names]
    if len({found[0] for name in names if (found := _CLUSTER.match(name))}) > 3:
        names = [_CLUSTER.sub("*Cluster", name) for name in names]
    parameters: dict[str, dict[str, None]] = {}
    for name in names:
        function, _, parameter = name.removesuffix(")").partition("(")
        parameters.setdefault(function, {}).update({parameter: None} if parameter else {})
    return ", ".join(f"`{name}({', '.join(each)})`" if each else f"`{name}`" for name, each in parameters.items())


def _is_shown(entry: classify.Entry) -> bool:
    """False for what works as in Dask, is missing, or concerns no user."""
    if entry.support is None or entry.is_missing or entry.support in NOT_IN_MANUAL:
        return False
    return entry.support.status is not SupportStatus.WORKS or entry.row is not None


def _collapse_sections(supports: Mapping[str, Support]) -> dict[str, Support]:
    """Replaces the keys of each section by `section.*` if there are several, and all have the same support."""

    def shortest(key: str) -> str:
        parts = key.split(".")
        for section in (".".join(parts[:length]) for length in range(2, len(parts))):
            below = [support for other, support in supports.items() if other.startswith(f"{section}.")]
            if len(below) > 1 and len(set(below)) == 1:
                return f"{section}.*"
        return key

    return {shortest(key): support for key, support in supports.items()}


if __name__ == "__main__":
    PAGE.write_text(text())
