"""Scalars have the types of Dask's. Those of extremes depend on bottleneck, which `versions/check engine` has."""

import dask
import dask.dataframe as dd
import pandas as pd
import pytest
from pandas.testing import assert_series_equal

import starling
from starling._frames.compute import outcomes

pytestmark = [pytest.mark.full_program, pytest.mark.usefixtures("native_frames")]

INTEGERS = {dtype: pd.array([1, 0, 3, 1], dtype) for dtype in ("int8", "int32", "int64", "Int32")}
FLOATS = {dtype: pd.array([0.1, 0.7, 0.3, 0.2], dtype) for dtype in ("float32", "float64", "Float64")}
SCALARS = {
    "max": lambda series: series.max(),
    "range": lambda series: series.max() - series.min(),
    "third": lambda series: series.max() / 3,
    "comparison": lambda series: series.min() > 0.1,
    "beside a sum": lambda series: series.max() + series.sum(),
    "times the length": lambda series: series.max() * series.shape[0],
    "by the size": lambda series: series.max() / series.size,
}
SERIES = {
    "normalized": lambda series: (series - series.min()) / (series.max() - series.min()),
    "assigned": lambda series: series.to_frame().assign(top=series.max()).top,
    "filtered": lambda series: series[series > series.size / 20],
}


@pytest.fixture(scope="module")
def numbers(tmp_path_factory):
    folder = tmp_path_factory.mktemp("numbers")
    dd.from_pandas(pd.DataFrame(INTEGERS | FLOATS), 2).to_parquet(folder, compute_kwargs={"scheduler": "sync"})
    return dd.read_parquet(folder)


def by_tasks(lazy):
    with dask.config.set({"starling.native": "off"}):
        return lazy.compute(scheduler="sync")


@pytest.mark.parametrize("dtype", INTEGERS | FLOATS)
def test_scalars_have_the_type_and_the_value_of_the_tasks(numbers, dtype):
    for name, program in SCALARS.items():
        scalar = program(numbers[dtype])
        found, expected = scalar.compute(), by_tasks(scalar)
        assert type(found) is type(expected), name
        assert found == (pytest.approx(expected) if name == "beside a sum" else expected), name
    assert outcomes == {"native": len(SCALARS)}


@pytest.mark.parametrize("program", SERIES)
@pytest.mark.parametrize("dtype", ["int32", "float32", "float64"])
def test_a_series_made_with_an_extreme_has_the_dtype_of_the_tasks(numbers, dtype, program):
    series = SERIES[program](numbers[dtype])
    assert_series_equal(series.compute(), by_tasks(series), check_exact=True)
    assert outcomes == {"native": 1}


@pytest.mark.parametrize(
    "program",
    [
        lambda series: (series * (255 / series.max())).sum(),
        lambda series: series[series > series.min() / series.max()].sum(),
    ],
)
def test_a_quotient_of_extremes_leaves_no_step_to_python(numbers, program):
    total = program(numbers.float64)
    assert "Python" not in str(starling.explain(total))
    assert total.compute() == pytest.approx(by_tasks(total))


def test_a_large_integer_is_compared_with_a_float_as_in_the_tasks():
    is_greater = dd.from_pandas(pd.Series([2**60 + 1, 2**60 + 2]), 2).min() > 2.0**60
    assert is_greater.compute() == by_tasks(is_greater)


def test_a_scalar_can_be_converted(numbers):
    converted = numbers.int8.sum().astype("float32")
    assert repr(converted.compute()) == repr(by_tasks(converted))
    assert outcomes == {"native": 1}
