"""The shared offsets of long axes equal Dask's own."""

import operator

import numpy as np
import pytest
import toolz
from dask.utils import cached_cumsum


@pytest.mark.parametrize("initial", [(), (0,)])
def test_offsets_have_dasks_values_and_types(client, initial):
    for last in (2, 2.0, np.int64(2), np.nan, 0):
        for container in (tuple, list) if type(last) is int else (tuple,):
            sizes = container([3] * 2000 + [last])
            expected = tuple(toolz.accumulate(operator.add, sizes, *initial))
            assert repr(cached_cumsum(sizes, bool(initial))) == repr(expected)


def test_equal_axes_share_their_offsets(client):
    first, second = (tuple([5] * 2000) for _ in range(2))
    assert cached_cumsum(first, True) is cached_cumsum(second, True)
