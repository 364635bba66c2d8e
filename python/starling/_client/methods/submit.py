"""`Client.submit` and `Client.map`."""

from __future__ import annotations

import functools
import itertools
import operator
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from starling._client import foreign_futures
from starling._computations.entry_points import starts_computation
from starling._core import open_clients, seen_failures
from starling._core.client_base import ClientBase
from starling._core.computation_context import as_chore
from starling._core.garbage_collection import paused_gc
from starling._core.kept_calls import Callee, keep_calls
from starling._core.scopes import Scope
from starling._core.task_options import _options, _timeout_ms, pop_cores, with_cores, with_speculation
from starling._protocol import call_format, serialization, wire
from starling._protocol.call_bundles import function_pickle
from starling._protocol.load_hooks import SHARED_BYTES_MIN, SHARED_CALLS_MIN, may_load_slowly
from starling._protocol.read_only import ReadOnly
from starling.actor import submit_actor
from starling.errors import ClusterLost
from starling.future import Future

if TYPE_CHECKING:
    from starling._resume.calls import ResumableCalls

_SHARED_FUNCTION_BYTES_MIN: Final = 1024
"""The pickle size from which `map` sends its function once, rather than with every call."""
_SHARED_FUNCTION_CALLS_MIN: Final = 32
"""The number of calls from which that is worth an extra task. A smaller function is compressed instead."""
_CALLS_AHEAD_MAX: Final = 1000
_BYTES_AHEAD_MAX: Final = 64_000_000
"""`map` pickles so many calls or bytes before it sends any. So usually none runs if one cannot be pickled."""


class SubmitMethods(ClientBase):
    """A mixin of :class:`starling.Client`."""

    def submit(
        self,
        func: Callable[..., Any],
        *args: Any,
        key: Any = None,
        workers: str | Iterable[str] | None = None,
        resources: Mapping[str, float] | None = None,
        retries: int | None = None,
        priority: int = 0,
        fifo_timeout: float | str = "100 ms",
        allow_other_workers: bool = False,
        actor: bool = False,
        actors: bool = False,
        pure: bool = True,
        task_timeout: float | str | None = None,
        task_cores: int | None = None,
        **kwargs: Any,
    ) -> Future:
        """Runs `func(*args, **kwargs)` on a worker, and returns its future immediately.

        Parameters
        ----------
        func, *args, **kwargs
            The function and its arguments. Futures among the arguments are replaced by their results, even when nested.
        key
            The task's key; by default the function name plus a hash of the call. If a future with this key already
            exists, the new future shares its task.
        workers
            The names, hosts or addresses of the workers that may run the task. The default is all.
        resources
            The abstract resources that the task holds while it runs, such as `{"disk": 1}`. On a worker that
            declares its devices, `{"GPU": 1}` gives the task a device of its own.
        retries
            The number of retries after an exception; 0 by default.
        priority
            An integer. Tasks with a higher priority run first.
        allow_other_workers
            True to make `workers` a preference.
        actor, actors
            True to create an actor in a dedicated process. The future's result is then an :class:`Actor` handle.
        pure
            True if identical calls may share one task. Pass false for functions with side effects or random results.
        task_timeout
            Seconds, or a string like `"10s"`. A task that runs longer is stopped, and raises :class:`TaskTimeout`.
            With `processes=False` it cannot be stopped, and this warns.
        task_cores
            The number of slots that the task occupies, and of its BLAS and OpenMP threads. It can be written as
            `cores`, unless `func` accepts that keyword, by name or as `**kwargs`, in which case `func` gets it.
        fifo_timeout
            Accepted for compatibility with Dask, and ignored.

        Examples
        --------
        >>> power = client.submit(pow, 2, 10)
        >>> client.submit(str, power).result()
        '1024'
        """
        function = self._pickle_function(func)
        if kwargs or task_cores is not None:
            resources = with_cores(resources, pop_cores(func, kwargs, task_cores))
        limit = _timeout_ms(task_timeout)
        if limit is not None:
            self._check_task_timeout(limit)
        options = _options(workers, resources, retries, priority, allow_other_workers, function.name, timeout_ms=limit)
        if actor or actors:
            return submit_actor(self, func, args, kwargs, options, key)
        options = with_speculation(options, function.name)
        resumable = self._journal().plan_calls(func, function, kwargs, pure)
        try:
            future = self._submit(function, args, kwargs, key, pure, options, resumable)
        except Exception:
            seen_failures.note_other(seen_failures.NOT_OF_FUNCTION)
            raise
        keep_calls(Callee(function.name, func, kwargs), [future._task], [args])
        return future

    def _pickle_function(self, func: Callable[..., Any]) -> call_format.PickledFunction:
        """Pickles a function, whose calls get new keys after a module has been reloaded. Raises `ClusterLost` if the
        client is closed."""
        if self._session.is_over and self not in open_clients.all_open():
            seen_failures.note_other(seen_failures.CLOSED)
            raise ClusterLost("the client was closed: create a new Client")
        if self._session.program_watch is not None:
            self._session.program_watch.check()
        try:
            function, code = call_format.pickle_function(func), self._session.code
        except Exception:
            seen_failures.note_other(seen_failures.NOT_OF_FUNCTION)
            raise
        code.refresh()
        if code.version:
            function.vary_keys(code.version)
        return function

    def _submit(
        self,
        function: call_format.PickledFunction,
        args: Any,
        kwargs: Any,
        key: Any,
        pure: bool,
        options: bytes,
        resumable: ResumableCalls | None = None,
        arguments: call_format.PickledCall | None = None,
    ) -> Future:
        """`arguments` is the pickle of `args` and `kwargs`, if the caller has it already."""
        session = self._session
        session.check()
        if list in map(type, args):
            args = tuple(map(_compact_futures, args))
        if arguments is None:
            arguments = call_format.pickle_arguments(args, kwargs, (), function.original)
        for dependency in arguments[1]:
            if dependency._session is not session:
                arguments = arguments[0], foreign_futures.adopt(self, arguments[1])
                break
        is_named = key is not None
        if is_named:
            key = self._key_scope.resolve(key)
        else:
            key = function.key(*arguments) if pure else function.new_keys(1)[0]
        task = session.find(key)
        if task and not is_named and (salt := session.code.salt_for_variables(task, function.head, arguments)):
            key = function.key([*arguments[0], salt], arguments[1])
            task = session.find(key)
        # A resubmitted input keeps its key, but the existing task may still fail with the old input.
        if (
            task
            and not is_named
            and session.may_fail(task)
            and any(dependency.serial > task.serial for dependency in arguments[1])
        ):
            task = None
        if task is None and arguments[1]:
            task = session.cancelled_by(key, arguments[1])
        if task is None:
            if resumable is None:
                task = session.submit(key, function.call(arguments), options)
            else:
                task = resumable.submit(key, args, arguments, options)
            if is_named:
                self._key_scope.add(task)
        return Future(task, self)

    @starts_computation("map", returns_futures=True)
    def map(
        self,
        func: Callable[..., Any],
        *iterables: Iterable[Any],
        key: str | Sequence[Any] | None = None,
        workers: str | Iterable[str] | None = None,
        retries: int | None = None,
        resources: Mapping[str, float] | None = None,
        priority: int = 0,
        allow_other_workers: bool = False,
        fifo_timeout: float | str = "100 ms",
        actor: bool = False,
        actors: bool = False,
        pure: bool = True,
        batch_size: int | None = None,
        task_timeout: float | str | None = None,
        task_cores: int | None = None,
        **kwargs: Any,
    ) -> list[Future]:
        """Runs `func` on each item, and returns the futures in the order of the items.

        If it raises an error or is interrupted, none of its calls begins afterwards. It sends no call before it has
        pickled the first thousand, or 64 MB of them.

        Parameters
        ----------
        func
            The function. It receives one argument from each iterable.
        *iterables
            The items, which may be futures. The shortest iterable decides the number of tasks.
        key
            The prefix of the keys, or a list with a key for each task.
        workers, retries, resources, priority, allow_other_workers, actor, actors, pure, task_timeout, task_cores
            As for :meth:`submit`.
        fifo_timeout, batch_size
            Accepted for compatibility with Dask, and ignored.
        **kwargs
            Keyword arguments for every call.

        Examples
        --------
        >>> client.gather(client.map(pow, [2, 3, 4], [3, 2, 1]))
        [8, 9, 4]
        """
        function = self._pickle_function(func)
        name = function.name
        if isinstance(key, str):
            function.name = key
        workers = [workers] if isinstance(workers, str) else list(workers or ())
        options_of = functools.partial(_options, workers, resources, retries, priority, allow_other_workers)
        resources, limit = with_cores(resources, pop_cores(func, kwargs, task_cores)), _timeout_ms(task_timeout)
        options = _options(workers, resources, retries, priority, allow_other_workers, function.name, timeout_ms=limit)
        self._check_task_timeout(task_timeout, stacklevel=6)
        calls = list(zip(*iterables, strict=False))
        keys: list[Any] = [None] * len(calls)
        if key is not None and not isinstance(key, str):
            keys = list(key)
            if len(keys) != len(calls):
                raise ValueError(f"there are {len(keys)} keys for {len(calls)} calls: pass one key for each call")
        with Scope(self._session):
            if actor or actors:
                return [
                    submit_actor(self, func, args, kwargs, options, actor_key)
                    for args, actor_key in zip(calls, keys, strict=True)
                ]
            options = with_speculation(options, function.name)
            resumable = self._journal().plan_calls(func, function, kwargs, pure)
            if _should_share(func, function, len(calls)):
                as_chore(functools.partial(self._share_function, function, options_of("function")))
            elif len(calls) >= _SHARED_FUNCTION_CALLS_MIN:
                function.compress()
            callee = Callee(name, func, kwargs)
            if kwargs and calls:
                share = functools.partial(self._share_argument, len(calls), pure, options_of("argument"))
                kwargs = {keyword: as_chore(functools.partial(share, value)) for keyword, value in kwargs.items()}
            futures = self._submit_calls(function, calls, kwargs, keys, pure, options, resumable)
            with paused_gc():
                keep_calls(callee, list(map(operator.attrgetter("_task"), futures)), calls)
            return futures

    def _submit_calls(
        self,
        function: call_format.PickledFunction,
        calls: list[Any],
        kwargs: Any,
        keys: list[Any],
        pure: bool,
        options: bytes,
        resumable: ResumableCalls | None,
    ) -> list[Future]:
        has_keys = keys.count(None) < len(keys)
        with paused_gc():
            batches = iter(()) if has_keys else self._plain_batches(function, calls, kwargs, pure)
            ahead = _pickle_ahead(function, batches, calls, kwargs)
            batches = itertools.chain(ahead.batches, batches)
            futures = self._submit_plain(function, calls, batches, pure, options, resumable) if ahead.batches else []
        # One transfer for all calls is much faster than one for each.
        foreign_futures.adopt(self, [it._task for args in calls[len(futures) :] for it in args if type(it) is Future])
        for index in range(len(futures), len(calls)):
            pickled = ahead.others.popleft() if ahead.others else None
            futures.append(self._submit(function, calls[index], kwargs, keys[index], pure, options, resumable, pickled))
        return futures

    def _plain_batches(
        self, function: call_format.PickledFunction, calls: list[Any], kwargs: Any, pure: bool
    ) -> Iterator[list[bytes]]:
        """The pickled arguments of the leading calls, while they are plain data."""
        session = self._session
        session.check()
        (head,), _ = function.call(([b""], []))
        if len(head) >= _SHARED_FUNCTION_BYTES_MIN:
            return
        needs_code = session.code.is_needed()
        for pickles in serialization.dumps_plain(zip(calls, itertools.repeat(kwargs))):
            if needs_code and session.code.may_refer(pickles):
                return
            # Only single calls get another key if an earlier task has read other values of variables.
            may_differ = pure and needs_code and session.code.may_read_changes(function.head)
            if may_differ and session.find_all(function.keys(pickles)):
                return
            # Only single calls can wait for an unneeded one with their key.
            may_repeat = pure and (session.finishing.may_exist or session.finishing.has_new_drops)
            if may_repeat and session.finishing.has_any_of(function.keys(pickles)):
                return
            yield pickles

    def _submit_plain(
        self,
        function: call_format.PickledFunction,
        calls: list[Any],
        batches: Iterable[list[bytes]],
        pure: bool,
        options: bytes,
        resumable: ResumableCalls | None,
    ) -> list[Future]:
        """Fast path, three times as fast: submits the leading calls in bulk."""
        session = self._session
        (head,), inputs = function.call(([b""], []))
        futures: list[Future] = []
        if session.code.is_needed():
            (head,), inputs = session.code.attach(session, ([head], inputs))
        submit = functools.partial(session.submit_all, head, inputs, options)
        for pickles in batches:
            if resumable is not None:
                args_of = dict(zip(pickles, calls[len(futures) : len(futures) + len(pickles)], strict=True))
                submit = functools.partial(resumable.submit_all, head, inputs, options, args_of)
            if pure:
                keys = function.keys(pickles)
                by_key = session.find_all(keys)
                new = {key: pickled for key, pickled in zip(keys, pickles, strict=True) if key not in by_key}
                by_key.update(zip(new, submit(list(new), list(new.values())), strict=True))
                tasks = [by_key[key] for key in keys]
            else:
                tasks = submit(function.new_keys(len(pickles)), pickles)
            futures += [Future(task, self) for task in tasks]
        return futures

    def _share_argument(self, call_count: int, pure: bool, options: bytes, value: Any) -> Any:
        """Returns an argument of all calls as it is, or its future if it is large or may be slow to load."""
        if isinstance(value, ReadOnly):
            return self._store_argument(value, pure)
        if call_count == 1:
            return value
        try:
            pieces, inputs = call_format.pickle_arguments(value, None)
        except TypeError:
            # Pickling the first call raises it again, with the names of the function and the argument.
            return value
        is_small = inputs or wire.nbytes(pieces) < SHARED_BYTES_MIN
        if is_small and not inputs and call_count >= SHARED_CALLS_MIN and may_load_slowly(value):
            return self._store_argument(value, pure)
        return (
            value
            if is_small
            else self._submit(call_format.pickle_function(_argument), (value,), {}, None, pure, options)
        )

    def _store_argument(self, value: Any, pure: bool) -> Future:
        """Stores a value's pickle. A task that returned the value would load it once more."""
        session, pieces = self._session, serialization.dumps(value)
        keys = call_format.PickledFunction("argument", session.code.version, False)
        key = keys.key(pieces) if pure else keys.new_keys(1)[0]
        found = session.usable(session.find_all([key]))
        return Future(found.get(key) or session.scatter(key, pieces, b'{"durable": true}'), self)

    def _share_function(self, function: call_format.PickledFunction, options: bytes) -> None:
        """Submits a task that returns the pickled function, which the calls then take as an input. Unlike a scattered
        value, its output can be recomputed."""
        call = call_format.pickle_call(call_format.pickle_function(bytes), (function.head,), {})
        key = f"function-{function.name}"
        function.holder = self._session.submit(key, call, options, is_silent=True, is_listed=False)
        function.holder.code = self._session.code.holder_for(self._session, [function_pickle(function.head)])


class _PickledAhead(NamedTuple):
    """The arguments of the first calls of a `map`."""

    batches: list[list[bytes]]
    others: deque[call_format.PickledCall]
    """The pickled calls that follow the last batch of plain calls."""


def _pickle_ahead(
    function: call_format.PickledFunction, batches: Iterator[list[bytes]], calls: list[Any], kwargs: Any
) -> _PickledAhead:
    ahead = _PickledAhead([], deque())
    count = nbytes = 0
    while count < _CALLS_AHEAD_MAX and (pickles := next(batches, None)):
        ahead.batches.append(pickles)
        count += len(pickles)
        nbytes += wire.nbytes(pickles)
    for args in calls[count:_CALLS_AHEAD_MAX]:
        if nbytes >= _BYTES_AHEAD_MAX:
            break
        compact_args = tuple(map(_compact_futures, args))
        ahead.others.append(call_format.pickle_arguments(compact_args, kwargs, (), function.original))
        nbytes += wire.nbytes(ahead.others[-1][0])
    return ahead


def _should_share(func: Callable[..., Any], function: call_format.PickledFunction, call_count: int) -> bool:
    """True if `map` sends the function as an input, which a process also loads only once."""
    if len(function.head) >= _SHARED_FUNCTION_BYTES_MIN and call_count >= _SHARED_FUNCTION_CALLS_MIN:
        return True
    return call_count >= SHARED_CALLS_MIN and not function.is_cacheable and may_load_slowly(func)


def _compact_futures(argument: Any) -> Any:
    """Replaces a list of futures by a `FutureList`. Other arguments are returned unchanged."""
    if type(argument) is list and argument and type(argument[0]) is Future and set(map(type, argument)) == {Future}:
        return call_format.FutureList([future._task for future in argument])
    return argument


def _argument(value: Any) -> Any:
    return value
