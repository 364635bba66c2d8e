"""The core `Client` and `Future` API, against a local cluster."""

from __future__ import annotations

import asyncio
import collections
import contextlib
import datetime
import gc
import os
import signal
import sys
import threading
import time
import traceback
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from waiting import is_running, until

import starling
from starling import Client, Event, Future, Queue, as_completed, get_client, get_worker, wait
from starling._core.durations import seconds

pytestmark = [pytest.mark.own_cluster, pytest.mark.base]


def double(x: Any) -> Any:
    return 2 * x


def divide(a: float, b: float) -> float:
    return a / b


def fibonacci(n: int) -> int:
    if n < 2:
        return n
    client = get_client()
    return sum(client.gather(client.map(fibonacci, [n - 1, n - 2])))


def test_a_call_gives_its_result(client: Client) -> None:
    assert client.submit(divide, 6, b=3).result() == 2


def test_futures_are_arguments_however_deep(client: Client) -> None:
    parts = client.map(lambda x: x * x, range(10))
    assert client.submit(lambda nested: sum(nested["parts"][0]), {"parts": [parts]}).result() == 285


def test_equal_calls_share_a_task(client: Client) -> None:
    assert client.submit(double, 5) == client.submit(double, 5)


def test_impure_calls_do_not_share_a_task(client: Client) -> None:
    assert client.submit(double, 5, pure=False) != client.submit(double, 5, pure=False)


def test_a_closure_is_new_for_each_task(client: Client) -> None:
    seen: list[int] = []

    def count() -> int:
        seen.append(1)
        return len(seen)

    assert [client.submit(count, pure=False).result() for _ in range(4)] == [1, 1, 1, 1]


def test_a_large_array_round_trips(client: Client) -> None:
    array = np.arange(1 << 18, dtype="f8")
    assert (client.submit(double, array).result() == 2 * array).all()


def test_a_result_belongs_to_the_caller(client: Client) -> None:
    future = client.submit(np.zeros, 1 << 18)
    future.result()[0] = 1
    assert future.result()[0] == 0


def test_an_exception_keeps_its_type(client: Client) -> None:
    with pytest.raises(ZeroDivisionError, match="division by zero"):
        client.submit(divide, 1, 0).result()


def test_a_traceback_shows_the_tasks_own_lines(client: Client) -> None:
    frames = traceback.extract_tb(client.submit(divide, 1, 0).traceback())
    assert [frame.name for frame in frames] == ["divide"]


def test_a_traceback_shows_the_lines_of_a_function_that_workers_cannot_import(client: Client) -> None:
    (frame,) = traceback.extract_tb(client.submit(lambda: 1 // 0).traceback())
    assert (frame.filename, "1 // 0" in str(frame.line)) == (__file__, True)


def test_a_failure_propagates_to_dependents(client: Client) -> None:
    failed = client.submit(divide, 1, 0)
    assert isinstance(client.submit(double, failed).exception(), ZeroDivisionError)


def test_an_unpicklable_result_raises(client: Client) -> None:
    with pytest.raises(TypeError, match=r"the result of (allocate_)?lock.*cannot be sent"):
        client.submit(threading.Lock).result()


def test_an_unpicklable_argument_raises(client: Client) -> None:
    with pytest.raises(TypeError, match="cannot be sent to another process"):
        client.submit(double, (x for x in []))


def test_an_unpicklable_function_raises(client: Client) -> None:
    lock = threading.Lock()
    with pytest.raises(TypeError, match=r"a function cannot be sent to another process.*lock"):
        client.submit(lambda: lock.locked())


def test_a_module_that_workers_lack_is_named(client: Client, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "only_here.py").write_text("def answer(): return 42")
    monkeypatch.syspath_prepend(tmp_path)
    with pytest.raises(ModuleNotFoundError, match=r"'only_here'.*install the module where the workers run"):
        client.submit(__import__("only_here").answer).result()


def fork_and_exit(leave: Any, *args: Any) -> int:
    """Forks a child that leaves the task through `leave(*args)`, and returns its exit code."""
    child = os.fork()
    if child == 0:
        return int(leave(*args))
    return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])


@pytest.mark.parametrize(("call", "code"), [((sys.exit, 7), 7), ((abs, -9), 0), ((divide, 1, 0), 1)])
def test_a_forked_child_does_not_report_the_tasks_result(client: Client, call: tuple[Any, ...], code: int) -> None:
    assert client.submit(fork_and_exit, *call).result(timeout=60) == code


def crash_with_a_live_child(path: Path) -> None:
    child = os.fork()
    if child == 0:
        signal.pause()
    path.write_text(str(child))
    os._exit(3)


@pytest.mark.slow
def test_the_child_of_a_task_does_not_hide_its_crash(client: Client, tmp_path: Path) -> None:
    try:
        with pytest.raises(starling.ProcessEnded):
            client.submit(crash_with_a_live_child, tmp_path / "child").result(timeout=60)
    finally:
        os.kill(int((tmp_path / "child").read_text()), signal.SIGKILL)


def test_a_crash_fails_only_one_task(client: Client) -> None:
    with pytest.raises(starling.ProcessEnded):
        client.submit(os._exit, 3).result()


def test_exit_in_a_task_does_not_exit_the_client(client: Client) -> None:
    with pytest.raises(starling.TaskError, match=r"SystemExit\(4\)"):
        client.submit(exit, 4).result()


def test_a_cancelled_task_raises(client: Client) -> None:
    future = client.submit(time.sleep, 600)
    future.cancel()
    with pytest.raises(starling.FutureCancelledError):
        future.result()


def report_and_sleep(processes: Queue) -> None:
    processes.put(os.getpid())
    time.sleep(600)


def test_stopping_a_cancelled_task_kills_its_process(client: Client) -> None:
    processes = Queue(client=client)
    future = client.submit(report_and_sleep, processes)
    process = processes.get(timeout=60)
    future.cancel()
    client.stop_unneeded_calls()
    until(lambda: not is_running(process))


def test_stopping_a_released_task_kills_its_process(client: Client) -> None:
    processes = Queue(client=client)
    future = client.submit(report_and_sleep, processes)
    process = processes.get(timeout=60)
    future.release()
    client.stop_unneeded_calls()
    until(lambda: not is_running(process))


def test_a_released_future_leaves_the_result_to_the_others(client: Client) -> None:
    released, other = client.submit(double, 33), client.submit(double, 33)
    released.release()
    assert (released.status, client.submit(double, other).result()) == ("cancelled", 132)
    with pytest.raises(starling.FutureCancelledError, match="was released"):
        client.submit(double, released)


def test_a_task_is_killed_at_its_timeout(client: Client) -> None:
    with pytest.raises(starling.TaskTimeout, match="10 ms"):
        client.submit(time.sleep, 604, task_timeout="10 ms").result()


@pytest.mark.slow
def test_the_start_of_a_process_does_not_count_toward_a_timeout(tmp_path: Path) -> None:
    (tmp_path / "sitecustomize.py").write_text("import time\ntime.sleep(4)\n")
    slow = {"PYTHONPATH": os.pathsep.join([str(tmp_path), *sys.path])}
    with Client(n_workers=1, threads_per_worker=1, env=slow, set_as_default=False) as client:
        assert client.submit(abs, -1, task_timeout="3s").result() == 1


def test_a_zero_timeout_is_rejected(client: Client) -> None:
    with pytest.raises(ValueError, match="give a duration above 0"):
        client.map(double, [1], task_timeout=0)


def test_ctrl_c_interrupts_the_wait_but_not_the_task(client: Client) -> None:
    go, main = Event(client=client), threading.get_ident()
    future = client.submit(go.wait)

    def interrupt() -> None:
        until(lambda: main in client._session._awaited)
        signal.pthread_kill(main, signal.SIGINT)

    # A background process has no SIGINT handler.
    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    threading.Thread(target=interrupt).start()
    try:
        with pytest.raises(KeyboardInterrupt):
            future.result()
    finally:
        signal.signal(signal.SIGINT, before)
    go.set()
    assert future.result()


def test_waiting_times_out(client: Client) -> None:
    future = client.submit(time.sleep, 601)
    with pytest.raises(TimeoutError):
        future.result(timeout="10 ms")
    future.cancel()


def test_a_failed_task_is_retried(client: Client, tmp_path: Any) -> None:
    def at_second_try() -> str:
        try:
            (tmp_path / "tried").touch(exist_ok=False)
        except FileExistsError:
            return "done"
        raise OSError

    assert client.submit(at_second_try, retries=1).result() == "done"


def test_a_task_may_use_the_cluster(client: Client) -> None:
    assert client.submit(fibonacci, 3).result() == 2


def double_on_the_cluster(x: int) -> Any:
    with starling.worker_client() as client:
        return client.submit(double, x).result()


def test_worker_client_in_a_task(client: Client) -> None:
    assert client.submit(double_on_the_cluster, 8).result() == 16


def test_a_task_knows_its_worker(client: Client) -> None:
    named = client.run(lambda: get_worker().name)
    assert sorted(named.values()) == sorted(worker["name"] for worker in client.scheduler_info()["workers"].values())


def test_an_async_function_is_awaited(client: Client) -> None:
    async def answer() -> int:
        await asyncio.sleep(0)
        return 42

    assert client.submit(answer).result() == 42


def test_a_future_can_be_awaited(client: Client) -> None:
    async def ask() -> Any:
        return await client.submit(double, 21)

    assert asyncio.run(ask()) == 42


def test_scatter_preserves_the_container_type(client: Client) -> None:
    scattered = client.scatter({"a": 1, "b": [2]})
    assert client.gather(scattered) == {"a": 1, "b": [2]}


def test_scatter_sends_a_subclass_of_a_container_as_one_value(client: Client) -> None:
    values = [type("Items", (base,), {})([1, 2]) for base in (list, tuple, set, frozenset)]
    values += [collections.Counter(a=3), collections.defaultdict(list), collections.namedtuple("Point", "x y")(1, 2)]
    for value in values:
        received = client.submit(lambda it: it, client.scatter(value)).result()
        assert (type(received), received) == (type(value), value)


def test_gather_can_skip_failures(client: Client) -> None:
    futures = [client.submit(double, 1), client.submit(divide, 1, 0)]
    assert client.gather(futures, errors="skip") == [2]


def test_as_completed_gives_every_future_once(client: Client) -> None:
    futures = client.map(double, range(20))
    assert sorted(result for _, result in as_completed(futures, with_results=True)) == list(range(0, 40, 2))


def test_as_completed_keeps_its_tasks(client: Client) -> None:
    go = Event(client=client)
    completions = as_completed([client.submit(go.wait)], timeout=60)
    gc.collect()
    go.set()
    assert next(completions).result()


def test_a_callback_keeps_its_task(client: Client) -> None:
    go, called = Event(client=client), threading.Event()
    client.submit(go.wait).add_done_callback(lambda _: called.set())
    gc.collect()
    go.set()
    assert called.wait(60)


def test_maps_with_the_same_key_prefix_have_separate_results(client: Client) -> None:
    futures = client.map(double, [1], key="twice") + client.map(double, [2], key="twice")
    assert [(future.key[:6], future.result()) for future in futures] == [("twice-", 2), ("twice-", 4)]


def test_as_completed_can_yield_exceptions(client: Client) -> None:
    completions = as_completed([client.submit(divide, 1, 0)], with_results=True, raise_errors=False)
    assert next(completions)[1][0] is ZeroDivisionError


def test_wait_separates_done_from_pending_futures(client: Client) -> None:
    quick, slow = client.submit(double, 1), client.submit(time.sleep, 602)
    outcome = wait([quick, slow], return_when="FIRST_COMPLETED")
    slow.cancel()
    assert outcome == ({quick}, {slow})


def test_callbacks_may_wait_for_others(client: Client) -> None:
    import queue

    results: queue.Queue[Any] = queue.Queue()

    def then(future: Future) -> None:
        results.put(client.submit(double, future).result())

    client.submit(double, 4).add_done_callback(then)
    assert results.get(timeout=60) == 16


def test_a_fork_has_a_helpful_error(client: Client) -> None:
    read, write = os.pipe()
    if os.fork() == 0:
        try:
            client.submit(double, 1)
        except ConnectionError as error:
            os.write(write, str(error).encode())
        os._exit(0)
    os.close(write)
    with open(read) as pipe:
        assert "create a new Client here" in pipe.read()


def test_an_executor_gives_results_and_exceptions(client: Client) -> None:
    with client.get_executor() as executor:
        doubled, failed = executor.map(double, [1, 2]), executor.submit(divide, 1, 0)
    assert (list(doubled), type(failed.exception(0))) == ([2, 4], ZeroDivisionError)


def test_an_executor_cancels_the_task(client: Client) -> None:
    same = client.submit(time.sleep, 605)
    assert client.get_executor().submit(time.sleep, 605).cancel()
    assert same.cancelled()


def test_a_non_callable_is_rejected(client: Client) -> None:
    with pytest.raises(TypeError, match="is the function to call"):
        client.submit(3)  # type: ignore[arg-type]


@pytest.mark.slow
def test_a_closed_client_raises() -> None:
    with Client(n_workers=1, threads_per_worker=1, set_as_default=False) as client:
        pass
    with pytest.raises(starling.ClusterLost, match="was closed"):
        client.submit(double, 1)


@pytest.mark.slow
def test_the_newest_client_is_the_default() -> None:
    with Client(n_workers=1, threads_per_worker=1) as client:
        assert starling.default_client() is client


def pid_and_subtask_outcome(function: Any, *args: Any) -> tuple[int, Any]:
    """Returns this task's process id, and the outcome of a subtask."""
    waited = get_client().submit(function, *args, pure=False)
    return os.getpid(), waited.exception() or waited.result()


@pytest.mark.slow
def test_the_process_of_a_waiting_task_runs_the_next() -> None:
    with Client(n_workers=1, threads_per_worker=1, set_as_default=False) as client:
        parent_pid, subtask_pid = client.submit(pid_and_subtask_outcome, os.getpid).result()
    assert parent_pid == subtask_pid


@pytest.mark.slow
def test_a_crash_does_not_fail_a_blocked_task_in_the_same_process() -> None:
    with Client(n_workers=1, threads_per_worker=1, set_as_default=False) as client:
        _, outcome = client.submit(pid_and_subtask_outcome, os._exit, 3).result()
    assert isinstance(outcome, starling.ProcessEnded)


def cancel_another() -> str:
    endless = get_client().submit(spin, pure=False)
    with contextlib.suppress(TimeoutError):
        endless.result(timeout=1)
    endless.cancel()
    get_client().stop_unneeded_calls()
    return "went on"


def spin() -> None:
    while True:
        pass


@pytest.mark.slow
def test_a_cancellation_does_not_fail_another_task_in_the_same_process() -> None:
    with Client(n_workers=1, threads_per_worker=1, set_as_default=False) as client:
        assert client.submit(cancel_another).result() == "went on"


def crash_when_cancelled(started_file: Path) -> None:
    try:
        started_file.write_text(str(os.getpid()))
        spin()
    finally:
        os._exit(3)


def cancel_one_that_crashes(folder: Path) -> str:
    started_file = folder / str(os.getpid())
    crashing = get_client().submit(crash_when_cancelled, started_file, pure=False)
    while not (started_file.exists() and started_file.read_text()):
        with contextlib.suppress(TimeoutError):
            crashing.result(timeout=0.5)
    crashing.cancel()
    get_client().stop_unneeded_calls()
    until(lambda: not is_running(int(started_file.read_text())))
    return "went on"


@pytest.mark.slow
def test_a_crash_after_cancellation_does_not_fail_another_task_in_the_same_process(tmp_path: Path) -> None:
    with Client(n_workers=1, threads_per_worker=1, set_as_default=False) as client:
        assert client.submit(cancel_one_that_crashes, tmp_path).result() == "went on"


def test_cancellation_updates_the_status_immediately(client: Client) -> None:
    future = client.submit(time.sleep, 603)
    future.cancel()
    assert future.cancelled()


def test_a_traceback_has_few_lines_before_the_tasks_own(client: Client) -> None:
    with pytest.raises(ZeroDivisionError) as raised:
        client.submit(divide, 1, 0).result()
    assert [frame.name for frame in traceback.extract_tb(raised.tb)][1:] == ["result", "divide"]


def test_a_cancelled_chain_can_be_resubmitted(client: Client, tmp_path: Path) -> None:
    def chain() -> tuple[Future, Future]:
        first = client.submit(until, (tmp_path / "go").exists)
        return first, client.submit(str, first)

    cancelled = chain()
    cancelled[0].cancel()
    _, again = chain()
    (tmp_path / "go").touch()
    assert again.result() == "None"


@pytest.mark.slow
def test_a_task_is_retried_right_after_its_cancellation(client: Client) -> None:
    for _ in range(10):
        future = client.submit(time.sleep, 0.05, pure=False)
        future.cancel()
        future.retry()
        assert future.exception() is None


@pytest.mark.slow
def test_after_a_restart_equal_calls_run_again() -> None:
    with Client(n_workers=1, threads_per_worker=1, set_as_default=False) as client:
        before = client.submit(double, 1)
        wait(before)
        client.restart()
        assert (before.status, client.submit(double, client.submit(double, 1)).result()) == ("cancelled", 4)


def test_waiting_for_a_cancelled_future_raises(client: Client) -> None:
    future = client.submit(time.sleep, 606)
    future.cancel()
    with pytest.raises(starling.FutureCancelledError):
        wait(future)


def test_run_gives_the_worker_to_a_function_that_asks_for_it(client: Client) -> None:
    addresses = client.run(lambda dask_worker: dask_worker.address)
    assert list(addresses) == list(addresses.values())


def test_run_need_not_be_waited_for(client: Client, tmp_path: Path) -> None:
    client.run(lambda: (tmp_path / get_worker().id).touch(), wait=False)
    until(lambda: len(os.listdir(tmp_path)) == 2)


@pytest.mark.parametrize("written", ["90 seconds", "1.5min", datetime.timedelta(seconds=90)])
def test_timeouts_accept_dask_duration_strings(written: Any) -> None:
    assert seconds(written) == 90


@pytest.mark.parametrize("options", [{"priority": 1.5}, {"workers": [0]}])
def test_an_option_of_the_invalid_type_has_a_helpful_error(client: Client, options: dict[str, Any]) -> None:
    with pytest.raises((TypeError, ValueError), match="give "):
        client.submit(double, 1, **options)


def test_equal_calls_share_a_task_though_the_future_of_their_input_is_gone(client: Client) -> None:
    first, second = (client.submit(time.sleep, client.submit(abs, -607)) for _ in range(2))
    first.cancel()
    assert first == second
