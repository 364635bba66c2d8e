"""Long-running requests to the cluster, which block or are awaited depending on the client."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar, cast

from starling._core.callbacks import called_back
from starling._core.client_base import ClientBase
from starling._core.session import Question

_T = TypeVar("_T")


def is_awaited(client: ClientBase) -> bool:
    """True for an asynchronous client on an event loop's thread. On other threads, calls block."""
    if not client.asynchronous:
        return False
    import asyncio

    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True


def ask(
    client: ClientBase,
    question: Question,
    then: Callable[[Any], _T],
    on_late_answer: Callable[[Any], None] = lambda _: None,
    wait: Callable[[Question], Any] = Question.answer,
) -> _T:
    """Sends a request, and returns `then(answer)`, or an awaitable of it if :func:`is_awaited`. If Ctrl-C or a
    cancellation interrupts the wait, the answer is passed to `on_late_answer`. Blocking callers wait through `wait`."""
    if is_awaited(client):
        return cast(_T, _ask_async(question, then, on_late_answer))
    try:
        answer = wait(question)
    except BaseException:
        question.withdraw(on_late_answer)
        raise
    return then(answer)


async def _ask_async(question: Question, then: Callable[[Any], _T], on_late_answer: Callable[[Any], None]) -> _T:
    def register(callback: Callable[[], None]) -> None:
        question.on_arrival = callback
        question.ask()

    try:
        await called_back(register)
    except BaseException:
        question.withdraw(on_late_answer)
        raise
    return then(question.result())
