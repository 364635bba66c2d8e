"""Computes once what does not depend on the block.

Dask fuses a broadcast operand into each task that takes it: the read of a mask, the cosine of a grid, or the
factorization of flox's labels.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Hashable, Mapping, Sequence
from typing import Final

from starling._blocks.graph.code import Code, Step
from starling._dask_compat.known_functions import Role
from starling._graph.graph import Key, layer_of

_SHARING_MIN: Final = 4
"""A value gets a task of its own if so many tasks share it, on average."""
_COSTLY_ROLES: Final = (Role.READS_BLOCK, Role.FACTORIZES)


def hoist_invariants(steps: dict[Key, Step], keys: Sequence[Key], outcomes: Mapping[Key, int]) -> list[Key]:
    """Moves what those of `keys` in a layer share to new steps, and returns their keys. Tasks with different
    `outcomes` share nothing, since one failed read would fail them all."""
    groups: dict[Hashable, list[Key]] = defaultdict(list)
    for key in keys:
        groups[layer_of(key), steps[key].code, outcomes.get(key)].append(key)
    added: list[Key] = []
    for number, members in enumerate(groups.values()):
        code = steps[members[0]].code
        if len(members) >= _SHARING_MIN and _may_hoist(code):
            added += _hoist(steps, members, code, f"shared-{layer_of(members[0])}-{number}")
    return added


def _may_hoist(code: Code) -> bool:
    inner = code.instructions[:-1]
    # Nothing moves ahead of a write.
    if any(instruction.writes for instruction in inner):
        return False
    return any(instruction.role in _COSTLY_ROLES for instruction in inner)


def _hoist(steps: dict[Key, Step], members: list[Key], code: Code, name: str) -> list[Key]:
    rows = [[*steps[key].inputs, *map(_identity, steps[key].literals)] for key in members]
    shared = _find_shared(code, rows)
    if not shared or code.results[0] in shared:
        return []
    rest = code.extract(code.results[0], shared)
    hoisted = {register: code.extract(register) for register in rest.inputs if register in shared}
    added: dict[Hashable, Key] = {}
    for key, row in zip(members, rows, strict=True):
        values = dict(enumerate((*steps[key].inputs, *steps[key].literals)))
        for register, part in hoisted.items():
            identity = register, _select(row, shared[register])
            if identity not in added:
                added[identity] = f"{name}-{register}", len(added)
                steps[added[identity]] = part.bind(values)
            values[register] = added[identity]
        steps[key] = rest.bind(values)
    return list(added.values())


def _find_shared(code: Code, rows: Sequence[Sequence[Hashable]]) -> dict[int, frozenset[int]]:
    """The costly registers that have few distinct values, each with the varying registers that decide its value. A row
    identifies the values of one task."""
    sources: list[frozenset[int]] = []
    for register, column in enumerate(zip(*rows, strict=True)):
        varies = len(set(column)) > 1
        sources.append(frozenset([register] if varies else []))
    costly: set[int] = set()
    distinct_counts: dict[frozenset[int], int] = {}
    shared = {}
    for register, instruction in enumerate(code.instructions, code.value_count):
        varying = frozenset().union(*(sources[operand] for operand in instruction.operands))
        sources.append(varying)
        if instruction.role not in _COSTLY_ROLES and costly.isdisjoint(instruction.operands):
            continue
        costly.add(register)
        if varying not in distinct_counts:
            distinct_counts[varying] = len({_select(row, varying) for row in rows})
        if distinct_counts[varying] * _SHARING_MIN <= len(rows):
            shared[register] = varying
    return shared


def _select(row: Sequence[Hashable], registers: frozenset[int]) -> Hashable:
    return tuple(row[register] for register in registers)


def _identity(literal: object) -> Hashable:
    """Equal only for literals that cannot be told apart."""
    if type(literal) is tuple:
        return tuple(map(_identity, literal))
    if type(literal) is slice:
        return slice, _identity((literal.start, literal.stop, literal.step))
    return (int, literal) if type(literal) is int else id(literal)
