"""The client's methods that look at the workers, and at the results that these hold."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Any

from starling._client import everywhere, versions
from starling._client.base import ClientBase
from starling._client.event_loop import awaitable
from starling._client.session import FINISHED, Question
from starling.errors import VersionMismatch
from starling.future import deadline, futures_of


class ClusterMethods(ClientBase):
    """A part of :class:`starling.Client`."""

    def scheduler_info(self, n_workers: int = -1) -> dict[str, Any]:
        """The cluster's `workers` by address, each with `name`, `host`, `nthreads`, `memory_limit`, `resources`, and
        `python`: its version, such as `"3.11"`, or `None`."""
        workers = self._session.ask("workers")
        workers = workers if n_workers < 0 else workers[:n_workers]
        return {"type": "Scheduler", "workers": {worker.pop("address"): worker for worker in workers}}

    @awaitable
    def nthreads(self, workers: Collection[str] | None = None) -> dict[str, int]:
        """The number of tasks that each worker runs at a time, by its address."""
        all_workers = self.scheduler_info()["workers"]
        return {
            address: worker["nthreads"] for address, worker in all_workers.items() if not workers or address in workers
        }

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
    def get_versions(self, check: bool = False, packages: Iterable[str] = ()) -> dict[str, Any]:
        """The versions of Python, of the packages that matter for pickles, and of further `packages`: under `client`,
        and under `workers` by address. With `check`, a difference raises `VersionMismatch`."""
        names = (*versions.PACKAGES, *packages)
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
        return {"client": {"packages": dict(own)}, "workers": by_address}

    @awaitable
    def retire_workers(self, workers: Iterable[str] | None = None, close_workers: bool = True) -> None:
        """Lets these workers leave, or all of them, once others hold their data."""
        if not close_workers:
            raise ValueError("a worker that retires always ends: leave out close_workers")
        if named := list(self.scheduler_info()["workers"] if workers is None else workers):
            self._session.ask("retire_workers", workers=named)

    @awaitable
    def who_has(self, futures: Any = None) -> dict[Any, tuple[str, ...]]:
        """The addresses of the workers that hold each future's result, by its key. Without futures, it tells of all
        that this client has."""
        tasks = self._session.listed() if futures is None else {each.key: each._task for each in futures_of(futures)}
        held = dict(
            self._session.ask("who_has", tasks=[task.number for task in tasks.values() if task.status == FINISHED])
        )
        return {key: tuple(held.get(task.number, ())) for key, task in tasks.items()}

    @awaitable
    def replicate(self, futures: Any, n: int | None = None) -> None:
        """Waits for the results of futures, and until `n` workers hold each of them, or all workers."""
        if n is not None and n < 1:
            raise ValueError(f"n is {n}: give at least 1")
        self._session.ask("replicate", tasks=[future._task.number for future in futures_of(futures)], copies=n)

    @awaitable
    def rebalance(self) -> None:
        """Moves results from full workers to empty ones."""
        self._session.ask("rebalance")
