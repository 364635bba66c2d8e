"""`Future`, and the functions that wait for many futures: `wait` and `as_completed`."""

from __future__ import annotations

import contextlib
import functools
import queue
import sys
import threading
import types
from collections import Counter, deque
from collections.abc import AsyncIterator, Callable, Collection, Generator, Hashable, Iterable, Iterator
from typing import TYPE_CHECKING, Any, NamedTuple

from starling import errors
from starling._computations.entry_points import wait_with_bar
from starling._core import event_loop, open_clients, seen_failures, task_context
from starling._core.callbacks import call_when_done, wait_for_callback
from starling._core.client_base import ClientBase
from starling._core.durations import deadline, seconds
from starling._core.latch import Latch
from starling._core.session import Session
from starling._core.task import CANCELLED, ERROR, FINISHED, PENDING, Failure, Released, Task
from starling._dask_compat.private_members import task_ref_class
from starling._diagnostics import displays
from starling._protocol import serialization
from starling._protocol.pinned_results import UnpicklableResultError

if TYPE_CHECKING:
    from starling._computations.iteration_bar import IterationBar
    from starling.client import Client


class Future:
    """A handle to the result of a task that may not have run yet. It can be passed to other tasks, and awaited.

    The cluster keeps the result as long as a future refers to it. :meth:`Client.submit` and :meth:`Client.map` return
    futures, and `Future(key)` creates another future for an existing task.

    Parameters
    ----------
    task
        The key of one of the client's futures.
    client
        The client to use; by default the one from :func:`starling.get_client`.
    key
        For internal use.

    Examples
    --------
    >>> future = client.submit(pow, 2, 5)
    >>> future.result()
    32
    >>> future.status, future.done(), future.cancelled()
    ('finished', True, False)
    """

    # Libraries set their own attributes on futures. The `__dict__` is allocated only when they do.
    __slots__ = ("__dict__", "__weakref__", "_task", "_type", "client", "key")

    def __init__(self, task: Task | Hashable, client: ClientBase | None = None, key: Any = None) -> None:
        if client is None or not isinstance(task, Task):
            task, client, key = _find_by_key(task, client)
        self.key = task.key if key is None else key
        self._task = task
        self.client: Client = client  # type: ignore[assignment]  # Every `ClientBase` is a `Client`.

    @property  # type: ignore[misc]
    def __class__(self) -> Any:
        # Dask finds futures in its graphs with `isinstance(future, TaskRef)`. Really inheriting from that class would
        # make every process import Dask, which would dominate startup time.
        return task_ref_class(Future)

    def substitute(self, subs: dict[Any, Any], key: Any = None) -> Any:
        """Dask calls this for the futures in the graphs that it rewrites.

        Parameters
        ----------
        subs
            Maps keys to their replacements.
        key
            The key of the replacement in the new graph.

        Examples
        --------
        >>> import dask
        >>> future = client.submit(abs, -1)
        >>> future.substitute({future.key: "other"}).key
        'other'
        """
        return self.__class__.substitute(self, subs, key)

    @property
    def status(self) -> str:
        """`pending`, `finished`, `error`, `cancelled` or `lost`."""
        if (status := self._task.status) == ERROR:
            seen_failures.note_status(self._task)
        return status

    @property
    def type(self) -> Any:
        """The type of the result, or `None` if there is no result yet. For a large result, this runs a task."""
        if self.status != FINISHED:
            return None
        if self._task._value is not None:
            self._load()
        elif not hasattr(self, "_type"):
            with event_loop.blocking():
                self._type = self.client.submit(type, self).result()
        return self._type

    def done(self) -> bool:
        """True if the task has finished, failed or been cancelled."""
        return self._task.status != PENDING

    def cancelled(self) -> bool:
        """True if the task was cancelled."""
        return self._task.status == CANCELLED

    def result(self, timeout: float | str | None = None) -> Any:
        """Waits for the result, and returns it.

        Parameters
        ----------
        timeout
            How long to wait, in seconds or as a string like `"10s"`. `None` waits forever.

        Raises
        ------
        Exception
            Whatever the task raised, with its traceback.
        TimeoutError
            The wait has timed out. The task continues.

        Examples
        --------
        >>> client.submit(divmod, 7, 2).result(timeout="5 minutes")
        (3, 1)
        """
        if self.client.asynchronous:
            return self._result_async(timeout)
        time_left = deadline(timeout)
        _wait_for_task(self._task, time_left())
        if self._task._session.output_handlers:
            self._task._session.show_output()
        if self._task.failure is not None:
            # Raised here, since every helper call would add a frame to the traceback before the task's own.
            raise self._task.failure.exception()
        return self._load(time_left())

    async def _result(self) -> Any:
        """Libraries await this method of Dask's future on the loop of a blocking client."""
        return await self._result_async(None)

    async def _result_async(self, timeout: float | str | None) -> Any:
        result = await self._when_done_async(lambda limit: self._task.failure or self._load(limit), timeout)
        if isinstance(result, Failure):
            raise result.exception()
        return result

    def _load(self, timeout: float | None = None) -> Any:
        """The result of a task that is done."""
        result = self._task.fetch().load(self._task._session, timeout)
        self._type = type(result)
        return result

    def _when_done(self, get_value: Callable[[float | None], Any], timeout: float | str | None) -> Any:
        """Waits for the task, and returns `get_value(remaining_timeout)`, or an awaitable of it for an asynchronous
        client."""
        if self.client.asynchronous:
            return self._when_done_async(get_value, timeout)
        time_left = deadline(timeout)
        _wait_for_task(self._task, time_left())
        return get_value(time_left())

    async def _when_done_async(self, get_value: Callable[[float | None], Any], timeout: float | str | None) -> Any:
        time_left = deadline(timeout)
        if not await wait_for_callback(self._task.when_done, time_left()):
            raise self._task.timeout_error()
        if self._task._session.output_handlers:
            await event_loop.in_thread(self._task._session.show_output)
        if self._task.failure is not None and self._task.failure.load_uncut is not None:
            await event_loop.in_thread(self._task.failure.load_uncut)
        if self._task._value is not None or self._task.failure is not None:
            return get_value(time_left())
        return await event_loop.in_thread(get_value, time_left())

    def exception(self, timeout: float | str | None = None) -> BaseException | None:
        """Waits for the task, and returns its exception, or `None` if it succeeded.

        Parameters
        ----------
        timeout
            How long to wait, in seconds or as a string like `"10s"`. `None` waits forever.

        Examples
        --------
        >>> client.submit(divmod, 1, 0).exception()
        ZeroDivisionError(...)
        """
        return self._when_done(self._exception, timeout)  # type: ignore[no-any-return]

    def _exception(self, timeout: float | None = None) -> BaseException | None:
        """The exception of a task that is done."""
        return None if self._task.failure is None else self._task.failure.exception()

    def traceback(self, timeout: float | str | None = None) -> types.TracebackType | None:
        """The traceback of :meth:`exception`.

        Parameters
        ----------
        timeout
            How long to wait, in seconds or as a string like `"10s"`. `None` waits forever.

        Examples
        --------
        >>> import traceback
        >>> def invert(x):
        ...     return 1 / x
        >>> traceback.extract_tb(client.submit(invert, 0).traceback())[-1].name
        'invert'
        """
        return self._when_done(lambda _: getattr(self._exception(), "__traceback__", None), timeout)  # type: ignore[no-any-return]

    def cancel(self, reason: str | None = None, msg: str | None = None, asynchronous: bool | None = None) -> None:
        """Cancels the task and its dependents, even if other futures refer to them.

        A running call of one of Dask's writers, such as that of `to_csv`, finishes its file. Any other call is killed.

        Parameters
        ----------
        asynchronous
            True to return an awaitable. The default is `client.asynchronous`.
        reason, msg
            Accepted for compatibility with Dask, and ignored.

        Examples
        --------
        >>> future = client.submit(abs, -1, pure=False, resources={"gpu": 1})  # waits for a worker with a GPU
        >>> future.cancel()
        >>> future.cancelled()
        True
        """
        return self.client.cancel([self], asynchronous=asynchronous)

    def retry(self, asynchronous: bool | None = None) -> None:
        """Runs a failed task again.

        Parameters
        ----------
        asynchronous
            True to return an awaitable. The default is `client.asynchronous`.

        Examples
        --------
        >>> path = Path("input.txt").absolute()
        >>> future = client.submit(path.read_text)
        >>> future.exception()
        FileNotFoundError(...)
        >>> path.touch()
        >>> future.retry()
        >>> future.result()
        ''
        """
        return self.client.retry([self], asynchronous=asynchronous)

    def release(self) -> None:
        """Releases the task, as deleting this future does. Other futures of the same task keep its result.

        Examples
        --------
        >>> future = client.submit(bytes, 1_000)
        >>> future.release()
        >>> future.status
        'cancelled'
        """
        self._task = Released(self._task)

    def add_done_callback(
        self, function: Callable[[Future], Any] | None = None, *, fn: Callable[[Future], Any] | None = None
    ) -> None:
        """Calls a function when the task is done. The task is kept alive until then, even without any futures.

        Parameters
        ----------
        function
            Called with this future, on the callback thread. Its exceptions are printed.
        fn
            Dask's name for `function`.

        Examples
        --------
        >>> import queue
        >>> ended = queue.Queue()
        >>> client.submit(abs, -3).add_done_callback(ended.put)
        >>> ended.get().result()
        3
        """
        if (function := fn if function is None else function) is None:
            raise TypeError("add_done_callback needs a function")
        call_when_done(self._task, functools.partial(function, self))

    def __await__(self) -> Generator[Any, None, Any]:
        return self._result_async(None).__await__()

    def __reduce__(self) -> tuple[Any, ...]:
        reduce_future = serialization.pickling.reduce_future
        if reduce_future is None:
            raise TypeError("a future can be sent only to a task, queue or variable: get its result and send that")
        return reduce_future(self)

    def __dask_tokenize__(self) -> tuple[Any, ...]:
        # Dask caches expressions by token, so a cancelled task or another client's task must get a different one.
        return "starling.Future", self.key, id(self._task._session), self._task.serial

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Future) and self._task is other._task

    def __hash__(self) -> int:
        return self._task.serial

    def _repr_html_(self) -> str:
        if self._task.status == ERROR:
            seen_failures.note_status(self._task)
        return displays.future_html(self.key, self._task, self._type_name())

    def __repr__(self) -> str:
        type_name = self._type_name()
        return f"<Future: {self.status}, {f'type: {type_name}, ' if type_name else ''}key: {self.key}>"

    def _type_name(self) -> str | None:
        """The type of the result, if this future has loaded it. Loading it only for display could run code."""
        if self.status != FINISHED or (kind := getattr(self, "_type", None)) is None:
            return None
        return f"{kind.__module__.partition('.')[0]}.{kind.__name__}".removeprefix("builtins.")


def _wait_for_task(task: Task, timeout: float | None) -> None:
    if task.computations:
        wait_with_bar([task], functools.partial(task.wait, timeout))
    else:
        task.wait(timeout)


def _find_by_key(key: Any, client: ClientBase | None) -> tuple[Task, ClientBase, Any]:
    client = client or open_clients.get()
    if (task := client._session.find(key)) is None:
        raise KeyError(f"this client has no future with the key {key!r}: share futures by publish_dataset")
    return task, client, key


def futures_of(collections: Any = None, client: Client | None = None, *, o: Any = None) -> list[Future]:
    """Returns a list of the futures contained in a value.

    Parameters
    ----------
    collections
        Futures and persisted Dask collections, possibly nested in lists, tuples, sets and dicts.
    client
        Accepted for compatibility with Dask, and ignored.
    o
        Dask's name for `collections`.

    Examples
    --------
    >>> import dask.bag
    >>> len(futures_of(dask.bag.range(9, npartitions=3).persist()))
    3
    """
    found: list[Future] = []
    collect(o if collections is None else collections, found, in_graphs=True)
    return found


def collect(futures: Any, found: list[Future], in_graphs: bool = False) -> None:
    """Appends the futures in a nested collection to `found`."""
    if isinstance(futures, Future):
        found.append(futures)
    elif isinstance(futures, type):
        return
    elif hasattr(futures, "__dask_graph__"):
        graph = futures.__dask_graph__() if in_graphs else None
        found += [value for value in dict(graph or {}).values() if isinstance(value, Future)]
    elif isinstance(futures, dict) or _may_hold_futures(futures):
        for value in futures.values() if isinstance(futures, dict) else futures:
            collect(value, found, in_graphs)
    elif isinstance(futures, Iterator):
        raise TypeError(f"a {type(futures).__qualname__} can be iterated only once: convert it to a list")


def _may_hold_futures(value: Any) -> bool:
    if not isinstance(value, Collection) or isinstance(value, (str, bytes, bytearray, memoryview, range)):
        return False
    # Arrays and series can hold futures only with the `object` dtype.
    return str(getattr(value, "dtype", "object")) == "object" and getattr(value, "ndim", 1) > 0


class DoneAndNotDoneFutures(NamedTuple):
    """The outcome of :func:`wait`.

    Parameters
    ----------
    done
        The futures whose tasks have finished or failed.
    not_done
        The pending ones.

    Examples
    --------
    >>> wait(client.submit(abs, -1)).not_done
    set()
    """

    done: set[Future]
    not_done: set[Future]

    def __await__(self) -> Generator[Any, None, DoneAndNotDoneFutures]:
        # With no futures, `wait` cannot know whether the client is asynchronous, so the result is always awaitable.
        yield from ()
        return self


def wait(fs: Any, timeout: float | str | None = None, return_when: str = "ALL_COMPLETED") -> DoneAndNotDoneFutures:
    """Waits for futures, without fetching their results. With an asynchronous client, await it.

    Parameters
    ----------
    fs
        Futures or persisted collections, possibly nested in lists and dicts.
    timeout
        How long to wait, in seconds or as a string like `"10s"`. `None` waits forever.
    return_when
        `"ALL_COMPLETED"` or `"FIRST_COMPLETED"`.

    Raises
    ------
    TimeoutError
        The wait has timed out.
    FutureCancelledError
        A future was cancelled.

    Examples
    --------
    >>> done, not_done = wait(client.map(abs, [-1, -2]))
    >>> len(done), len(not_done)
    (2, 0)
    """
    futures = futures_of(list(fs) if isinstance(fs, Iterator) else fs)
    if return_when not in ("ALL_COMPLETED", "FIRST_COMPLETED"):
        raise ValueError(f"return_when is {return_when!r}: pass 'ALL_COMPLETED' or 'FIRST_COMPLETED'")
    count = len(futures) if return_when == "ALL_COMPLETED" else min(1, len(futures))
    if futures and futures[0].client.asynchronous:
        return _wait_async(futures, timeout, count)  # type: ignore[return-value]
    wait_with_bar((future._task for future in futures), functools.partial(wait_for, futures, timeout, count))
    return _partition_done(futures)


def wait_for(futures: list[Future], timeout: float | str | None, count: int) -> None:
    """Blocks until `count` of the futures are done."""
    time_left, done = deadline(timeout), Latch()
    _notify_when_done(futures, count, done.set)
    if futures and not futures[0]._task._session.wait_for(done, time_left()):
        raise _pending_error(futures, timeout)


async def _wait_async(futures: list[Future], timeout: float | str | None, count: int) -> DoneAndNotDoneFutures:
    is_in_time = await wait_for_callback(functools.partial(_notify_when_done, futures, count), seconds(timeout))
    if not is_in_time and sum(future.done() for future in futures) < count:
        raise _pending_error(futures, timeout)
    return _partition_done(futures)


def _notify_when_done(futures: list[Future], count: int, callback: Callable[[], None]) -> None:
    """Calls `callback` once `count` of the futures are done."""
    pending = [future._task for future in futures if not future.done()]
    missing, lock = count - (len(futures) - len(pending)), threading.Lock()
    if missing <= 0:
        return callback()

    def count_one() -> None:
        nonlocal missing
        with lock:
            missing -= 1
            if missing == 0:
                callback()

    for task in pending:
        task.when_done(count_one)


def _pending_error(futures: list[Future], timeout: float | str | None) -> TimeoutError:
    seen_failures.note_other(seen_failures.TIMED_OUT)
    return TimeoutError(
        f"after {seconds(timeout)} s, {sum(not future.done() for future in futures)} futures are pending"
    )


def _partition_done(futures: list[Future]) -> DoneAndNotDoneFutures:
    done = {future for future in futures if future.done()}
    if cancelled := [future for future in done if future.cancelled()]:
        seen_failures.note_other(seen_failures.NOT_OF_FUNCTION)
        raise errors.FutureCancelledError(f"{len(cancelled)} of the futures were cancelled, such as {cancelled[0].key}")
    if futures and futures[0]._task._session.failures:
        seen_failures.note_failed_among([future._task for future in futures if future._task.status == ERROR])
    return DoneAndNotDoneFutures(done, set(futures) - done)


def _wake_all(wakers: deque[Callable[[], None]]) -> None:
    # Another thread may take the last one.
    with contextlib.suppress(IndexError):
        while wakers:
            wakers.popleft()()


class as_completed:  # noqa: N801 - the name that Dask and the standard library give it
    """An iterator, also for `async for`, that yields futures as they complete. More can be added at any time.

    Parameters
    ----------
    futures
        The initial futures.
    with_results
        True to yield pairs of the future and its result.
    raise_errors
        False to yield `(type, exception, traceback)` as the result of a failed future, instead of raising.
    timeout
        The overall timeout, counted from now, in seconds or as a string like `"10s"`. A wait beyond it raises
        `TimeoutError`.
    loop
        Accepted for compatibility with Dask, and ignored.

    Examples
    --------
    >>> pending = as_completed(client.map(abs, [-1, -2]))
    >>> pending.add(client.submit(abs, -3))
    >>> pending.update(client.map(abs, [-4, -5]))
    >>> pending.count()
    5
    >>> sum(future.result() for future in pending)
    15
    >>> pending.is_empty(), pending.has_ready()
    (True, False)
    """

    _bar: IterationBar | None = None
    """In a notebook, from the first wait to the last future."""
    _added_count = 0

    def __init__(
        self,
        futures: Iterable[Future] | None = None,
        loop: object = None,
        with_results: bool = False,
        raise_errors: bool = True,
        *,
        timeout: float | str | None = None,
    ) -> None:
        self.futures: Counter[Future] = Counter()
        """The pending futures, each with the number of times that it was added."""
        self.queue: queue.SimpleQueue[Future] = queue.SimpleQueue()
        """The completed futures that have not been yielded yet."""
        self.lock = threading.RLock()
        """Held while a future moves from `futures` to `queue`. joblib takes it to clear both."""
        # Callbacks that wake the coroutines awaiting the next future.
        self._wakers: deque[Callable[[], None]] = deque()
        self._session: Session | None = None
        self._time_left = deadline(timeout)
        self._timeout = timeout
        self.with_results = with_results
        self.raise_errors = raise_errors
        self.update(futures or ())

    def add(self, future: Future) -> None:
        """Adds a future to wait for.

        Parameters
        ----------
        future
            A :class:`Future` or an :class:`ActorFuture`.
        """
        if not isinstance(getattr(future, "_task", None), Task):
            raise TypeError(f"a {type(future).__qualname__} is not a future: pass what client.submit returns")
        self._session = future._task._session
        pending, completed, lock, wakers = self.futures, self.queue, self.lock, self._wakers
        # The caller may release its future meanwhile.
        private_copy = Future(future._task, future.client, future.key)

        def on_done() -> None:
            with lock:
                count = pending.pop(private_copy, 0)
                if count > 1:
                    pending[private_copy] = count - 1
                if count > 0:
                    completed.put(future)
            _wake_all(wakers)

        with lock:
            pending[private_copy] += 1
            self._added_count += 1
        private_copy._task.when_done(on_done)

    def update(self, futures: Iterable[Future]) -> None:
        """Adds futures to wait for.

        Parameters
        ----------
        futures
            Task futures or actor futures.
        """
        for future in futures:
            self.add(future)

    def count(self) -> int:
        """The number of futures that are still to be yielded."""
        with self.lock:
            return self.futures.total() + self.queue.qsize()

    def is_empty(self) -> bool:
        """True if all futures have been yielded."""
        with self.lock:
            return not self.futures and self.queue.empty()

    def has_ready(self) -> bool:
        """True if the next future can be yielded without waiting."""
        return not self.queue.empty()

    def clear(self) -> None:
        """Removes all futures.

        Examples
        --------
        >>> pending = as_completed(client.map(abs, [-1, -2]))
        >>> pending.clear()
        >>> list(pending)
        []
        """
        self.futures, self.queue = Counter(), queue.SimpleQueue()
        _wake_all(self._wakers)

    def __repr__(self) -> str:
        with self.lock:
            return f"<as_completed: waiting={self.futures.total()} done={self.queue.qsize()}>"

    def __iter__(self) -> Iterator[Any]:
        return self

    def __next__(self) -> Any:
        if self._bar is not None:
            self._bar.draw_if_due()
        if self.is_empty():
            self._close_bar()
            raise StopIteration
        try:
            return self._result_of(self._get())
        except BaseException:
            self._close_bar()
            raise

    next = __next__

    def _get(self) -> Future:
        try:
            return self.queue.get_nowait()
        except queue.Empty:
            assert self._session is not None
            with self._session.waiting():
                try:
                    if self._bar is None and ("ipykernel" in sys.modules or "marimo" in sys.modules):
                        self._open_bar()
                    if self._bar is None:
                        return self.queue.get(timeout=self._time_left())
                    return self._bar.get(self.queue, self._time_left())
                except queue.Empty:
                    raise self._timeout_error() from None
                except KeyboardInterrupt:
                    seen_failures.note_other(seen_failures.INTERRUPTED)
                    raise

    def _open_bar(self) -> None:
        from starling._computations.iteration_bar import IterationBar

        if task_context.current_slot() is None:
            self._bar = IterationBar(self)

    def _pending_tasks(self) -> list[Task]:
        with self.lock:
            return [future._task for future in self.futures]

    def _close_bar(self) -> None:
        bar, self._bar = self._bar, None
        if bar is not None:
            bar.end()

    def __del__(self) -> None:
        # The program has left its loop early.
        if self._bar is not None:
            self._bar.abandon()

    def _timeout_error(self) -> TimeoutError:
        seen_failures.note_other(seen_failures.TIMED_OUT)
        return TimeoutError(f"after {seconds(self._timeout)} s, {self.count()} futures are pending")

    def _result_of(self, future: Future) -> Any:
        if not self.with_results:
            if future._task.status == ERROR:
                seen_failures.note(future._task.as_seen_failure())
            return future
        if future.status == CANCELLED:
            return future, future._exception()
        if future.status == ERROR and not self.raise_errors:
            error = future._exception()
            assert error is not None
            return future, (type(error), error, error.__traceback__)
        try:
            return future, future._load()
        except UnpicklableResultError as unpicklable:
            if self.raise_errors:
                raise
            return future, (type(unpicklable), unpicklable, unpicklable.__traceback__)

    def next_batch(self, block: bool = True) -> list[Any]:
        """Returns all futures that have completed so far.

        Parameters
        ----------
        block
            True to wait for at least one, if any is left.

        Examples
        --------
        >>> as_completed([client.submit(abs, -1)]).next_batch()
        [<Future: finished, key: abs-...>]
        """
        batch = [next(self)] if block and not self.is_empty() else []
        while self.has_ready():
            batch.append(next(self))
        return batch

    def batches(self) -> Iterator[list[Any]]:
        """Yields :meth:`next_batch` until no future is left.

        Examples
        --------
        >>> sum(sum(client.gather(batch)) for batch in as_completed(client.map(abs, range(5))).batches())
        10
        """
        while not self.is_empty():
            yield self.next_batch()
        self._close_bar()

    def __aiter__(self) -> AsyncIterator[Any]:
        return self

    async def __anext__(self) -> Any:
        import asyncio

        while not self.is_empty() and not self.has_ready():
            if not await wait_for_callback(self._wake_for_next, self._time_left()):
                raise self._timeout_error()
        if self.is_empty():
            raise StopAsyncIteration
        future = self._get()
        if not self.with_results or future._task._value is not None:
            return self._result_of(future)
        try:
            return await event_loop.in_thread(self._result_of, future)
        except asyncio.CancelledError:
            self.add(future)
            raise

    def _wake_for_next(self, wake: Callable[[], None]) -> None:
        self._wakers.append(wake)
        if self.has_ready():
            _wake_all(self._wakers)
