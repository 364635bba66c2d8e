"""User-chosen keys that are reused for different values."""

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


def test_what_was_computed_from_a_name_in_several_steps_has_its_latest_value(client: Client) -> None:
    totals = []
    for value in (1, 2, 3):
        doubled = client.persist(dask.delayed(operator.mul, pure=True)(client.scatter({"step": value})["step"], 2))
        totals.append(client.persist(doubled + 1))
        del doubled
    assert dask.compute(*totals, scheduler=client) == (3, 5, 7)


def test_a_date_in_a_key_is_no_token(client: Client) -> None:
    runs = [client.persist(Delayed("run-202401011200", {"run-202401011200": (abs, value)})) for value in (-1, -2)]
    assert dask.compute(*runs, scheduler=client) == (1, 2)


def test_datasets_with_one_name_inside_keep_their_own_values(client: Client) -> None:
    for name, value in (("first", 1), ("second", 2)):
        client.datasets[name] = client.persist(da.from_array(np.full(4, value), 2, name="published"))
    first, second = client.datasets["first"], client.datasets["second"]
    assert (first + second).sum().compute(scheduler=client) == 12
