"""`Client` methods that inspect and manage workers and the placement of data."""

from __future__ import annotations

import contextlib
import json
import os
import warnings
from collections import Counter
from collections.abc import Collection, Iterable
from typing import Any, Final

from starling._client import everywhere, user_code
from starling._core import addresses, retirement
from starling._core.assignable import assignable_property
from starling._core.client_base import ClientBase
from starling._core.durations import deadline, seconds
from starling._core.event_loop import awaitable
from starling._core.task import FINISHED, PENDING, Task
from starling._diagnostics import dashboard, scheduler_info, stalls, versions
from starling._protocol import task_keys
from starling.errors import KilledWorker, VersionMismatch
from starling.future import futures_of, wait

_NO_DEFAULT: Final = object()


class ClusterMethods(ClientBase):
    """A mixin of :class:`starling.Client`."""

    @assignable_property
    def dashboard_link(self) -> str | None:
        """The link to the cluster's dashboard; `None` if no node has one."""
        return dashboard.link(self._session) if self.cluster is None else self.cluster.dashboard_link

    def scheduler_info(self, n_workers: int = -1) -> dict[str, Any]:
        """Describes the scheduler and its workers.

        Parameters
        ----------
        n_workers
            The number of workers to list; -1 for all.

        Returns
        -------
        dict
            The scheduler's `address` and `id`, the port of the `dashboard` in `services`, the totals `n_workers`,
            `total_threads` and `total_memory`, and the `workers` by address. Each worker has `id`, `name`, `host`,
            `nthreads`, `memory_limit`, `resources`, `devices`, `status`, and `python`, which is a version such as
            `"3.11"`, or `None`. Its `metrics` are `cpu`, `memory`, `managed_bytes`, `spilled_bytes` and `task_counts`.
            `started` is `None` unless a Python program has started the scheduler, and a worker's `local_directory`
            unless this one has.
            While a node does not answer, the `metrics` may be 30 s old.

        Examples
        --------
        >>> client.scheduler_info()["total_threads"]
        2
        """
        return scheduler_info.describe(self._session, self.cluster, n_workers)

    def _describe_scheduler(self) -> Any:
        # A calling task keeps its slot, since its own node answers.
        return self._session.rpc_in_slot("scheduler")

    def _select_workers(self, names: str | Iterable[str] | None) -> list[dict[str, Any]]:
        return addresses.select(self._session.rpc("workers"), names)

    def write_scheduler_file(self, scheduler_file: str | os.PathLike[str]) -> None:
        """Writes the scheduler's address for `Client(scheduler_file=)` and `starling --scheduler-file`.

        Parameters
        ----------
        scheduler_file
            The path of the JSON file to write.

        Examples
        --------
        >>> client.write_scheduler_file("scheduler.json")
        >>> Path("scheduler.json").read_text()
        '{"address": "tcp://127.0.0.1:...}'
        """
        address = self._describe_scheduler()["address"]
        with open(scheduler_file, "w") as file:
            json.dump({"address": address, "addresses": [addresses.to_join(address)]}, file)

    @awaitable
    def nthreads(self, workers: Collection[str] | None = None) -> dict[str, int]:
        """Returns the number of tasks that each worker can run concurrently, keyed by worker address.

        Parameters
        ----------
        workers
            Worker names, hosts or addresses. The default is all workers.

        Examples
        --------
        >>> client.nthreads()
        {'tcp://...': 1, 'tcp://...': 1}
        """
        return {worker["address"]: worker["nthreads"] for worker in self._select_workers(workers)}

    ncores = nthreads

    @awaitable
    def wait_for_workers(self, n_workers: int, timeout: float | str | None = None) -> None:
        """Waits until enough workers have joined, or raises `TimeoutError`.

        Parameters
        ----------
        n_workers
            The minimum number of workers.
        timeout
            How long to wait, in seconds or as a string like `"10s"`. `None` waits forever.

        Examples
        --------
        >>> client.wait_for_workers(2, timeout="5 minutes")
        """
        if not isinstance(n_workers, int) or n_workers < 1:
            raise ValueError(f"n_workers is {n_workers}: pass an integer of at least 1")
        request = stalls.workers_request(self._session, n_workers, timeout)
        try:
            request.send_and_wait(deadline(timeout)())
        except TimeoutError:
            request.cancel()
            limit = timeout if isinstance(timeout, str) else f"{seconds(timeout)} s"
            raise TimeoutError(f"only {len(self.nthreads())}/{n_workers} workers have joined after {limit}") from None
        except BaseException:
            request.cancel()
            raise
        user_code.check_workers(self)

    @awaitable
    def get_versions(self, check: bool = False, packages: Iterable[str] | None = ()) -> dict[str, Any]:
        """Returns the versions of Python and of the packages that affect pickle compatibility.

        Parameters
        ----------
        check
            True to raise :class:`VersionMismatch` if a worker differs from the client.
        packages
            Names of additional packages to report.

        Returns
        -------
        dict
            The versions under `client`, and under `workers` by address. The `scheduler` runs no Python, so all of its
            versions are `None`.

        Examples
        --------
        >>> client.get_versions(check=True)["client"]["packages"]["python"]
        '3...'
        """
        names = (*versions.PACKAGES, *(packages or ()))
        local, call = versions.here(names), everywhere.pickle_call(versions.here, (names,), {})
        tasks = everywhere.start(self._session, call, None)
        workers = {}
        for address, task in tasks.items():
            # As in Dask, a worker that has left meanwhile is omitted.
            with contextlib.suppress(KilledWorker):
                workers[address] = versions.of_worker(task)
        for address, reported in workers.items() if check else ():
            if difference := versions.differences(local, reported):
                raise VersionMismatch(versions.mismatch_message(address, difference))
        for reported in self._select_workers(None):
            if reported["python"] is not None and not versions.has_same_python(reported):
                if check:
                    raise VersionMismatch(versions.python_mismatch_message(reported))
                workers[reported["address"]] = {"python": reported["python"]}
        by_address = {address: {"packages": reported} for address, reported in workers.items()}
        return {
            "client": {"packages": dict(local)},
            "scheduler": {"packages": dict.fromkeys(local)},
            "workers": by_address,
        }

    @awaitable
    def retire_workers(
        self,
        workers: Iterable[str] | None = None,
        close_workers: bool = True,
        *,
        names: Iterable[Any] | None = None,
        remove: bool = True,
    ) -> dict[str, dict[str, Any]]:
        """Gracefully shuts down workers after moving their data, and returns their :meth:`scheduler_info` entries.

        Parameters
        ----------
        workers
            Worker names, hosts or addresses. The default is all workers.
        close_workers, remove
            Must be true.
        names
            The workers by their names, in place of `workers`.

        Examples
        --------
        >>> with Client(n_workers=2) as client:
        ...     first, second = client.nthreads()
        ...     list(client.retire_workers([first])) == [first]
        True
        """
        if not (close_workers and remove):
            raise ValueError("retired workers always shut down: omit close_workers and remove")
        workers = workers if names is None else [str(name) for name in names]
        all_workers = self._select_workers(None)
        named = [workers] if isinstance(workers, str) else workers
        named = [worker["address"] for worker in all_workers] if named is None else list(named)
        if not named:
            return {}
        entries = scheduler_info.describe(self._session, self.cluster)["workers"]
        if getattr(self.cluster, "_restarts_workers", False):
            warnings.warn("inside a Dask cluster, retired workers start again: call the cluster's scale", stacklevel=3)
        retired = retirement.retire(self._session, named)
        return {it["address"]: entries.get(it["address"], it) for it in retired}

    @awaitable
    def who_has(self, futures: Any = None) -> dict[Any, tuple[str, ...]]:
        """Maps the key of each future to the addresses of the workers that hold its result.

        Parameters
        ----------
        futures
            Futures or persisted collections. The default is all futures of this client.

        Examples
        --------
        >>> futures = client.scatter({"weights": [1, 2]})
        >>> client.who_has(futures)
        {'weights': ('tcp://...',)}
        """
        tasks = self._session.listed() if futures is None else {each.key: each._task for each in futures_of(futures)}
        holders = dict(self._session.rpc("who_has", tasks=list(_keys_by_number(tasks, FINISHED))))
        return {key: tuple(holders.get(task.number, ())) for key, task in tasks.items()}

    @awaitable
    def has_what(self, workers: Collection[str] | None = None) -> dict[str, tuple[Any, ...]]:
        """Maps each worker's address to the keys of this client's futures whose results it holds.

        Parameters
        ----------
        workers
            Worker names, hosts or addresses. The default is all workers.

        Examples
        --------
        >>> first, second = client.nthreads()
        >>> futures = client.scatter({"model": [1, 2]}, workers=[first])
        >>> "model" in client.has_what()[first]
        True
        """
        keys: dict[str, list[Any]] = {address: [] for address in self.nthreads(workers)}
        for key, holders in self.who_has().items():
            for address in keys.keys() & holders:
                keys[address].append(key)
        return {address: tuple(worker_keys) for address, worker_keys in keys.items()}

    @awaitable
    def processing(self, workers: Collection[str] | None = None) -> dict[str, tuple[Any, ...]]:
        """Maps each worker's address to the keys of the tasks that are running or queued on it.

        Tasks for which this client has no future are listed by function name and id.

        Parameters
        ----------
        workers
            Worker names, hosts or addresses. The default is all workers.

        Examples
        --------
        >>> client.processing()
        {'tcp://...': (...), 'tcp://...': (...)}
        """
        tasks = self._session.listed()
        keys = _keys_by_number(tasks, PENDING)
        assigned = self._session.rpc("processing", tasks=list(keys))
        return {
            address: tuple(keys.get(task, task) for task in assigned.get(address, ()) if not _is_hidden(task))
            for address in self.nthreads(workers)
        }

    @awaitable
    def nbytes(self, keys: Iterable[Any] | None = None, summary: bool = True) -> dict[Any, int]:
        """Returns the pickled size in bytes of the results of this client's futures.

        Parameters
        ----------
        keys
            The keys of the futures. The default is all.
        summary
            True to sum the sizes by key prefix, which requires Dask. False for one size per key.

        Examples
        --------
        >>> futures = client.scatter({"zeros": bytes(1_000_000)})
        >>> client.nbytes(["zeros"], summary=False)
        {'zeros': 1000...}
        """
        tasks = self._session.listed() if keys is None else self._session.find_all(keys)
        by_number = _keys_by_number(tasks, FINISHED)
        sizes = {by_number[number]: size for number, size in self._session.rpc("nbytes", tasks=list(by_number))}
        if not summary:
            return sizes
        from dask.utils import key_split

        sums: Counter[str] = Counter()
        for key, size in sizes.items():
            sums[key_split(key)] += size
        return dict(sums)

    @awaitable
    def replicate(self, futures: Any, n: int | None = None, workers: None = None, branching_factor: int = 2) -> None:
        """Replicates results across workers, and waits until the copies exist.

        Parameters
        ----------
        futures
            Futures or persisted collections, possibly nested in lists and dicts.
        n
            The number of replicas of each result. The default is one on every worker.
        workers
            Must be `None`: the scheduler chooses the workers.
        branching_factor
            Accepted for compatibility with Dask, and ignored.

        Examples
        --------
        >>> future = client.submit(bytes, 1_000_000)
        >>> client.replicate(future, n=2)
        >>> len(client.who_has(future)[future.key])
        2
        """
        _refuse_workers(workers)
        if n is not None and n < 1:
            raise ValueError(f"n is {n}: pass at least 1")
        tasks = [future._task for future in futures_of(futures)]
        self._session.deferrals.wait_until_sent(tasks)
        self._session.rpc("replicate", tasks=[task.number for task in tasks], copies=n)

    @awaitable
    def rebalance(self, futures: Any = None, workers: None = None) -> None:
        """Evens out memory usage by moving results between workers.

        Parameters
        ----------
        futures
            Futures to wait for first. Other results may be moved too.
        workers
            Must be `None`: the scheduler chooses the workers.

        Examples
        --------
        >>> client.rebalance(client.map(bytes, [1_000_000, 2_000_000]))
        """
        _refuse_workers(workers)
        wait(futures)
        self._session.rpc("rebalance")

    @awaitable
    def set_weight(self, weight: int) -> None:
        """Sets this client's fair-share weight on a busy cluster.

        Clients whose tasks have the same priority share the threads in proportion to their weights. The weight also
        applies to tasks that are queued already. Dask has no such method.

        Parameters
        ----------
        weight
            From 1, the default, to 1000.

        Raises
        ------
        ValueError
            If `weight` is not such an integer.

        Examples
        --------
        >>> client.set_weight(3)
        """
        if weight not in range(1, 1001):
            raise ValueError(f"{weight!r} is not a weight: use an integer from 1 to 1000")
        self._session.rpc("set_weight", weight=int(weight))

    @awaitable
    def set_metadata(self, key: str | Iterable[str], value: Any) -> None:
        """Stores a metadata value that all clients can read.

        Parameters
        ----------
        key
            A key, or a list of keys that is a path into nested dicts.
        value
            Any JSON-serializable value.

        Examples
        --------
        >>> client.set_metadata(["run", "best"], 0.9)
        >>> client.get_metadata("run")
        {'best': 0.9}
        """
        self._session.rpc("set_metadata", path=_path(key), value=value)

    @awaitable
    def get_metadata(self, keys: str | Iterable[str], default: Any = _NO_DEFAULT) -> Any:
        """Returns a value stored with :meth:`set_metadata`.

        Parameters
        ----------
        keys
            A key, or a list of keys that is a path into nested dicts.
        default
            Returned if the key is missing. Without a default, a missing key raises `KeyError`.

        Examples
        --------
        >>> client.get_metadata(["training", "epoch"], default=0)
        0
        """
        found = self._session.rpc("get_metadata", path=_path(keys))
        if not found and default is _NO_DEFAULT:
            raise KeyError(keys)
        return found[0] if found else default


def _keys_by_number(tasks: dict[Any, Task], status: str) -> dict[int, Any]:
    return {task.number: key for key, task in tasks.items() if task.status == status and task.is_sent}


def _is_hidden(task: int | str) -> bool:
    return str(task).startswith((f"{task_keys.HIDDEN}-", f"{task_keys.TEMPLATE_LABEL}-"))


def _path(keys: str | Iterable[str]) -> list[str]:
    return [keys] if isinstance(keys, str) else list(map(str, keys))


def _refuse_workers(workers: object) -> None:
    if workers is not None:
        raise ValueError("the scheduler chooses where results go: omit workers, or pass it to scatter or submit")
