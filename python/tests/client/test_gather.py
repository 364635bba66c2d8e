"""`gather`, and the containers that it and `scatter` accept."""

from __future__ import annotations

import os
import subprocess
import sys
import time
from collections import Counter
from typing import Any, NamedTuple

import numpy as np
import pandas as pd
import pytest

from starling import Client


class Pair(NamedTuple):
    left: Any
    right: Any


def test_non_future_values_are_unchanged(client: Client) -> None:
    values = [pd.DataFrame({"x": [1]}), np.arange(3), np.array(1), bytearray(2), Pair(1, 2), Counter("ab"), range(2)]
    gathered = client.gather([client.submit(abs, -1), *values])
    assert [one is other for one, other in zip(values, gathered[1:], strict=True)] == [True] * len(values)


def test_a_named_tuple_keeps_its_names(client: Client) -> None:
    assert client.gather(client.scatter(Pair(1, 2))).right == 2


def test_ranges_and_iterators_are_scattered_item_by_item(client: Client) -> None:
    assert [len(client.scatter(items)) for items in (range(3), iter("ab"))] == [3, 2]


def test_skipped_futures_become_none_in_a_dict_or_tuple(client: Client) -> None:
    good, bad = client.submit(abs, -1), client.submit(divmod, 1, 0)
    assert client.gather([bad, {"bad": bad}, (bad, good)], errors="skip") == [{"bad": None}, (None, 1)]


def test_a_failure_is_raised_while_tasks_before_it_run(client: Client) -> None:
    futures = [client.submit(time.sleep, 605), client.submit(lambda _: 1 // 0, client.submit(time.sleep, 0.1))]
    with pytest.raises(ZeroDivisionError):
        client.gather(futures)
    futures[0].cancel()


MANY_LARGE = """
import resource
resource.setrlimit(resource.RLIMIT_NOFILE, (256, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
import numpy as np, starling
with starling.Client(n_workers=1, threads_per_worker=1) as client:
    arrays = client.gather(client.map(np.ones, range(40_000, 40_300)))
    print(len(client.gather(client.scatter(arrays))))
"""


@pytest.mark.slow
def test_more_large_results_than_the_process_may_have_open_files() -> None:
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)}
    assert subprocess.check_output([sys.executable, "-c", MANY_LARGE], env=environment, text=True) == "300\n"


def test_futures_are_found_in_a_series(client: Client) -> None:
    assert client.gather(pd.Series(client.map(abs, [-1, -2]))) == [1, 2]
