"""Rules that trace a library's own formula: gradients, `coarsen`, the stencils of xgcm, and xskillscore's scores."""

from __future__ import annotations

import inspect
from typing import Any, Final

import numpy as np

from starling._blocks.decline import require
from starling._blocks.engine.lazy import Array, Block, as_block
from starling._blocks.engine.passes import force, view_of
from starling._blocks.rules.declaring import Original, example, pure
from starling._blocks.rules.tracing import Traced, untrace
from starling._dask_compat.block_functions import with_helpers
from starling._dask_compat.known_functions import CallRole, Example, Rounding, Rule, known_name

_COARSENING: Final = ("all", "any", "max", "mean", "median", "min", "sum")


class _TracingNumpy:
    """Stands for the module in the gradients of Dask and NumPy."""

    def gradient(self, *args: object, **options: object) -> Any:
        return with_helpers(inspect.unwrap(np.gradient), np=self)(*args, **options)

    def asanyarray(self, value: object) -> object:
        return value if isinstance(value, Traced) else np.asanyarray(value)

    def __getattr__(self, name: str) -> Any:
        return getattr(np, name)


def gradient(original: Original, block: object, **options: object) -> Block:
    computed = {name: force(value) for name, value in options.items()}
    return as_block(untrace(with_helpers(original, np=_TracingNumpy())(Traced(block), **computed)))


def coarsen(original: Original, reduction: Original, block: object, factors: dict[int, int], trims: bool) -> Block:
    name = str(known_name(reduction)).removeprefix("numpy:").removeprefix("nan")
    require(name in _COARSENING, "the reduction has no native form")
    return as_block(untrace(original(reduction, Traced(block), dict(factors), trims)))


def stencil(original: Original, block: object) -> Block:
    return as_block(untrace(original(Traced(block))))


def score(original: Original, first: object, second: object, weights: object, **options: object) -> Array:
    """Pending steps run first, since the formula reads its blocks several times, and suppresses warnings."""
    require(np.array_equal(force(weights), np.array(None)), "the score has weights")
    blocks = [Traced(view_of(as_block(block))) for block in (first, second)]
    require(all(block.dtype.kind == "f" for block in blocks), "the blocks are not of floats")
    return force(as_block(untrace(original(*blocks, None, **options))))


def _gradient_example(_: Original, block: Array) -> Example:
    coordinates = np.array([0, 1, 3, 4, 8.0])
    return example(block, block_id=(0, 0, 0), coord=coordinates, axis=1, array_locs=([0], [5]), grad_kwargs={})


def _coarsen_example(_: Original, block: Array) -> Example:
    return example(np.mean, block, {1: 2, 2: 3}, True)


def _score_example(_: Original, block: Array) -> Example:
    return example(block, block[::-1] ** 2, None, axis=-1, skipna=True)


pure("dask.array.chunk", "coarsen", Rule(coarsen, _coarsen_example, rounding=Rounding.FORMULA))
pure("dask.array.routines", "_gradient_kernel", Rule(gradient, _gradient_example, helpers=("np",)))
for _name in "diff_forward", "interp_forward":
    pure("xgcm.gridops", _name, Rule(stencil, lambda _, block: example(block)), role=CallRole.KEEPS_SIZE)
for _name in "_mae", "_me", "_mse", "_pearson_r", "_rmse":
    pure("xskillscore.core.np_deterministic", _name, Rule(score, _score_example, rounding=Rounding.FORMULA))
