"""An unknown function shares a task with the known steps of its block, and still has private inputs."""

import os

import careless_functions
import dask
import dask.array as da
import numpy as np
import pytest
from block_runs import ANY_SIZE, load_kernels
from careless_functions import FUNCTIONS, apply, as_tasks, get

from starling._dask_compat.releases import version_of
from starling._protocol.fused_steps import run_branches

pytestmark = pytest.mark.own_cluster

VALUES = np.arange(8192.0).reshape(8, 1024)
JOINED_COUNT = 4 if version_of("dask") >= (2025, 4) else 0


@pytest.fixture(autouse=True)
def any_size():
    load_kernels()
    with dask.config.set(ANY_SIZE):
        yield


def blocks():
    return da.arange(8192.0, chunks=2048).reshape(VALUES.shape) + 0


def count_joined():
    return sum(getattr(node, "func", None) is run_branches for node in get.last.nodes.values())


@pytest.mark.parametrize("name", FUNCTIONS)
def test_a_function_does_not_change_the_block_that_a_later_step_takes(name):
    source = blocks()
    result = (apply(source, name, "tasks") - 2 * source).max(1)
    with careless_functions.careful():
        expected = result.compute(scheduler="sync")
    np.testing.assert_array_equal(result.compute(scheduler=get), expected)
    assert count_joined() == JOINED_COUNT
    careless_functions.assert_kept_are_unchanged()


def test_two_inputs_that_are_views_of_one_block_are_separate():
    def subtract_after_change(first, second):
        first += 1
        return first - second[:, ::-1]

    source = blocks()
    result = da.map_blocks(subtract_after_change, source, source[:, ::-1], meta=VALUES[:0])
    assert (result.compute(scheduler=get) == 1).all()
    assert count_joined() == JOINED_COUNT


def test_the_outputs_of_a_function_stay_in_its_task(client):
    source = blocks()
    first, second = da.apply_gufunc(lambda block: (block, block * 3), "()->(),()", source, output_dtypes=(float,) * 2)
    for scheduler in client, get:
        np.testing.assert_array_equal((second - first + source).compute(scheduler=scheduler), 3 * VALUES)
    assert count_joined() == JOINED_COUNT


@pytest.mark.parametrize("fault", ["crash", "retry"])
def test_the_failure_of_another_result_repeats_no_unknown_function(client, tmp_path, fault):
    def logged(block):
        with (tmp_path / "calls").open("a") as log:
            log.write(".")
        return block

    def fail_once(block):
        is_first = block[0, 0] == 0 and not (tmp_path / "failed").exists()
        block += 1
        if is_first:
            (tmp_path / "failed").touch()
            if fault == "crash":
                os._exit(1)
            raise ConnectionError
        return block

    shared = as_tasks(blocks(), logged)
    results = shared.sum(), (as_tasks(shared, fail_once) - shared).sum()
    assert dask.compute(*results, scheduler=client, retries=int(fault == "retry")) == (VALUES.sum(), VALUES.size)
    assert (tmp_path / "calls").read_text() == "...."


def test_a_function_that_updates_its_source_and_crashes_gets_the_same_block_again(client, tmp_path):
    path = tmp_path / "source.npy"
    np.save(path, VALUES)

    class Source:
        shape = VALUES.shape
        dtype = VALUES.dtype
        ndim = VALUES.ndim

        def __getitem__(self, index):
            return np.load(path)[index]

    def update_first_block(block):
        if block[0, 0] == 0 and np.load(path)[0, 0] == 0:
            np.load(path, mmap_mode="r+")[:2] = block + 1
            os._exit(1)
        return block

    source = da.from_array(Source(), (2, -1), name=False)
    result = as_tasks(source, update_first_block) + source
    np.testing.assert_array_equal(result.compute(scheduler=client), 2 * VALUES)


@pytest.mark.parametrize("boundary", ["none", "periodic", "reflect"])
def test_one_task_cuts_the_halos_of_a_block(boundary):
    source = da.random.default_rng(0).random((12, 12), chunks=4)
    result = source.map_overlap(lambda block: np.roll(block, 1, (0, 1)) + np.flip(block), depth=1, boundary=boundary)
    np.testing.assert_array_equal(result.compute(scheduler=get), result.compute(scheduler="sync"))
    assert not JOINED_COUNT or sum(key[0].startswith("halos-") for key in get.last.nodes) >= 9
