"""Clusters with `processes=False`, whose tasks run in threads of the program."""

from __future__ import annotations

import asyncio
import logging
import os
import subprocess
import sys
import threading
import time
import weakref
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import dask
import dask.array as da
import pytest
from waiting import TIMEOUT_SECONDS, until

import starling
from starling import Client, LocalCluster, WorkerPlugin, get_client, get_worker, worker_client

pytestmark = pytest.mark.slow

seen: list[Any] = []
gate = threading.Event()


@pytest.fixture(autouse=True)
def _reset() -> Iterator[None]:
    seen.clear()
    gate.clear()
    yield
    gate.set()


@pytest.fixture(scope="module")
def client() -> Iterator[Client]:
    with Client(processes=False, n_workers=2, threads_per_worker=2, dashboard_address=None) as client:
        yield client


def one_thread(**options: Any) -> Client:
    return Client(processes=False, threads_per_worker=1, dashboard_address=None, set_as_default=False, **options)


def note(value: Any) -> int:
    seen.append(value)
    return len(seen)


def hold() -> None:
    note("begun")
    gate.wait(TIMEOUT_SECONDS)
    note("ended")


def fibonacci(n: int) -> int:
    if n < 2:
        return n
    with worker_client() as client:
        return sum(client.gather(client.map(fibonacci, [n - 1, n - 2], pure=False)))


class RecordingPlugin(WorkerPlugin):
    def setup(self, worker: Any) -> None:
        time.sleep(0.1)
        worker.is_set_up = True
        note(("setup", worker.name))

    def teardown(self, worker: Any) -> None:
        note(("teardown", get_worker().name))


class Counter:
    def __init__(self) -> None:
        self.count = 0
        note(weakref.ref(self))

    def add(self) -> tuple[int, int]:
        self.count += 1
        return self.count, os.getpid()

    async def where(self) -> str:
        return get_worker().address


def test_tasks_and_the_program_share_modules(client: Client) -> None:
    seen.append("program")
    assert client.submit(note, "task").result() == 2
    assert seen == ["program", "task"]
    with dask.config.set(colour="red"):
        assert client.submit(dask.config.get, "colour").result() == "red"


def test_collections_are_computed(client: Client) -> None:
    assert (da.ones((600, 600), chunks=300).rechunk((600, 100)) + 1).sum().compute() == 720_000


def test_only_tasks_have_a_worker(client: Client) -> None:
    found = {at: client.submit(lambda: get_worker().address, workers=[at], pure=False) for at in client.nthreads()}
    assert all(future.result() == at for at, future in found.items())
    with pytest.raises(ValueError, match="in a task"):
        get_worker()
    with pytest.raises(ValueError, match="in a task"):
        starling.secede()


def test_tasks_have_the_client_of_the_program_and_cannot_close_it(client: Client) -> None:
    def use() -> str:
        with get_client() as own:
            return own.id

    assert (client.submit(use).result(), client.status) == (client.id, "running")


def test_nested_tasks_need_no_further_slot() -> None:
    with one_thread() as client:
        # It has more tasks that wait than a node allows at a time.
        assert client.submit(fibonacci, 13).result(TIMEOUT_SECONDS) == 233


def compute_in_own_pool(number: int) -> int:
    with ThreadPoolExecutor(1) as pool:
        computed = pool.submit(dask.delayed(abs)(-number).compute)
        # Only the origin of the pool's thread can tell that this task waits.
        while not computed.done():
            time.sleep(0.01)
        return int(computed.result())


def compute_in_shared_pool(number: int) -> int:
    return int(seen[0].submit(dask.delayed(abs)(-number).compute).result())


def test_a_thread_of_a_task_frees_its_slot() -> None:
    with Client(processes=False, threads_per_worker=2, dashboard_address=None) as client:
        assert [future.result(TIMEOUT_SECONDS) for future in client.map(compute_in_own_pool, range(6))] == list(
            range(6)
        )


def test_a_pool_that_outlives_its_task_frees_the_slots_of_later_ones() -> None:
    with ThreadPoolExecutor(1) as pool, Client(processes=False, threads_per_worker=2, dashboard_address=None) as client:
        seen.append(pool)
        assert client.submit(compute_in_shared_pool, 9).result(TIMEOUT_SECONDS) == 9
        assert [future.result(TIMEOUT_SECONDS) for future in client.map(compute_in_shared_pool, range(6))] == list(
            range(6)
        )


def test_a_thread_of_the_program_frees_no_slot() -> None:
    with one_thread() as client, ThreadPoolExecutor(1) as pool:
        first = client.submit(hold)
        until(lambda: seen)
        second = client.submit(note, "second")
        assert isinstance(pool.submit(second.result, 1.5).exception(), TimeoutError)
        gate.set()
        client.gather([first, second])
    assert seen == ["begun", "ended", "second"]


@pytest.mark.parametrize("processes", [False, True])
def test_worker_client_frees_the_slot_of_its_own_task(processes: bool) -> None:
    def parent() -> bool:
        with worker_client() as client:
            # This is the newest task of the process when the block frees its slot.
            client.submit(time.sleep, 2).result()
            polled, deadline = client.submit(abs, -1), time.monotonic() + TIMEOUT_SECONDS / 2
            while not polled.done() and time.monotonic() < deadline:
                time.sleep(0.05)
            return polled.done()

    with Client(processes=processes, threads_per_worker=1, dashboard_address=None, set_as_default=False) as client:
        assert client.submit(parent).result(TIMEOUT_SECONDS)


def test_run_calls_once_on_each_worker(client: Client) -> None:
    def set_up(dask_worker: Any) -> None:
        dask_worker.model = note(dask_worker.name)

    client.run(set_up)
    assert set(client.gather(client.map(lambda _: get_worker().model, range(40)))) <= {1, 2}
    assert sorted(seen) == ["worker-0", "worker-1"]


def test_a_plugin_is_set_up_once_on_each_worker_and_torn_down_with_it() -> None:
    with LocalCluster(2, 3, processes=False, dashboard_address=None) as cluster, Client(cluster) as client:
        client.register_plugin(RecordingPlugin())
        cluster.scale(3)
        client.wait_for_workers(3)
        futures = client.map(lambda _: get_worker().is_set_up, range(9), workers=["worker-2"])
        assert all(client.gather(futures))
        client.retire_workers(["worker-0"])
        until(lambda: ("teardown", "worker-0") in seen)
    assert sorted(seen) == [(step, f"worker-{number}") for step in ("setup", "teardown") for number in range(3)]


def test_a_preload_runs_once_for_each_worker() -> None:
    source = "from test_threads import note\ndask_setup = dask_teardown = lambda worker: note(worker.name)"
    with Client(processes=False, threads_per_worker=3, preload=source, set_as_default=False):
        assert seen == ["worker-0"]
    assert seen == ["worker-0"] * 2


def test_an_actor_has_a_thread_until_it_is_released(client: Client) -> None:
    counter = client.submit(Counter, actor=True).result()
    assert client.submit(lambda actor: actor.add().result(), counter).result() == (1, os.getpid())
    call = counter.add()
    assert isinstance(call, starling.ActorFuture)
    assert (call.result(), counter.count, counter.where().result()) == ((2, os.getpid()), 2, counter._address)
    del counter, call
    until(lambda: seen[0]() is None)


def test_the_scheduler_runs_functions_in_this_process(client: Client) -> None:
    assert client.run_on_scheduler(lambda dask_scheduler: (os.getpid(), len(dask_scheduler.workers))) == (
        os.getpid(),
        2,
    )


def test_values_that_cannot_be_pickled_are_shared(client: Client) -> None:
    lock = threading.Lock()
    made = [client.submit(threading.Lock, workers=[at], pure=False) for at in client.nthreads()]
    scattered = client.scatter(lock)
    assert scattered.result() is lock
    ids = client.submit(lambda *locks: list(map(id, locks)), scattered, *made).result()
    assert ids == [id(lock), *map(id, client.gather(made))]
    assert {type(it) for it in client.run(threading.Lock).values()} == {type(lock)}


def test_an_unpicklable_value_is_released_with_its_future(client: Client) -> None:
    future = client.submit(threading.Event, pure=False)
    reference = weakref.ref(future.result())
    del future
    until(lambda: reference() is None)


def test_a_cancelled_task_keeps_its_thread() -> None:
    with one_thread() as client:
        first = client.submit(hold)
        until(lambda: seen)
        first.cancel()
        second = client.submit(note, "second")
        with pytest.raises(TimeoutError):
            second.result(1)
        gate.set()
        second.result(TIMEOUT_SECONDS)
    assert seen == ["begun", "ended", "second"]


def test_a_timeout_warns_and_fails_only_the_future(client: Client) -> None:
    with pytest.warns(UserWarning, match="cannot stop a thread"):
        future = client.submit(hold, task_timeout=0.5, pure=False)
    assert isinstance(future.exception(), starling.TaskTimeout)
    gate.set()
    until(lambda: "ended" in seen)
    with pytest.warns(UserWarning, match="cannot stop a thread"):
        client.map(abs, [1], task_timeout=60)
    with pytest.warns(UserWarning, match="cannot stop a thread"):
        client.compute(dask.delayed(abs)(1), task_timeout=60)


def test_a_restart_frees_the_slot_of_a_running_task() -> None:
    with one_thread() as client:
        running = client.submit(hold)
        until(lambda: seen)
        with pytest.warns(UserWarning, match="modules keep their state"):
            client.restart()
        assert (running.status, client.submit(note, "after").result(TIMEOUT_SECONDS)) == ("cancelled", 2)
        gate.set()
        until(lambda: "ended" in seen)


def test_events_and_logs_name_their_worker(client: Client, caplog: pytest.LogCaptureFixture) -> None:
    def report() -> None:
        get_worker().log_event("threads", {})
        logging.getLogger("etl").warning("gaps")
        raise ValueError("no rows")

    first, second = client.nthreads()
    client.forward_logging("etl")
    client.submit(report, workers=[second]).exception()
    client.unforward_logging("etl")
    assert [message for _, message in client.get_events("threads")] == [{"worker": second}]
    logs = client.get_worker_logs()
    assert [any("no rows" in text for _, text in logs[at]) for at in (first, second)] == [False, True]
    assert caplog.messages.count("gaps") == 1


def test_the_environment_is_left_alone() -> None:
    with pytest.warns(UserWarning, match="env has no effect"):
        client = one_thread(env={"COLOUR": "red"})
    with client, pytest.warns(UserWarning, match="Environ is a plugin for nannies"):
        client.register_plugin(starling.Environ({"COLOUR": "blue"}))
    assert "COLOUR" not in os.environ


def test_a_running_cluster_keeps_its_processes(client: Client) -> None:
    with pytest.warns(UserWarning, match="processes=True has no effect"):
        Client(client.cluster, processes=True, set_as_default=False).close()


def test_the_tasks_of_an_asynchronous_client_block() -> None:
    async def main() -> Any:
        async with Client(processes=False, asynchronous=True, dashboard_address=None) as client:
            return await client.submit(fibonacci, 4)

    assert asyncio.run(main()) == 3


def test_a_forked_child_ends_with_its_function(client: Client) -> None:
    def fork() -> int:
        return 0 if (child := os.fork()) == 0 else os.waitpid(child, 0)[1]

    assert client.submit(fork).result(TIMEOUT_SECONDS) == 0


PROGRAM = """
import atexit, gc, logging, os, signal, socket, sys, threading, time
import numpy, starling

def state():
    handlers = [signal.getsignal(number) for number in signal.valid_signals()]
    streams = [(stream, os.fstat(stream.fileno()).st_ino) for stream in (sys.stdin, sys.stdout, sys.stderr)]
    names = sys.modules["__main__"], "__mp_main__" in sys.modules, "distributed" in sys.modules
    logs = list(logging.getLogger("distributed.worker").handlers)
    files = sorted(os.listdir("/proc/self/fd")), open("/proc/self/oom_score_adj").read()
    allocator = (numpy._core if hasattr(numpy, "_core") else numpy.core).multiarray.get_handler_name()
    handlers.append(threading.Thread.start)
    return handlers, streams, names, logs, files, allocator, dict(os.environ), list(sys.path), list(sys.argv)

print("imported")
if __name__ == "__main__":
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)
    socket.setdefaulttimeout(0.05)
    atexit.register(print, "exit handler")
    before = state()
    with starling.Client(processes=False, threads_per_worker=3) as client:
        client.upload_file(__file__, load=False)
        time.sleep(0.3)
        assert [client.submit(numpy.ones, 10**6, pure=False).result().size for _ in range(3)] == [10**6] * 3
        running = client.submit(lambda: (starling.Event("a").set(), time.sleep(1)))
        starling.Event("a").wait()
    while {thread.name for thread in threading.enumerate()} & {"starling-task", "starling-profile", "starling-stalls"}:
        time.sleep(0.01)
    del client, running
    gc.collect()
    assert state() == before, [pair for pair in zip(before, state()) if pair[0] != pair[1]]
    client = starling.Client(processes=False)
    endless = client.submit(lambda: (starling.Event("c").set(), time.sleep(3600)))
    starling.Event("c").wait()
    os.environ["DASK_STARLING__CLOSE_TIMEOUT"] = "0"
    print("ended")
"""


@pytest.mark.linux_only
def test_the_process_of_the_program_stays_as_it_is(tmp_path: Path) -> None:
    (script := tmp_path / "program.py").write_text(PROGRAM)
    environment = {**os.environ, "PYTHONPATH": str(Path(starling.__file__).parent.parent)}
    completed = subprocess.run(
        [sys.executable, script], env=environment, capture_output=True, text=True, timeout=TIMEOUT_SECONDS
    )
    assert (completed.returncode, completed.stdout.splitlines()) == (0, ["imported", "ended", "exit handler"]), (
        completed.stderr
    )


UNFINISHED = """
import os, sys, numpy, scipy.fft, starling
os.environ["DASK_STARLING__CLOSE_TIMEOUT"] = "0"

def transform():
    try:
        starling.Queue("begun").put(1)
        while True:
            scipy.fft.fft(numpy.ones(1 << 16))
    finally:
        os.write(1, b"stopped ")

class Model:
    def fit(self):
        transform()

client = starling.Client(processes=False, threads_per_worker=2, dashboard_address=None)
model = client.submit(Model, actor=True).result()
running = model.fit(), client.submit(transform)
for _ in running:
    starling.Queue("begun").get()
if sys.argv[1] == "closed":
    client.close()
"""


@pytest.mark.parametrize("state", ["open", "closed"])
def test_the_program_ends_cleanly_while_compiled_code_runs(state: str) -> None:
    environment = {**os.environ, "PYTHONPATH": str(Path(starling.__file__).parent.parent)}
    command = [sys.executable, "-c", UNFINISHED, state]
    completed = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=TIMEOUT_SECONDS)
    assert (completed.returncode, completed.stdout, completed.stderr) == (0, "stopped stopped ", "")
