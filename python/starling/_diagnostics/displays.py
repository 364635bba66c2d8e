"""Clients, clusters and futures as HTML, for notebooks. All text goes through `_element`, which escapes it."""

from __future__ import annotations

import html
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import urlsplit

from starling._client import event_loop, plain_results

if TYPE_CHECKING:
    from starling.client import Client
    from starling.cluster import Cluster
    from starling.future import Future

_WORKERS_MAX: Final = 100
_ERROR_LENGTH_MAX: Final = 300
_LEFT: Final = "text-align: left"


def client_html(client: Client) -> str:
    """The client's scheduler, dashboard and workers."""
    if client._session.is_over:
        return _element("strong", "Client: closed")
    with event_loop.blocking():
        return _overview("Client", client.scheduler_info(), client.dashboard_link, {})


def cluster_html(cluster: Cluster) -> str:
    """The same for a cluster, with the jobs that it waits for."""
    title = f"{type(cluster).__name__} {cluster.name}"
    if cluster.status == "closed":
        return _element("strong", f"{title}: closed")
    pending = sum(not job.addresses for job in cluster.workers.values())
    more = {"Pending jobs": pending, "Last error": cluster._scaler.start_error}
    return _overview(title, cluster.scheduler_info, cluster.dashboard_link, {k: v for k, v in more.items() if v})


def future_html(future: Future) -> str:
    """The key and status, and the exception of a failed task. It neither waits nor fetches a result."""
    status = future.status
    parts = [_element("strong", "Future"), _element("code", future.key), _element("span", status)]
    if status == "error" and (failure := future._task.failure):
        parts.append(_element("code", repr(plain_results.exception(failure))[:_ERROR_LENGTH_MAX]))
    return " ".join(parts)


def _overview(title: str, info: Mapping[str, Any], link: str | None, more: Mapping[str, object]) -> str:
    workers = list(info["workers"].values())
    limits = [worker["memory_limit"] for worker in workers]
    facts = {
        "Scheduler": info["address"],
        "Workers": len(workers),
        "Threads": sum(worker["nthreads"] for worker in workers),
        "Memory": _size(sum(limits) if all(limits) else None),
        **more,
    }
    cells = {"Dashboard": _link(link)} if link else {}
    cells |= {name: _element("span", value) for name, value in facts.items()}
    rows = (
        f'<tr>{_element("th", name, style=_LEFT)}<td style="{_LEFT}">{cell}</td></tr>' for name, cell in cells.items()
    )
    return f"<div>{_element('strong', title)}<table>{''.join(rows)}</table>{_worker_table(workers)}</div>"


def _worker_table(workers: list[dict[str, Any]]) -> str:
    if not workers:
        return ""
    rows = _row("th", "Name", "Host", "Threads", "Memory")
    for worker in workers[:_WORKERS_MAX]:
        rows += _row("td", worker["name"], worker["host"], worker["nthreads"], _size(worker["memory_limit"] or None))
    summary = "Workers" if len(workers) <= _WORKERS_MAX else f"The first {_WORKERS_MAX} workers"
    return f"<details>{_element('summary', summary)}<table>{rows}</table></details>"


def _link(url: str) -> str:
    """A link whose text leaves out the token."""
    text = url.partition("#")[0]
    if urlsplit(url).scheme not in ("", "http", "https"):
        return _element("span", text)
    return _element("a", text, href=url, target="_blank", rel="noopener")


def _size(nbytes: int | None) -> str:
    return "no limit" if nbytes is None else f"{nbytes / 2**30:,.2f} GiB"


def _row(tag: str, *cells: object) -> str:
    return f"<tr>{''.join(_element(tag, cell) for cell in cells)}</tr>"


def _element(tag: str, text: object, **attributes: str) -> str:
    written = "".join(f' {name}="{html.escape(value)}"' for name, value in attributes.items())
    return f"<{tag}{written}>{html.escape(str(text))}</{tag}>"
