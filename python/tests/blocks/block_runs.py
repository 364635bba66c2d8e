"""Runs rules and rewritten graphs in this process, with the kernels of a real node."""

import collections
import contextlib
import dataclasses
import importlib
import logging
import os
import pickle
import types
import warnings
from unittest import mock

import dask
import numpy as np
from dask.core import flatten

import starling
from starling import Client, _os, _passes
from starling._blocks import checks, interpreter
from starling._blocks.dispatch import Dispatcher
from starling._blocks.engine.passes import force
from starling._blocks.rules.partials import COMPOSED
from starling._core import kernel_library
from starling._dask_compat import graphs
from starling._dask_compat.array_layers import find_arrays
from starling._dask_compat.block_functions import helper_of
from starling._dask_compat.known_functions import UFUNC, Access, Check, all_records, find_function
from starling._dask_compat.lazy_tasks import LazyTask
from starling._dask_compat.releases import version_of
from starling._graph.graph import TaskGraph
from starling._graph.pipeline import run_passes

ANY_SIZE = {"starling.native-min-size": 0}
REAL_DTYPES = ["?", "i1", "i2", "i4", "i8", "u1", "u2", "u4", "u8", "f4", "f8"]
OTHER_DTYPES = ["f2", "c8", ">f4", ">i2", "m8[s]", "O"]
_TARGET = types.SimpleNamespace(
    session=types.SimpleNamespace(keys=types.SimpleNamespace(are_sent=False)),
    is_local=True,
    expected_threads=lambda: 2,
    local_worker_memory=lambda: 2**32,
    best_order=lambda ends, inputs: (),
)
_PASS_NAMES = [each.name for each in _passes.GRAPH_PASSES]
_REWRITING_PASSES = _passes.GRAPH_PASSES[_PASS_NAMES.index("cull_tasks") : _PASS_NAMES.index("bind_inputs")]


def load_kernels():
    def read():
        from starling._core.kernel_library import descriptor

        return os.pread(descriptor, os.fstat(descriptor).st_size, 0)

    if kernel_library.descriptor < 0:
        with Client(n_workers=1, threads_per_worker=1, set_as_default=False) as client:
            library = client.submit(read).result()
        file = _os.create_shared_file()
        os.write(file, library)
        kernel_library.receive(file)


@contextlib.contextmanager
def outcomes():
    """Yields the numbers of calls that each rule has replaced, and under `failed` the errors that it has caught."""
    counts, apply, logger = collections.Counter(), Dispatcher._apply, logging.getLogger("starling.blocks")
    counts.failed = []

    def counted(self, rule, *args):
        result = apply(self, rule, *args)
        counts[getattr(rule.replace, "func", rule.replace).__name__] += 1
        return result

    handler = logging.Handler()
    handler.emit = lambda record: record.exc_info and counts.failed.append(handler.format(record))
    Dispatcher._apply, level = counted, logger.level
    logger.addHandler(handler), logger.setLevel(logging.DEBUG)
    try:
        yield counts
    finally:
        Dispatcher._apply = apply
        logger.removeHandler(handler), logger.setLevel(level)


def call(function, *args, **kwargs):
    """Calls the function as a program does. The result may be lazy."""
    return Dispatcher(1, compares=False).call(function, list(args), kwargs)


def observe(work):
    """The result or the type of the exception, and the texts of the warnings."""
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        try:
            result = force(work())
        except Exception as error:
            result = type(error)
    return result, {str(it.message) for it in caught}


def rewrite(expression, keys, has_separate_outcomes=False):
    """The graph after the passes that precede its submission."""
    settings = _passes.read_settings()
    lowered = _passes.lower(expression, keys, settings)
    graph = TaskGraph(lowered.graph, dict.fromkeys(flatten([lowered.keys])), block_bytes=lowered.block_bytes)
    graph.arrays = find_arrays(expression)
    graph.has_separate_outcomes = has_separate_outcomes
    run_passes(graph, _TARGET, _REWRITING_PASSES, settings)
    graph.nodes = {key: node.expand() if isinstance(node, LazyTask) else node for key, node in graph.nodes.items()}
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


def records_with_rules():
    return [record for record in (*all_records(), COMPOSED) if record.rule]


def needs_domain_libraries(record):
    return record.package in ("xclim", "xgcm", "xhistogram", "xskillscore")


def needs_libraries(record):
    is_optional = record.package in ("flox", "numbagg") or needs_domain_libraries(record)
    calls_numbagg = record.name in ("dask:_numbagg_nanquantile", "xarray:_dtype_push", "xarray:_push")
    return is_optional or calls_numbagg or record.access is Access.WRITES


def assert_rule_is_checked(record):
    """The rule's helpers exist, it takes its example, and that tells it from a rule that gets other values."""
    rule = record.rule
    if rule.example is Check.FIRST_BLOCK:
        assert record.access is Access.READS
        return
    for module in record.modules:
        # Only some releases have each of a function's modules.
        with contextlib.suppress(ModuleNotFoundError):
            importlib.import_module(module)
    function = np.hypot if record.name == UFUNC else find_function(record.name)
    has_later_helpers = record.package != "flox" or version_of("flox") >= (0, 11)
    for helper in rule.helpers + (rule.later_helpers if has_later_helpers else ()):
        helper_of(function, helper)
    assert checks.try_example(rule, function) is None, record.name

    def wrong(original, *args, **kwargs):
        return rule.replace(original, *map(_spoil, args), **kwargs)

    assert checks.try_example(dataclasses.replace(rule, replace=wrong), function), record.name


def _spoil(value):
    if isinstance(value, (list, tuple)):
        return type(value)(map(_spoil, value))
    if isinstance(value, dict):
        return type(value)({name: _spoil(item) for name, item in value.items()})
    if isinstance(value, np.random.SeedSequence):
        return value.spawn(1)[0]
    is_block = isinstance(value, np.ndarray) and (value.ndim > 1 or value.size > 50)
    if not is_block:
        return value
    # The order of the elements does not affect a histogram.
    return np.roll(value / 2 if value.dtype.kind == "f" else value, 1)


def parse_explanation(text):
    """The counts of the functions under each heading."""
    sections = {}
    for line in text.splitlines()[1:]:
        if line.endswith(":"):
            section = sections[line.removesuffix(":")] = {}
        else:
            function, count = line.split()
            section[function] = int(count.strip("()").replace(",", ""))
    return sections


def assert_explain_agrees_with_run(collection):
    """The same calls are native, and each that the run declines has its reason in the explanation."""
    text = starling.explain(collection)
    assert "only the run can tell" not in text, text
    sections = parse_explanation(text)
    predicted = collections.Counter()
    for heading, counts in sections.items():
        if heading.startswith("native"):
            predicted.update(counts)
    calls = collections.Counter()
    with mock.patch.object(interpreter, "report_counts", calls.update):
        dask.persist(collection, scheduler=get)
    assert calls
    native = {}
    for kind, count in calls.items():
        if kind.outcome == "native":
            native[kind.function] = count
        else:
            assert kind.outcome == "declined", kind
            assert kind.function in sections.get(f"runs as it is, since {kind.reason}", ()), (kind, text)
    assert dict(predicted) == native, (native, text)
    return text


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
