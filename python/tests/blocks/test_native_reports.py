"""What `explain` predicts for arrays, and what workers count."""

import dataclasses
import json
import os
from urllib.parse import urljoin
from urllib.request import ProxyHandler, Request, build_opener

import dask
import dask.array as da
import dask.bag
import numpy as np
import pytest
import xarray as xr
from block_runs import assert_explain_agrees_with_run, load_kernels, parse_explanation
from waiting import until

import starling
from starling import Client
from starling._core import kernel_library
from starling.native import CallCount

pytestmark = pytest.mark.linux_only

OPERATIONS = {
    "chain": lambda x: (da.sqrt(x) * 2).mean(0),
    "product": lambda x: (1 + x / 100).prod(0),
    "complex": lambda x: abs(x.astype("c16") * 2).sum(0),
    "half precision": lambda x: (x.astype("f2") + 1).astype("f8"),
    "cast to integers": lambda x: x.astype(int) + 1,
    "special exponent": lambda x: x**0.5,
    "array exponent": lambda x: x**x,
    "array bounds": lambda x: x.clip(x / 2, 1),
    "pending cast to integers": lambda x: (x * 9).astype("u1"),
    "histogram": lambda x: da.histogram(x, 9, (0, 1), weights=x)[0],
    "coarsen": lambda x: da.coarsen(np.nanmean, x, {1: 2}),
    "gradient": lambda x: da.gradient(x, axis=1),
    "isin": lambda x: da.isin(x, [1, 2]),
    "flat position": da.nanargmax,
    "position": lambda x: da.nanargmax(x, 0),
    "fast axis": lambda x: x.cumsum(1),
    "slow axis": lambda x: x.cumsum(0),
    "higher moment": lambda x: da.moment(x, 3, axis=0),
    "small slices": lambda x: x[:, :3] + 1,
    "median": lambda x: da.median(x, 0),
    "median of integers": lambda x: da.median((x > 0.5) * 1, 1),
    "matrix product": lambda x: da.einsum("ij,kj->ik", x, x[:5]),
    "rolling": lambda x: xr.DataArray(x, dims=("t", "x")).rolling(t=3).construct("w").max("w"),
}


@pytest.fixture(autouse=True, scope="module")
def _kernels():
    load_kernels()


def random_array():
    return da.random.default_rng(0).random((410, 700), chunks=(100, 700))


@pytest.mark.slow
@pytest.mark.parametrize("name", OPERATIONS)
def test_explain_predicts_each_call_of_the_run(name):
    assert_explain_agrees_with_run(OPERATIONS[name](random_array()))


def test_explain_calls_no_function_of_the_user_and_says_where_only_the_run_can_tell():
    calls = []

    def smooth(block):
        calls.append(block)

    x = random_array()
    sections = parse_explanation(starling.explain((x * 2).map_blocks(smooth, meta=x._meta).max(0), x.sum(0)))
    assert not calls
    assert sections["native"]["mul"] == 4
    assert sections["native, unless the run finds that the sum is not finite"]["sum"] == 4
    assert sections["only the run can tell, because the type of an input is not known before"]["chunk_max"] >= 5
    assert sections["runs as it is, since Starling does not know the function, or one of its arguments"] == {
        "smooth": 5
    }


def test_explain_takes_any_collection(client):
    assert "only DataFrames and arrays" in starling.explain(dask.bag.range(4, 2).sum())
    assert "Python: everything" in starling.explain(dask.delayed(abs)(1))
    assert "choose larger chunks" in starling.explain(da.ones(10))
    assert parse_explanation(starling.explain(client.persist(random_array()) * 2))["native"] == {"mul": 4}
    with pytest.raises(TypeError, match="not a ndarray"):
        starling.explain(np.ones(3))


def break_the_rule_of_clip():
    from starling._blocks import rules
    from starling._dask_compat.known_functions import add_rule, record_of

    def clip(original, block, *bounds):
        if block.size > 1000:
            raise IndexError("\x1b[31m")
        return rules.elementwise.clip(original, block, *bounds)

    record = record_of(np.clip)
    add_rule(record, dataclasses.replace(record.rule, replace=clip))


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::starling.OptimizationWarning")
def test_workers_count_native_declined_and_failed_calls_for_each_job(monkeypatch):
    monkeypatch.delenv("STARLING_STRICT_OPTIMIZATIONS")

    def get(path):
        link, _, token = first.dashboard_link.partition("#token=")
        request = Request(urljoin(link, f"api/v1/{path}"), headers={"Authorization": f"Bearer {token}"})
        with build_opener(ProxyHandler({})).open(request, timeout=60) as response:
            return json.load(response)

    x = da.random.default_rng(0).random((800, 700), chunks=(100, 700))
    with (
        Client(n_workers=2, threads_per_worker=1, set_as_default=False, dashboard_address="127.0.0.1:0") as first,
        Client(first.scheduler.address, set_as_default=False) as second,
    ):
        assert starling.native_calls(first) == []
        first.run(break_the_rule_of_clip)
        job = first._session.rpc("publish_native_calls")
        other = second.compute(x - 1)
        for _ in range(2):
            (2 ** (x * 2).clip(0, 1)).compute(scheduler=first)
        other.result()

        # The page gets the counts without a request of the client.
        on_page = {"function": "mul", "outcome": "native", "reason": "", "count": 16}
        until(lambda: on_page in get(f"jobs/{job}/native-calls"))
        rows = starling.native_calls(first)
        assert rows[0] == CallCount("clip", "failed", ascii("IndexError: \x1b[31m"), 16)
        assert CallCount("pow", "declined", "the exponent is not a constant", 16) in rows
        native = sorted((row.function, row.calls) for row in rows if row.outcome == "native")
        assert native == [("apply_random_func", 16), ("mul", 16)]
        assert CallCount("sub", "native", "", 8) in starling.native_calls(second)
        assert first.get_events().keys() == {"warn"}


@pytest.mark.slow
def test_workers_in_threads_count_too():
    with Client(n_workers=1, threads_per_worker=3, processes=False, set_as_default=False) as client:
        (random_array() * 2).compute(scheduler=client)
        assert CallCount("mul", "native", "", 4) in starling.native_calls(client)


@pytest.mark.slow
@pytest.mark.linux_only
def test_threads_load_the_kernels_on_a_python_without_memfd_create(monkeypatch):
    monkeypatch.delattr(os, "memfd_create", raising=False)
    monkeypatch.setattr(kernel_library, "descriptor", -1)
    with Client(n_workers=1, threads_per_worker=1, processes=False, set_as_default=False) as client:
        (random_array() * 2).compute(scheduler=client)
        assert CallCount("mul", "native", "", 4) in starling.native_calls(client)
    assert kernel_library.descriptor >= 0
