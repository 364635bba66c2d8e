"""The client: a program's or a task's handle on a cluster."""

from __future__ import annotations

import contextlib
import functools
import gc
import itertools
import os
import uuid
import warnings
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final

from starling._client import (
    addresses,
    connecting,
    event_loop,
    everywhere,
    gathering,
    open_clients,
    plain_results,
    stalls,
)
from starling._client.assignable import assignable_property
from starling._client.cluster_methods import ClusterMethods
from starling._client.companion import Companion
from starling._client.event_loop import awaitable
from starling._client.events import Subscriptions
from starling._client.key_scope import KeyScope, PrivateKeyScope
from starling._client.log_methods import LogMethods
from starling._client.parameters import Parameters
from starling._client.scheduler_proxy import SchedulerProxy
from starling._client.session import CANCELLED, ERROR, Failure, Session
from starling._client.state_methods import StateMethods
from starling._client.task_options import _options, _timeout_ms
from starling._distributed.refused import REFUSED_METHODS, no_attribute
from starling._protocol import call_format, serialization, wire
from starling._worker import thread_context
from starling.actor import submit_actor
from starling.cluster import Cluster
from starling.datasets import Datasets
from starling.errors import KilledWorker
from starling.future import Future, futures_of, seconds, wait_for
from starling.local_cluster import _WITHOUT_EFFECT
from starling.local_cluster import LOCAL_DIRECTORY as LOCAL_DIRECTORY
from starling.local_cluster import LocalCluster as LocalCluster
from starling.query import Files, Frame, Query, Table

if TYPE_CHECKING:
    from starling.executor import ClientExecutor

_NO_DEFAULT: Final = object()
_HELD_BYTES_MIN: Final = 1024
"""From this size on, the function of a `map` is sent once, and not with each call."""
_HELD_CALLS_MIN: Final = 32
"""The number of calls from which that is worth a task, and a smaller function is compressed."""
_SHARED_BYTES_MIN: Final = 64 * 1024
"""From this size on, a keyword argument of a `map` is sent once."""


class Client(
    ClusterMethods,
    LogMethods,
    StateMethods,
):
    """A connection to a cluster. Without `address` or `scheduler_file`, it starts a new one on this machine.

    Each method that waits for the cluster takes `asynchronous=True`, and then returns an awaitable.

    Parameters
    ----------
    address
        The address of any node, such as `"10.12.0.10:8786"`, or a :class:`Cluster`. In a task, the address of a node of
        its own cluster needs no secret: the client uses the worker's connection. A ticket from `starling ticket` stands
        for both address and secret. With a viewer ticket, only calls that read the cluster's state work.
    timeout
        The longest wait for the cluster to answer: seconds, or a string like `"10s"`.
    set_as_default
        True to make this the default client, and Dask's scheduler, until it is closed.
    asynchronous
        True for an :class:`AsyncClient`.
    name
        The name of this client in a running cluster.
    secret_file
        The file with the secret of a running cluster. By default the client finds the secret as nodes do.
    insecure
        True to join a cluster that runs with `--insecure`.
    scheduler_file
        A file with the scheduler's address, as `starling --scheduler-file` writes it.
    loop
        Accepted for Dask's sake, and has no effect.
    **options
        The options of a new :class:`LocalCluster`. `security=None` or `True` and `connection_limit` are accepted for
        Dask's sake, and have no effect. `serializers` and `deserializers` warn unless they allow pickle, and so does
        `extensions`.

    Examples
    --------
    >>> with Client(n_workers=1) as client:
    ...     client.submit(sum, client.map(abs, [-1, 2, -3])).result()
    6
    """

    _key_scope = KeyScope()
    _address: str | None = None
    """The address by which it has joined."""

    def __new__(cls, *args: Any, asynchronous: bool = False, **options: Any) -> Client:
        """With `asynchronous=True`, a client whose methods and futures are awaited."""
        if not asynchronous:
            return super().__new__(cls)
        from starling.asynchronous import _async_variant

        return super().__new__(_async_variant(cls))  # type: ignore[arg-type]

    def __init__(
        self,
        address: str | Cluster | None = None,
        loop: object = None,
        timeout: float | str | None = 60,
        set_as_default: bool = True,
        asynchronous: bool = False,
        name: str | None = None,
        secret_file: str | None = None,
        insecure: bool = False,
        scheduler_file: str | os.PathLike[str] | None = None,
        **options: Any,
    ) -> None:
        self.cluster: Cluster | None = None
        self._owned: Companion | Cluster | None = None
        if address is not None and not isinstance(address, (str, Cluster)):
            raise TypeError(f"a {type(address).__qualname__} is not a Starling cluster: give a node's address")
        options = connecting.cluster_options(options)
        for_new_cluster = options.keys() - _WITHOUT_EFFECT - {"processes"}
        if address is None and scheduler_file is None and not for_new_cluster:
            address = connecting.configured_address()
        if address is not None and scheduler_file is not None:
            raise ValueError("both an address and a scheduler file are given: leave out one")
        if (running := address or scheduler_file) and (unknown := sorted(for_new_cluster)):
            where = "of this ticket" if addresses.is_ticket(running) else f"at {running}"
            raise TypeError(f"{', '.join(unknown)}: the cluster {where} is already running with its own options")
        has_threads = isinstance(address, Cluster) and address._runs_in_threads
        if running and (processes := options.get("processes")) is not None and bool(processes) == has_threads:
            warnings.warn(f"processes={processes} has no effect, since the cluster is already running", stacklevel=2)
        if isinstance(address, Cluster):
            self.cluster = address
            self._session = address._companion.session
        elif address is None and scheduler_file is None:
            self.cluster = self._owned = LocalCluster(timeout=timeout, **options)
            self._session = self.cluster._companion.session
        elif address is not None and not (secret_file or insecure) and (own := _client_of_task_at(address)):
            # That one is the default already, and tasks seldom close their clients.
            self._session, set_as_default = own._session, False
            self._key_scope = PrivateKeyScope(self._session)
        else:
            self._owned = connecting.join(address, scheduler_file, name, secret_file, insecure, seconds(timeout))
            self._session, self._address = self._owned.session, address
        self._start(set_as_default)
        # The client of a task would print on its worker, and a viewer may not read topics.
        is_of_task = self.cluster is None and self._session.before_waiting is not None
        if not is_of_task and not (isinstance(self._owned, Companion) and self._owned.is_viewer):
            self._subscriptions.add_defaults()

    @classmethod
    def _of_session(cls, session: Session) -> Client:
        """The client of the tasks of a process."""
        client = open_clients.of_slot = cls._without_subscriptions(session, None)
        stalls.watch_for_tasks(session)
        return client

    @classmethod
    def _without_subscriptions(cls, session: Session, cluster: Cluster | None) -> Client:
        """A client for tasks, which prints no events."""
        client = cls.__new__(cls)
        client.cluster, client._owned, client._session = cluster, None, session
        client._start(False)
        return client

    def _start(self, set_as_default: bool) -> None:
        self.id = f"Client-{uuid.uuid4()}"
        self._subscriptions = Subscriptions(self._session)
        open_clients.add(self, set_as_default)

    @classmethod
    def current(cls, allow_global: bool = True) -> Client:
        """The client of the enclosing :meth:`as_current`, or else :func:`default_client`.

        Parameters
        ----------
        allow_global
            False to warn outside of :meth:`as_current`, where Dask raises `ValueError`.

        Examples
        --------
        >>> Client.current() is client
        True
        """
        if (client := open_clients.current.get()) is None and not allow_global:
            warnings.warn("allow_global=False has no effect: outside of as_current, the default is used", stacklevel=2)
        return client or default_client()

    @contextlib.contextmanager
    def as_current(self) -> Iterator[None]:
        """Inside of the block, :meth:`current` and :func:`get_client` give this client on this thread or asyncio task,
        and Dask computes with it. As in Dask, other threads meanwhile compute with the default client.

        Examples
        --------
        >>> with client.as_current():
        ...     get_client() is client
        True
        """
        with open_clients.as_current(self):
            yield

    # Submitting.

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
        **kwargs: Any,
    ) -> Future:
        """Runs `func(*args, **kwargs)` on a worker, and returns its future at once.

        Parameters
        ----------
        func, *args, **kwargs
            The call. Futures among the arguments are replaced by their results, also inside lists and other values.
        key
            The task's key; by default the function's name with a hash of the call. If a future has this key already,
            the new one shares its task.
        workers
            The names, hosts or addresses of the workers that may run the task. The default is all.
        resources
            What the task needs of its worker's resources while it runs, such as `{"gpu": 1}`.
        retries
            How often the task runs again after an exception; 0 by default.
        priority
            An integer. Tasks with a higher one run first.
        allow_other_workers
            True to make `workers` a preference.
        actor, actors
            True to keep the result in a process of its own. The future then gives an :class:`Actor`.
        pure
            True if equal calls may share one task. Give false for functions with side effects or random results.
        task_timeout
            Seconds, or a string like `"10s"`. A task that runs longer is stopped, and raises :class:`TaskTimeout`.
            With `processes=False` it cannot be stopped, and this warns.
        fifo_timeout
            Accepted for Dask's sake, and has no effect.

        Examples
        --------
        >>> power = client.submit(pow, 2, 10)
        >>> client.submit(str, power).result()
        '1024'
        """
        function = call_format.pickle_function(func)
        limit = _timeout_ms(task_timeout)
        if limit is not None:
            self._check_task_timeout(limit)
        options = _options(workers, resources, retries, priority, allow_other_workers, function.name, timeout_ms=limit)
        if actor or actors:
            return submit_actor(self, func, args, kwargs, options, key)
        return self._submit(function, args, kwargs, key, pure, options)

    def _submit(
        self, function: call_format.PickledFunction, args: Any, kwargs: Any, key: Any, pure: bool, options: bytes
    ) -> Future:
        session = self._session
        session.check()
        if list in map(type, args):
            args = tuple(map(_as_sent, args))
        arguments = call_format.pickle_arguments(args, kwargs)
        is_named = key is not None
        if is_named:
            key = self._key_scope.resolve(key)
        else:
            key = function.key(*arguments) if pure else function.new_keys(1)[0]
        task = session.find(key)
        # An input that was submitted again has its old key. The old task may fail with the old input.
        if task and not is_named and session.may_fail(task) and any(its.number > task.number for its in arguments[1]):
            task = None
        if task is None:
            task = session.submit(key, function.call(arguments), options)
            if is_named:
                self._key_scope.add(task)
        return Future(task, self)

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
        **kwargs: Any,
    ) -> list[Future]:
        """Runs `func` on each item, and returns the futures in the order of the items.

        Parameters
        ----------
        func
            The function. It gets one argument from each iterable.
        *iterables
            The items, which may be futures. The shortest iterable decides the number of tasks.
        key
            The prefix of the keys, or a list with a key for each task.
        workers, retries, resources, priority, allow_other_workers, actor, actors, pure, task_timeout
            As for :meth:`submit`.
        fifo_timeout, batch_size
            Accepted for Dask's sake, and have no effect.
        **kwargs
            Keyword arguments for every call.

        Examples
        --------
        >>> client.gather(client.map(pow, [2, 3, 4], [3, 2, 1]))
        [8, 9, 4]
        """
        function = call_format.pickle_function(func)
        if isinstance(key, str):
            function.name = key
        workers = [workers] if isinstance(workers, str) else list(workers or ())
        options_of = functools.partial(_options, workers, resources, retries, priority, allow_other_workers)
        options = options_of(function.name, timeout_ms=_timeout_ms(task_timeout))
        self._check_task_timeout(task_timeout)
        calls = list(zip(*iterables, strict=False))
        keys: list[Any] = [None] * len(calls)
        if key is not None and not isinstance(key, str):
            keys = list(key)
            if len(keys) != len(calls):
                raise ValueError(f"there are {len(keys)} keys for {len(calls)} calls: give one key for each call")
        if actor or actors:
            return [submit_actor(self, func, args, kwargs, options, its) for args, its in zip(calls, keys, strict=True)]
        if len(function.head) >= _HELD_BYTES_MIN and len(calls) >= _HELD_CALLS_MIN:
            self._hold(function, options_of("function"))
        elif len(calls) >= _HELD_CALLS_MIN:
            function.compress()
        if kwargs and len(calls) > 1:
            kwargs = {name: self._shared(value, pure, options_of("argument")) for name, value in kwargs.items()}
        has_keys = key is not None and not isinstance(key, str)
        futures = [] if has_keys else _without_gc(self._submit_plain, function, calls, kwargs, pure, options)
        for at in range(len(futures), len(calls)):
            futures.append(self._submit(function, calls[at], kwargs, keys[at], pure, options))
        return futures

    def _submit_plain(
        self, function: call_format.PickledFunction, calls: Iterable[Any], kwargs: Any, pure: bool, options: bytes
    ) -> list[Future]:
        """Submits the first calls, as long as their arguments are plain. That takes a third of the time."""
        session = self._session
        session.check()
        (head,), inputs = function.call(([b""], []))
        futures: list[Future] = []
        if len(head) >= _HELD_BYTES_MIN:
            return futures
        submit = functools.partial(session.submit_all, head, inputs, options)
        for pickles in serialization.dumps_plain(zip(calls, itertools.repeat(kwargs))):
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

    def _shared(self, value: Any, pure: bool, options: bytes) -> Any:
        """An argument of many calls, or if it is large, the future of a task that returns it."""
        pieces, inputs = call_format.pickle_arguments(value, None)
        is_small = inputs or wire.nbytes(pieces) < _SHARED_BYTES_MIN
        return (
            value
            if is_small
            else self._submit(call_format.pickle_function(_argument), (value,), {}, None, pure, options)
        )

    def _hold(self, function: call_format.PickledFunction, options: bytes) -> None:
        """Has a task return the function, which its calls then take as an input. Unlike a scattered value, that output
        can be computed again."""
        call = call_format.pickle_call(call_format.pickle_function(bytes), (function.head,), {})
        key = f"function-{function.name}"
        function.holder = self._session.submit(key, call, options, is_silent=True, is_listed=False)

    @awaitable
    def scatter(
        self,
        data: Any,
        workers: str | Iterable[str] | None = None,
        broadcast: bool = False,
        direct: bool | None = None,
        hash: bool = True,
        timeout: float | str | None = None,
        asynchronous: bool | None = None,
    ) -> Any:
        """Puts values on workers, and returns their futures in the form of `data`.

        If a value's workers are lost, the client sends it again.

        Parameters
        ----------
        data
            A list, tuple, set or dict of values, or else a single value. The futures of a dict have its keys, unless
            other futures have these already.
        workers
            Names, hosts or addresses. The default is all workers.
        broadcast
            True to send each value to every worker.
        hash
            True if equal values may share one future.
        timeout
            The longest wait: seconds, or a string like `"10s"`. `None` waits forever.
        asynchronous
            True to return an awaitable. The default is `client.asynchronous`.
        direct
            Accepted for Dask's sake, and has no effect.

        Examples
        --------
        >>> [numbers] = client.scatter([[1, 2, 3]])
        >>> client.submit(sum, numbers).result()
        6
        """
        options = _options(workers, None, None, 0, False, broadcast=broadcast)
        if isinstance(data, dict):
            futures: Any = {key: self._scatter(value, options, hash, key) for key, value in data.items()}
            all_futures = list(futures.values())
        elif isinstance(data, (list, tuple, set, frozenset, range, Iterator)):
            all_futures = [self._scatter(value, options, hash) for value in data]
            futures = gathering.like(data, all_futures)
        else:
            futures = self._scatter(data, options, hash)
            all_futures = [futures]
        wait_for(all_futures, timeout, len(all_futures))
        for future in all_futures:
            if future._task.failure is not None:
                raise plain_results.exception(future._task.failure)
        return futures

    def _scatter(self, value: Any, options: bytes, may_share: bool, key: Any = None) -> Future:
        try:
            pieces = serialization.dumps(value)
        except TypeError:
            if not self._runs_in_threads:
                raise
            return self._hand_to_thread(value, options, key)
        if key is None:
            name = type(value).__name__
            same = call_format.PickledFunction(name, options, False).key(pieces) if may_share else None
            key = same or f"{name}-{uuid.uuid4()}"
            if found := self._session.usable(self._session.find_all([key])):
                return Future(found[key], self)
            return Future(self._session.scatter(key, pieces, options), self)
        task = self._session.scatter(f"{key}-{uuid.uuid4()}" if self._session.is_taken(key) else key, pieces, options)
        task.is_named = True
        return Future(task, self)

    def _hand_to_thread(self, value: Any, options: bytes, key: Any) -> Future:
        """Scatters a value that cannot be pickled: a task in this process takes it, and returns it."""
        token = uuid.uuid4().hex
        if key is None or self._session.is_taken(key):
            key = f"{type(value).__name__ if key is None else key}-{token}"
        _handed[token] = value
        future = self._submit(call_format.pickle_function(_take_handed), (token,), {}, key, False, options)
        future._task.when_done(lambda: _handed.pop(token, None))
        return future

    # Results.

    @assignable_property
    def futures(self) -> dict[Any, Future]:
        """A future of each task that this client has one of, by its key."""
        return {key: Future(task, self, key) for key, task in self._session.listed().items()}

    def futures_of(self, futures: Any) -> list[Future]:
        """The futures in a value, as :func:`starling.futures_of` finds them.

        Parameters
        ----------
        futures
            Futures or persisted collections, also in nested lists and dicts.

        Examples
        --------
        >>> len(client.futures_of({"parts": client.map(abs, [-1, -2])}))
        2
        """
        return futures_of(futures)

    def gather(
        self, futures: Any, errors: str = "raise", direct: bool | None = None, asynchronous: bool | None = None
    ) -> Any:
        """Waits for futures, and returns their results in the same form.

        Parameters
        ----------
        futures
            A future, or futures in lists, tuples, sets and dicts, however nested.
        errors
            `"raise"` raises the exception of a failed future. With `"skip"`, failed futures are left out of the
            outermost list, and become `None` elsewhere.
        asynchronous
            True to return an awaitable. The default is `client.asynchronous`.
        direct
            Accepted for Dask's sake, and has no effect.

        Examples
        --------
        >>> client.gather({"total": client.submit(sum, [1, 2])})
        {'total': 3}
        >>> client.gather(client.map(int, ["1", "two", "3"]), errors="skip")
        [1, 3]
        """
        if errors not in ("raise", "skip"):
            raise ValueError(f"errors is {errors!r}: give 'raise' or 'skip'")
        if self.asynchronous if asynchronous is None else asynchronous:
            return gathering.gather_async(futures, skips=errors == "skip")
        gathered = gathering.gather(futures, skips=errors == "skip")
        if isinstance(gathered, Failure):
            # Raised here, so that the traceback is short.
            raise gathered.exception()
        return gathered

    @event_loop.awaitable_eagerly
    def cancel(
        self,
        futures: Any,
        asynchronous: bool | None = None,
        force: bool = False,
        reason: str | None = None,
        msg: str | None = None,
    ) -> None:
        """Cancels tasks and their dependents. Does not wait.

        Parameters
        ----------
        futures
            Futures or persisted collections, also in nested lists and dicts.
        asynchronous
            True to return an awaitable. The default is `client.asynchronous`.
        force, reason, msg
            Accepted for Dask's sake, and have no effect.

        Examples
        --------
        >>> future = client.submit(abs, -1, pure=False, resources={"gpu": 1})  # waits for a worker with a GPU
        >>> client.cancel(future)
        >>> future.status
        'cancelled'
        """
        self._session.cancel([future._task for future in futures_of(futures)])

    @event_loop.awaitable_eagerly
    def retry(self, futures: Any, asynchronous: bool | None = None) -> None:
        """Runs failed tasks again. Their futures are pending again when this returns.

        Parameters
        ----------
        futures
            Futures or persisted collections, also in nested lists and dicts.
        asynchronous
            True to return an awaitable. The default is `client.asynchronous`.

        Examples
        --------
        >>> path = Path("late.txt").absolute()
        >>> future = client.submit(path.read_text)
        >>> future.exception()
        FileNotFoundError(...)
        >>> path.touch()
        >>> client.retry(future)
        >>> future.result()
        ''
        """
        failed = [future._task for future in futures_of(futures) if future.status in (ERROR, CANCELLED)]
        self._session.retry(failed)

    def sql(self, query: str, parameters: Parameters | None = None, /, **tables: Files | Table | Frame) -> Query:
        """Starts a SQL query over files and data frames, and returns the :class:`Query` that gives its rows.

        Parameters
        ----------
        query
            One statement.
        parameters
            A list of values for the placeholders `?` or `$1`, `$2`, ..., or a dict for `$name`. A value is never read
            as SQL.
        **tables
            The files of each table: a path, a glob, a URL, a list of these, or a :class:`Table` with options. Later
            queries of this client can use the table, too. Or a frame of pandas, Polars, Arrow or Dask, which only
            this query sees. The named levels of its index are columns.

        Raises
        ------
        TypeError, ValueError
            A parameter or column has no type in SQL, or a table has no paths. Errors of the query come with its rows.

        Examples
        --------
        >>> import pandas
        >>> pandas.DataFrame({"id": [1, 2], "score": [5, 20]}).to_csv("posts.csv", index=False)
        >>> client.sql("SELECT * FROM posts WHERE score > ?", [10], posts="posts.csv").to_pandas()
           id  score
        0   2     20
        """
        return Query(self, query, tables, parameters)

    def get_executor(self, **options: Any) -> ClientExecutor:
        """An executor of `concurrent.futures` that runs its calls on the cluster.

        Parameters
        ----------
        **options
            Those of :class:`ClientExecutor`.

        Examples
        --------
        >>> with client.get_executor(retries=2) as executor:
        ...     list(executor.map(abs, [-1, -2]))
        [1, 2]
        """
        from starling.executor import ClientExecutor

        return ClientExecutor(self, **options)

    # Data sets.

    @property
    def datasets(self) -> Datasets:
        """The published data sets, as a dict."""
        return Datasets(self)

    @awaitable
    def publish_dataset(self, *args: Any, name: str | None = None, override: bool = False, **named: Any) -> None:
        """Keeps values in the cluster under names, also after this client has left.

        Parameters
        ----------
        *args
            The value for `name`. It may contain futures and persisted collections. Several become a tuple.
        name
            The name of that value.
        override
            True to replace a data set of the same name.
        **named
            Further values by their names.

        Raises
        ------
        KeyError
            A name is taken.

        Examples
        --------
        >>> client.publish_dataset(total=client.submit(sum, [1, 2]))
        >>> client.get_dataset("total").result()  # in any client
        3
        """
        if (name is None) != (not args):
            raise ValueError("a data set needs a value and a name: write publish_dataset(value, name='posts')")
        if name is not None:
            named[name] = args[0] if len(args) == 1 else args
        for own, value in named.items():
            self.datasets.publish(own, value, override)

    @awaitable
    def get_dataset(self, name: str, default: Any = _NO_DEFAULT) -> Any:
        """The value that was published under a name.

        Parameters
        ----------
        name
            The data set's name.
        default
            What to return if there is no such data set. Without it, the call raises `KeyError`.

        Examples
        --------
        >>> client.publish_dataset(limits=[0, 10])
        >>> client.get_dataset("limits"), client.get_dataset("other", None)
        ([0, 10], None)
        """
        return self.datasets[name] if default is _NO_DEFAULT else self.datasets.get(name, default)

    @awaitable
    def list_datasets(self) -> tuple[str, ...]:
        """The names of the published data sets, in alphabetical order.

        Examples
        --------
        >>> client.publish_dataset(train=[1, 2], test=[3])
        >>> client.list_datasets()
        ('test', 'train')
        """
        return tuple(iter(self.datasets))

    @awaitable
    def unpublish_dataset(self, name: str) -> None:
        """Removes a data set.

        Parameters
        ----------
        name
            The data set's name. An unknown one is ignored.

        Examples
        --------
        >>> client.publish_dataset(limits=[0, 10])
        >>> client.unpublish_dataset("limits")
        >>> "limits" in client.datasets
        False
        """
        with contextlib.suppress(KeyError):
            del self.datasets[name]

    # Dask's collections.

    @awaitable
    def get(self, dsk: Any, keys: Any, **options: Any) -> Any:
        """Computes tasks of a Dask graph. Dask calls this for `scheduler=client`.

        Parameters
        ----------
        dsk
            The graph.
        keys
            A key, or keys in nested lists. The results have the same form.
        **options
            The options for tasks that :meth:`compute` takes, and `sync=False` to get futures.

        Examples
        --------
        >>> client.get({"x": 2, "y": (pow, "x", 3)}, "y")
        8
        """
        from starling import dask

        return dask.get(self, dsk, keys, **options)

    def compute(self, collections: Any, sync: bool = False, optimize_graph: bool = True, **options: Any) -> Any:
        """Computes Dask's collections, and returns a future of each.

        Parameters
        ----------
        collections
            An array, bag, frame or delayed call, or a list of these. Other values in it are returned as they are.
        sync
            True to wait, and return the results.
        optimize_graph
            False to skip Dask's optimizations of the graph.
        **options
            `workers`, `resources`, `retries`, `priority`, `allow_other_workers` and `task_timeout`, as for
            :meth:`submit`. `actors` is true, or the delayed calls that become actors. With `traverse=False`, nested
            lists and dicts are not searched for collections.

        Examples
        --------
        >>> import dask
        >>> client.compute(dask.delayed(sum)([1, 2, 3])).result()
        6
        """
        from starling import dask

        futures = dask.compute(self, collections, optimize_graph, **options)
        return self.gather(futures) if sync else futures

    def persist(self, collections: Any, optimize_graph: bool = True, **options: Any) -> Any:
        """Computes Dask's collections, and returns equal ones whose partitions stay on the workers.

        Parameters
        ----------
        collections
            An array, bag, frame or delayed call, or a list of these.
        optimize_graph, **options
            As for :meth:`compute`.

        Examples
        --------
        >>> import dask.bag
        >>> squares = client.persist(dask.bag.range(4, npartitions=2).map(lambda x: x * x))
        >>> squares.sum().compute(), squares.max().compute()
        (14, 9)
        """
        from starling import dask

        return dask.persist(self, collections, optimize_graph, **options)

    # The processes of the workers.

    @awaitable
    def run(
        self,
        function: Callable[..., Any],
        *args: Any,
        workers: Iterable[str] | None = None,
        wait: bool = True,
        nanny: bool = False,
        on_error: str = "raise",
        **kwargs: Any,
    ) -> Any:
        """Runs `function(*args, **kwargs)` on each worker, at once, even if all its slots are busy.

        A worker has several processes. One of them gives the result. If the call returns there, the idle processes
        repeat it at once, and busy and new ones before their next task, until :meth:`restart`. So tasks see what it has
        set up. For workers that join later, see :meth:`register_worker_callbacks`. For a call that must not be
        repeated, see :meth:`run_once`.

        Parameters
        ----------
        function, *args, **kwargs
            The call. A parameter named `dask_worker` gets the :class:`Worker`.
        workers
            Names or addresses. The default is all workers with this version of Python.
        wait
            False to return `None` at once.
        nanny
            Workers have no nannies, so with true the call runs in their processes all the same, with a warning.
        on_error
            `"raise"` the first exception, `"return"` exceptions as results, or `"ignore"` these workers.

        Returns
        -------
        dict
            The results by the workers' addresses, or by the entries of `workers`.

        Examples
        --------
        >>> client.run(lambda dask_worker: dask_worker.nthreads)
        {'tcp://...': 1, 'tcp://...': 1}
        """
        if on_error not in ("raise", "return", "ignore"):
            raise ValueError(f"on_error is {on_error!r}: give 'raise', 'return' or 'ignore'")
        if nanny:
            warnings.warn("workers have no nannies: the call runs in the processes of their tasks", stacklevel=3)
        tasks = everywhere.start(self._session, everywhere.pickle_call(function, args, kwargs), workers, sets_up=True)
        return everywhere.results(self._session, tasks, on_error) if wait else everywhere.keep(tasks)

    @awaitable
    def run_once(
        self, function: Callable[..., Any], *args: Any, workers: Iterable[str] | None = None, **kwargs: Any
    ) -> dict[str, Any]:
        """As :meth:`run`, but in only one process of each worker: for a call that deletes files, say.

        Parameters
        ----------
        function, *args, **kwargs
            The call. A parameter named `dask_worker` gets the :class:`Worker`.
        workers
            Names or addresses. The default is all workers with this version of Python.

        Examples
        --------
        >>> client.run_once(lambda dask_worker: Path(dask_worker.local_directory, "cache").mkdir())
        {'tcp://...': None, 'tcp://...': None}
        """
        call = everywhere.pickle_call(function, args, kwargs)
        return everywhere.results(self._session, everywhere.start(self._session, call, workers))

    @awaitable
    def restart(self, timeout: float | str | None = None, wait_for_workers: bool = True) -> Client:
        """Cancels all tasks of this client, drops their results, and gives all later tasks new processes.

        These import modules again, and have nothing that tasks or :meth:`run` have set. Running tasks of other clients
        continue. With `processes=False` there are no new processes, so all state stays, and the call warns.

        Parameters
        ----------
        timeout
            The longest wait: seconds, or a string like `"10s"`. `None` waits forever.
        wait_for_workers
            Accepted for Dask's sake, and has no effect.

        Examples
        --------
        >>> future = client.submit(abs, -1)
        >>> client.restart()
        <Client: 2 workers, 2 threads>
        >>> future.status
        'cancelled'
        """
        if self._runs_in_threads:
            warnings.warn("with processes=False, restart cancels tasks, but modules keep their state", stacklevel=3)
        self._session.restart(seconds(timeout))
        if self.cluster is not None:
            self.cluster._import_script()
        return self

    # The client itself.

    @assignable_property
    def scheduler(self) -> SchedulerProxy:
        """The scheduler's `address`, and its handlers: `client.sync(client.scheduler.identity)`."""
        return SchedulerProxy(self)

    @awaitable
    def close(self, timeout: float | str | None = None) -> None:
        """Leaves the cluster, and ends one that this client has started.

        Parameters
        ----------
        timeout
            Accepted for Dask's sake, and has no effect.

        Examples
        --------
        >>> other = Client(cluster)
        >>> other.close()
        >>> other.status, cluster.status
        ('closed', 'running')
        """
        # A task in a thread has the program's client, and may use it in a `with` statement.
        if (worker := thread_context.worker.get()) and self.cluster is worker.host.cluster:
            return
        open_clients.remove(self)
        self._subscriptions.close()
        if self._owned is not None:
            self._owned.close()

    @awaitable
    def shutdown(self, timeout: float | str | None = None) -> None:
        """As :meth:`close`, and also ends a batch or SSH cluster that this client was given. Other clusters go on.

        Parameters
        ----------
        timeout
            Accepted for Dask's sake, and has no effect.

        Examples
        --------
        >>> other = Client()
        >>> other.shutdown()
        >>> other.cluster.status
        'closed'
        """
        self.close(timeout)
        if self.cluster is not None and not isinstance(self.cluster, LocalCluster):
            self.cluster.close()

    @property
    def status(self) -> str:
        """`running` or `closed`."""
        return "running" if open_clients.is_open(self) else "closed"

    def __enter__(self) -> Client:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        with event_loop.blocking():
            self.close()

    def __getattr__(self, name: str) -> Any:
        raise no_attribute("Client", name, REFUSED_METHODS)

    def __reduce__(self) -> Any:
        raise TypeError("a client cannot be sent to another process: call starling.get_client in the task")

    def __repr__(self) -> str:
        if self._session.is_over:
            return "<Client: closed>"
        with event_loop.blocking():
            threads = self.nthreads()
        return f"<Client: {len(threads)} workers, {sum(threads.values())} threads>"

    def _repr_html_(self) -> str:
        from starling._client import displays

        return displays.client_html(self)


def _without_gc(make: Callable[..., list[Future]], *args: Any) -> list[Future]:
    """Makes many futures. The collector of cycles would go through them several times meanwhile, and find nothing."""
    if not gc.isenabled():
        return make(*args)
    try:
        gc.disable()
        return make(*args)
    finally:
        gc.enable()


def _as_sent(argument: Any) -> Any:
    """An argument of a call, or what stands for it if it is a list of futures."""
    if type(argument) is list and argument and type(argument[0]) is Future and set(map(type, argument)) == {Future}:
        return call_format.FutureList([future._task for future in argument])
    return argument


def _argument(value: Any) -> Any:
    return value


_handed: dict[str, Any] = {}
"""Scattered values that cannot be pickled, until their tasks have ended."""


def _take_handed(token: str) -> Any:
    if token not in _handed:
        raise KilledWorker("a scattered value that cannot be pickled was lost with its worker: scatter it again")
    return _handed[token]


def _with_worker(function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    from starling._worker.slot import get_worker

    return function(*args, **{"dask_worker": get_worker(), **kwargs})


def _client_of_task_at(address: str) -> Client | None:
    """In a task whose cluster has a node at this address: the client of the tasks."""
    from starling._worker import slot

    if addresses.is_ticket(address) or slot._is_forked or slot.is_waiting_for_tasks():
        return None
    client = _client_of_task()
    return client if client is not None and _is_at(client, address) else None


def _client_of_task() -> Client | None:
    from starling._worker import slot

    if (own := slot.current()) is not None:
        return own.client()
    return None if (worker := thread_context.worker.get()) is None else worker.host.client()


def _is_at(client: Client, address: str) -> bool:
    """True if the client's cluster has a node at this address, or at one of those of this ticket."""
    given = address.strip().rpartition("@")[2].split(",") if addresses.is_ticket(address) else [address]
    endpoints = client._describe_scheduler()["endpoints"]
    return any(addresses.is_among(each, endpoints) for each in given)


def default_client(c: Client | None = None) -> Client:
    """The newest open client that was made with `set_as_default`.

    Parameters
    ----------
    c
        A client to return instead.

    Raises
    ------
    ValueError
        There is none.

    Examples
    --------
    >>> default_client() is client
    True
    """
    if client := c or open_clients.default():
        return client
    raise ValueError("there is no client: create one with starling.Client()")


def get_client(address: str | None = None, timeout: float | None = None, resolve_address: bool = True) -> Client:
    """The client to use here, also in a task.

    It is that of the enclosing :meth:`Client.as_current`. Otherwise it is a client of the task's cluster, or outside of
    tasks :func:`default_client`.

    Parameters
    ----------
    address
        The cluster to connect to if there is no such client, or if that belongs to another cluster.
    timeout
        The longest wait for that connection in seconds; 60 by default.
    resolve_address
        Accepted for Dask's sake, and has no effect.

    Examples
    --------
    >>> def total(numbers):
    ...     client = get_client()
    ...     return sum(client.gather(client.map(abs, numbers)))
    >>> client.submit(total, [-1, -2]).result()
    3
    """
    client = open_clients.current.get() or _client_of_task() or open_clients.default()
    if address and (client is None or not (client._address == address or _is_at(client, address))):
        return open_clients.connected_to(address) or Client(address, timeout=timeout or 60)
    return default_client(client)
