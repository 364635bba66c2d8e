"""The compact encoding of a list of futures as an argument."""

from __future__ import annotations

import numpy as np
import pytest

from starling import Client, FutureCancelledError


def test_inputs_of_all_sizes_keep_their_order(client: Client) -> None:
    sizes = [5_000 if number % 700 == 3 else number % 10 for number in range(2_500)]
    sizes[1_200] = 300_000
    futures = client.map(bytes, sizes, pure=False)
    assert client.submit(lambda values: list(map(len, values)), futures).result() == sizes


def test_a_future_that_occurs_twice_is_one_object(client: Client) -> None:
    one, other = client.map(list, ["a", "b"])
    same = client.submit(lambda values, last: (values[0] is values[2], values[1] is last), [one, other, one], other)
    assert same.result() == (True, True)


def test_small_arrays_in_the_list_are_writable(client: Client) -> None:
    futures = client.map(np.zeros, [1, 2, 3])
    assert client.submit(lambda arrays: all(array.flags.writeable for array in arrays), futures).result()


def test_other_values_may_stand_between_the_futures(client: Client) -> None:
    assert client.submit(sum, [client.submit(abs, -1), 20, client.submit(abs, -300)]).result() == 321


def test_only_equal_lists_share_a_task(client: Client) -> None:
    one, other = client.map(abs, [-1, -2])
    lists = [[one, other], [one, other], [other, one], [one, other, one]]
    assert len({client.submit(tuple, futures).key for futures in lists}) == 3


def test_the_list_works_with_a_function_pickled_by_value(client: Client) -> None:
    total = client.submit(lambda values, each: sum(map(each, values)), client.map(abs, [-1, -2]), lambda x: 10 * x)
    assert total.result() == 30


def test_a_released_future_in_the_list_is_rejected(client: Client) -> None:
    futures = client.map(abs, [-5, -6])
    futures[1].release()
    with pytest.raises(FutureCancelledError, match="released"):
        client.submit(sum, futures)
