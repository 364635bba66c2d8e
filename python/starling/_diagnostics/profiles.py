"""Profiles and call stacks of tasks in Dask's formats. `_worker/stack_history.py` collects them."""

from __future__ import annotations

import ast
import html
import time
from collections.abc import Iterable, Iterator
from typing import Any, Final

from starling._core.session import Session
from starling._core.thread_frames import HOLDS_GIL

_ROWS_MAX: Final = 1000
"""The number of distinct stacks that a process reports. The rarest are left out."""
_VISIBLE_FRACTION: Final = 0.002
"""A flame graph leaves out the frames with a smaller share of the samples."""


def _rows(session: Session, workers: list[dict[str, Any]], **query: Any) -> Iterator[tuple[str, list[Any]]]:
    """The address of each worker, and the answers of its processes."""
    answers = session.rpc("inspect", workers=[worker["id"] for worker in workers], query=query)
    for worker, processes in zip(workers, answers, strict=True):
        rows: list[Any] = []
        for answer in processes:
            rows += _unsampled_rows(session, answer, query) if isinstance(answer, dict) else answer
        yield worker["address"], rows


def _unsampled_rows(session: Session, running: dict[str, Any], query: dict[str, Any]) -> list[Any]:
    """The profile of a process that holds the GIL, from what its node knows: the id and the age of its task."""
    now = time.time()
    start = max(now - running["seconds"], query["start"] or 0)
    stop = now if query["stop"] is None else min(now, query["stop"])
    if (count := round(100 * (stop - start))) <= 0:
        return []
    function = f"task {running['task']}"
    for tasks in session.rpc("processing", tasks=[]).values():
        for label, _, task in (text.rpartition("-") for text in tasks):
            if task == running["task"]:
                function = label
    return [[function, count, [[function, "", 0, 0, ""], [HOLDS_GIL, "", 0, 0, ""]]]]


def call_stacks(session: Session, workers: list[dict[str, Any]], keys: set[Any] | None) -> dict[str, dict[Any, Any]]:
    """The formatted frames of the running tasks with these keys, or of all, by worker and key."""
    found: dict[str, dict[Any, Any]] = {}
    for address, rows in _rows(session, workers, subject="call_stack"):
        for key, step, stack in rows:
            if keys is None or _parse_key(key) in keys or _parse_key(step) in keys:
                frames = [f'  File "{file}", line {line}, in {name}\n\t{text}' for name, file, _, line, text in stack]
                found.setdefault(address, {})[_parse_key(step)] = frames
    return found


def _parse_key(text: str) -> Any:
    try:
        return ast.literal_eval(text)
    except (SyntaxError, ValueError):
        return text


def profiles(
    session: Session, workers: list[dict[str, Any]], key: str | None, start: float | None, stop: float | None
) -> dict[str, list[Any]]:
    """The counted stacks of each worker, of all tasks or of those whose keys have this prefix."""
    rows = _rows(session, workers, subject="profile", start=start, stop=stop, rows_max=_ROWS_MAX, lists_unsampled=True)
    return {address: [row for row in found if key is None or _has_prefix(row[0], key)] for address, found in rows}


def _has_prefix(name: str, prefix: str) -> bool:
    return name == prefix or name.startswith(f"{prefix}-")


def create() -> dict[str, Any]:
    """A profile without samples."""
    return _node("root", "", "", 0, "")


def merge(*trees: dict[str, Any]) -> dict[str, Any]:
    """The sum of profiles, such as those of several workers."""
    if not trees:
        return create()
    if len(identifiers := {tree["identifier"] for tree in trees}) > 1:
        raise ValueError(f"these profiles begin at different functions: {sorted(identifiers)}")
    names = dict.fromkeys(name for tree in trees for name in tree["children"])
    children = {name: merge(*(it["children"][name] for it in trees if name in it["children"])) for name in names}
    return {**trees[0], "count": sum(tree["count"] for tree in trees), "children": children}


def tree_of(rows: Iterable[Any]) -> dict[str, Any]:
    """Merges counted stacks into a tree of functions."""
    root = create()
    for _, count, stack in rows:
        node = root
        node["count"] += count
        for name, file, first_line, line, text in stack:
            identifier = f"{name};{file};{first_line}"
            node = node["children"].setdefault(identifier, _node(identifier, file, name, line, text))
            node["count"] += count
    return root


def _node(identifier: str, file: str, name: str, line: int, text: str) -> dict[str, Any]:
    description = {"filename": file, "name": name, "line_number": line, "line": text}
    return {"count": 0, "children": {}, "identifier": identifier, "description": description}


class FlameGraph:
    """A profile as HTML without scripts. It shows itself in a notebook."""

    def __init__(self, tree: dict[str, Any], shows_source: bool = True) -> None:
        self._tree, self._shows_source = tree, shows_source

    def _repr_html_(self) -> str:
        return f'<div style="font: 12px sans-serif">{self._render(self._tree, self._tree["count"])}</div>'

    def page(self) -> str:
        """A whole document."""
        return f'<!doctype html><meta charset="utf-8"><title>Profile</title>{self._repr_html_()}'

    def _render(self, node: dict[str, Any], parent_count: int) -> str:
        count, frame = node["count"], node["description"]
        label = f"{frame['name'] or 'all tasks'}: {count / 100:.2f} s, {count / max(1, self._tree['count']):.0%}"
        location = f"{frame['filename']}:{frame['line_number']}" if frame["line_number"] else ""
        title = html.escape(f"{label}\n{location}\n{frame['line'] if self._shows_source else ''}".strip())
        children = [it for it in node["children"].values() if it["count"] >= self._tree["count"] * _VISIBLE_FRACTION]
        style = "background: #f6b26b; color: #000; border: 1px solid #fff; overflow: hidden; white-space: nowrap"
        return (
            f'<div style="width: {100 * count / parent_count if parent_count else 100:.3f}%">'
            f'<div style="{style}" title="{title}">{html.escape(label)}</div>'
            f'<div style="display: flex">{"".join(self._render(child, count) for child in children)}</div></div>'
        )
