"""A source or a function may return memory that it overwrites later."""

import weakref

import careless_functions
import dask
import dask.array as da
import numpy as np
import pytest
from block_runs import ANY_SIZE, load_kernels
from careless_functions import ReusingSource, get

from starling._protocol import ownership

VALUES = np.arange(64 * 64.0).reshape(64, 64)

EXPRESSIONS = {
    "sum": lambda array: array.sum(0),
    "neighbors": lambda array: array[1::2] - array[::2],
}


@pytest.fixture(autouse=True)
def any_size():
    load_kernels()
    with dask.config.set(ANY_SIZE):
        yield


@pytest.mark.parametrize("expression", EXPRESSIONS.values(), ids=list(EXPRESSIONS))
@pytest.mark.parametrize("options", [{}, {"asarray": False, "lock": True}], ids=["plain", "with options"])
@pytest.mark.parametrize("wrap", [np.asarray, np.ma.asarray, np.flipud])
def test_a_read_does_not_overwrite_an_earlier_block(expression, options, wrap):
    source = da.from_array(ReusingSource(VALUES, wrap), (1, 64), name=False, **options)
    np.testing.assert_array_equal(expression(source * 2).compute(scheduler=get), expression(VALUES * 2))


def test_reads_beside_an_unknown_function_keep_their_values():
    source = ReusingSource(VALUES)
    first = da.from_array(source, (2, 64), name=False)
    second = da.from_array(ReusingSource(-VALUES, owner=source.owner), (2, 64), name=False)
    result = careless_functions.as_tasks_of_two(first, second, lambda left, right: left - right)
    np.testing.assert_array_equal(result.compute(scheduler=get), 2 * VALUES)


@pytest.mark.parametrize("select", [lambda array: array, np.transpose, lambda array: array[1:, ::2]])
def test_an_array_is_copied_only_if_something_else_reaches_its_memory(select):
    holder = [select(VALUES.copy())]
    address = holder[0].ctypes.data
    assert ownership.own(holder)
    assert holder[0].ctypes.data == address

    kept = VALUES.copy()
    holder = [(1, select(kept))]
    assert ownership.own(holder)
    kept[...] = 0
    np.testing.assert_array_equal(holder[0][1], select(VALUES))


def test_a_weak_reference_or_a_foreign_buffer_counts_as_borrowed():
    holder = [VALUES.copy()]
    reference = weakref.ref(holder[0])
    assert not ownership.is_owned(holder)
    del reference
    assert ownership.is_owned(holder)
    assert not ownership.is_owned([np.frombuffer(bytearray(8))])


@pytest.mark.parametrize("value", [{"a": VALUES}, np.broadcast_to(VALUES, (9, 64, 64)), np.array([[], 1], object)])
def test_a_value_without_a_cheap_copy_is_declined(value):
    holder = [value]
    assert not ownership.own(holder)
    assert holder[0] is value
