"""`Client`: the connection to a cluster, from a program or from a task."""

from __future__ import annotations

import concurrent.futures
import contextlib
import functools
import importlib
import os
import sys
import uuid
import warnings
from collections.abc import Callable, Mapping, Sequence
from types import TracebackType
from typing import TYPE_CHECKING, Any, ClassVar, Final, cast

from starling._client import settings as client_settings
from starling._client.everywhere import _with_worker as _with_worker
from starling._client.methods.cluster import ClusterMethods
from starling._client.methods.collections import CollectionMethods
from starling._client.methods.datasets import DatasetMethods
from starling._client.methods.debugging import DebuggingMethods
from starling._client.methods.logs import LogMethods
from starling._client.methods.resume import ResumeMethods
from starling._client.methods.run import RunMethods
from starling._client.methods.scatter import ScatterMethods
from starling._client.methods.scatter import _take_handed as _take_handed
from starling._client.methods.state import StateMethods
from starling._client.methods.submit import _argument as _argument
from starling._client.user_code import CodeOptions
from starling._clusters.deploy import connecting
from starling._clusters.deploy.companion import Companion, startup_hooks
from starling._clusters.takeover.target import CandidateScheduler
from starling._computations.entry_points import publish_last
from starling._core import addresses, event_loop, open_clients, seen_failures, task_context, thread_context
from starling._core.assignable import assignable_property
from starling._core.durations import seconds
from starling._core.event_loop import awaitable
from starling._core.key_scope import PrivateKeyScope
from starling._core.session import Session
from starling._dask_hooks import dask_config
from starling._diagnostics import displays, scheduler_info, stalls
from starling._diagnostics.events import Subscriptions
from starling._distributed.refused import no_attribute
from starling._frames import hooks as frame_hooks
from starling._protocol.call_format import StandIn
from starling._resume import hooks as resume_hooks
from starling._server import running_nodes
from starling._settings.config import user_settings
from starling._shuffle import hooks as shuffle_hooks
from starling._sql.parameters import Parameters
from starling._sql.unseen_statements import UnseenStatements
from starling.cluster import Cluster
from starling.errors import ClusterLost, StarlingError
from starling.executor import ClientExecutor
from starling.local_cluster import _IGNORED_OPTIONS
from starling.local_cluster import LocalCluster as LocalCluster
from starling.query import Files, Frame, Query, Table

if TYPE_CHECKING:
    from starling._client.scheduler_proxy import SchedulerProxy
    from starling._clusters.takeover.connection import Takeover

_SHUTDOWN_SECONDS: Final = 30.0
"""How long `shutdown` waits for a `Scheduler` object of this program to close."""


class Client(
    ScatterMethods,
    CollectionMethods,
    DatasetMethods,
    RunMethods,
    ClusterMethods,
    DebuggingMethods,
    LogMethods,
    StateMethods,
    ResumeMethods,
):
    """A connection to a cluster. Without `address` or `scheduler_file`, it starts a new one on this machine.

    Every method that waits for the cluster accepts `asynchronous=True`, and then returns an awaitable.

    Parameters
    ----------
    address
        The address of any node, such as `"10.12.0.10:8786"`, or a :class:`Cluster`. Inside a task, an address of the
        task's own cluster needs no secret, because the client uses the worker's connection. A ticket from
        `starling ticket` replaces both address and secret. A viewer ticket allows only read-only calls. Given a
        cluster or client of Dask, such as dask-gateway's, or the address of its scheduler, Starling runs inside it.
    timeout
        The connection timeout, in seconds or as a string like `"10s"`. Dask's setting
        `distributed.comm.timeouts.connect` replaces the default.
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
    send_modules
        False to keep the modules below the folder of the script or notebook from being sent to workers that lack them.
        The default is Dask's setting `starling.send-modules`, or true.
    environment
        `"installed"`, or the path of a `uv.lock`, `pylock.toml` or `requirements.txt`: workers build that environment
        with uv, and run this client's tasks in it. The default is Dask's setting `starling.environment`.
    resume
        The folder of a journal, which the workers can see, or its URL in an object store. Results are saved there, and
        a later run of the program skips the finished tasks. Call :meth:`finish_resume` when the job is done.
    resume_limit
        The journal's maximum size, in bytes or as a string like `"100 GB"`. Beyond it, nothing more is saved.
    resume_anyway, start_over
        True to keep, or to discard, the saved results. Otherwise changed packages or modules raise
        :class:`ResumeError`.
    loop
        Accepted for compatibility with Dask, and ignored.
    **options
        The options of a new :class:`LocalCluster`. `security=None` or `True` and `connection_limit` are accepted for
        compatibility with Dask, and ignored. `serializers` and `deserializers` warn unless they allow pickle, and
        `extensions` always warns.

    Examples
    --------
    >>> with Client(n_workers=1) as client:
    ...     client.submit(sum, client.map(abs, [-1, 2, -3])).result()
    6
    """

    direct_to_workers: bool | None = None
    """The option or Dask's setting of this name, which has no effect. True for the client of a worker process."""
    _address: str | None = None
    """The address with which this client connected."""
    _takeover: Takeover | None = None
    """Set if it runs inside a cluster of Dask's."""
    _teardowns: Sequence[Callable[[], object]] = ()
    """The calls with which its preloads end."""
    _async_class: ClassVar[type[Client]]
    """:class:`AsyncClient`, which its module registers here."""

    def __new__(cls, *args: Any, asynchronous: bool = False, **options: Any) -> Client:
        """With `asynchronous=True`, a client whose methods and futures are awaited."""
        if not asynchronous:
            return super().__new__(cls)
        return super().__new__(_async_variant(cls))  # type: ignore[arg-type]

    def __init__(
        self,
        address: str | Cluster | Any = None,
        loop: object = None,
        timeout: float | str | None = client_settings.DEFAULT_TIMEOUT,
        set_as_default: bool = True,
        asynchronous: bool = False,
        name: str | None = None,
        secret_file: str | None = None,
        insecure: bool = False,
        scheduler_file: str | os.PathLike[str] | None = None,
        *,
        send_modules: bool | None = None,
        environment: str | os.PathLike[str] | bool | None = None,
        resume: str | os.PathLike[str] | None = None,
        resume_limit: int | str | None = None,
        resume_anyway: bool = False,
        start_over: bool = False,
        **options: Any,
    ) -> None:
        self.cluster: Cluster | None = None
        self._owned: Companion | Cluster | Takeover | None = None
        names_secret = bool(secret_file or insecure)
        security = options.get("security")
        target = CandidateScheduler.of(address, security)
        if target:
            address = target.address
        elif not isinstance(address, (Cluster, type)):
            # Runners and other libraries' cluster managers have this attribute.
            address = getattr(address, "scheduler_address", address)
        if address is not None and not isinstance(address, (str, Cluster)):
            raise TypeError(f"a {type(address).__qualname__} is not a Starling cluster: pass a node's address")
        if not target:
            connecting.refuse_web_link(address)
        options = connecting.cluster_options(options)
        # The worker has applied the settings of a task, and reading them could import Dask.
        settings = {} if task_context.current_slot() else user_settings()
        direct = options.get("direct_to_workers")
        self.direct_to_workers = settings.get("distributed.client.direct-to-workers") if direct is None else direct
        code_options = CodeOptions.of(send_modules, environment)
        for_new_cluster = options.keys() - _IGNORED_OPTIONS - {"processes"}
        if address is None and scheduler_file is None and not for_new_cluster:
            address = connecting.configured_address()
            if address is None and "processes" not in options:
                connecting.warn_of_unused_address(settings)
        if address is not None and scheduler_file is not None:
            raise ValueError("both an address and a scheduler file are given: leave out one")
        if (running := address or scheduler_file) and (unknown := sorted(for_new_cluster)):
            where = "of this ticket" if addresses.is_ticket(running) else f"at {running}"
            raise TypeError(f"{', '.join(unknown)}: the cluster {where} is already running with its own options")
        has_threads = isinstance(address, Cluster) and address._runs_in_threads
        if running and (processes := options.get("processes")) is not None and bool(processes) == has_threads:
            warnings.warn(f"processes={processes} has no effect, since the cluster is already running", stacklevel=2)
        may_be_dask = bool(running) and not (target or names_secret or task_context.current_slot())
        if may_be_dask and not isinstance(address, Cluster):
            from starling._clusters.takeover.discovery import find_target, wait_for_file

            if scheduler_file is not None:
                wait_for_file(scheduler_file, client_settings.connect_seconds(timeout, settings))
            target = find_target(address, scheduler_file, security, has_tried_starling=False)
        if not target:
            connecting.refuse_certificates(security)
        if isinstance(address, Cluster):
            self.cluster = address
            self._session = address._companion.session
        elif target and self._take_over(target, name, timeout, names_secret):
            assert self._takeover is not None
        elif address is None and scheduler_file is None:
            if resume is not None and options.get("processes", True):
                options["env"] = {**(options.get("env") or {}), task_context.OBSERVE_VARIABLE: "1"}
            if set_as_default:
                _warn_of_second_cluster()
            self.cluster = self._owned = LocalCluster(timeout=timeout, **options)
            self._session = self.cluster._companion.session
        elif address is not None and not names_secret and (task_client := _client_of_task_at(address)):
            # The task's client is already the default, and tasks seldom close their clients.
            self._session, set_as_default = task_client._session, False
            self._key_scope = PrivateKeyScope(self._session)
        else:
            name = name or settings.get("client-name")
            join = functools.partial(
                connecting.join, address, scheduler_file, name and str(name), secret_file, insecure
            )
            try:
                self._owned = client_settings.connect(join, timeout, settings)
                self._session, self._address = self._owned.session, address
            except ClusterLost:
                from starling._clusters.takeover.discovery import find_target

                # Dask's scheduler may have started meanwhile, or have TLS.
                target = (
                    find_target(address, scheduler_file, security, has_tried_starling=True) if may_be_dask else None
                )
                if not (target and self._take_over(target, name, timeout, names_secret)):
                    raise
        if self._takeover is not None:
            # These configure the Dask cluster and the way to it, so they must not warn that they have no effect.
            of_dask = ("distributed.comm.", "distributed.scheduler.")
            settings = {key: value for key, value in settings.items() if not key.startswith(of_dask)}
        self._start(set_as_default)
        scheduler_info.request_overview(self._session)
        # The client of a task would print on its worker, and a viewer may not read topics.
        is_of_task = self.cluster is None and self._session.before_waiting is not None
        if not is_of_task and not (isinstance(self._owned, Companion) and self._owned.is_viewer):
            self._subscriptions.add_defaults()
        try:
            code_options.apply(self)
            self._open_journal(resume, resume_limit, resume_anyway, start_over)
            self._teardowns = client_settings.apply(self, settings)
        except BaseException:
            self.__exit__(None, None, None)
            raise

    def _take_over(
        self, target: CandidateScheduler, name: str | None, timeout: float | str | None, names_secret: bool
    ) -> bool:
        """Connects inside Dask's cluster. False if the target is none."""
        from starling._clusters.takeover.dask_cluster import ClientSetting, take_over

        if not (cluster := take_over(target, name, seconds(timeout), names_secret)):
            return False
        self.cluster = cast(Cluster, cluster)
        self._owned = self._takeover = cluster._takeover
        self._session = self._takeover.session
        self._setting = ClientSetting(self)
        return True

    @classmethod
    def _of_session(cls, session: Session) -> Client:
        """Creates the client shared by the tasks of a worker process."""
        client = open_clients.slot_client = cls._without_subscriptions(session, None)
        client.direct_to_workers = True
        stalls.watch_for_tasks(session)
        return client

    @classmethod
    def _without_subscriptions(cls, session: Session, cluster: Cluster | None) -> Client:
        """A client for tasks, which prints no events."""
        client = cls.__new__(cls)
        client.cluster, client._owned, client._session = cluster, None, session
        client._start(False)
        return client

    def start(self) -> Client:
        """Returns this client, which is connected already, or connects when it is awaited.

        Examples
        --------
        >>> client.start().status
        'running'
        """
        return self

    def _start(self, set_as_default: bool) -> None:
        self.id = f"Client-{uuid.uuid4()}"
        self._subscriptions = Subscriptions(self._session)
        self._statements = UnseenStatements()
        open_clients.add(self, set_as_default)

    @classmethod
    def current(cls, allow_global: bool = True) -> Client:
        """The client of the enclosing :meth:`as_current`, or else :func:`default_client`.

        Parameters
        ----------
        allow_global
            False to warn outside :meth:`as_current`, where Dask raises `ValueError`.

        Examples
        --------
        >>> Client.current() is client
        True
        """
        if (client := open_clients.current.get()) is None and not allow_global:
            warnings.warn("allow_global=False has no effect: outside of as_current, the default is used", stacklevel=2)
        return client or default_client()

    def as_current(self) -> contextlib.AbstractContextManager[None]:
        """A context manager that makes this the current client of the thread or asyncio task, for :meth:`current`,
        :func:`get_client` and Dask computations. As in Dask, other threads meanwhile use the default client.

        Examples
        --------
        >>> with client.as_current():
        ...     get_client() is client
        True
        """
        return open_clients.as_current(self)

    def sql(
        self,
        query: str,
        parameters: Parameters | None = None,
        /,
        *,
        storage_options: Mapping[str, Any] | None = None,
        **tables: Files | Table | Frame,
    ) -> Query:
        """Starts a SQL query over files and data frames, and returns a :class:`Query` from which to get the result.

        A statement that writes, such as `COPY`, `INSERT` or `CREATE`, runs to completion. This call waits for it, and
        Ctrl-C cancels it. An asynchronous client returns immediately instead: await the query, or else :meth:`close`
        waits for it and raises its error.

        Parameters
        ----------
        query
            One statement.
        parameters
            A list of values for the placeholders `?` or `$1`, `$2`, ..., or a dict for `$name`. Values are never
            interpreted as SQL.
        storage_options
            The options of s3fs, gcsfs or adlfs for the URLs in the statement, and for those of the tables that have no
            options of their own. For several clouds, give a dict for each protocol: `{"s3": {...}, "gs": {...}}`. A
            path, data frame or :class:`Table` here is a table of this name.
        **tables
            The tables, by name. A path, glob, URL, list of these, or :class:`Table` with options stays registered for
            this client's later queries. A pandas, Polars, Arrow or Dask data frame is visible only to this query, and
            its named index levels become columns.

        Raises
        ------
        TypeError, ValueError
            A parameter or column has no SQL type, or a table has no paths.
        StarlingError
            A statement that writes has failed. The errors of other queries are raised when the result is fetched.

        Examples
        --------
        >>> import pandas
        >>> pandas.DataFrame({"id": [1, 2], "score": [5, 20]}).to_csv("posts.csv", index=False)
        >>> client.sql("SELECT * FROM posts WHERE score > ?", [10], posts="posts.csv").to_pandas()
           id  score
        0   2     20
        """
        if storage_options is not None and not isinstance(storage_options, Mapping):
            return Query(self, query, {**tables, "storage_options": storage_options}, parameters)
        return Query(self, query, tables, parameters, storage_options)

    def get_executor(self, **options: Any) -> ClientExecutor:
        """Returns a `concurrent.futures.Executor` that runs its calls on the cluster.

        Parameters
        ----------
        **options
            As for :class:`ClientExecutor`.

        Examples
        --------
        >>> with client.get_executor(retries=2) as executor:
        ...     list(executor.map(abs, [-1, -2]))
        [1, 2]
        """
        return ClientExecutor(self, **options)

    @awaitable
    def restart(self, timeout: float | str | None = None, wait_for_workers: bool = True) -> Client:
        """Cancels all tasks of this client, drops their results, and runs later tasks in fresh processes.

        The new processes import modules again, and have none of the state set by tasks or :meth:`run`. Running tasks of
        other clients continue. With `processes=False` no process can be restarted, so all state is kept and the call
        warns.

        Parameters
        ----------
        timeout
            How long to wait, in seconds or as a string like `"10s"`. `None` waits forever.
        wait_for_workers
            Accepted for compatibility with Dask, and ignored.

        Examples
        --------
        >>> future = client.submit(abs, -1)
        >>> client.restart()
        <Client: ...>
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
        from starling._client.scheduler_proxy import SchedulerProxy

        return SchedulerProxy(self)

    @awaitable
    def close(self, timeout: float | str | None = None) -> None:
        """Disconnects, and shuts down the cluster if this client started it. Running calls finish.

        First it waits for the statements that write and were not awaited. It raises their first error after closing.
        `timeout` does not limit that wait. Ctrl-C cancels them, and so does a cancellation within `async with`.

        Parameters
        ----------
        timeout
            How long a cluster that shuts down waits for running calls before it kills them, in seconds or as a string
            like `"10s"`. The default is Dask's setting `starling.close-timeout`, or 30 s. Ctrl-C ends the wait.

        Examples
        --------
        >>> other = Client(cluster)
        >>> other.close()
        >>> other.status, cluster.status
        ('closed', 'running')
        """
        # A task in a thread has the program's client, and may use it in a `with` statement.
        host = (worker := thread_context.worker.get()) and worker.host
        if host and self.cluster is host.cluster and self._session is host.session:
            return
        try:
            self._finish_statements()
        finally:
            self._disconnect(timeout)

    def _finish_statements(self) -> None:
        if not self._session._is_forked:
            self._statements.finish()

    def _disconnect(self, timeout: float | str | None) -> None:
        teardowns, self._teardowns = self._teardowns, ()
        try:
            publish_last(self._session)
            for teardown in teardowns:
                teardown()
        finally:
            open_clients.remove(self)
            if not open_clients.has_others(self):
                seen_failures.forget(self._session)
            self._subscriptions.close()
            try:
                if isinstance(self._owned, Cluster):
                    self._owned.close(timeout)
                elif self._owned is not None:
                    self._owned.close()
            finally:
                if self._owned is not None and not self._session._is_forked:
                    self._session.deferrals.abandon_all()
                self._close_journal()

    @awaitable
    def shutdown(self, timeout: float | str | None = None) -> None:
        """Like :meth:`close`, but also shuts down a batch or SSH cluster passed to this client, or a cluster of
        `starling scheduler` and `starling worker`. The latter needs the secret: with a ticket, this warns. Other
        clusters keep running. After :func:`as_distributed`, it also closes a :class:`LocalCluster`, as in Dask.

        Parameters
        ----------
        timeout
            As for :meth:`close`.

        Examples
        --------
        >>> other = Client()
        >>> other.shutdown()
        >>> other.cluster.status
        'closed'
        """
        try:
            self._finish_statements()
        finally:
            self._shut_down_cluster(timeout)

    def _shut_down_cluster(self, timeout: float | str | None) -> None:
        self._expect_end_of_cluster()
        try:
            if self.cluster is None and self.status == "running" and not self._session.is_over:
                self._request_shutdown()
        finally:
            self.close(timeout)
        if self.cluster is not None and (StandIn.is_used or not isinstance(self.cluster, LocalCluster)):
            self.cluster.close(timeout)

    def _expect_end_of_cluster(self) -> None:
        if self._takeover is not None:
            self._takeover.ends_with_cluster = True

    def _request_shutdown(self) -> None:
        problems = {
            "needs_secret": "that needs its secret, and this client has only a ticket",
            "no_answer": "its scheduler does not answer, so try again",
        }
        schedulers = []
        try:
            is_viewer = isinstance(self._owned, Companion) and self._owned.is_viewer
            if running_nodes:
                address = self._describe_scheduler()["address"]
                schedulers = [node for node in list(running_nodes) if node.is_scheduler_at(address)]
            problem = problems.get("needs_secret" if is_viewer else self._session.rpc("shut_down_cluster"))
        except StarlingError as error:
            problem = str(error)
        if problem:
            warnings.warn(f"the cluster was not shut down: {problem}", stacklevel=5)
        else:
            concurrent.futures.wait([node.finished for node in schedulers], _SHUTDOWN_SECONDS)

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
        raise no_attribute("Client", name, self)

    def __reduce__(self) -> Any:
        raise TypeError("a client cannot be sent to another process: call starling.get_client in the task")

    def __repr__(self) -> str:
        if self.status == "closed":
            return "<Client: closed. No scheduler connected>"
        known = scheduler_info.recall(self._session)
        if "workers" not in known or "scheduler" not in known:
            return "<Client: running>"
        workers = known["workers"]
        limits = [worker["memory_limit"] for worker in workers]
        size = f"workers={len(workers)}, threads={sum(worker['nthreads'] for worker in workers)}"
        memory = f", memory={displays.format_size(sum(limits))}" if all(limits) else ""
        return f"<Client: {known['scheduler']['address']}, {size}{memory}>"

    def _repr_html_(self) -> str:
        if self.status == "closed":
            return displays.closed_html("Client", ". No scheduler connected.")
        with event_loop.blocking():
            return displays.overview_html("Client", self.scheduler_info(), self.dashboard_link, {})


def _load_function_records() -> None:
    """The first graph of arrays needs them, and the program only waits while the companion starts."""
    if "dask.array" in sys.modules:
        importlib.import_module("starling._dask_compat.known_functions")


open_clients.client_class = Client
open_clients.listeners.extend((dask_config.update_overrides, frame_hooks.update))
open_clients.installers.extend(
    (dask_config.install_patches, resume_hooks.install, frame_hooks.install, shuffle_hooks.install)
)
startup_hooks.extend((_load_function_records, frame_hooks.prepare_engine))


@functools.cache
def _async_variant(kind: type[Client]) -> type[Client]:
    """The class of `kind(asynchronous=True)`. A library's subclass keeps its methods."""
    if kind is Client:
        return Client._async_class
    return kind if issubclass(kind, Client._async_class) else type(kind.__name__, (kind, Client._async_class), {})


def _warn_of_second_cluster() -> None:
    """The usual cause is a notebook's cell that has run twice. Its first client stays open without a variable."""
    earlier = open_clients.default()
    if earlier is not None and isinstance(earlier.cluster, LocalCluster):
        warnings.warn(
            f"Client() starts another local cluster, and the one at {earlier.cluster.scheduler_address} keeps its "
            "processes and memory. To go back to it, close the new client and call starling.get_client(). "
            "If you want both, pass set_as_default=False.",
            UserWarning,
            stacklevel=3,
        )


def _client_of_task_at(address: str) -> Client | None:
    """Returns the running task's client, if its cluster has a node at this address."""
    if addresses.is_ticket(address) or task_context.is_forked or task_context.is_waiting_for_tasks():
        return None
    client = open_clients.task_client()
    return client if client is not None and _is_at(client, address) else None


def _is_at(client: Client, address: str) -> bool:
    """True if the client's cluster has a node at this address, or at any address in this ticket."""
    given = address.strip().rpartition("@")[2].split(",") if addresses.is_ticket(address) else [address]
    endpoints = client._describe_scheduler()["endpoints"]
    return any(addresses.is_among(each, endpoints) for each in given)


def default_client(c: Client | None = None) -> Client:
    """Returns the most recently created open client with `set_as_default=True`. Under `python -m starling`, the
    client of an enclosing :meth:`Client.as_current` takes precedence, as in Dask.

    Parameters
    ----------
    c
        A client to return instead.

    Raises
    ------
    ValueError
        There is no default client.

    Examples
    --------
    >>> default_client() is client
    True
    """
    current = open_clients.current.get() if StandIn.is_used else None
    return open_clients.required(c or current or open_clients.default())


def get_client(address: str | None = None, timeout: float | None = None, resolve_address: bool = True) -> Client:
    """Returns the current client, inside or outside a task.

    In order of precedence: the client of the enclosing :meth:`Client.as_current`, a client of the running task's
    cluster, or :func:`default_client`.

    Parameters
    ----------
    address
        The cluster to connect to if there is no current client, or if it belongs to another cluster.
    timeout
        The timeout for that connection in seconds; 60 by default.
    resolve_address
        Accepted for compatibility with Dask, and ignored.

    Examples
    --------
    >>> def total(numbers):
    ...     client = get_client()
    ...     return sum(client.gather(client.map(abs, numbers)))
    >>> client.submit(total, [-1, -2]).result()
    3
    """
    task_context.note_client_use()
    client = open_clients.find()
    if address and (client is None or not (client._address == address or _is_at(client, address))):
        return open_clients.connected_to(address) or Client(address, timeout=timeout or 60)
    return default_client(client)
