"""HTML reprs of clients, clusters and futures, for notebooks. All text goes through `_element`, which escapes it."""

from __future__ import annotations

import html
from collections.abc import Mapping
from typing import Any, Final
from urllib.parse import urlsplit

from starling._core import plain_results
from starling._core.task import Task

_WORKERS_MAX: Final = 100
_ERROR_LENGTH_MAX: Final = 300
_LEFT: Final = "text-align: left"


def closed_html(title: str, note: str = "") -> str:
    """A client or cluster that is closed."""
    return _element("strong", f"{title}: closed{note}")


def future_html(key: Any, task: Task, type_name: str | None) -> str:
    """The key, status and type, and the exception of a failed task. It neither waits nor fetches a result."""
    status = task.status
    parts = [_element("strong", "Future"), _element("code", key), _element("span", status)]
    if type_name:
        parts.append(_element("code", type_name))
    if status == "error" and (failure := task.failure):
        parts.append(_element("code", repr(plain_results.exception(failure))[:_ERROR_LENGTH_MAX]))
    return " ".join(parts)


def overview_html(title: str, info: Mapping[str, Any], link: str | None, more: Mapping[str, object]) -> str:
    """Renders the scheduler, dashboard and workers of a `scheduler_info`, plus the extra rows in `more`."""
    workers = list(info["workers"].values())
    limits = [worker["memory_limit"] for worker in workers]
    facts = {
        "Scheduler": info["address"],
        "Workers": len(workers),
        "Total threads": sum(worker["nthreads"] for worker in workers),
        "Total memory": format_size(sum(limits) if all(limits) else None),
        **more,
    }
    cells = {"Dashboard": _link(link)} if link else {}
    cells |= {name: _element("span", value) for name, value in facts.items()}
    rows = (
        f'<tr><th style="{_LEFT}">{_element("strong", f"{name}: ")}</th><td style="{_LEFT}">{cell}</td></tr>'
        for name, cell in cells.items()
    )
    return f"<div>{_element('strong', title)}<table>{''.join(rows)}</table>{_worker_table(workers)}</div>"


def _worker_table(workers: list[dict[str, Any]]) -> str:
    if not workers:
        return ""
    rows = _row("th", "Name", "Host", "Threads", "Memory")
    for worker in workers[:_WORKERS_MAX]:
        rows += _row(
            "td", worker["name"], worker["host"], worker["nthreads"], format_size(worker["memory_limit"] or None)
        )
    summary = "Workers" if len(workers) <= _WORKERS_MAX else f"The first {_WORKERS_MAX} workers"
    return f"<details>{_element('summary', summary)}<table>{rows}</table></details>"


def _link(url: str) -> str:
    """A link whose text leaves out the token."""
    text = url.partition("#")[0]
    if urlsplit(url).scheme not in ("", "http", "https"):
        return _element("span", text)
    return _element("a", text, href=url, target="_blank", rel="noopener")


def format_size(nbytes: int | None) -> str:
    return "no limit" if nbytes is None else f"{nbytes / 2**30:,.2f} GiB"


def _row(tag: str, *cells: object) -> str:
    return f"<tr>{''.join(_element(tag, cell) for cell in cells)}</tr>"


def _element(tag: str, text: object, **attributes: str) -> str:
    written = "".join(f' {name}="{html.escape(value)}"' for name, value in attributes.items())
    return f"<{tag}{written}>{html.escape(str(text))}</{tag}>"
