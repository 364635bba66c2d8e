"""Ctrl-C may land anywhere in a client's calls. The client must stay usable, and give right answers."""

import gc
import random
import signal
import sys
import time

import dask
import pytest

from starling import as_completed, wait

pytestmark = [pytest.mark.slow, pytest.mark.own_cluster]

INTERRUPTS = 1000
LARGE = 300_000


def submit_and_wait(client, held, number):
    assert client.submit(abs, -number, pure=False).result() == number


def map_and_gather(client, held, number):
    assert client.gather(client.map(abs, range(-number, -number - 20, -1))) == list(range(number, number + 20))


def fetch_large_result(client, held, number):
    assert held.result() == bytes(LARGE)


def wait_for_many(client, held, number):
    futures = client.map(abs, range(number, number + 5), pure=False)
    assert len(wait(futures).done) == len(list(as_completed(futures))) == 5


def ask_cluster(client, held, number):
    assert len(client.nthreads()) == 2
    assert client.who_has([held])[held.key]


def scatter_and_use(client, held, number):
    assert client.submit(len, client.scatter(bytes(number + 1))).result() == number + 1


def compute_graph(client, held, number):
    total = dask.delayed(sum)([dask.delayed(abs)(-number), dask.delayed(len)(held)])
    assert total.compute(scheduler=client) == number + LARGE


def cancel_and_fail(client, held, number):
    client.submit(abs, number, pure=False).cancel()
    assert isinstance(client.submit(divmod, client.submit(abs, number), 0).exception(), ZeroDivisionError)


ACTIONS = (
    submit_and_wait,
    map_and_gather,
    fetch_large_result,
    wait_for_many,
    ask_cluster,
    scatter_and_use,
    compute_graph,
    cancel_and_fail,
)


class Alarm:
    """Raises `KeyboardInterrupt` from a signal handler, as Ctrl-C does. A later alarm means that the client hangs."""

    def __init__(self):
        self.is_armed = False

    def __call__(self, *_):
        if not self.is_armed:
            pytest.fail("the client hangs")
        self.is_armed = False
        signal.setitimer(signal.ITIMER_REAL, 60)
        raise KeyboardInterrupt

    def run(self, seconds, action, *args):
        """Repeats the action until the alarm has come. Returns the exception, unless a finalizer has swallowed it."""
        try:
            self.is_armed = True
            signal.setitimer(signal.ITIMER_REAL, seconds)
            while self.is_armed:
                action(*args)
        except KeyboardInterrupt as error:
            return error
        return None


@pytest.fixture
def alarm(monkeypatch):
    report = sys.unraisablehook

    def ignore_interrupts(unraisable):
        if unraisable.exc_type is not KeyboardInterrupt:
            report(unraisable)

    monkeypatch.setattr(sys, "unraisablehook", ignore_interrupts)
    alarm = Alarm()
    previous = signal.signal(signal.SIGALRM, alarm)
    yield alarm
    signal.setitimer(signal.ITIMER_REAL, 0)
    signal.signal(signal.SIGALRM, previous)


@pytest.mark.parametrize("seed", [0])
def test_the_client_is_usable_and_right_after_each_interrupt(client, alarm, seed):
    generator = random.Random(seed)
    held = client.submit(bytes, LARGE)
    durations = {}
    for action in ACTIONS * 2:
        started = time.perf_counter()
        action(client, held, 0)
        durations[action] = time.perf_counter() - started
    for number in range(INTERRUPTS):
        action = generator.choice(ACTIONS)
        kept = alarm.run(generator.uniform(1e-6, durations[action]), action, client, held, number)
        action(client, held, number)
        generator.choice(ACTIONS)(client, held, number)
        del kept
        assert gc.isenabled()
