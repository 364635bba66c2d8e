"""The comparison of a rule with its original accepts right sums, and refuses wrong ones."""

import math

import numpy as np
import pytest
from dask.array.reductions import moment_chunk

from starling._blocks.comparison import OriginalCall, difference
from starling._dask_compat.known_functions import Rounding


def judge(result, function, *args, rounding=Rounding.REDUCTION, **kwargs):
    with np.errstate(over="ignore"):
        return difference(result, function(*args, **kwargs), rounding, OriginalCall(function, args, kwargs))


def exact_sums(block):
    return np.array([math.fsum(column) for column in block.T], block.dtype)


@pytest.mark.parametrize(("dtype", "error"), [("f4", 1e-5), ("f8", 1e-9)])
def test_a_long_sum_may_be_more_exact_than_that_of_numpy_but_not_otherwise_different(dtype, error):
    block = np.full((100_000, 2), 0.7, dtype)
    exact = exact_sums(block)
    assert (exact != block.sum(0)).all()
    assert judge(exact, np.sum, block, axis=0, dtype=dtype) is None
    assert judge(exact * (1 + error), np.sum, block, axis=0, dtype=dtype)
    assert judge(exact, np.sum, block, axis=0, rounding=Rounding.EXACT)


@pytest.mark.parametrize("wrong", [0, 288.01, np.nan, np.inf])
@pytest.mark.parametrize("neighbor", [1, 1e20, np.inf, np.nan])
def test_an_element_is_bounded_by_its_own_terms(wrong, neighbor):
    block = np.array([[neighbor, 200], [0, 88]], "f4")
    assert judge(np.array([neighbor, wrong], "f4"), np.sum, block, axis=0).startswith("at (1,)")


@pytest.mark.parametrize("terms", [[1e8, 1, -1e8], [3e38, 3e38, -3e38]])
def test_terms_may_cancel_or_overflow_on_the_way(terms):
    block = np.array(terms, "f4")[:, None]
    assert judge(exact_sums(block), np.sum, block, axis=0) is None


def test_a_maximum_gains_no_tolerance_from_the_other_elements():
    assert judge(np.array([4], "f4"), np.max, np.array([[-1e20], [5]], "f4"), axis=0)


def test_a_variance_is_bounded_by_the_deviations_and_not_by_the_squares():
    block = np.random.default_rng(0).normal(288, 1, (1000, 2)).astype("f4")
    options = {"axis": (0,), "keepdims": True, "dtype": "f4"}
    result = moment_chunk(block, **options)
    result["M"][0, :, 0] = len(block) * block.var(0, "f8")
    assert judge(result, moment_chunk, block, **options) is None
    result["M"] *= 1.001
    assert judge(result, moment_chunk, block, **options)


def test_a_weighted_sum_is_bounded_by_its_products():
    block = np.array([[1e20, 1000, 1000]], "f4")
    weights = np.array([0, 1, -1], "f4")
    assert judge(np.array([1e-4], "f4"), np.dot, block, weights, rounding=Rounding.WEIGHTED_SUM) is None
    assert judge(np.array([0.1], "f4"), np.dot, block, weights, rounding=Rounding.WEIGHTED_SUM)


def test_a_long_product_has_a_relative_bound():
    block = np.full((200_000, 2), 1.000001, "f4")
    exact = block.prod(0, "f8").astype("f4")
    assert judge(exact, np.prod, block, axis=0, rounding=Rounding.PRODUCT) is None
    assert judge(exact * 1.00001, np.prod, block, axis=0, rounding=Rounding.PRODUCT)


def test_a_short_sum_gains_no_tolerance_from_a_wide_block():
    assert judge(np.full(100_000, 2 + 1e-13), np.sum, np.ones((2, 100_000)), axis=0)
