"""What a client proposes to import once for each node, and what a node makes of it."""

import asyncio
import importlib
import os
import sys

import pytest

from starling import Client, Nanny, Scheduler
from starling._clusters.deploy.shared_imports import SharedImports

PROPOSED = SharedImports(["xarray"], ["zarr"])


def test_a_program_requires_what_it_has_imported(monkeypatch):
    monkeypatch.delenv("STARLING_IMPORTS", raising=False)
    with monkeypatch.context() as patch:
        patch.setattr(sys, "modules", {"pandas": None})
        without_arrays = SharedImports.of_this_program()
        sys.modules.update(xarray=None, zarr=None)
        with_arrays = SharedImports.of_this_program()
    assert without_arrays.proposal() == without_arrays.node_variables({}, slots=1) == {}
    assert with_arrays.required == ["dask.array", "pandas", "xarray", "zarr", "starling._blocks.interpreter"]
    assert with_arrays.optional == ["flox.xarray", "flox.dask"]


def test_a_node_with_many_slots_shares_other_packages_too(monkeypatch):
    monkeypatch.delenv("STARLING_IMPORTS", raising=False)
    with monkeypatch.context() as patch:
        patch.setattr(sys, "modules", {"pandas": None, "requests": None, "unknown": None})
        few, many = SharedImports.of_this_program(7), SharedImports.of_this_program(8)
    assert (few.required, many.required) == ((), ["starling.worker", "pandas", "requests"])


def test_a_proposal_is_taken_once(monkeypatch):
    monkeypatch.setattr(os, "environ", PROPOSED.proposal())
    assert [SharedImports.take_proposal(), SharedImports.take_proposal()] == [PROPOSED, SharedImports()]


@pytest.mark.parametrize(("slots", "optional"), [(2, "zarr"), (32, "")])
def test_a_node_with_many_slots_requires_all(slots, optional):
    variables = PROPOSED.node_variables({"OMP_NUM_THREADS": "1"}, slots)
    assert variables == {"STARLING_IMPORTS": "xarray,zarr", "STARLING_OPTIONAL_IMPORTS": optional}


@pytest.mark.parametrize("own", [{"STARLING_IMPORTS": ""}, {"STARLING_IMPORTS": "numpy"}, {"MKL_NUM_THREADS": "4"}])
def test_a_nodes_own_variables_win(own):
    assert PROPOSED.node_variables(own, slots=2) == {}


@pytest.mark.slow
@pytest.mark.linux_only
def test_a_nanny_imports_the_programs_arrays_once(monkeypatch):
    async def has_arrays():
        async with (
            Scheduler(host="127.0.0.1", dashboard=False) as scheduler,
            Nanny(scheduler.address, nthreads=1),
            Client(scheduler.address, asynchronous=True, set_as_default=False) as client,
        ):
            return await client.submit(eval, "'dask.array' in __import__('sys').modules")

    importlib.import_module("dask.array")
    monkeypatch.delenv("STARLING_IMPORTS", raising=False)
    assert asyncio.run(has_arrays())
