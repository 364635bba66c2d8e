"""The order in which a graph's tasks are submitted, which is the one in which they run. The core chooses it."""

from __future__ import annotations

import array
from collections.abc import Callable, Collection, Iterable
from typing import Any, Final

from starling._client.session import Session
from starling._protocol import wire

_ORDERED_MIN: Final = 8
"""The number of tasks from which their order is worth a question."""


def in_order(session: Session, wanted: Iterable[Any], inputs_of: Callable[[Any], Collection[Any]]) -> list[Any]:
    """The keys that the wanted ones need, each behind its inputs, and so that few outputs exist at a time."""
    numbers: dict[Any, int] = {}
    ends, inputs = array.array("I"), array.array("I")
    seen: set[Any] = set()
    for first in wanted:
        stack: list[tuple[Any, Collection[Any] | None]] = [(first, None)]
        while stack:
            key, taken = stack.pop()
            if taken is not None:
                try:
                    inputs.extend([numbers[name] for name in taken])
                except KeyError:
                    raise RuntimeError(f"the graph has a cycle through {key!r}: remove one of its inputs") from None
                ends.append(len(inputs))
                numbers[key] = len(numbers)
            elif key not in seen:
                seen.add(key)
                taken = inputs_of(key)
                stack.append((key, taken))
                stack += [(name, None) for name in taken if name not in seen]
    keys = list(numbers)
    if len(keys) < _ORDERED_MIN or not inputs:
        return keys
    answer = session.request(wire.ORDER, "order", [ends.tobytes(), inputs.tobytes()])
    answer.wait(flags=None)
    (order,) = answer.fetch().pieces(session)
    return [keys[number] for number in memoryview(order).cast("I")] or keys
