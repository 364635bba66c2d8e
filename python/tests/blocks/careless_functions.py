"""Functions of users that are right only if each task has private inputs, and a scheduler with real fused tasks."""

import contextlib
import functools
import uuid

import dask.array as da
import numpy as np
from block_runs import _TARGET, rewrite
from dask.array.chunk import getitem
from dask.core import flatten
from dask.highlevelgraph import HighLevelGraph

from starling._dask_compat import graphs
from starling._graph.fusion import fuse_tasks
from starling._protocol import call_format, serialization
from starling._protocol.fused_steps import FusedSteps

kept = []
"""Each result that a function has kept, with a copy of it."""
_buffers = {}
_is_careful = False


@contextlib.contextmanager
def careful():
    """Makes the functions copy, which gives the expected result on a scheduler that shares its objects."""
    global _is_careful
    _is_careful = True
    try:
        yield
    finally:
        _is_careful = False
        kept.clear()
        _buffers.clear()


def _writable(block):
    return block.copy() if _is_careful or not block.flags.writeable else block


def change(block, name=None):
    block = _writable(block)
    block[...] = np.flip(block).copy()
    return block


def spoil(block, name=None):
    result = block.copy()
    _writable(block)[...] = 1
    return result


def same(block, name=None):
    return block


def view(block, name=None):
    return block[::-1]


def keep(block, name=None):
    result = block.copy()
    kept.append((result, block.copy()))
    return result


def keep_input(block, name=None):
    kept.append((block, block.copy()))
    return block[...]


def reuse(block, name):
    """Overwrites its earlier result."""
    buffer = _buffers.setdefault((name, block.shape, block.dtype), np.empty(block.shape, block.dtype))
    buffer[...] = block
    return buffer.copy() if _is_careful else buffer


class ReusingSource:
    """Reads each block into the same buffer, which its copies in a process share. `wrap` must undo itself."""

    def __init__(self, values, wrap=np.asarray, owner=None):
        self.values = values
        self.wrap = wrap
        self.owner = owner or uuid.uuid4().hex
        self.shape = values.shape
        self.dtype = values.dtype
        self.ndim = values.ndim

    def __getitem__(self, index):
        return self.wrap(reuse(self.wrap(self.values[index]), self.owner))


FUNCTIONS = {function.__name__: function for function in (change, spoil, same, view, keep, keep_input, reuse)}


def assert_kept_are_unchanged():
    for result, original in kept:
        np.testing.assert_array_equal(result, original, "a later step has changed what a function keeps")


def as_tasks(array, function, *args):
    """Like `map_blocks`, but Dask fuses these tasks only into chains, where no two steps take the same block."""
    name = f"own-{uuid.uuid4().hex}"
    tasks = {(name, *key[1:]): (function, key, *args) for key in flatten(array.__dask_keys__())}
    return da.Array(HighLevelGraph.from_collections(name, tasks, [array]), name, array.chunks, meta=array._meta)


def as_tasks_of_two(first, second, function):
    name = f"own-{uuid.uuid4().hex}"
    tasks = {(name, *key[1:]): (function, key, (second.name, *key[1:])) for key in flatten(first.__dask_keys__())}
    return da.Array(HighLevelGraph.from_collections(name, tasks, [first, second]), name, first.chunks, meta=first._meta)


def apply(array, name, method):
    """Applies one of the functions to each block."""
    function = functools.partial(FUNCTIONS[name], name=uuid.uuid4().hex)
    if method == "tasks" or name == "reuse":
        return as_tasks(array, function)
    # Within one of its own tasks, Dask would give the function a block that other steps take too.
    array = as_tasks(array, getitem, (slice(None),) * array.ndim)
    if method == "map_overlap":
        return array.map_overlap(function, depth=1, boundary="none", meta=array._meta)
    if method == "two outputs":
        first, second = da.apply_gufunc(
            functools.partial(_twice, function), "()->(),()", array, meta=(array._meta,) * 2
        )
        return da.maximum(first, second)
    return array.map_blocks(function, meta=array._meta)


def _twice(function, block):
    result = function(block)
    return result, result[::-1]


def get(expression, keys, **_):
    """A scheduler for Dask that fuses and pickles tasks as a client does, and runs them in this process."""
    graph, keys = rewrite(expression, keys)
    fuse_tasks(graph, _TARGET)
    get.last = graph
    inner_steps = set()
    for steps in graph.groups.values():
        inner_steps.update(steps[:-1])
    stored = {}
    for key in graph.order:
        if key in inner_steps or graph.resolve(key) != key:
            continue
        steps = graph.groups.get(key, [key])
        sources = [{name: graph.resolve(name) for name in graph.nodes[step].dependencies} for step in steps]
        task = graph.nodes[key]
        if len(steps) > 1:
            task = FusedSteps.of(zip(steps, map(graph.nodes.get, steps), sources, strict=True))
        values = {name: _load(stored[source]) for name, source in sources[0].items()}
        result = _load(serialization.dumps(task))(values)
        stored[key] = list(map(bytes, call_format.pickle_result(result)))
    return graphs.map_keys(keys, lambda key: _load(stored[graph.resolve(key)]))


def _load(pieces):
    return serialization.loads([pieces[0], *map(bytearray, pieces[1:])])
