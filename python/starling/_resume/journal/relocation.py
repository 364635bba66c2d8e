"""`Relocation`: reads the paths of an earlier run as those of this project, which may be a copy or have moved."""

from __future__ import annotations

import json
import os
import re
from collections.abc import Mapping
from typing import Any

from starling._resume.journal.records import digest


class Relocation:
    """Translates paths between an earlier run and this one.

    `manifest` is that of the earlier run. `journal` and `script` are their present locations.
    """

    def __init__(self, manifest: Mapping[str, Any], journal: str, script: str | None) -> None:
        old = manifest.get("directory", "/")
        new = os.getcwd()
        has_other_journal = manifest.get("journal") != hash_location(journal)
        if old == new and has_other_journal and script and manifest.get("script"):
            # Both projects are run from a directory outside of them, so only the scripts show where they are.
            old = os.path.dirname(manifest["script"])
            new = os.path.dirname(script)
        self.has_moved = old != new and "/" not in (old, new)
        self._new_by_old = _pair_paths(old, new) if self.has_moved else {}
        """The present location of each file or folder that has moved, by its earlier one."""
        self.is_copy = self.has_moved and has_other_journal and os.path.isdir(old) and not os.path.samefile(old, new)
        """True if the original project still exists beside this one."""

        # Records are translated as JSON text, before they are parsed.
        self._escaped_new_by_old = {}
        for old_path, new_path in self._new_by_old.items():
            self._escaped_new_by_old[_escape_for_json(old_path)] = _escape_for_json(new_path)
        alternatives = "|".join(re.escape(path) for path in self._escaped_new_by_old)
        # A path begins a string, or follows the kind of an input, such as `r:`. The match ends at a whole component.
        self._old_path_pattern = re.compile(f'(?<=[":])({alternatives})(?=[/"])')

    def load(self, body: bytes) -> Any:
        """Parses the JSON body of a record, with its paths translated to their present locations."""
        text = body.decode()
        if self.has_moved:
            text = self._old_path_pattern.sub(lambda match: self._escaped_new_by_old[match[0]], text)
        return json.loads(text)

    def present_path(self, path: str) -> str:
        """Translates a path of the earlier run to this run."""
        for old, new in self._new_by_old.items():
            if is_within(path, old):
                return new + path[len(old) :]
        return path

    def earlier_path(self, path: str) -> str:
        """Translates a path of this run to the earlier run."""
        for old, new in self._new_by_old.items():
            if is_within(path, new):
                return old + path[len(new) :]
        return path

    def may_be_of_original(self, path: str) -> bool:
        """True if this project is a copy, and the file may belong to the original.

        That holds for a file outside of the copy, and for one that has several hard links.
        """
        if not self.is_copy:
            return False
        if os.path.isfile(path) and os.lstat(path).st_nlink > 1:
            return True
        resolved = _resolve_parent(path)
        return not any(is_within(resolved, _resolve_parent(new)) for new in self._new_by_old.values())


def _pair_paths(old: str, new: str) -> dict[str, str]:
    """Returns the new location of each path that is assumed to have moved with the working directory.

    If `a/scripts` has become `b/scripts`, the project is `b`, and so `a/out` has become `b/out` if that exists.
    """
    new_by_old = {old: new}
    while os.path.basename(old) == os.path.basename(new):
        old = os.path.dirname(old)
        new = os.path.dirname(new)
        if is_within(old, new) or is_within(new, old) or not os.access(new, os.R_OK):
            break
        for name in os.listdir(new):
            new_by_old[os.path.join(old, name)] = os.path.join(new, name)
    return new_by_old


def _escape_for_json(text: str) -> str:
    """Returns the text as it appears between the quotes of a JSON string."""
    return json.dumps(text)[1:-1]


def _resolve_parent(path: str) -> str:
    """Resolves the symbolic links in a path, except for its last component."""
    parent, name = os.path.split(path)
    return os.path.join(os.path.realpath(parent), name)


def is_within(path: str, folder: str) -> bool:
    """True if the path is the folder itself, or lies below it."""
    return f"{path}/".startswith(os.path.join(folder, ""))


def hash_location(journal: str) -> str:
    """Hashes a journal's location for the manifest, which must not store a URL that may have credentials."""
    return digest(os.fsencode(journal)).hex()
