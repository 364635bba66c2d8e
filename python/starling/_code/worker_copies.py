"""On a worker: decides which modules of a bundle it takes from its own files.

It uses its own copy of a module if that is an upload, or if it equals the client's and imports no module that the
bundle provides. Such a copy keeps the state that a preload or the script's top level has set up.
"""

from __future__ import annotations

import contextlib
import functools
import importlib.util
import os
import sys
from collections.abc import Callable
from importlib.machinery import ModuleSpec, PathFinder
from typing import Any, Final, NamedTuple

from starling._code import imported_sources
from starling._code.imported_sources import FileContent
from starling._code.module_variables import variables_of
from starling._code.set_up_modules import imports_any
from starling._protocol.bundle_format import Bundle, Source
from starling.errors import VersionMismatch

_uploads: Final[set[str]] = set()
"""The files and folders that clients have uploaded."""
specs: Final[dict[str, ModuleSpec]] = {}
"""The worker's own copy of each module that a bundle has had."""
_first_seen: Final[dict[str, FileContent]] = {}
"""The files of installed modules, whose imports are not recorded."""
_sent_at_import: Final[dict[str, dict[str, Source]]] = {}
"""For each uploaded module, the sent modules that it may have imported."""


class Choice(NamedTuple):
    sent: frozenset[str]
    """The modules that the bundle provides."""
    equal: frozenset[str]
    """The modules that the worker imports from its own files, which have the same source as the client's."""
    uploaded: frozenset[str]
    """The modules for which the worker imports an uploaded file with a different source."""


class WorkerCopies:
    """`own_module` returns a module that the worker has imported from its own files. `sent_finder` is the entry of
    `sys.meta_path` that provides the modules of bundles."""

    def __init__(self, own_module: Callable[[str], Any], sent_finder: object) -> None:
        self._own_module, self._sent_finder = own_module, sent_finder
        self._find = functools.cache(self._search)

    def choose(self, bundle: Bundle) -> Choice:
        sent, equal, uploaded = set[str](), set[str](), set[str]()
        for name, source in bundle.sources.items():
            spec = self._find(name)
            # Any folder of that name passes for a namespace package.
            if spec is None or (spec.origin is None and source.path):
                sent.add(name)
                continue
            specs[name] = spec
            if not source.path or self._has_source(name, spec, source):
                equal.add(name)
            else:
                (uploaded if _is_uploaded(name) else sent).add(name)
        newly_sent = sent
        while newly_sent:
            newly_sent = {name for name in equal if self._depends_on(name, bundle.sources[name], sent)}
            equal -= newly_sent
            sent = sent | newly_sent
        return Choice(frozenset(sent), frozenset(equal), frozenset(uploaded))

    def refuse_outdated(self, bundle: Bundle, choice: Choice) -> None:
        """Raises if a module that the bundle cannot replace is not the client's."""
        for name, checksum in bundle.details.checksums:
            if (spec := self._find(name)) is None or _is_uploaded(name):
                continue
            content = self._content_of(name, spec)
            if content is not None and content.checksum != checksum:
                raise VersionMismatch(
                    f"the worker's module {name} ({spec.origin}) differs from the client's, and the modules that the "
                    "task needs are too large to send: update the worker's copy, and call client.restart()"
                )
        sent = {name: bundle.sources[name] for name in choice.sent}
        for name in choice.uploaded:
            if self._own_module(name) is None or name not in _sent_at_import:
                _sent_at_import[name] = sent
            changed = {other for other, old in _sent_at_import[name].items() if sent.get(other, old) != old}
            if changed and imports_any(name, bundle.sources[name], changed):
                raise VersionMismatch(
                    f"the uploaded module {name} was imported with another version of {', '.join(sorted(changed))}: "
                    "call client.restart()"
                )

    def _depends_on(self, name: str, source: Source, sent: set[str]) -> bool:
        # A submodule that is imported below a sent package would be missing from the worker's own package.
        if name.rpartition(".")[0] in sent and self._own_module(name) is None:
            return True
        return imports_any(name, source, sent)

    def _search(self, name: str) -> ModuleSpec | None:
        if (module := self._own_module(name)) is not None:
            return variables_of(module).get("__spec__") or ModuleSpec(name, None, origin="<in memory>")
        parent, _, child = name.rpartition(".")
        if parent:
            # For a dotted name, the finder would expect the parent to be imported.
            locations = (package := self._find(parent)) and package.submodule_search_locations
            return PathFinder.find_spec(child, list(locations)) if locations else None
        for finder in sys.meta_path:
            is_workers = finder is not self._sent_finder and hasattr(finder, "find_spec")
            if is_workers and (spec := finder.find_spec(name, None, None)):
                return spec
        return None

    def _has_source(self, name: str, spec: ModuleSpec, source: Source) -> bool:
        if (content := self._content_of(name, spec)) is not None:
            with contextlib.suppress(SyntaxError, ValueError):
                return importlib.util.decode_source(content.data) == source.text
        return False

    def _content_of(self, name: str, spec: ModuleSpec) -> FileContent | None:
        """The file as the worker has imported it, or would import it now. `None` if there is none."""
        path, is_imported = spec.origin or "", self._own_module(name) is not None
        if is_imported and (content := imported_sources.recorded(spec) or _first_seen.get(path)):
            return content
        try:
            _first_seen[path] = imported_sources.recorder.content_to_import(path)
        except OSError:
            return None
        return _first_seen[path]


def _is_uploaded(name: str) -> bool:
    spec = PathFinder.find_spec(name.partition(".")[0]) if _uploads else None
    paths = [] if spec is None else [spec.origin or "", *(spec.submodule_search_locations or ())]
    prefixes = tuple(os.path.join(upload, "") for upload in _uploads)
    return any(os.path.join(path, "").startswith(prefixes) for path in paths)


def note_upload(path: str) -> None:
    """Takes a file or folder that a client has uploaded, before its modules are imported again."""
    _uploads.add(path)
    _sent_at_import.clear()
