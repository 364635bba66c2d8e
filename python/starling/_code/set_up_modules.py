"""On a worker: the sent modules in which a plugin or `Client.run` may have left state, and who else can use them.

A later bundle gets such a module itself, and not a new import, if it has the same source for it and for all that it
imports. Set-up calls are never repeated for another version, since they may have any effect. The client warns instead.
"""

from __future__ import annotations

import dataclasses
import functools
from collections.abc import Mapping
from typing import Any, Final

from starling._code import references
from starling._protocol.bundle_format import Source, client_of

_VERSIONS_MAX: Final = 16
"""The number of versions of one set of modules whose state from `Client.run` is kept."""


@dataclasses.dataclass(eq=False)
class SetUp:
    """The sent modules that one set-up call has got."""

    sender: str
    plugin: str | None
    """The name of the plugin, or `None` for `Client.run`."""
    sources: Mapping[str, Source]
    namespace: Mapping[str, Any]
    """All modules that are imported in the call's namespace. A plugin that has failed may import its own later."""

    @property
    def modules(self) -> dict[str, Any]:
        return {name: module for name in self.sources if (module := self.namespace.get(name)) is not None}

    def modules_for(self, sources: Mapping[str, Source]) -> dict[str, Any]:
        """Returns the set-up modules that a bundle with these sources can use."""
        outdated = {name for name, source in self.sources.items() if sources.get(name, source) != source}
        modules = self.modules
        usable = (modules.keys() & sources.keys()) - outdated
        while outdated:
            outdated = {name for name in usable if imports_any(name, sources[name], outdated)}
            usable -= outdated
        return {name: modules[name] for name in usable}


_set_ups: Final[list[SetUp]] = []
"""The latest is last."""
additions = 0
"""Counts the set-up calls. After each, a bundle may have to use other modules."""


def add(set_up: SetUp) -> None:
    global additions
    additions += 1
    if set_up.plugin is None:
        versions = [it for it in _set_ups if it.plugin is None and it.sources.keys() == set_up.sources.keys()]
        repeated = [it for it in versions if it.sources == set_up.sources and it.modules == set_up.modules]
        for old in repeated or versions[: 1 - _VERSIONS_MAX]:
            remove(old)
    _set_ups.append(set_up)


def remove(set_up: SetUp) -> None:
    _set_ups.remove(set_up)


def modules_for(sources: Mapping[str, Source]) -> dict[str, Any]:
    """The modules that a bundle with these sources must use, by name."""
    return {name: module for set_up in _set_ups for name, module in set_up.modules_for(sources).items()}


def lost_plugins(sender: str, sources: Mapping[str, Source]) -> dict[str, list[str]]:
    """For each plugin of another client, the modules that it has set up and that this bundle imports again."""
    imported = sources.keys() - modules_for(sources).keys()
    others = (it for it in _set_ups if client_of(it.sender) != client_of(sender))
    return {it.plugin: names for it in others if it.plugin and (names := sorted(imported & it.modules.keys()))}


def imports_any(name: str, source: Source, others: set[str]) -> bool:
    """True if the module may import one of the others."""
    found = _imports_of(name, source)
    prefixes = tuple(f"{other}." for other in others)
    return references.DYNAMIC in found or any(f"{reference}.".startswith(prefixes) for reference in found)


@functools.lru_cache(256)
def _imports_of(name: str, source: Source) -> frozenset[str]:
    return references.imports_of(source.compile(), name if source.is_package else name.rpartition(".")[0])
