"""Computes once what does not depend on the block.

Dask fuses a broadcast operand into each task that takes it: the read of a mask, the cosine of a grid, or the
factorization of flox's labels.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Hashable, Sequence
from typing import Any, Final

from starling._blocks.graph.code import Code, Step
from starling._graph.graph import Key, layer_of

_SHARING_MIN: Final = 4
"""A value gets a task of its own if so many tasks share it, on average."""
_COSTLY: Final = ("dask.getter", "dask.getter_inline", "dask.getter_nofancy", "flox.lazy_factorize_wrapper")


def hoist_invariants(steps: dict[Key, Step], keys: Sequence[Key]) -> list[Key]:
    """Moves what those of `keys` in a layer share to new steps, and returns their keys."""
    layers: dict[tuple[Any, Code], list[Key]] = defaultdict(list)
    for key in keys:
        layers[layer_of(key), steps[key].code].append(key)
    added: list[Key] = []
    for number, ((name, code), members) in enumerate(layers.items()):
        has_costly = any(it.name in _COSTLY for it in code.instructions[:-1])
        if has_costly and code.is_pure and len(members) >= _SHARING_MIN:
            added += _hoist(steps, members, code, f"shared-{name}-{number}")
    return added


def _hoist(steps: dict[Key, Step], members: list[Key], code: Code, name: str) -> list[Key]:
    rows = [[*steps[key].inputs, *map(_identity, steps[key].literals)] for key in members]
    varying = {at for at, column in enumerate(zip(*rows, strict=True)) if len(set(column)) > 1}
    # For each register: the varying values that it depends on, and whether it is costly.
    sources = [frozenset({at} & varying) for at in range(code.value_count)]
    is_costly = [False] * code.value_count
    for instruction in code.instructions:
        sources.append(frozenset().union(*(sources[at] for at in instruction.operands)))
        is_costly.append(instruction.name in _COSTLY or any(is_costly[at] for at in instruction.operands))
    distinct = {it: len({tuple(row[at] for at in it) for row in rows}) for it in set(sources[code.value_count :])}
    shared = [at for at, it in enumerate(sources) if is_costly[at] and distinct[it] * _SHARING_MIN <= len(members)]
    if not shared or code.results[0] in shared:
        return []
    rest, inputs, literals = code.extract(code.results[0], shared)
    hoisted = {at: code.extract(at) for at in inputs if at >= code.value_count}
    added: dict[Any, Key] = {}
    for key, row in zip(members, rows, strict=True):
        values: dict[int, Any] = dict(enumerate((*steps[key].inputs, *steps[key].literals)))
        for at, (part, own_inputs, own_literals) in hoisted.items():
            values[at] = added.setdefault((at, *[row[it] for it in sources[at]]), (f"{name}-{at}", len(added)))
            steps.setdefault(
                values[at], Step(part, [values[it] for it in own_inputs], [values[it] for it in own_literals])
            )
        steps[key] = Step(rest, [values[at] for at in inputs], [values[at] for at in literals])
    return list(added.values())


def _identity(literal: Any) -> Hashable:
    """Equal only for literals that cannot be told apart."""
    if type(literal) is tuple:
        return tuple(map(_identity, literal))
    if type(literal) is slice:
        return slice, _identity((literal.start, literal.stop, literal.step))
    return (int, literal) if type(literal) is int else id(literal)
