"""Encodes the values of queues and variables as strings, which the cluster stores without running Python.

A string consists of the pickle's buffers in Base64, separated by spaces. If the value contains futures, it starts with
their count and, before that, the name of the *share* that keeps them alive:
`crates/pyhost/src/session/shared_futures.rs`.
"""

from __future__ import annotations

import base64
import contextlib
import uuid
from typing import Any

from starling import datasets, errors
from starling._core.client_base import ClientBase
from starling._core.session import RpcRequest, Session


class Replaced(errors.StarlingError):
    """The value was removed from its queue or variable, so its futures may have been released."""


def dump(value: object, session: Session) -> str:
    """Encodes a value. The cluster keeps its futures until :func:`unlink`."""
    pieces, tasks = datasets.dump_with_futures(value, session, first=0)
    text = " ".join(base64.b64encode(piece).decode() for piece in pieces)
    if not tasks:
        return text
    name = datasets.SHARE_PREFIX + uuid.uuid4().hex
    try:
        _rpc(session, "create", name=name, tasks=[task.number for task in tasks])
    except BaseException:
        unlink(name, session)
        raise
    return f"{name} {len(tasks)} {text}"


def load(text: str, client: ClientBase) -> Any:
    """Decodes a value, with futures of this client."""
    session, words, tasks = client._session, text.split(" "), []
    if has_futures(text):
        name, count, *words = words
        tasks = [session.new_task(name) for _ in range(int(count))]
        if not _rpc(session, "open", name=name, tasks=[task.number for task in tasks]):
            raise Replaced("the futures of this value were released: share them again")
    return datasets.load_with_futures([base64.b64decode(word) for word in words], tasks, client)


def unlink(text: str, session: Session) -> None:
    """Notifies the cluster that no queue or variable holds this value any more."""
    if has_futures(text):
        _rpc(session, "unlink", name=text.partition(" ")[0])


def unlink_later(text: str, session: Session) -> None:
    """Like :func:`unlink`, without waiting."""
    if has_futures(text):
        with contextlib.suppress(errors.ClusterLost):
            RpcRequest(session, "share", {"request": {"unlink": {"name": text.partition(" ")[0]}}}).send()


def has_futures(text: str) -> bool:
    """True if the cluster keeps results for this value."""
    return text.startswith(datasets.SHARE_PREFIX)


def _rpc(session: Session, operation: str, **details: Any) -> Any:
    return RpcRequest(session, "share", {"request": {operation: details}}).send_and_wait(flags=None)
