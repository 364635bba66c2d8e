"""joblib's calls on a cluster."""

from __future__ import annotations

import functools
import operator
import os
import subprocess
import sys
import textwrap
import threading
import weakref
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from waiting import TIMEOUT_SECONDS

from starling import Client, get_worker
from starling._client.shared_arguments import SharedArguments

joblib = pytest.importorskip("joblib")


def test_calls_run_on_the_cluster(client: Client) -> None:
    import starling.joblib  # noqa: F401 - registers the backend

    with joblib.parallel_config(backend="starling", client=client):
        results = joblib.Parallel()(joblib.delayed(operator.mul)(x, x) for x in range(20))
    assert results == [x * x for x in range(20)]


def test_an_exception_keeps_its_type(client: Client) -> None:
    import starling.joblib  # noqa: F401 - registers the backend

    with joblib.parallel_config(backend="starling", client=client), pytest.raises(ZeroDivisionError):
        joblib.Parallel()(joblib.delayed(divmod)(1, x) for x in (1, 0))


class Counted:
    """A large argument that counts how often this process pickles it."""

    def __init__(self, payload: bytes = bytes(100_000)) -> None:
        self.payload, self.pickle_count = payload, 0

    def __reduce__(self) -> tuple[Any, ...]:
        self.pickle_count += 1
        return bytes, (self.payload,)


@pytest.fixture(params=["starling", "dask"])
def backend(request: pytest.FixtureRequest, client: Client) -> Iterator[None]:
    import starling.joblib  # noqa: F401 - registers the backend

    with joblib.parallel_config(backend=request.param, client=client):
        yield


@pytest.mark.usefixtures("backend")
def test_large_arguments_and_functions_are_sent_once_for_each_call() -> None:
    def measure(in_function: bytes, positional: bytes, in_list: list[bytes], *, named: bytes) -> int:
        return len(in_function) + len(positional) + len(in_list[0]) + len(named)

    values = in_function, positional, in_list, named = [Counted() for _ in range(4)]
    function, listed = functools.partial(measure, in_function), [in_list]
    with joblib.Parallel(batch_size=1) as parallel:
        for call_count in (1, 2):
            results = parallel(joblib.delayed(function)(positional, listed, named=named) for _ in range(12))
            assert results == [400_000] * 12
            assert [value.pickle_count for value in values] == [call_count] * 4


@pytest.mark.usefixtures("backend")
def test_arguments_may_change_between_calls() -> None:
    def total(array: Any, numbers: list[int]) -> float:
        return float(array.sum() + sum(numbers))

    array, numbers = np.zeros(100_000), [0] * 100_000
    with joblib.Parallel(batch_size=1) as parallel:
        for value in range(3):
            array[-1] = numbers[-1] = value
            assert parallel(joblib.delayed(total)(array, numbers) for _ in range(6)) == [2 * value] * 6


@pytest.mark.usefixtures("backend")
def test_a_call_sees_a_change_while_an_earlier_generator_is_unfinished() -> None:
    array = np.zeros(100_000)
    earlier = joblib.Parallel(return_as="generator")(joblib.delayed(len)(array) for _ in range(6))
    next(earlier)
    array[0] = 1
    assert joblib.Parallel()(joblib.delayed(np.sum)(array) for _ in range(6)) == [1] * 6
    assert list(earlier) == [100_000] * 5


@pytest.mark.usefixtures("backend")
def test_a_batch_does_not_see_what_another_has_written_to_an_argument() -> None:
    def increment(array: Any) -> float:
        array += 1
        return float(array[0])

    array = np.zeros(500_000)
    assert joblib.Parallel(batch_size=1)(joblib.delayed(increment)(array) for _ in range(8)) == [1] * 8
    assert not array.any()


@pytest.mark.usefixtures("backend")
def test_temporary_arguments_are_not_confused_when_their_ids_are_reused() -> None:
    calls = (joblib.delayed(operator.getitem)(np.full(20_000, number), 0) for number in range(40))
    assert joblib.Parallel(batch_size=1)(calls) == list(range(40))
    calls = (joblib.delayed(operator.getitem)([number] * 50_000, 0) for number in range(40))
    assert joblib.Parallel(batch_size=1)(calls) == list(range(40))


def test_a_stream_of_large_arguments_is_not_kept(client: Client) -> None:
    arguments = SharedArguments(client)
    ((_, futures, _),) = arguments.replace_in([(max, (np.zeros(100_000), [0] * 100_000), {})])
    assert [len(future.result()) for future in futures] == [100_000, 100_000]
    references = [weakref.ref(future) for future in futures]
    del futures
    arguments.replace_in([(abs, (1,), {})])
    assert [reference() for reference in references] == [None, None]


@pytest.mark.usefixtures("backend")
def test_futures_are_resolved_also_within_a_large_argument(client: Client) -> None:
    future = client.submit(operator.add, 1, 2)
    calls = [joblib.delayed(abs)(future), joblib.delayed(sum)([future, *[1] * 100_000])]
    assert joblib.Parallel()(calls) == [3, 100_003]


@pytest.mark.usefixtures("backend")
def test_an_argument_that_cannot_be_pickled_raises() -> None:
    with pytest.raises(TypeError, match="lock"):
        joblib.Parallel()(joblib.delayed(id)(threading.Lock()) for _ in range(2))


def test_the_backend_dask_takes_its_options(client: Client) -> None:
    def worker_name(_: object) -> str:
        return get_worker().name

    array = np.zeros(100_000)
    options = {"scatter": [array], "wait_for_workers_timeout": 60, "workers": ["worker-1"]}
    with client.as_current(), joblib.parallel_config(backend="dask", **options):
        assert joblib.Parallel()(joblib.delayed(worker_name)(array) for _ in range(6)) == ["worker-1"] * 6
    with pytest.raises(TypeError, match="scatter must be a list"):
        joblib.parallel_config(backend="dask", client=client, scatter=array)


@pytest.mark.slow
def test_the_backend_dask_waits_for_a_worker() -> None:
    with (
        Client(n_workers=0, set_as_default=False) as client,
        joblib.parallel_config(backend="dask", client=client, wait_for_workers_timeout=0.2),
        pytest.raises(TimeoutError),
    ):
        joblib.Parallel()([joblib.delayed(os.getpid)()])


@pytest.mark.slow
def test_a_script_keeps_the_backend_dask() -> None:
    script = """
        import os
        from starling import Client

        with Client(n_workers=1, threads_per_worker=2, dashboard_address=None):
            import joblib

            with joblib.parallel_config(backend="dask"):
                print(os.getpid() in joblib.Parallel()(joblib.delayed(os.getpid)() for _ in range(4)))
        try:
            joblib.parallel_config(backend="dask")
        except ValueError as error:
            print("Dask" in str(error) or "dask is not installed" in str(error))
    """
    folder = Path(__file__).parents[2]
    command = [sys.executable, "-c", textwrap.dedent(script)]
    assert subprocess.check_output(command, cwd=folder, text=True, timeout=TIMEOUT_SECONDS).split() == ["False", "True"]
