"""Runs a test on a new cluster of real nodes."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import inspect
import io
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator, Mapping, Sequence
from typing import Any, Final, TypeAlias

from starling._core import event_loop, open_clients
from starling._distributed import resolve
from starling.asynchronous import AsyncClient

Nodes: TypeAlias = tuple[dict[str, Any], list[dict[str, Any]]]
"""A scheduler and its workers, each with its `address`."""
_Options: TypeAlias = Mapping[str, Any] | None
_Test: TypeAlias = Callable[..., Coroutine[Any, Any, Any]]

NO_AMM: Final = {"distributed.scheduler.active-memory-manager.start": False}
_TIMEOUT_SECONDS: Final = 30
_LOOPBACK: Final = "127.0.0.1"


@contextlib.contextmanager
def clean(threads: bool = True, instances: bool = True, processes: bool = True) -> Iterator[None]:
    """Closes the clients that the block leaves open. The parameters select Dask's checks for leaks, and are ignored."""
    earlier = open_clients.all_open()
    try:
        yield
    finally:
        with event_loop.blocking():
            for client in open_clients.all_open() - earlier:
                client.close()


def _configured(config: _Options) -> contextlib.AbstractContextManager[Any]:
    if not config:
        return contextlib.nullcontext()
    import dask.config

    return dask.config.set(config)  # type: ignore[no-any-return]


@contextlib.asynccontextmanager
async def _start_nodes(
    scheduler_options: Mapping[str, Any], worker_class: Any, worker_options: Sequence[Mapping[str, Any]]
) -> AsyncIterator[list[Any]]:
    """Yields the scheduler, followed by the workers."""
    async with resolve("distributed.Scheduler")(**{"host": _LOOPBACK, **scheduler_options}) as scheduler:
        workers = [worker_class(scheduler.address, **options) for options in worker_options]
        try:
            await event_loop.gather_all(workers)
            yield [scheduler, *workers]
        finally:
            await asyncio.gather(*(worker.close() for worker in workers))


@contextlib.contextmanager
def cluster(
    nworkers: int = 2,
    nanny: bool = False,
    worker_kwargs: _Options = None,
    active_rpc_timeout: float = 10,
    scheduler_kwargs: _Options = None,
    config: _Options = None,
) -> Iterator[Nodes]:
    """Starts a cluster for a blocking test. Each worker has one thread, and runs its tasks in other processes.

    `nanny` and `active_rpc_timeout` are ignored.
    """
    options = [{"nthreads": 1, "host": _LOOPBACK, **(worker_kwargs or {})}] * nworkers
    loop, stack = event_loop.shared_loop(), contextlib.AsyncExitStack()
    nodes = _start_nodes(scheduler_kwargs or {}, resolve("distributed.Nanny"), options)
    with _configured(config):
        scheduler, *workers = event_loop.run_on(loop, lambda: stack.enter_async_context(nodes))
    try:
        if workers:
            # In Dask, a worker that has joined is ready for tasks.
            workers[0]._node.rpc("start_processes")
        with clean():
            yield {"address": scheduler.address}, [{"address": worker.worker_address} for worker in workers]
    finally:
        event_loop.run_on(loop, stack.aclose)


def gen_test(
    timeout: float = _TIMEOUT_SECONDS, config: _Options = None, clean_kwargs: _Options = None
) -> Callable[[_Test], Callable[..., Any]]:
    """A decorator that runs a coroutine function as a test, on a new event loop and with these settings of Dask."""

    def decorate(test: _Test) -> Callable[..., Any]:
        return _blocking_test(test, lambda *args, **kwargs: _limit(test(*args, **kwargs), timeout), config, 0)

    return decorate


def gen_cluster(
    nthreads: Sequence[tuple[Any, ...]] | None = None,
    scheduler: str = _LOOPBACK,
    timeout: float = _TIMEOUT_SECONDS,
    security: Any = None,
    Worker: Any = None,  # noqa: N803 - Dask's name
    client: bool = False,
    scheduler_kwargs: _Options = None,
    worker_kwargs: _Options = None,
    client_kwargs: _Options = None,
    active_rpc_timeout: float = 1,
    config: _Options = None,
    clean_kwargs: _Options = None,
    allow_unclosed: bool = True,
) -> Callable[[_Test], Callable[..., Any]]:
    """Like :func:`gen_test`, on a new cluster. The test gets an asynchronous client if `client` is true, the scheduler,
    and the workers, followed by its fixtures.

    `nthreads` has a host, a number of threads and optionally more options for each worker. The default is two workers,
    with one and two threads. `active_rpc_timeout`, `clean_kwargs` and `allow_unclosed` are ignored.
    """
    common = {} if security is None else {"security": security}
    scheduler_options = {"host": scheduler, **common, **(scheduler_kwargs or {})}
    worker_options = [
        {"host": host or _LOOPBACK, "nthreads": threads, "name": name, **common, **(worker_kwargs or {}), **dict(*more)}
        for name, (host, threads, *more) in enumerate([("", 1), ("", 2)] if nthreads is None else nthreads)
    ]

    def decorate(test: _Test) -> Callable[..., Any]:
        async def run(*args: Any, **kwargs: Any) -> Any:
            async with contextlib.AsyncExitStack() as stack:
                starting = _start_nodes(scheduler_options, Worker or resolve("distributed.Worker"), worker_options)
                arguments = await stack.enter_async_context(starting)
                stack.enter_context(clean())
                if client:
                    connecting = AsyncClient(arguments[0].address, **common, **(client_kwargs or {}))
                    arguments = [await stack.enter_async_context(connecting), *arguments]
                return await _limit(test(*arguments, *args, **kwargs), timeout)

        return _blocking_test(test, run, config, client + 1 + len(worker_options))

    return decorate


def _blocking_test(test: _Test, run: _Test, config: _Options, supplied: int) -> Callable[..., Any]:
    """The function that pytest calls. Its signature lacks the first `supplied` parameters, which are no fixtures."""
    if not inspect.iscoroutinefunction(test):
        raise RuntimeError(f"{test!r} is not a coroutine function: define the test with `async def`")

    @functools.wraps(test)
    def call(*args: Any, **kwargs: Any) -> Any:
        with _configured(config), clean():
            return asyncio.run(run(*args, **kwargs))

    signature = inspect.signature(test)
    bound = signature.bind_partial(*range(supplied)).arguments
    fixtures = [parameter for name, parameter in signature.parameters.items() if name not in bound]
    call.__signature__ = signature.replace(parameters=fixtures)  # type: ignore[attr-defined]
    return call


async def _limit(test: Coroutine[Any, Any, Any], timeout: float) -> Any:
    """Awaits a test. After the timeout, the error says where the test was waiting."""
    task = asyncio.create_task(test)
    await asyncio.wait([task], timeout=timeout)
    if task.done():
        return task.result()
    task.print_stack(file=(stack := io.StringIO()))
    task.cancel()
    await asyncio.wait([task], timeout=timeout)
    raise TimeoutError(f"the test has not ended after {timeout} s\n{stack.getvalue()}")
