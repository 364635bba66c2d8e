"""The client: a program's or a task's handle on a cluster."""

from __future__ import annotations

import contextlib
import functools
import os
import uuid
import warnings
from collections.abc import Iterator
from types import TracebackType
from typing import Any, ClassVar

from starling._client.everywhere import _with_worker as _with_worker
from starling._client.methods.cluster import ClusterMethods
from starling._client.methods.collections import CollectionMethods
from starling._client.methods.datasets import DatasetMethods
from starling._client.methods.logs import LogMethods
from starling._client.methods.run import RunMethods
from starling._client.methods.scatter import ScatterMethods
from starling._client.methods.scatter import _take_handed as _take_handed
from starling._client.methods.state import StateMethods
from starling._client.methods.submit import _argument as _argument
from starling._client.scheduler_proxy import SchedulerProxy
from starling._core import addresses, event_loop, open_clients, task_context, thread_context
from starling._core.assignable import assignable_property
from starling._core.durations import seconds
from starling._core.event_loop import awaitable
from starling._core.key_scope import PrivateKeyScope
from starling._core.session import Session
from starling._dask_hooks import dask_config
from starling._deploy import connecting
from starling._deploy.companion import Companion
from starling._diagnostics import displays, stalls
from starling._diagnostics.events import Subscriptions
from starling._distributed.refused import REFUSED_METHODS, no_attribute
from starling._sql.parameters import Parameters
from starling.cluster import Cluster
from starling.executor import ClientExecutor
from starling.future import Future as Future
from starling.future import futures_of as futures_of
from starling.local_cluster import _WITHOUT_EFFECT
from starling.local_cluster import LOCAL_DIRECTORY as LOCAL_DIRECTORY
from starling.local_cluster import LocalCluster as LocalCluster
from starling.query import Files, Frame, Query, Table


class Client(
    ScatterMethods,
    CollectionMethods,
    DatasetMethods,
    RunMethods,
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

    _address: str | None = None
    """The address by which it has joined."""
    _async_class: ClassVar[type[Client]]
    """:class:`AsyncClient`, which its module registers here."""

    def __new__(cls, *args: Any, asynchronous: bool = False, **options: Any) -> Client:
        """With `asynchronous=True`, a client whose methods and futures are awaited."""
        if not asynchronous:
            return super().__new__(cls)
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
        return ClientExecutor(self, **options)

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
        if self._session.is_over:
            return displays.closed_html("Client")
        with event_loop.blocking():
            return displays.overview_html("Client", self.scheduler_info(), self.dashboard_link, {})


open_clients.client_class = Client
open_clients.listeners.append(dask_config.want)


@functools.cache
def _async_variant(kind: type[Client]) -> type[Client]:
    """The class of `kind(asynchronous=True)`. A library's subclass keeps its methods."""
    if kind is Client:
        return Client._async_class
    return kind if issubclass(kind, Client._async_class) else type(kind.__name__, (kind, Client._async_class), {})


def _client_of_task_at(address: str) -> Client | None:
    """In a task whose cluster has a node at this address: the client of the tasks."""
    if addresses.is_ticket(address) or task_context.is_forked or task_context.is_waiting_for_tasks():
        return None
    client = open_clients.of_task()
    return client if client is not None and _is_at(client, address) else None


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
    return open_clients.required(c or open_clients.default())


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
    client = open_clients.find()
    if address and (client is None or not (client._address == address or _is_at(client, address))):
        return open_clients.connected_to(address) or Client(address, timeout=timeout or 60)
    return default_client(client)
