"""`HitSearch`: divides the tasks of a graph into those that must run and those whose saved results are loaded."""

from __future__ import annotations

import collections
from collections.abc import Collection, Iterable, Mapping

from starling._graph.graph import Key
from starling._resume.fingerprints.describing import Description


class HitSearch:
    """Searches from the wanted keys towards their inputs, and stops at each hit: a task that has a saved result.

    An impure task that must run gives a new value. So the saved results of its dependents are no longer hits, and the
    search continues from them.
    """

    def __init__(self, tasks: Mapping[Key, Description], hits: set[Key], impure: set[Key]) -> None:
        self._tasks = tasks
        self._hits = hits
        self._impure = impure
        self.running: set[Key] = set()
        """The nodes that are needed, and are not hits."""
        self.loaded: set[Key] = set()
        """The hits that are needed."""
        self.stale: set[Key] = set()
        """The direct and indirect dependents of the impure tasks that must run."""
        self.lost_hits = 0
        """The number of stale tasks that had saved results."""
        self._dependents: dict[Key, list[Key]] = collections.defaultdict(list)
        if impure:
            for key, (_, inputs, _) in tasks.items():
                for input_key in inputs:
                    self._dependents[input_key].append(key)

    def require(self, keys: Iterable[Key]) -> None:
        """Adds these keys, and all that they need, to `running` or to `loaded`."""
        stack = list(keys)
        while stack:
            key = stack.pop()
            if key in self._hits:
                self.loaded.add(key)
            elif key not in self.running:
                self.running.add(key)
                _, inputs, _ = self._tasks[key]
                stack += inputs
                if key in self._impure:
                    stack += self._invalidate_dependents(key)

    def discard_hits(self, keys: Collection[Key]) -> None:
        """Forgets saved results that cannot be read. The caller then requires their keys again."""
        self._hits.difference_update(keys)
        self.loaded.difference_update(keys)

    def _invalidate_dependents(self, impure_key: Key) -> list[Key]:
        """Marks all dependents as stale. Returns those that were to be loaded, and must now run."""
        stack = list(self._dependents[impure_key])
        needed = []
        while stack:
            key = stack.pop()
            if key in self.stale:
                continue
            self.stale.add(key)
            stack += self._dependents[key]
            if key in self._hits:
                self._hits.remove(key)
                self.lost_hits += 1
            if key in self.loaded:
                self.loaded.remove(key)
                needed.append(key)
        return needed
