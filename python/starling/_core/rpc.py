"""Makes an RPC to the cluster either blocking or awaitable, depending on the client.

So a method needs only one implementation for both kinds of client. In both cases, a response that arrives after an
interruption goes to a callback, which can undo the request's effect, such as acquiring a lock.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar, cast

from starling._core.callbacks import wait_for_callback
from starling._core.client_base import ClientBase
from starling._core.rpc_request import RpcRequest
from starling._dask_compat.private_members import running_asyncio_loop

_T = TypeVar("_T")


def is_awaited(client: ClientBase) -> bool:
    """True for an asynchronous client on an event loop's thread. On other threads, calls block."""
    return bool(client.asynchronous) and running_asyncio_loop() is not None


def ask(
    client: ClientBase,
    request: RpcRequest,
    on_response: Callable[[Any], _T],
    on_late_response: Callable[[Any], None] = lambda _: None,
    wait: Callable[[RpcRequest], Any] = RpcRequest.send_and_wait,
) -> _T:
    """Sends a request, and returns `on_response(response)`, or an awaitable of it if :func:`is_awaited`.

    If Ctrl-C or a cancellation interrupts the wait, the response is passed to `on_late_response`. Blocking callers wait
    through `wait`. Pickles of earlier releases may refer to this function, so it keeps its name.
    """
    if is_awaited(client):
        return cast(_T, _send_async(request, on_response, on_late_response))
    try:
        response = wait(request)
    except BaseException:
        request.cancel(on_late_response)
        raise
    return on_response(response)


async def _send_async(
    request: RpcRequest, on_response: Callable[[Any], _T], on_late_response: Callable[[Any], None]
) -> _T:
    def register(callback: Callable[[], None]) -> None:
        request.on_arrival = callback
        request.send()

    try:
        await wait_for_callback(register)
    except BaseException:
        request.cancel(on_late_response)
        raise
    return on_response(request.result())
