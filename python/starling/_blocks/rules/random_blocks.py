"""Rules for `dask.array.random`: uniform doubles, and the normal ones of `RandomState`."""

from __future__ import annotations

import functools
import threading
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

import numpy as np

from starling._blocks.decline import is_dry_run, require
from starling._blocks.engine.draws import Distribution, draw
from starling._blocks.engine.lazy import Array
from starling._blocks.rules.declaring import Original, example, pure
from starling._dask_compat.known_functions import CallRole, Example, Rule

_METHODS_OF_RANDOM_STATE: Final = ("random", "random_sample", "uniform", "normal", "standard_normal")
_METHODS_OF_GENERATOR: Final = ("random", "uniform")
_PARAMETER_MAX: Final = 1e300
"""No variate overflows below it."""
_PROBE_SHAPE: Final = (1001,)
"""A shape that spans several states of the Mersenne Twister, and ends within a pair of normal variates."""
_STANDARD_UNIFORM: Final = Distribution(is_normal=False)
"""The numbers of this distribution are exact, so they are the same in each build of NumPy."""
_OTHER_GENERATOR: Final = "the generator is neither NumPy's RandomState nor its PCG64"
_OTHER_DISTRIBUTION: Final = "this generator has no native form of the distribution"
_of_thread: Final = threading.local()


def draw_as_random_state(
    _original: Original,
    generator: object,
    method: str,
    seed: Any,
    shape: tuple[int, ...],
    args: Sequence[object],
    kwargs: Mapping[str, object],
) -> Array:
    require(generator is np.random.RandomState, _OTHER_GENERATOR)
    # A bit generator would be used as it is, and advanced.
    require(type(seed) is np.ndarray, "the seed is not an array")
    require(not kwargs, "the call has options")
    require(method in _METHODS_OF_RANDOM_STATE, _OTHER_DISTRIBUTION)
    distribution = _distribution_of(method, args)
    _require_same_arithmetic(np.random.RandomState, _state_of_random_state, distribution)
    return _draw_block(_state_of_random_state(seed), distribution, shape)


def draw_as_generator(
    _original: Original,
    generator: object,
    method: str,
    seed: Any,
    shape: tuple[int, ...],
    args: Sequence[object],
    kwargs: Mapping[str, object],
) -> Array:
    require(generator is np.random.PCG64 and type(seed) is np.random.SeedSequence, _OTHER_GENERATOR)
    require(method in _METHODS_OF_GENERATOR, _OTHER_DISTRIBUTION)
    distribution = _distribution_of(method, args)
    if kwargs:
        has_defaults = kwargs.keys() == {"dtype", "out"} and kwargs["dtype"] is np.float64 and kwargs["out"] is None
        require(method == "random" and has_defaults, "the call has options")
    _require_same_arithmetic(np.random.default_rng, _state_of_pcg, distribution)
    return _draw_block(_state_of_pcg(seed), distribution, shape)


def _state_of_random_state(seed: Any) -> Mapping[str, Any]:
    """Creating a generator takes as long as drawing 100,000 numbers, so each thread seeds one again."""
    if not hasattr(_of_thread, "generator"):
        _of_thread.generator = np.random.RandomState(0)
    generator: np.random.RandomState = _of_thread.generator
    generator.seed(seed)
    return generator.get_state(legacy=False)


def _state_of_pcg(seed: Any) -> Mapping[str, Any]:
    return np.random.PCG64(seed).state


def _distribution_of(method: str, args: Sequence[object]) -> Distribution:
    has_parameters = method in ("uniform", "normal")
    require(len(args) == (2 if has_parameters else 0), "the call has other parameters than Dask's")
    if not has_parameters:
        return Distribution(is_normal=method == "standard_normal")
    first, second = map(_to_parameter, args)
    if method == "uniform":
        distribution = Distribution(is_normal=False, offset=first, scale=second - first)
    else:
        distribution = Distribution(is_normal=True, offset=first, scale=second)
    require(distribution.scale > 0, "the width of the distribution is not positive")
    return distribution


def _to_parameter(value: Any) -> float:
    is_number = type(value) in (int, float, np.float64)
    require(is_number and abs(value) < _PARAMETER_MAX, "a parameter is not one finite number")
    return float(value)


def _draw_block(state: Mapping[str, Any], distribution: Distribution, shape: tuple[int, ...]) -> Array:
    require(type(shape) is tuple and shape, "the block has no axes")
    return draw(state, distribution, shape)


def _require_same_arithmetic(
    make_generator: Callable[[int], Any], find_state: Callable[[int], Mapping[str, Any]], distribution: Distribution
) -> None:
    """A build of NumPy may fuse a multiplication with an addition, as those for AArch64 do. That is no fault."""
    if distribution != _STANDARD_UNIFORM and not is_dry_run():
        require(_has_same_bits(make_generator, find_state, distribution.is_normal), "this NumPy rounds differently")


@functools.cache
def _has_same_bits(
    make_generator: Callable[[int], Any], find_state: Callable[[int], Mapping[str, Any]], is_normal: bool
) -> bool:
    method = "normal" if is_normal else "uniform"
    args = (0.1, 0.7)
    expected = getattr(make_generator(1), method)(*args, size=_PROBE_SHAPE)
    ours = draw(find_state(1), _distribution_of(method, args), _PROBE_SHAPE)
    return bool(np.array_equal(ours, expected))


def _random_state_example(_original: Original, _block: Array) -> Example:
    return example(np.random.RandomState, "random_sample", np.arange(624, dtype=np.uint32), _PROBE_SHAPE, [], {})


def _generator_example(_original: Original, _block: Array) -> Example:
    return example(np.random.PCG64, "random", np.random.SeedSequence(1), _PROBE_SHAPE, [], {})


for _name, _replace, _example in (
    ("_apply_random", draw_as_random_state, _random_state_example),
    ("_apply_random_func", draw_as_generator, _generator_example),
):
    pure("dask.array.random", _name, Rule(_replace, _example, is_for_any_size=True), role=CallRole.GENERATES_BLOCK)
