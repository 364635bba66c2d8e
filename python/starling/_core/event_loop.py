"""The event loop behind `client.loop`, and the decorators that make a method either block or return an awaitable.

Clients need no loop themselves. Libraries run their coroutines on this one, which starts on its own thread on first use
and is shared by all clients of the process. asyncio is imported lazily, since workers import this module.
"""

from __future__ import annotations

import concurrent.futures
import contextlib
import contextvars
import functools
import inspect
import os
import threading
from collections.abc import Awaitable, Callable, Coroutine, Generator, Iterable, Iterator
from typing import TYPE_CHECKING, Any, Final, TypeVar, cast

from starling._core.durations import seconds
from starling._dask_compat.private_members import running_asyncio_loop

if TYPE_CHECKING:
    import asyncio

_Method = TypeVar("_Method", bound=Callable[..., Any])

_THREADS_MAX: Final = 64
"""The maximum number of concurrent :func:`in_thread` calls per loop. Additional calls wait."""


class _ThisThread(threading.local):
    runs_loop = False
    """True on the thread of :func:`shared_loop`."""
    is_blocking = False
    """True inside :func:`blocking`."""
    thread_limit: tuple[asyncio.AbstractEventLoop, asyncio.Semaphore] | None = None
    """The loop that last called :func:`in_thread` on this thread, and the semaphore that limits its threads."""


this_thread: Final = _ThisThread()


@contextlib.contextmanager
def blocking() -> Iterator[None]:
    """Makes the methods of all clients and futures block on this thread, instead of returning awaitables."""
    previous, this_thread.is_blocking = this_thread.is_blocking, True
    try:
        yield
    finally:
        this_thread.is_blocking = previous


def awaitable(method: _Method) -> _Method:
    """Makes a blocking method return a coroutine if it is called with `asynchronous=True`, or if its object is
    `asynchronous`. The method itself always runs inside :func:`blocking`."""

    @functools.wraps(method)
    def call(self: Any, /, *args: Any, asynchronous: bool | None = None, **options: Any) -> Any:
        if self.asynchronous if asynchronous is None else asynchronous:
            return in_thread(method, self, *args, **options)
        with blocking():
            return method(self, *args, **options)

    return cast(_Method, call)


def awaitable_eagerly(method: _Method) -> _Method:
    """Like :func:`awaitable`, for a quick method without a result. A blocking client runs it immediately, so that it
    takes effect even if it is never awaited."""
    lazy = awaitable(method)

    @functools.wraps(method)
    def call(self: Any, /, *args: Any, asynchronous: bool | None = None, **options: Any) -> Any:
        if asynchronous and not self.asynchronous:
            lazy(self, *args, **options)
            return Done()
        return lazy(self, *args, asynchronous=asynchronous, **options)

    return cast(_Method, call)


class Done(Coroutine[Any, Any, None]):
    """The return value of a call that has already taken effect, so that awaiting it is optional."""

    def __await__(self) -> Generator[Any, None, None]:
        yield from ()

    def send(self, value: Any) -> Any:
        raise StopIteration

    def throw(self, *error: Any) -> Any:
        return self.__await__().throw(*error)

    def close(self) -> None:
        """Does nothing, since the call has already ended."""


async def in_thread(function: Callable[..., Any], /, *args: Any, **options: Any) -> Any:
    """Awaits a blocking call. Unlike with `asyncio.to_thread`, an abandoned call does not block interpreter exit."""
    import asyncio

    outcome: concurrent.futures.Future[Any] = concurrent.futures.Future()

    def run() -> None:
        if outcome.set_running_or_notify_cancel():
            try:
                with blocking():
                    outcome.set_result((function(*args, **options), None))
            except BaseException as error:
                # With `set_exception`, asyncio would mistake a cancelled cluster task for its own cancellation.
                outcome.set_result((None, error))

    loop = asyncio.get_running_loop()
    if this_thread.thread_limit is None or this_thread.thread_limit[0] is not loop:
        this_thread.thread_limit = loop, asyncio.Semaphore(_THREADS_MAX)
    async with this_thread.thread_limit[1]:
        thread = threading.Thread(target=contextvars.copy_context().run, args=(run,), name="starling-call", daemon=True)
        try:
            thread.start()
        except RuntimeError:
            if threading.main_thread().is_alive():
                raise
            # Python 3.12 starts no threads in `atexit` handlers, which close clusters.
            run()
        return _unpack(*await asyncio.wrap_future(outcome))


def _unpack(result: Any, error: BaseException | None) -> Any:
    if error is not None:
        raise error
    return result


async def settle(result: Any) -> Any:
    """Awaits the result of a function that may have been defined with or without `async`."""
    return await result if inspect.isawaitable(result) else result


async def call_within(call: Callable[[], Any], timeout: float | None) -> Any:
    """Calls a function, and awaits its result with a timeout if it is awaitable."""
    import asyncio

    result = call()
    if not inspect.isawaitable(result):
        return result
    try:
        return await asyncio.wait_for(result, timeout)
    except asyncio.TimeoutError as error:
        # Before Python 3.11, asyncio has a class of its own.
        raise TimeoutError(str(error) or f"the call has not returned after {timeout} s") from error


async def gather_all(awaitables: Iterable[Awaitable[Any]]) -> None:
    """Awaits all awaitables, and only then raises the first error, so that a cleanup finds all that has started."""
    import asyncio

    for outcome in await asyncio.gather(*awaitables, return_exceptions=True):
        if isinstance(outcome, BaseException):
            raise outcome


def run_on(
    loop: Any,
    call: Callable[[], Awaitable[Any]],
    wait: Callable[[threading.Event], object] = threading.Event.wait,
) -> Any:
    """Runs a coroutine on another thread's loop, and blocks in `wait` until it completes. Ctrl-C cancels it."""
    import asyncio

    if running_asyncio_loop() is loop.asyncio_loop:
        raise RuntimeError("a blocking call on the event loop's own thread would deadlock: await the call")

    async def run() -> tuple[Any, BaseException | None]:
        try:
            return await call(), None
        except (Exception, SystemExit, KeyboardInterrupt) as error:
            # The last two would stop the loop.
            return None, error

    outcome, done = asyncio.run_coroutine_threadsafe(run(), loop.asyncio_loop), threading.Event()
    outcome.add_done_callback(lambda _: done.set())
    try:
        wait(done)
        return _unpack(*outcome.result())
    finally:
        outcome.cancel()


class LoopOwner:
    """The base class of clients and clusters, which have a `loop` and may be `asynchronous`."""

    loop: Any
    asynchronous: Any

    def sync(
        self,
        func: Callable[..., Any],
        *args: Any,
        asynchronous: bool | None = None,
        callback_timeout: float | str | None = None,
        **kwargs: Any,
    ) -> Any:
        """Runs a coroutine function on `loop`, where this object's calls are awaited, and returns its result.

        Parameters
        ----------
        func, *args, **kwargs
            The coroutine function and its arguments.
        asynchronous
            True to return an awaitable immediately. The default is the attribute of that name.
        callback_timeout
            The time after which the call is cancelled, and raises `TimeoutError`.

        Examples
        --------
        >>> async def total():
        ...     return await client.submit(sum, await client.scatter([1, 2, 3]))
        >>> client.sync(total)
        6
        """
        call = functools.partial(func, *args, **kwargs)
        limited = functools.partial(call_within, call, seconds(callback_timeout))
        if self.asynchronous if asynchronous is None else asynchronous:
            return call() if callback_timeout is None else limited()
        return run_on(self.loop, limited, self._wait_for_loop)

    def _wait_for_loop(self, done: threading.Event) -> None:
        done.wait()


class PlainLoop:
    """The fallback for `client.loop` without Tornado: the subset of `IOLoop` that schedules callbacks."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.asyncio_loop = loop
        # asyncio keeps only weak references to its tasks.
        self._tasks: set[asyncio.Task[Any]] = set()

    def add_callback(self, callback: Callable[..., Any], *args: Any, **kwargs: Any) -> None:
        """Runs a function or coroutine function on the loop. Any thread may call this."""
        self.asyncio_loop.call_soon_threadsafe(self._start, functools.partial(callback, *args, **kwargs))

    def _start(self, call: Callable[[], Any]) -> None:
        task = self.asyncio_loop.create_task(call_within(call, None))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)


def running_loop() -> Any:
    """The loop that runs on this thread, as Tornado's `IOLoop` or else as a :class:`PlainLoop`."""
    import asyncio

    try:
        from tornado.ioloop import IOLoop
    except ImportError:
        return PlainLoop(asyncio.get_running_loop())
    return IOLoop.current()


_shared: dict[str, concurrent.futures.Future[Any]] = {}
_shared_lock = threading.Lock()


def shared_loop(thread_name: str = "starling-loop") -> Any:
    """Returns the loop that all blocking clients share. Another `thread_name` gives a separate loop."""
    import asyncio

    with _shared_lock:
        if thread_name not in _shared:
            started: concurrent.futures.Future[Any] = concurrent.futures.Future()
            arguments = (asyncio.new_event_loop(), started)
            threading.Thread(target=_serve, args=arguments, name=thread_name, daemon=True).start()
            _shared[thread_name] = started
    return _shared[thread_name].result()


def _serve(loop: asyncio.AbstractEventLoop, started: concurrent.futures.Future[Any]) -> None:
    this_thread.runs_loop = True
    loop.call_soon(lambda: started.set_result(running_loop()))
    # A library may stop the loop, assuming that it belongs to its own client.
    while True:
        with contextlib.suppress(SystemExit, KeyboardInterrupt):
            loop.run_forever()


def _after_fork() -> None:
    global _shared, _shared_lock
    _shared, _shared_lock, this_thread.runs_loop = {}, threading.Lock(), False


os.register_at_fork(after_in_child=_after_fork)
