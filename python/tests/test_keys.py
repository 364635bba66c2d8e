"""Keys that a program gives to different values, one after the other."""

from __future__ import annotations

import operator

import dask
import dask.array as da
import numpy as np
from dask.delayed import Delayed

from starling import Client


def test_a_scattered_name_has_its_latest_value(client: Client) -> None:
    doubles = [client.submit(operator.mul, client.scatter({"data": value})["data"], 2) for value in (1, 2, 3)]
    assert client.gather(doubles) == [2, 4, 6]


def test_a_scattered_name_has_its_latest_value_after_the_earlier_one_has_gone(client: Client) -> None:
    doubles = []
    for value in (1, 2, 3):
        doubles.append(client.submit(operator.mul, client.scatter({"gone": value})["gone"], 2))
        doubles[-1].result()
    assert client.gather(doubles) == [2, 4, 6]


def test_graphs_with_one_key_keep_their_own_values(client: Client) -> None:
    first, second = (client.persist(Delayed("same", {"same": (abs, value)})) for value in (-1, -2))
    assert dask.compute(first, second, first + second, scheduler=client) == (1, 2, 3)


def test_arrays_with_one_name_keep_their_own_values(client: Client) -> None:
    first, second = (client.persist(da.from_array(np.full(4, value), 2, name="block") + 1) for value in (1, 2))
    third = da.from_array(np.full(4, 3), 2, name="block") + 1
    assert dask.compute(first.sum(), second.sum(), scheduler=client) == (8, 12)
    assert third.compute(scheduler=client).sum() == 16
