"""Finds the known tasks that can run in the task of an unknown function.

    x --> f(x) --> f(x) - x        f(x) --> first ----> first / second
     `------------^                    `--> second ---^

A group has one unknown step and one output, to which all its steps lead. So the same futures need them all. The steps
that do not depend on the unknown one run before it, so only a failure in the rest of its own block can repeat it, as in
a chain that Dask has fused. Each search is bounded, so the time is linear in the number of tasks.
"""

from __future__ import annotations

from collections.abc import Collection, Hashable
from typing import Final, NamedTuple

from starling._blocks.unknown.tasks import Tasks
from starling._dask_compat.graphs import INLINE_BYTES_MAX, DataNode
from starling._dask_compat.joins import ONLY_COMPUTES, READS_ANY_SOURCE, UNKNOWN_FUNCTION, Facts, Join, may_join
from starling._graph.graph import Key, layer_of

_STEPS_MAX: Final = 12
"""On each side of the unknown step."""
_ROOTS_MAX: Final = 4
"""The most steps that may start a group. Their blocks are in memory together, and their reads run sequentially."""
_WIDTH_MIN: Final = 4
"""The branches of a narrower layer stay apart, and run in parallel."""
_COPIED_BYTES_MAX: Final = 32 * 1024 * 1024
"""A larger block that the unknown step shares with another is better mapped copy-on-write, by a task of its own."""


class Group(NamedTuple):
    steps: list[Key]
    """In the order in which they run. The last gives the output."""
    unknown: Key
    join: Join
    """How earlier steps relate to the unknown one."""


class NeighborGrouper:
    def __init__(self, tasks: Tasks, fusible: Collection[Key]) -> None:
        self._tasks = tasks
        self._graph = tasks.graph
        self._available = tasks.depths.keys() & fusible
        self._kept = {*self._graph.outputs, *self._graph.retained, *self._graph.checkpoints}

    def find_groups(self, layers: Collection[Hashable]) -> list[Group]:
        groups = []
        for key in self._tasks.depths:
            if key in self._available and key[0] in layers and self._tasks.widths[key[0]] >= _WIDTH_MIN:
                group = self._group_around(key)
                if group is not None:
                    self._available.difference_update(group.steps)
                    groups.append(group)
        return groups

    def _group_around(self, unknown: Key) -> Group | None:
        """The largest that fits."""
        later = self._find_later(unknown)
        choices = [[unknown, *later], [unknown]] if later else [[unknown]]
        for members in choices:
            join = Join.AROUND_UNKNOWN if self._bypasses_unknown(members) else Join.BEFORE_UNKNOWN
            for steps in [*self._find_earlier(members, join), *members], members:
                group = Group(steps, unknown, join)
                if self._is_chain(steps) or not self._waits_no_longer(group) or self._copies_too_much(group):
                    continue
                # So far its layer has stood for it, but this task may also write.
                facts = self._tasks.facts_of(unknown)
                return group if self._may_join(facts, ONLY_COMPUTES, Join.AFTER_UNKNOWN, unknown) else None
        return None

    def may_follow_read(self, group: Group) -> bool:
        """True if `fuse_tasks` may still put a read before the group."""
        return self._may_join(READS_ANY_SOURCE, UNKNOWN_FUNCTION, group.join, group.unknown)

    def _may_join(self, earlier: Facts, later: Facts, join: Join, key: Key) -> bool:
        return bool(may_join(earlier, later, join, self._graph.has_retries, key))

    def _bypasses_unknown(self, members: list[Key]) -> bool:
        """True if a step after the unknown one takes a block that does not come from it."""
        for step in members[1:]:
            if not all(source in members or self._is_everywhere(source) for source in self._tasks.inputs[step]):
                return True
        return False

    def _find_later(self, unknown: Key) -> list[Key]:
        """The dependents up to the first one in which all paths meet, or none."""
        later: list[Key] = []
        pending: set[Key] = set()
        key = unknown
        while len(later) < _STEPS_MAX:
            dependents = self._tasks.dependents[key]
            if key in self._kept or not 0 < len(dependents) <= _STEPS_MAX or not self._available.issuperset(dependents):
                break
            pending.update(dependents)
            key = min(pending, key=self._position)
            pending.remove(key)
            # With one task of each layer, a group stays within its block.
            if self._gathers(key) or any(key[0] == step[0] for step in later):
                break
            if not self._may_join(UNKNOWN_FUNCTION, self._tasks.facts_of(key), Join.AFTER_UNKNOWN, key):
                break
            later.append(key)
            if not pending:
                return later
        return []

    def _find_earlier(self, members: list[Key], join: Join) -> list[Key]:
        """The known tasks that only these members need, each after its inputs."""
        tasks = self._tasks
        steps = list(members)
        for step in steps:
            if not self._gathers(step):
                for source in tasks.inputs[step]:
                    if len(steps) < len(members) + _STEPS_MAX and self._may_precede(source, steps, join):
                        steps.append(source)
        earlier = []
        for step in steps[len(members) :]:
            # The selection of a part never runs, unless its source is in the group too.
            if all(source in steps or source not in self._graph.splits for source in tasks.inputs[step]):
                earlier.append(step)
        if sum(set(earlier).isdisjoint(tasks.inputs[step]) for step in earlier) > _ROOTS_MAX:
            return []
        # Reads of an unknown cost stay as parallel as in Dask's graph.
        readers = [step for step in earlier if tasks.facts_of(step).reads]
        if len(readers) > 1 and sum(map(tasks.reads_unknown_source, readers)) > 1:
            return []
        return sorted(earlier, key=self._position)

    def _position(self, key: Key) -> tuple[int, str]:
        """The names break ties, so that the groups of a layer are alike."""
        return self._tasks.depths[key], str(key[0])

    def _may_precede(self, key: Key, steps: list[Key], join: Join) -> bool:
        if key not in self._available or key in self._kept or any(key[0] == step[0] for step in steps):
            return False
        if not all(dependent in steps for dependent in self._tasks.dependents[key]):
            return False
        return self._may_join(self._tasks.facts_of(key), UNKNOWN_FUNCTION, join, key)

    def _gathers(self, key: Key) -> bool:
        sources = self._tasks.inputs[key]
        return len(sources) > _STEPS_MAX or len(set(map(layer_of, sources))) < len(sources)

    def _is_chain(self, steps: list[Key]) -> bool:
        """`_graph/fusion.py` joins those."""
        return all(len(self._tasks.inputs[step]) == 1 and self._is_inner(step, steps) for step in steps[1:])

    def _is_inner(self, key: Key, steps: list[Key]) -> bool:
        return all(source in steps for source in self._tasks.inputs[key])

    def _waits_no_longer(self, group: Group) -> bool:
        """True if one step that the unknown one waits for anyway has all inputs of the group. The group then runs
        where and when that step would, and takes the same parts."""
        inputs = self._tasks.inputs
        outer = set().union(*(inputs[step] for step in group.steps)).difference(group.steps)
        outer = {key for key in outer if not self._is_everywhere(key)}
        awaited = {group.unknown}
        for step in reversed(group.steps):
            if step in awaited:
                if outer.issubset(inputs[step]):
                    return True
                awaited.update(inputs[step])
        return False

    def _is_everywhere(self, key: Key) -> bool:
        """True for a value of the graph that is small, or that many blocks take, such as a source or weights."""
        node = self._graph.nodes.get(key)
        if not isinstance(node, DataNode):
            return False
        is_small = type(node.value).__module__ == "numpy" and getattr(node.value, "nbytes", 0) <= INLINE_BYTES_MAX
        return is_small or len(self._tasks.dependents[key]) >= _WIDTH_MIN

    def _copies_too_much(self, group: Group) -> bool:
        if self._graph.block_bytes <= _COPIED_BYTES_MAX:
            return False
        inputs = self._tasks.inputs
        blocks = {key for key in inputs[group.unknown] if not self._is_everywhere(key)}
        return any(step != group.unknown and not blocks.isdisjoint(inputs[step]) for step in group.steps)
