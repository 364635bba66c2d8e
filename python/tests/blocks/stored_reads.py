"""What the tests of the direct readers share."""

import numpy as np
from dask.array.core import getter
from test_block_rules import pick

from starling._blocks.dispatch import Dispatcher
from starling._blocks.engine.passes import force
from starling._blocks.rules import parts


def random_slice(rng, length):
    start = int(rng.integers(length))
    return slice(start, int(rng.integers(start, length)) + 1, pick(rng, [None, None, None, 2, 7]))


def random_index(rng, shape):
    index = [pick(rng, [slice(0, length), random_slice(rng, length)]) for length in shape]
    if len(shape) > 1 and rng.random() < 0.3:
        index[rng.integers(len(shape))] = pick(rng, [0, -1])
    return tuple(index)


def random_part(rng, shape):
    part = []
    for length in shape:
        points = np.unique(rng.integers(length, size=3))
        part.append(pick(rng, [range(length), range(length)[random_slice(rng, length)], points]))
    return tuple(part)


def read(function, source, index):
    """The block, and the reason if the library has read it."""
    dispatcher = Dispatcher(1, compares=False)
    block = force(dispatcher.call(function, [source, index], {}))
    (reason,) = [kind.reason for kind in dispatcher.counts if kind.function == "getter"]
    return block, reason


def assert_reads_directly(rng, source, expected):
    """For random blocks, and random parts of them. `expected` is what the library has read."""
    for _ in range(3):
        index = random_index(rng, expected.shape)
        block, reason = read(getter, source, index)
        assert not reason, reason
        np.testing.assert_array_equal(block, expected[index], strict=True)
        part = random_part(rng, block.shape)
        selected, reason = read(parts.getter, source, parts.BlockPart(index, part))
        assert not reason, reason
        np.testing.assert_array_equal(selected, block[np.ix_(*part)], strict=True)


def source_of(variable):
    """What xarray gives Dask's `getter` for a chunked variable."""
    (name,) = [key for key in variable.data.dask if str(key).startswith("original-")]
    source = variable.data.dask[name]
    return getattr(source, "value", source)
