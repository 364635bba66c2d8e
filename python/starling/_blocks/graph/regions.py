"""Groups pure tasks into regions, each of which runs as one task. Only the graph decides, and not the cluster.

A block is *aligned* with a dependent if neither has another partner in the layer of the other. A block whose dependents
are all aligned stays in their region, so the layers keep their widths. Then the first levels of a reduction join the
regions of their partial results, as long as those are small.

Each region has a level, which is above those of its inputs. So regions form no cycle.
"""

from __future__ import annotations

import dataclasses
import functools
import math
from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any, Final

from starling._blocks.graph.code import Step
from starling._graph.graph import Key

_CALLS_MAX: Final = 1024
_INPUTS_MAX: Final = 16
"""A region needs all its inputs in memory at once."""
_READ_ELEMENTS_MAX: Final = 32 * 1024 * 1024
"""Branches join only while they read so many elements together: in `float32`, Dask's default size of one block."""
_OUTPUTS_MIN: Final = 4
"""A region computes all its results at once. Beyond so many, as many blocks must fit twice that limit."""
_WIDTH_MIN: Final = 4
"""The branches of a narrower layer stay apart, and run in parallel."""
_REDUCING_REGIONS_MIN: Final = 8
"""A region that combines partial results reads at most this share of the graph's elements."""
_GATHER_RISE: Final = 1024
"""A task that collects several blocks lies so far above them that their regions can still grow."""
_ROUNDS_MAX: Final = 3
_COMBINING: Final = frozenset(
    (
        *("dask.concatenate2", "dask.mean_agg", "dask.mean_combine", "dask.moment_agg", "dask.moment_combine"),
        *("flox.aggregate", "flox.simple_combine"),
    )
)


@dataclasses.dataclass(eq=False, slots=True)
class Region:
    keys: list[Key]
    inputs: set[Key]
    """The tasks outside of it that it needs."""
    calls: int
    read_elements: int
    layers: set[Any]
    outputs: int = 0
    """The number of its tasks whose results others need."""
    level: int = 0
    dependents: list[Region] = dataclasses.field(default_factory=list)
    successor: Region | None = None
    """The region that it has become a part of."""

    def find(self) -> Region:
        region = self
        while region.successor is not None:
            region = region.successor
        if region is not self:
            self.successor = region
        return region


def combines_partials(step: Step) -> bool:
    return any(it.name in _COMBINING for it in step.code.instructions)


def find_regions(
    inputs: Mapping[Key, Sequence[Key]], steps: Mapping[Key, Step], kept: Collection[Key], block_elements: int
) -> list[list[Key]]:
    """The keys of each region with several, each after its inputs.

    `inputs` has the distinct inputs of all tasks, also in that order. `steps` has the tasks that may join others, whose
    keys are tuples. The results of those in `kept` are needed by themselves. A block that a task generates counts as
    one that it reads, with `block_elements`.
    """
    layers = {key: key[0] if type(key) is tuple and key else key for key in inputs}
    widths, edges = Counter(layers.values()), Counter((it, layers[key]) for key, own in inputs.items() for it in own)
    uses = Counter(source for own in inputs.values() for source in own)
    exported, gathers = {*kept, *(source for (source, _), count in edges.items() if count > 1)}, set()
    for key, own in inputs.items():
        if len(own) > 1 and len({layers[it] for it in own}) < len(own):
            counts = Counter(layers[it] for it in own)
            exported.update(it for it in own if counts[layers[it]] > 1)
            gathers.add(key)
        if key not in steps:
            exported.update((key, *own))
        elif widths[layers[key]] < _WIDTH_MIN:
            exported.update(it for it in own if widths[layers[it]] < _WIDTH_MIN and len(own) + uses[it] > 2)
    outputs_max = max(_OUTPUTS_MIN, 2 * _READ_ELEMENTS_MAX // max(1, block_elements))
    may_align = functools.partial(_may_align, outputs_max=outputs_max)
    for _ in range(_ROUNDS_MAX):
        regions = {
            key: _region_of(key, own, steps.get(key), layers[key], block_elements) for key, own in inputs.items()
        }
        for key in exported.intersection(regions):
            regions[key].outputs = 1
        _contract(regions, lambda region: region.inputs - exported, may_align, gathers)  # noqa: B023
        # A block that leaves its region anyway would keep the region's other results alive.
        leaving = {it for region in regions.values() if region.successor is None for it in region.inputs} - exported
        if not leaving:
            break
        exported |= leaving
    _combine_partials(
        regions, steps, {key for key in steps if uses[key] == 1 and key not in kept}, gathers, outputs_max
    )
    return [region.keys for region in regions.values() if region.successor is None and len(region.keys) > 1]


def _region_of(key: Key, inputs: Sequence[Key], step: Step | None, layer: Any, block_elements: int) -> Region:
    calls, elements = (
        (0, 0) if step is None else (len(step.code.instructions), _count_read_elements(step, block_elements))
    )
    return Region([key], set(inputs), calls, elements, {layer})


def _count_read_elements(step: Step, block_elements: int) -> int:
    code, total = step.code, 0
    for instruction in code.instructions:
        total += block_elements * instruction.name.startswith("dask.apply_random")
        if (
            instruction.name.startswith("dask.getter")
            and code.input_count <= instruction.operands[2] < code.value_count
        ):
            index = step.literals[instruction.operands[2] - code.input_count]
            slices = [it for it in index if type(it) is slice] if type(index) is tuple else []
            total += math.prod(max(1, (it.stop or 0) - (it.start or 0)) for it in slices)
    return total


def _fits(parts: Sequence[Region], read_elements_max: float, outputs_max: int) -> bool:
    inputs = set().union(*(it.inputs for it in parts)).difference(*(it.keys for it in parts))
    reads = [it.read_elements for it in parts]
    return (
        sum(it.calls for it in parts) <= _CALLS_MAX
        and sum(it.outputs for it in parts) <= max(outputs_max, len(parts))
        and len(inputs) <= max(_INPUTS_MAX, *(len(it.inputs) for it in parts))
        and sum(reads) <= max(read_elements_max, *reads)
    )


def _may_align(parts: Sequence[Region], outputs_max: int) -> bool:
    """With one task of each layer, a region cannot spread along an axis, as it would for `x[1:] - x[:-1]`."""
    layers = [it.layers for it in parts]
    return len(set().union(*layers)) == sum(map(len, layers)) and _fits(parts, _READ_ELEMENTS_MAX, outputs_max)


def _combine_partials(
    regions: dict[Key, Region], steps: Mapping[Key, Step], private: set[Key], gathers: set[Key], outputs_max: int
) -> None:
    roots = sorted({id(it): it for it in map(Region.find, regions.values())}.values(), key=lambda it: it.level)
    limit = min(_READ_ELEMENTS_MAX, sum(it.read_elements for it in roots) / _REDUCING_REGIONS_MIN)

    def partials_of(region: Region) -> set[Key]:
        first = steps.get(region.keys[0])
        own = region.inputs.intersection(first.inputs) if first is not None and combines_partials(first) else set()
        return own if own <= private and all(regions[it].find().read_elements for it in own) else set()

    for region in roots:
        region.dependents = []
    _contract(regions, partials_of, lambda parts: _fits(parts, limit, outputs_max), gathers, roots)


def _contract(
    regions: Mapping[Key, Region],
    candidates_of: Callable[[Region], Collection[Key]],
    may_join: Callable[[Sequence[Region]], bool],
    gathers: Collection[Key],
    order: Sequence[Region] | None = None,
) -> None:
    """Joins each region with those of its candidate inputs, if that keeps it below all their other dependents."""
    for region in regions.values() if order is None else order:
        sources = sorted({regions[it].find() for it in region.inputs}, key=lambda it: it.level)
        chosen = {regions[it].find() for it in candidates_of(region)}
        rise = _GATHER_RISE if region.keys[0] in gathers else 1
        chosen = chosen if chosen and may_join([*chosen, region]) else set()
        while chosen:
            level = max(it.level + (it not in chosen) for it in sources)
            if not (blocked := {it for it in chosen if _has_dependent_up_to(it, level, chosen)}):
                break
            chosen -= blocked
        if chosen:
            region = _merge([*(it for it in sources if it in chosen), region], level)
        else:
            region.level = max((it.level + rise for it in sources), default=0)
        for source in sources:
            if source not in chosen:
                source.dependents.append(region)


def _has_dependent_up_to(region: Region, level: int, ignored: Collection[Region]) -> bool:
    return any(
        it.level <= level and it is not region and it not in ignored for it in map(Region.find, region.dependents)
    )


def _merge(parts: list[Region], level: int) -> Region:
    merged, *others = parts
    for part in others:
        merged.keys += part.keys
        merged.inputs |= part.inputs
        merged.layers |= part.layers
        merged.dependents += part.dependents
        merged.outputs += part.outputs
        merged.calls += part.calls
        merged.read_elements += part.read_elements
        part.successor = merged
    merged.inputs.difference_update(merged.keys)
    merged.level = level
    return merged
