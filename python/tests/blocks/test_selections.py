"""A selection narrows the calls before it, and changes neither results nor what other functions see."""

import operator
import warnings

import dask
import dask.array as da
import numpy as np
import pytest
import xarray as xr
from block_runs import call, compute, load_kernels, outcomes, random_block
from dask._task_spec import List, Task
from dask.array import chunk, core
from stored_reads import random_slice
from test_block_rules import check_cases, pick

from starling._blocks.chunks import codecs
from starling._blocks.engine.lazy import Lazy
from starling._blocks.engine.passes import force
from starling._blocks.graph.forms import Compiler
from starling._blocks.interpreter import interpret
from starling._blocks.program import Program

pytestmark = [pytest.mark.linux_only, pytest.mark.filterwarnings("ignore::RuntimeWarning")]


@pytest.fixture(autouse=True, scope="module")
def _kernels():
    load_kernels()


def task(function, *args):
    return Task(None, function, *args)


def read_task(values):
    return task(core.getter, values, tuple(slice(0, length) for length in values.shape))


def run_as_program(nested):
    compiler = Compiler()
    form, _ = compiler.compile(nested)
    program = Program(form.code.calls, form.code.results, (), size_min=1, compares=False)
    return interpret(program.store(), compiler.literals_of(nested))


def random_index(rng, shape, lists_max):
    index = []
    for length in shape:
        slices = [slice(None), random_slice(rng, length), slice(None, None, -2)]
        index.append(pick(rng, [*slices, *slices, int(rng.integers(-length, length))]))
    for axis in rng.integers(len(shape), size=rng.integers(lists_max + 1)):
        index[axis] = rng.integers(-shape[axis], shape[axis], 3)
    return index


def random_task(rng, shape, depth):
    """Nested calls whose result has this shape."""
    kind = (
        pick(rng, ["add", "where", "transpose", "concatenate", "select", "reshape", "broadcast"]) if depth else "read"
    )

    def operand(lengths=shape):
        return random_task(rng, tuple(lengths), depth - 1)

    axis = int(rng.integers(len(shape)))
    smaller = [pick(rng, [1, length]) for length in shape[axis:]]
    if kind == "add":
        return task(operator.add, operand(), pick(rng, [2, random_block(rng, smaller, "f4"), operand(smaller)]))
    if kind == "where":
        return task(np.where, task(np.greater, operand(smaller), 0), operand(), np.nan)
    if kind == "transpose":
        axes = rng.permutation(len(shape))
        return task(np.transpose, operand(np.take(shape, np.argsort(axes)).tolist()), tuple(axes.tolist()))
    if kind == "concatenate" and shape[axis] > 1:
        cut = int(rng.integers(1, shape[axis]))
        blocks = [operand((*shape[:axis], length, *shape[axis + 1 :])) for length in (cut, shape[axis] - cut)]
        return task(core.concatenate_shaped, List(*blocks), [1 + (at == axis) for at in range(len(shape))])
    if kind == "select":
        index = [pick(rng, [slice(1, -1), slice(-2, 0, -1)]) for _ in shape]
        index[axis] = pick(rng, [index[axis], rng.integers(shape[axis], size=shape[axis])])
        return task(chunk.getitem, operand(length + 2 for length in shape), tuple(index))
    if kind == "reshape":
        return task(dask.utils.M.reshape, operand((1, *shape)), shape)
    if kind == "broadcast":
        return task(np.broadcast_to, operand(smaller), shape)
    return read_task(random_block(rng, shape, pick(rng, ["f4"] * 9 + ["i2"]), specials=False))


@pytest.mark.slow
def test_random_programs_keep_their_results():
    def case(rng):
        shape = tuple(rng.integers(1, 9, rng.integers(1, 4)).tolist())
        index = random_index(rng, shape, lists_max=2)
        if rng.random() < 0.2:
            index.insert(rng.integers(len(index)), None)
        nested = task(chunk.getitem, random_task(rng, shape, 3), tuple(index))
        ours = run_as_program(nested)
        theirs = nested()
        assert type(ours) is type(theirs)
        np.testing.assert_array_equal(ours, theirs, strict=True)

    check_cases(case, "_getitem_lazily", factor=2)


@pytest.mark.slow
def test_random_graphs_with_several_selections_keep_their_results():
    def select(rng, array):
        if rng.random() < 0.3:
            return array.vindex[:, rng.integers(array.shape[1], size=4), rng.integers(array.shape[2], size=4)]
        return array[tuple(random_index(rng, array.shape, lists_max=1))]

    def case(rng):
        chunks = (1, pick(rng, [6, 12]), 14)
        first, second = (da.from_array(random_block(rng, (4, 12, 14), "f4"), chunks) for _ in range(2))
        speed = da.hypot(first, second * np.arange(14))
        joined = da.concatenate([speed, da.where(speed > 1, speed, first)], int(rng.integers(3)))
        results = [select(rng, pick(rng, [speed, speed.T, joined])) for _ in range(rng.integers(1, 4))]
        for ours, theirs in zip(compute(*results), dask.compute(*results, scheduler="sync"), strict=True):
            np.testing.assert_array_equal(ours, theirs, strict=True)

    check_cases(case, "_getitem_lazily", factor=0.2)


POINTS = {"y": xr.DataArray([31, 38], dims="station"), "x": xr.DataArray([7, 2], dims="station")}


@pytest.mark.parametrize("selection", [{"y": slice(30, 35)}, {"y": [38, 31]}, {"y": 33, "x": 4}, POINTS], ids=range(4))
def test_only_the_selected_chunks_of_a_block_are_decoded(tmp_path, monkeypatch, selection):
    values = np.random.default_rng(0).random((4, 50, 60))
    encoding = {"dtype": "i2", "scale_factor": 0.01, "_FillValue": -1, "zlib": True, "chunksizes": (1, 10, 60)}
    wind = xr.Dataset({"u": (("t", "y", "x"), values), "v": (("t", "y", "x"), 1 - values)})
    wind.to_netcdf(tmp_path / "a.nc", encoding={"u": encoding, "v": encoding})
    decoded = []
    inflate = codecs._inflate
    monkeypatch.setattr(codecs, "_inflate", lambda *args: decoded.append(None) or inflate(*args))
    with xr.open_dataset(tmp_path / "a.nc") as opened:
        wind = opened.chunk(t=1)
    speed = np.hypot(wind.u, wind.v).where(wind.u > 0.2).isel(selection)
    xr.testing.assert_identical(compute(speed)[0], speed.compute(scheduler="sync"))
    assert len(decoded) == 2 * 4


def test_a_selection_passes_through_merged_blocks(tmp_path, monkeypatch):
    values = np.arange(32.0 * 40).reshape(32, 40)
    encoding = {"v": {"zlib": True, "chunksizes": (1, 10)}}
    xr.Dataset({"v": (("t", "x"), values)}).to_netcdf(tmp_path / "a.nc", encoding=encoding)
    decoded = []
    inflate = codecs._inflate
    monkeypatch.setattr(codecs, "_inflate", lambda *args: decoded.append(None) or inflate(*args))
    with xr.open_dataset(tmp_path / "a.nc") as opened:
        merged = opened.v.chunk(t=1).chunk(t=4)
    np.testing.assert_array_equal(compute((merged + 1)[::2, 12])[0], values[::2, 12] + 1)
    assert len(decoded) == 16


def test_a_function_and_a_source_of_the_user_see_whole_blocks():
    seen = []

    class Source:
        shape = (9,)
        dtype = np.dtype("f8")

        def __getitem__(self, index):
            seen.append(index)
            return np.ones(9)[index]

    def note(block):
        seen.append(block.shape)
        return block

    for inner in read_task(Source()), task(note, read_task(np.ones(9))):
        assert run_as_program(task(chunk.getitem, task(np.negative, inner), (3,))) == -1
    assert seen == [(slice(0, 9),), (9,)]


def test_an_error_in_unselected_elements_is_raised_if_the_program_asks_for_it():
    nested = task(chunk.getitem, task(np.log, read_task(np.arange(9.0))), (1,))
    with outcomes() as counts:
        assert run_as_program(nested) == 0
    assert counts["_getitem_lazily"]
    with np.errstate(divide="raise"), pytest.raises(FloatingPointError):
        run_as_program(nested)
    warnings.simplefilter("error")
    with pytest.raises(RuntimeWarning):
        run_as_program(nested)


@pytest.mark.parametrize(
    ("function", "other", "index", "message"),
    [(np.add, 1, 9, "chunk size"), (np.add, np.ones(4), 0, "broadcast"), (np.power, 3 - np.arange(9), 0, "negative")],
)
def test_an_invalid_call_keeps_its_error(function, other, index, message):
    with pytest.raises(ValueError, match=message):
        run_as_program(task(chunk.getitem, task(function, read_task(np.arange(9)), other), (index,)))


def test_a_block_stays_lazy_when_axes_of_length_one_change():
    block = np.arange(12.0).reshape(3, 1, 4)
    index = (slice(None), 0, None, None, slice(None))
    moved = call(chunk.getitem, call(np.add, call(np.sqrt, block), np.arange(4)), index)
    assert type(moved) is Lazy
    np.testing.assert_array_equal(force(moved), (np.sqrt(block) + np.arange(4))[index], strict=True)
