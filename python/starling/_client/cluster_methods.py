"""The client's methods that look at the workers, and at the results that these hold."""

from __future__ import annotations

import json
import os
from collections import Counter
from collections.abc import Collection, Iterable
from typing import Any, Final

from starling._client import addresses, dashboard, everywhere, versions
from starling._client.assignable import assignable_property
from starling._client.base import ClientBase
from starling._client.event_loop import awaitable
from starling._client.session import FINISHED, PENDING, Question, Task
from starling.errors import VersionMismatch
from starling.future import deadline, futures_of, wait

_NO_DEFAULT: Final = object()


class ClusterMethods(ClientBase):
    """A part of :class:`starling.Client`."""

    @assignable_property
    def dashboard_link(self) -> str | None:
        """The link to the cluster's dashboard; `None` if no node has one."""
        return dashboard.link(self._session)

    def scheduler_info(self, n_workers: int = -1) -> dict[str, Any]:
        """The scheduler's `address` and `id`, the sums `n_workers`, `total_threads` and `total_memory`, and the
        `workers` by address: all, or the first `n_workers`.

        Each worker has `id`, `name`, `host`, `nthreads`, `memory_limit`, `resources`, and `python`: its version, such
        as `"3.11"`, or `None`.
        """
        workers, scheduler = self._select_workers(None), self._describe_scheduler()
        return {
            "type": "Scheduler",
            "id": scheduler["id"],
            "address": scheduler["address"],
            "n_workers": len(workers),
            "total_threads": sum(worker["nthreads"] for worker in workers),
            "total_memory": sum(worker["memory_limit"] for worker in workers),
            "workers": {worker.pop("address"): worker for worker in workers[: None if n_workers < 0 else n_workers]},
        }

    def _describe_scheduler(self) -> Any:
        # A task keeps its slot, since its own node answers.
        return Question(self._session, "scheduler", {}).answer(flags=None)

    def _select_workers(self, names: str | Iterable[str] | None) -> list[dict[str, Any]]:
        return addresses.select(self._session.ask("workers"), names)

    def write_scheduler_file(self, scheduler_file: str | os.PathLike[str]) -> None:
        """Writes the scheduler's address for `Client(scheduler_file=)` and `starling --scheduler-file`."""
        address = self._describe_scheduler()["address"]
        with open(scheduler_file, "w") as file:
            json.dump({"address": address, "addresses": [addresses.to_join(address)]}, file)

    @awaitable
    def nthreads(self, workers: Collection[str] | None = None) -> dict[str, int]:
        """The number of tasks that these workers, or all, run at a time, by their addresses."""
        return {worker["address"]: worker["nthreads"] for worker in self._select_workers(workers)}

    ncores = nthreads

    @awaitable
    def wait_for_workers(self, n_workers: int, timeout: float | str | None = None) -> None:
        """Waits until there are at least `n_workers` workers."""
        if n_workers < 1:
            raise ValueError(f"n_workers is {n_workers}: give at least 1")
        question = Question(self._session, "wait_for_workers", {"count": n_workers})
        try:
            question.answer(deadline(timeout)())
        except BaseException:
            question.withdraw()
            raise

    @awaitable
    def get_versions(self, check: bool = False, packages: Iterable[str] | None = ()) -> dict[str, Any]:
        """The versions of Python, of the packages that matter for pickles, and of further `packages`: under `client`,
        and under `workers` by address. With `check`, a difference raises `VersionMismatch`.

        The `scheduler` runs no Python, so all of its versions are `None`.
        """
        names = (*versions.PACKAGES, *(packages or ()))
        own, call = versions.here(names), everywhere.pickle_call(versions.here, (names,), {})
        workers = everywhere.results(self._session, everywhere.start(self._session, call, None))
        for address, its in workers.items() if check else ():
            if difference := versions.differences(own, its):
                raise VersionMismatch(versions.told(address, difference))
        for address, its in self.scheduler_info()["workers"].items():
            if its["python"] is not None and not versions.runs_here(its):
                if check:
                    raise VersionMismatch(versions.other_python(its))
                workers[address] = {"python": its["python"]}
        by_address = {address: {"packages": its} for address, its in workers.items()}
        return {"client": {"packages": dict(own)}, "scheduler": {"packages": dict.fromkeys(own)}, "workers": by_address}

    @awaitable
    def retire_workers(
        self, workers: Iterable[str] | None = None, close_workers: bool = True
    ) -> dict[str, dict[str, Any]]:
        """Lets these workers leave, or all of them, once others hold their data. Returns their entries of
        :meth:`scheduler_info`."""
        if not close_workers:
            raise ValueError("a worker that retires always ends: leave out close_workers")
        present = self._select_workers(None)
        named = [workers] if isinstance(workers, str) else workers
        named = [worker["address"] for worker in present] if named is None else list(named)
        if not named:
            return {}
        self._session.ask("retire_workers", workers=named)
        return {worker.pop("address"): worker for worker in addresses.select(present, named)}

    @awaitable
    def who_has(self, futures: Any = None) -> dict[Any, tuple[str, ...]]:
        """The addresses of the workers that hold each future's result, by its key. Without futures, it tells of all
        that this client has."""
        tasks = self._session.listed() if futures is None else {each.key: each._task for each in futures_of(futures)}
        held = dict(self._session.ask("who_has", tasks=list(_keys_by_number(tasks, FINISHED))))
        return {key: tuple(held.get(task.number, ())) for key, task in tasks.items()}

    @awaitable
    def has_what(self, workers: Collection[str] | None = None) -> dict[str, tuple[Any, ...]]:
        """The keys of this client's futures whose results these workers, or all, hold, by their addresses."""
        keys: dict[str, list[Any]] = {address: [] for address in self.nthreads(workers)}
        for key, holders in self.who_has().items():
            for address in keys.keys() & holders:
                keys[address].append(key)
        return {address: tuple(held) for address, held in keys.items()}

    @awaitable
    def processing(self, workers: Collection[str] | None = None) -> dict[str, tuple[Any, ...]]:
        """The keys of the tasks that run or wait on these workers, or on all, by their addresses. A task of which this
        client has no future is named by its function and its id."""
        tasks = self._session.listed()
        keys = _keys_by_number(tasks, PENDING)
        assigned = self._session.ask("processing", tasks=list(keys))
        return {at: tuple(keys.get(task, task) for task in assigned.get(at, ())) for at in self.nthreads(workers)}

    @awaitable
    def nbytes(self, keys: Iterable[Any] | None = None, summary: bool = True) -> dict[Any, int]:
        """The sizes of the pickled results of this client's futures.

        Parameters
        ----------
        keys
            The keys of the futures. The default is all.
        summary
            True for sums by the beginnings of the keys, which needs Dask. False for the size of each.
        """
        tasks = self._session.listed() if keys is None else self._session.find_all(keys)
        by_number = _keys_by_number(tasks, FINISHED)
        sizes = {by_number[number]: size for number, size in self._session.ask("nbytes", tasks=list(by_number))}
        if not summary:
            return sizes
        from dask.utils import key_split

        sums: Counter[str] = Counter()
        for key, size in sizes.items():
            sums[key_split(key)] += size
        return dict(sums)

    @awaitable
    def replicate(self, futures: Any, n: int | None = None, workers: None = None, branching_factor: int = 2) -> None:
        """Waits for the results of futures, and until `n` workers hold each of them, or all workers.

        `workers` is refused. `branching_factor` is accepted for Dask's sake, and has no effect.
        """
        _refuse_workers(workers)
        if n is not None and n < 1:
            raise ValueError(f"n is {n}: give at least 1")
        self._session.ask("replicate", tasks=[future._task.number for future in futures_of(futures)], copies=n)

    @awaitable
    def rebalance(self, futures: Any = None, workers: None = None) -> None:
        """Waits for `futures`, and moves results from full workers to empty ones, also those of other futures.

        `workers` is refused.
        """
        _refuse_workers(workers)
        wait(futures)
        self._session.ask("rebalance")

    @awaitable
    def set_metadata(self, key: str | Iterable[str], value: Any) -> None:
        """Stores a value that fits into JSON for all clients. A list of keys is a path into nested dicts."""
        self._session.ask("set_metadata", path=_path(key), value=value)

    @awaitable
    def get_metadata(self, keys: str | Iterable[str], default: Any = _NO_DEFAULT) -> Any:
        """The value of :meth:`set_metadata` at a key or path. Raises `KeyError` if there is none, and no `default`."""
        found = self._session.ask("get_metadata", path=_path(keys))
        if not found and default is _NO_DEFAULT:
            raise KeyError(keys)
        return found[0] if found else default


def _keys_by_number(tasks: dict[Any, Task], status: str) -> dict[int, Any]:
    return {task.number: key for key, task in tasks.items() if task.status == status}


def _path(keys: str | Iterable[str]) -> list[str]:
    return [keys] if isinstance(keys, str) else list(map(str, keys))


def _refuse_workers(workers: object) -> None:
    if workers is not None:
        raise ValueError("the scheduler chooses where results go: leave out workers, or give it to scatter or submit")
