"""Tells from which block or partition, and from which file, the exception of a computation comes."""

from __future__ import annotations

import contextlib
import math
from typing import Any

from starling._core import origin_notes
from starling._core.session import Session
from starling._core.task import RaisedFailure
from starling._dask_compat import task_origins
from starling._dask_compat.graphs import Lowered
from starling._graph.failed_graph import FailedGraph
from starling._protocol.error_format import CONTROL_ESCAPES
from starling._protocol.urls import without_credentials


def record_failure(session: Session, error: BaseException, expression: Any, lowered: Lowered) -> None:
    """If a task of the graph has failed with this exception: extends its note, and keeps the task for `Client.debug`.
    `expression` is what Dask has given to the scheduler."""
    failure = session.last_failure
    if not isinstance(failure, RaisedFailure) or failure.error_id != id(error) or failure.key is None:
        return
    if (key := task_origins.find_key(lowered.graph, failure.key)) is None:
        return
    session.last_failure = FailedGraph(lowered.graph, key, failure.has_killed_process)
    data = path = None
    # A graph of an unknown form must cost only these details, and never replace the user's exception.
    with contextlib.suppress(Exception):
        data = _describe_data(error, expression, lowered, key)
        path = task_origins.find_file(lowered.graph, key)
    if data or path:
        source = f", from {_without_secrets(path).translate(CONTROL_ESCAPES)}" if path else ""
        origin_notes.add_note(error, failure.key, (data or origin_notes.describe_task(failure.key)) + source)


def _describe_data(error: BaseException, expression: Any, lowered: Lowered, key: Any) -> str | None:
    if (partition := task_origins.find_partition(lowered.expression, key)) is not None:
        return f"on partition {partition}"
    block = task_origins.find_block(expression, lowered.graph[key], origin_notes.users_code(error))
    if block is None:
        return None
    if not block.chunks:
        return f"on block {block.position}"
    slices = map(_format_slice, block.position, block.chunks)
    return f"on block {block.position} = [{', '.join(slices)}]"


def _format_slice(number: int, lengths: tuple[int, ...]) -> str:
    if len(lengths) == 1:
        return ":"
    start, stop = sum(lengths[:number]), sum(lengths[: number + 1])
    return "?" if math.isnan(stop) else f"{start}:{stop}"


def _without_secrets(path: str) -> str:
    return without_credentials(path) if "://" in path else path
