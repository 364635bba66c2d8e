"""The records of known functions, and the checks of their rules. `test_with_libraries.py` has flox and Zarr."""

import dataclasses
import functools
import subprocess
import sys

import numpy as np
import pytest
from block_runs import assert_rule_is_checked, call, load_kernels, needs_libraries, outcomes, records_with_rules
from dask.array import core, reductions, wrap

from starling._blocks.graph.preserved_inputs import call_preserves_inputs
from starling._dask_compat.known_functions import Access, record_of, registry
from starling._dask_compat.releases import version_of
from starling._dask_compat.task_access import AccessFinder
from starling.errors import NativeWarning

pytestmark = pytest.mark.linux_only


@pytest.fixture(autouse=True, scope="module")
def _kernels():
    load_kernels()


def change_rule(monkeypatch, function, **changes):
    record = record_of(function)
    changed = dataclasses.replace(record, rule=dataclasses.replace(record.rule, **changes))
    monkeypatch.setitem(registry._records, record.name, changed)
    return changed


def test_each_rule_has_its_helpers_and_a_check_that_a_wrong_rule_fails():
    records = [record for record in records_with_rules() if not needs_libraries(record)]
    if version_of("dask") < (2026,):
        records = [record for record in records if record.name != "dask:_custom_nanquantile"]
    assert len(records) > 60
    for record in records:
        assert_rule_is_checked(record)


def test_a_rule_that_fails_its_check_warns_and_leaves_the_call_to_the_original(monkeypatch):
    change_rule(monkeypatch, np.where, replace=lambda _, condition, chosen, other: np.where(condition, other, chosen))
    with pytest.warns(NativeWarning, match="numpy:where fails its check"):
        assert call(np.where, np.array([True, False]), 1, 2).tolist() == [1, 2]


@pytest.mark.parametrize("helper", ["no_such_helper", "moment_agg"])
def test_a_rule_is_off_if_its_helper_is_missing_or_unused(monkeypatch, helper):
    record = change_rule(monkeypatch, reductions.mean_agg, helpers=(helper,))
    partial = {"n": np.full((1, 2), 2), "total": np.ones((1, 2))}
    with pytest.warns(NativeWarning, match=f"has no helper {helper}"), outcomes() as counts:
        assert call(reductions.mean_agg, [partial], axis=(0,)).tolist() == [0.5, 0.5]
    assert not counts
    with pytest.raises(LookupError):
        assert_rule_is_checked(record)


def test_a_wrapper_with_a_known_name_is_not_trusted():
    assert record_of(functools.wraps(np.sum)(lambda: None)) is None
    assert record_of(functools.wraps(core.getter)(lambda: None)) is None
    writer = record_of(functools.wraps(core.load_store_chunk)(lambda: None))
    assert (writer.access, writer.changes_arguments, writer.rule) == (Access.WRITES, True, None)


@pytest.mark.slow
def test_only_functions_of_arrays_load_the_rules_and_each_of_them_does():
    program = """
import operator, sys, numpy, starling._blocks.passes
from starling._dask_compat.known_functions import record_of, registry

assert record_of(operator.add) and not record_of(print)
assert "starling._blocks.rules" not in sys.modules
early = set(registry._records)
assert record_of(numpy.sum)
for record in registry.all_records():
    if record.name not in early:
        assert all(module.startswith(registry.ARRAY_MODULES) for module in record.modules or [""]), record.name
"""
    subprocess.run([sys.executable, "-c", program], check=True)


@pytest.mark.parametrize("like", [np.ones_like, np.zeros_like, np.full_like, np.empty_like])
def test_the_creation_of_constant_blocks_is_known(like):
    create = functools.partial(wrap.broadcast_trick(like), dtype="f8")
    assert AccessFinder().of_value(create) is Access.NONE
    assert call_preserves_inputs(create, 1, [], [])


def test_the_creation_of_blocks_by_a_users_function_is_unknown():
    def read_like(meta, shape):
        return np.fromfile("constant.bin").reshape(shape)

    create = wrap.broadcast_trick(read_like)
    assert AccessFinder().of_value(create) is Access.UNKNOWN
    assert not call_preserves_inputs(create, 1, [], [])
