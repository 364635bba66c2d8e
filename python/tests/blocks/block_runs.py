"""Runs rules and rewritten graphs in this process, with the kernels of a real node."""

import collections
import contextlib
import logging
import os
import pickle
import types
import warnings

import dask
import numpy as np
from dask.core import flatten

import starling.dask
from starling import Client, _os
from starling._blocks import interpreter
from starling._blocks.engine.passes import force
from starling._core import kernel_library
from starling._dask_compat import graphs
from starling._graph import culling, order, splitting
from starling._graph.graph import TaskGraph

ANY_SIZE = {"starling.native-min-size": 0}
REAL_DTYPES = ["?", "i1", "i2", "i4", "i8", "u1", "u2", "u4", "u8", "f4", "f8"]
OTHER_DTYPES = ["f2", "c8", ">f4", ">i2", "m8[s]", "O"]
_TARGET = types.SimpleNamespace(
    session=types.SimpleNamespace(keys=types.SimpleNamespace(are_sent=False)),
    is_local=True,
    expected_threads=lambda: 2,
    best_order=lambda ends, inputs: (),
)


def load_kernels():
    def read():
        from starling._core.kernel_library import descriptor

        return os.pread(descriptor, os.fstat(descriptor).st_size, 0)

    if kernel_library.descriptor < 0:
        with Client(n_workers=1, threads_per_worker=1, set_as_default=False) as client:
            library = client.submit(read).result()
        kernel_library.receive(_os.create_shared_file())
        os.write(kernel_library.descriptor, library)


@contextlib.contextmanager
def outcomes():
    """Yields the numbers of calls that each rule has replaced, and under `failed` the errors that it has caught."""
    counts, apply, logger = collections.Counter(), interpreter._Interpreter._apply, logging.getLogger("starling.blocks")
    counts.failed = []

    def counted(self, rule, *args):
        result = apply(self, rule, *args)
        counts[rule.replace.__name__] += 1
        return result

    handler = logging.Handler()
    handler.emit = lambda record: record.exc_info and counts.failed.append(handler.format(record))
    interpreter._Interpreter._apply, level = counted, logger.level
    logger.addHandler(handler), logger.setLevel(logging.DEBUG)
    try:
        yield counts
    finally:
        interpreter._Interpreter._apply = apply
        logger.removeHandler(handler), logger.setLevel(level)


def call(function, *args, **kwargs):
    """Calls the function as a program does. The result may be lazy."""
    return interpreter._Interpreter(1, compares=False).call(function, list(args), kwargs)


def observe(work):
    """The result or the type of the exception, and the texts of the warnings."""
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        try:
            result = force(work())
        except Exception as error:
            result = type(error)
    return result, {str(it.message) for it in caught}


def rewrite(expression, keys):
    """The graph after the passes that precede its submission."""
    lowered = graphs.lower(expression, keys)
    graph = TaskGraph(lowered.graph, dict.fromkeys(flatten([lowered.keys])), block_bytes=lowered.block_bytes)
    added = starling.dask._PASSES
    for run in culling.cull_tasks, *added.before_splitting, splitting.split_outputs, *added.after_splitting:
        run(graph, _TARGET)
    order.order_tasks(graph, _TARGET)
    return graph, lowered.keys


def get(expression, keys, **_):
    """A scheduler for Dask. Each task gets its own copies of its inputs."""
    graph, keys = rewrite(expression, keys)
    get.last, results = graph, {}
    for key in graph.order:
        node = graph.nodes[key]
        values = {it: pickle.loads(results[it]) for it in node.dependencies}
        results[key] = pickle.dumps(node(values), 5)
    return graphs.map_keys(keys, lambda key: pickle.loads(results[key]))


def compute(*collections):
    with dask.config.set(ANY_SIZE):
        return dask.compute(*collections, scheduler=get)


def random_block(rng, shape, dtype, *, specials=True):
    """An array with a random layout in memory: permuted, reversed, with gaps, or repeated along an axis."""
    dtype, steps = np.dtype(dtype), [int(rng.choice([1, 1, 1, 1, 2, -1])) for _ in shape]
    permutation = rng.permutation(len(shape)) if rng.random() < 0.4 else np.arange(len(shape))
    stored = [shape[at] * abs(steps[at]) for at in permutation]
    values = np.asarray(rng.normal(rng.choice([0, 0, 300]), rng.choice([1, 30]), stored))
    if dtype.kind == "f" and values.size:
        odd = [np.nan, np.nan, np.inf, -np.inf, 0.0, -0.0, np.finfo(dtype).max, np.finfo(dtype).tiny / 4]
        for value in rng.choice(odd if specials else [np.nan], rng.integers(4)):
            values[rng.random(stored) < rng.choice([0.02, 0.3])] = value
        if stored and rng.random() < 0.3:
            np.moveaxis(values, rng.integers(len(stored)), 0)[0] = np.nan
    elif dtype.kind == "b":
        values = np.asarray(rng.random(stored) < rng.choice([0.02, 0.5, 0.98]))
    elif dtype.kind in "iu" and specials and rng.random() < 0.4:
        values = np.asarray(rng.integers(np.iinfo(dtype).min, np.iinfo(dtype).max, stored, dtype.newbyteorder("=")))
    elif dtype.kind in "ium":
        values = values.astype("i8")
    block = values.astype(dtype).transpose(np.argsort(permutation))[(*(slice(None, None, it) for it in steps), ...)]
    return np.broadcast_to(block[:1], shape) if shape and shape[0] and rng.random() < 0.05 else block


def random_shape(rng, ndim=None):
    """Its lengths lie around those of lanes and tiles."""
    shape = [int(it) for it in rng.choice([1, 2, 3, 5, 8, 17, 33], ndim or rng.integers(1, 5))]
    if rng.random() < 0.25:
        shape[rng.integers(len(shape))] = int(rng.choice([0, 70, 1030, 2100]))
    return tuple(shape) if np.prod(shape) < 60_000 else random_shape(rng, ndim)
