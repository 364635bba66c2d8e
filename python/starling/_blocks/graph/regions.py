"""Groups tasks into regions, each of which runs as one task. Only the graph decides, and not the cluster.

A block is *aligned* with a dependent if neither has another partner in the layer of the other. A block whose dependents
are all aligned stays in their region, so the layers keep their widths. Then the first levels of a reduction join the
regions of their partial results, as long as those are small.

Each region has a level, which is above those of its inputs. So regions form no cycle.
"""

from __future__ import annotations

import dataclasses
import functools
import itertools
import math
from collections import Counter
from collections.abc import Callable, Collection, Hashable, Mapping, Sequence
from typing import Final

from starling._blocks.graph.code import Step
from starling._dask_compat.known_functions import Role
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


@dataclasses.dataclass(eq=False, slots=True)
class Region:
    keys: list[Key]
    inputs: set[Key]
    """The tasks outside of it that it needs."""
    calls: int
    read_elements: int
    layers: set[Hashable]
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


def find_regions(
    inputs: Mapping[Key, Sequence[Key]], steps: Mapping[Key, Step], kept: Collection[Key], block_elements: int
) -> list[list[Key]]:
    """The keys of each region with several, each after its inputs.

    `inputs` has the distinct inputs of all tasks, also in that order. `steps` has the tasks that may join others, whose
    keys are tuples. Those in `kept` join no dependent. A block that a task generates counts as one that it reads,
    with `block_elements`.
    """
    layers = {key: key[0] if type(key) is tuple and key else key for key in inputs}
    uses = Counter(itertools.chain.from_iterable(inputs.values()))
    gathered = _find_gathered(inputs, layers)
    exported = _find_unaligned(inputs, steps, layers, uses).union(kept, *gathered.values())
    outputs_max = max(_OUTPUTS_MIN, 2 * _READ_ELEMENTS_MAX // max(1, block_elements))
    may_align = functools.partial(_may_align, outputs_max=outputs_max)

    def aligned_inputs(region: Region) -> set[Key]:
        return region.inputs - exported

    # A block that leaves its region anyway would keep the region's other results alive. So each round starts afresh,
    # and keeps apart the blocks that the round before could not join with all their dependents.
    for _ in range(_ROUNDS_MAX):
        regions = {}
        for key, sources in inputs.items():
            regions[key] = _region_of(key, sources, steps.get(key), layers[key], block_elements)
            regions[key].outputs = int(key in exported)
        _contract(regions, aligned_inputs, may_align, gathered)
        leaving = set().union(*map(aligned_inputs, _remaining(regions)))
        if not leaving:
            break
        exported.update(leaving)
    private = {key for key in steps if uses[key] == 1 and key not in kept}
    _combine_partials(regions, steps, private, gathered, outputs_max)
    return [region.keys for region in _remaining(regions) if len(region.keys) > 1]


def _remaining(regions: Mapping[Key, Region]) -> list[Region]:
    return [region for region in regions.values() if region.successor is None]


def _find_gathered(inputs: Mapping[Key, Sequence[Key]], layers: Mapping[Key, Hashable]) -> dict[Key, list[Key]]:
    """For each task that takes several blocks of one layer, those blocks."""
    gathered = {}
    for key, sources in inputs.items():
        source_layers = [layers[source] for source in sources]
        if len(set(source_layers)) < len(sources):
            counts = Counter(source_layers)
            gathered[key] = [source for source in sources if counts[layers[source]] > 1]
    return gathered


def _find_unaligned(
    inputs: Mapping[Key, Sequence[Key]], steps: Collection[Key], layers: Mapping[Key, Hashable], uses: Mapping[Key, int]
) -> set[Key]:
    """The blocks that cannot stay in the region of a dependent, apart from the gathered ones."""
    widths = Counter(layers.values())
    edges: set[tuple[Key, Hashable]] = set()
    unaligned = set()
    for key, sources in inputs.items():
        if key not in steps:
            unaligned.update([key, *sources])
        layer = layers[key]
        for source in sources:
            # Several tasks of this layer take the block.
            if (source, layer) in edges:
                unaligned.add(source)
            edges.add((source, layer))
            # The branches of narrow layers are all that can run in parallel.
            is_narrow = widths[layer] < _WIDTH_MIN and widths[layers[source]] < _WIDTH_MIN
            if is_narrow and (len(sources) > 1 or uses[source] > 1):
                unaligned.add(source)
    return unaligned


def _region_of(key: Key, inputs: Sequence[Key], step: Step | None, layer: Hashable, block_elements: int) -> Region:
    if step is None:
        return Region([key], set(inputs), 0, 0, {layer})
    return Region([key], set(inputs), len(step.code.instructions), _count_read_elements(step, block_elements), {layer})


def _count_read_elements(step: Step, block_elements: int) -> int:
    code = step.code
    total = block_elements * sum(instruction.role is Role.GENERATES_BLOCK for instruction in code.instructions)
    for read in code.reads:
        index_register = read.operands[2]
        if code.input_count <= index_register < code.value_count:
            index = step.literals[index_register - code.input_count]
            slices = [item for item in index if type(item) is slice] if type(index) is tuple else []
            total += math.prod(max(1, (axis.stop or 0) - (axis.start or 0)) for axis in slices)
    return total


def _fits(parts: Sequence[Region], read_elements_max: float, outputs_max: int) -> bool:
    inputs = set().union(*(part.inputs for part in parts)).difference(*(part.keys for part in parts))
    reads = [part.read_elements for part in parts]
    return (
        sum(part.calls for part in parts) <= _CALLS_MAX
        and sum(part.outputs for part in parts) <= max(outputs_max, len(parts))
        and len(inputs) <= max(_INPUTS_MAX, *(len(part.inputs) for part in parts))
        and sum(reads) <= max(read_elements_max, *reads)
    )


def _may_align(parts: Sequence[Region], outputs_max: int) -> bool:
    """With one task of each layer, a region cannot spread along an axis, as it would for `x[1:] - x[:-1]`."""
    layers = [part.layers for part in parts]
    return len(set().union(*layers)) == sum(map(len, layers)) and _fits(parts, _READ_ELEMENTS_MAX, outputs_max)


def _combine_partials(
    regions: dict[Key, Region], steps: Mapping[Key, Step], private: set[Key], gathers: Collection[Key], outputs_max: int
) -> None:
    roots = sorted(dict.fromkeys(map(Region.find, regions.values())), key=lambda root: root.level)
    limit = min(_READ_ELEMENTS_MAX, sum(root.read_elements for root in roots) / _REDUCING_REGIONS_MIN)

    def partials_of(region: Region) -> set[Key]:
        first = steps.get(region.keys[0])
        if first is None or not first.code.combines_partials:
            return set()
        partials = region.inputs.intersection(first.inputs)
        # Only what a branch reads tells its size.
        are_measured = all(regions[key].find().read_elements for key in partials)
        return partials if partials <= private and are_measured else set()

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
        sources = sorted({regions[key].find() for key in region.inputs}, key=lambda source: source.level)
        chosen = {regions[key].find() for key in candidates_of(region)}
        rise = _GATHER_RISE if region.keys[0] in gathers else 1
        if chosen and not may_join([*chosen, region]):
            chosen = set()
        # A source that stays apart raises the level, which may block further ones.
        while chosen:
            level = max(source.level + (source not in chosen) for source in sources)
            blocked = {source for source in chosen if _has_dependent_up_to(source, level, chosen)}
            if not blocked:
                break
            chosen -= blocked
        if chosen:
            region = _merge([*(source for source in sources if source in chosen), region], level)
        else:
            region.level = max((source.level + rise for source in sources), default=0)
        for source in sources:
            if source not in chosen:
                source.dependents.append(region)


def _has_dependent_up_to(region: Region, level: int, ignored: Collection[Region]) -> bool:
    return any(
        other.level <= level and other is not region and other not in ignored
        for other in map(Region.find, region.dependents)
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
