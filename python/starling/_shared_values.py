"""Encodes the values of queues and variables as strings, which the cluster stores without running Python.

A string consists of the pickle's buffers in Base64, separated by spaces. If the value contains futures, it starts with
their count and, before that, the name of the *share* that keeps them alive.
"""

from __future__ import annotations

import base64
import contextlib
from typing import Any

from starling import datasets, errors
from starling._core import shares
from starling._core.client_base import ClientBase
from starling._core.rpc_request import RpcRequest
from starling._core.session import Session
from starling._core.task import CANCELLED
from starling._protocol.call_format import StandIn


class Replaced(errors.StarlingError):
    """The value was removed from its queue or variable, so its futures may have been released."""


class _CancelledFutureError(errors.FutureCancelledError, TimeoutError):
    """A Dask program has shared a cancelled future. Dask waits for that future until its timeout."""


def dump(value: object, session: Session) -> str:
    """Encodes a value. The cluster keeps its futures until :func:`unlink`."""
    pieces, tasks = datasets.dump_with_futures(value, session, first=0)
    text = " ".join(base64.b64encode(piece).decode() for piece in pieces)
    if not tasks:
        return text
    if StandIn.is_used and (cancelled := next((task for task in tasks if task.status == CANCELLED), None)):
        raise _CancelledFutureError(f"{cancelled.key} was cancelled, so it cannot be shared: submit it again")
    return f"{shares.create(session, tasks)} {len(tasks)} {text}"


def load(text: str, client: ClientBase) -> Any:
    """Decodes a value, with futures of this client."""
    session, words, tasks = client._session, text.split(" "), []
    if has_futures(text):
        name, count, *words = words
        if (opened := shares.open_tasks(session, name, int(count))) is None:
            raise Replaced("the futures of this value were released: share them again")
        tasks = opened
    return datasets.load_with_futures([base64.b64decode(word) for word in words], tasks, client)


def unlink(text: str, session: Session) -> None:
    """Notifies the cluster that no queue or variable holds this value any more."""
    if has_futures(text):
        shares.unlink(session, text.partition(" ")[0])


def unlink_later(text: str, session: Session) -> None:
    """Like :func:`unlink`, without waiting."""
    if has_futures(text):
        with contextlib.suppress(errors.ClusterLost):
            RpcRequest(session, "share", {"request": {"unlink": {"name": text.partition(" ")[0]}}}).send()


def has_futures(text: str) -> bool:
    """True if the cluster keeps results for this value."""
    return text.startswith(shares.PREFIX)
