"""`Client` methods that show what tasks do, and that rerun them in this process."""

from __future__ import annotations

import itertools
import os
import warnings
from collections.abc import Collection, Iterable
from typing import TYPE_CHECKING, Any, cast

from starling._core import addresses
from starling._core.client_base import ClientBase
from starling._core.durations import seconds
from starling._core.event_loop import awaitable
from starling._core.seen_failures import FailedCall
from starling._core.task import ERROR, PENDING, Task
from starling.future import Future, futures_of, wait_for

if TYPE_CHECKING:
    from starling.client import Client


class DebuggingMethods(ClientBase):
    """A mixin of :class:`starling.Client`."""

    @awaitable
    def profile(
        self,
        key: str | None = None,
        start: float | None = None,
        stop: float | None = None,
        workers: str | Iterable[str] | None = None,
        merge_workers: bool = True,
        plot: bool | str = False,
        filename: str | os.PathLike[str] | None = None,
        server: bool = False,
        scheduler: bool = False,
    ) -> Any:
        """Returns a statistical profile of the Python tasks that have run recently.

        Each process keeps the samples of its last 10 to 30 minutes of work, which are lost when it ends. A long call
        that holds the GIL counts with all its time, in a child of its caller that is named `(holds the GIL)`.

        Parameters
        ----------
        key
            The prefix of the tasks' keys, which is usually the function's name. The default is all tasks.
        start, stop
            The period, as Unix times.
        workers
            Worker names, hosts or addresses. The default is all workers.
        merge_workers
            False for a profile of each worker, by address.
        plot
            True to return the profile and a flame graph, which shows itself in a notebook. `"save"` also writes
            `dask-profile.html`.
        filename
            An HTML file to write the flame graph to. It implies `plot`.
        server, scheduler
            Nodes run no Python of their own, so true warns and gives an empty profile.

        Returns
        -------
        dict
            A tree of functions. Each has a `count` in units of 10 ms, `children` by their `identifier`, and a
            `description` with `filename`, `name`, `line_number` and `line`.

        Examples
        --------
        >>> import time
        >>> client.submit(time.sleep, 0.3, key="pause-1").result()
        >>> sorted(client.profile("pause"))
        ['children', 'count', 'description', 'identifier']
        """
        from starling._diagnostics import profiles

        if server or scheduler:
            warnings.warn("nodes run no Python of their own, so this profile is empty: use `perf`", stacklevel=3)
        selected = [] if server or scheduler else addresses.select(self._session.rpc("workers"), workers)
        rows = profiles.profiles(self._session, selected, key, start, stop)
        merged = profiles.tree_of(itertools.chain.from_iterable(rows.values()))
        state = merged if merge_workers else {address: profiles.tree_of(found) for address, found in rows.items()}
        if not (plot or filename):
            return state
        figure = profiles.FlameGraph(merged)
        if filename or plot == "save":
            with open(filename or "dask-profile.html", "w", encoding="utf-8", errors="replace") as file:
                file.write(figure.page())
        return state, figure

    @awaitable
    def call_stack(self, futures: Any = None, keys: Iterable[Any] | None = None) -> dict[str, dict[Any, list[str]]]:
        """Returns the frames of the running Python tasks, outermost first, by worker address and key.

        A process is left out if it holds the GIL for more than 3 s.

        Parameters
        ----------
        futures, keys
            Futures or persisted collections, and keys: only these tasks and those that they wait for. The default is
            all tasks.

        Examples
        --------
        >>> client.call_stack(wait(client.submit(abs, -1)).done)
        {}
        """
        from starling._diagnostics import profiles

        session, tasks = self._session, [future._task for future in futures_of(futures)]
        wanted: set[Any] | None = {*(keys or ()), *(task.key for task in tasks)}
        if wanted:
            tasks += session.find_all(wanted).values()
            pending = [task.number for task in tasks if task.status == PENDING and task.is_sent]
            numbers = session.rpc("dependencies", tasks=pending)
            known = dict(session.keys.recent.copy())
            # The client forgets the keys of a large graph. Then any task may be a dependency.
            wanted = wanted | {known[number] for number in numbers} if known.keys() >= set(numbers) else None
        return profiles.call_stacks(session, session.rpc("workers"), wanted or None)

    @awaitable
    def dump_cluster_state(
        self,
        filename: str | os.PathLike[str] = "dask-cluster-dump",
        write_from_scheduler: bool | None = None,
        exclude: Collection[str] = (),
        format: str = "msgpack",
        **storage_options: Any,
    ) -> None:
        """Writes a snapshot of the cluster to a file, for debugging.

        Under `scheduler` it has :meth:`scheduler_info`, `log`, `events`, the names of the `datasets`, and the `tasks`
        of this client's futures. Each of the `workers` also has `processing`, `call_stack` and `log`. `versions` is
        the result of :meth:`get_versions`.

        Parameters
        ----------
        filename
            A path, or a URL for fsspec. It gets the suffix `.msgpack.gz` or `.yaml`.
        write_from_scheduler
            True to write it from the process of :meth:`run_on_scheduler`. The default is true for a URL.
        exclude
            The names of fields to leave out, such as `"log"`.
        format
            `"msgpack"` or `"yaml"`. The client needs the package for it.
        **storage_options
            Passed to `fsspec.open`.

        Examples
        --------
        >>> client.dump_cluster_state("state", format="yaml")
        >>> "total_threads: 2" in Path("state.yaml").read_text()
        True
        """
        from starling._client import cluster_dump

        url = os.fspath(filename)
        on_scheduler = "://" in url if write_from_scheduler is None else write_from_scheduler
        cluster_dump.dump(cast("Client", self), url, on_scheduler, exclude, format, storage_options)

    @awaitable
    def benchmark_hardware(self) -> dict[str, dict[str, float]]:
        """Measures the workers' bandwidths. It takes a few seconds, and needs an idle cluster for useful figures.

        Returns
        -------
        dict
            Under `memory`, `disk` and `network`, the mean bytes per second by sizes such as `"1 MiB"`. They are those
            of copies, of synchronous writes in `local_directory`, and of a task's inputs from another worker, for up
            to 4 random pairs. Workers on one machine may pass large values in shared memory.

        Examples
        --------
        >>> with Client(n_workers=0) as client:
        ...     client.benchmark_hardware()
        {'disk': {}, 'memory': {}, 'network': {}}
        """
        from starling._client import hardware

        return hardware.benchmark(cast("Client", self))

    @awaitable
    def recreate_task_locally(self, future: Any) -> Any:
        """Runs a task in this process, for a debugger, and returns its result.

        Inputs that the cluster has released are computed there again. The client keeps its latest 16 MiB of calls for
        this purpose.

        Parameters
        ----------
        future
            A future or its key. The task is awaited first.

        Examples
        --------
        >>> client.recreate_task_locally(client.submit(pow, client.submit(abs, -2), 3))
        8
        """
        from starling._client import recreation

        future = future if isinstance(future, Future) else Future(future, self)
        future._task.wait()
        return recreation.run_locally(future._task, of_cause=False)

    @awaitable
    def recreate_error_locally(self, future: Any) -> Any:
        """Like :meth:`recreate_task_locally`, for the task that has caused a failure. It normally raises again.

        Parameters
        ----------
        future
            A future or persisted collection. If none of its tasks has failed, this raises `ValueError`.

        Examples
        --------
        >>> client.recreate_error_locally(client.submit(str, client.submit(divmod, 1, 0)))
        Traceback (most recent call last):
        ZeroDivisionError: ...
        """
        from starling._client import recreation

        return recreation.run_locally(_failed_task(future), of_cause=True)

    @awaitable
    def debug(self, future: Any = None, *, force: bool = False) -> Any:
        """Calls the function that has failed last in this process, with the same inputs. It normally raises again, and
        then `%debug` or `pdb.pm()` shows its local variables.

        The cluster computes the inputs again. So your other functions run again for them, and unseeded random values
        differ. If an input fails, this calls that function instead.

        Parameters
        ----------
        future
            A future or persisted collection that has failed. The default is the last failure that the program has
            got, and never an earlier one.
        force
            True to go on if the task has killed its process, or if it or its inputs include a known write such as
            `to_zarr`. Once the client has had futures of such a write, any future may have it as an input.

        Raises
        ------
        ValueError
            The last error is not that of a task's function, the task's inputs are gone, or it needs `force`.

        Examples
        --------
        >>> import dask, contextlib
        >>> with contextlib.suppress(ZeroDivisionError):
        ...     dask.delayed(divmod)(1, 0).compute()
        >>> client.debug()
        Traceback (most recent call last):
        ZeroDivisionError: ...
        """
        from starling._client import debug

        if future is None:
            return debug.debug_last_failure(cast("Client", self), force)
        task = _failed_task(future)
        return debug.debug_call(task._session, FailedCall.of(task), force)

    @awaitable
    def restart_workers(
        self, workers: Iterable[str], timeout: float | str | None = 120, raise_for_error: bool = True
    ) -> dict[str, str]:
        """Replaces the Python processes of some workers, and forgets what :meth:`run` has set up there.

        Their running tasks are killed and start again, which does not count as a failure. The workers keep their
        addresses and results.

        Parameters
        ----------
        workers
            Worker names or addresses.
        timeout
            How long to wait, in seconds or as a string like `"10s"`. `None` waits forever.
        raise_for_error
            False to report a timeout in the result, instead of raising `TimeoutError`.

        Returns
        -------
        dict
            For each entry of `workers`: `"OK"`, `"timed out"`, or `"removed"` if the worker has left meanwhile.

        Examples
        --------
        >>> client.restart_workers(["worker-0"])
        {'worker-0': 'OK'}
        """
        if self._runs_in_threads:
            raise ValueError("with processes=False, workers have no nanny and no processes to restart")
        joined, limit = self._session.rpc("workers"), seconds(timeout)
        names = [workers] if isinstance(workers, str) else list(workers)
        ids = {name: [worker["id"] for worker in addresses.select(joined, [str(name)])] for name in names}
        if unknown := [name for name in names if not ids[name]]:
            raise KeyError(f"there is no worker {unknown[0]!r}: scheduler_info() lists them")
        by_id = self._session.rpc("restart_workers", workers=sorted(set().union(*ids.values())), timeout=limit)
        outcomes = {name: max(by_id[id] for id in ids[name]) for name in names}
        if raise_for_error and (late := [name for name in names if outcomes[name] != "OK"]):
            raise TimeoutError(f"the workers {late} have left, or have not restarted after {timeout} s")
        if self.cluster is not None:
            self.cluster._import_script()
        return outcomes


def _failed_task(future: Any) -> Task:
    futures = futures_of(future)
    wait_for(futures, None, len(futures))
    if (failed := next((each for each in futures if each._task.status == ERROR), None)) is None:
        raise ValueError("No errored futures passed: use recreate_task_locally for a task that has not failed")
    return failed._task
