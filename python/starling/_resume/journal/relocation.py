"""`Relocation`: reads the paths of an earlier run as those of this project, which may be a copy or have moved."""

from __future__ import annotations

import json
import os
import re
from collections.abc import Mapping
from typing import Any

from starling._resume.journal.records import digest


class Relocation:
    """Takes the manifest of the earlier run, and the present places of the journal and of the script."""

    def __init__(self, manifest: Mapping[str, Any], journal: str, script: str | None) -> None:
        old, new = manifest.get("directory", "/"), os.getcwd()
        has_other_journal = manifest.get("journal") != hash_location(journal)
        if old == new and has_other_journal and script and manifest.get("script"):
            # Both projects are run from outside.
            old, new = os.path.dirname(manifest["script"]), os.path.dirname(script)
        self.has_moved = old != new and "/" not in (old, new)
        self._folders = _pair_folders(old, new) if self.has_moved else {}
        self.is_copy = self.has_moved and has_other_journal and os.path.isdir(old) and not os.path.samefile(old, new)
        self._in_json = {json.dumps(before)[1:-1]: json.dumps(now)[1:-1] for before, now in self._folders.items()}
        # A path is a whole string, or follows the kind of an input.
        self._pattern = re.compile(f'(?<=[":])({"|".join(map(re.escape, self._in_json))})(?=[/"])')

    def load(self, body: bytes) -> Any:
        """The fields of a record."""
        text = body.decode()
        if self.has_moved:
            text = self._pattern.sub(lambda found: self._in_json[found[0]], text)
        return json.loads(text)

    def present_path(self, path: str) -> str:
        for old, new in self._folders.items():
            if is_within(path, old):
                return new + path[len(old) :]
        return path

    def earlier_path(self, path: str) -> str:
        for old, new in self._folders.items():
            if is_within(path, new):
                return old + path[len(new) :]
        return path

    def may_be_of_original(self, path: str) -> bool:
        """True if this project is a copy, and the path lies outside of it, or is linked to a file that may."""
        if not self.is_copy:
            return False
        if os.path.isfile(path) and os.lstat(path).st_nlink > 1:
            return True
        return not any(is_within(_resolve_parent(path), _resolve_parent(new)) for new in self._folders.values())


def _pair_folders(old: str, new: str) -> dict[str, str]:
    """If `a/scripts` has become `b/scripts`, the project is `b`, and so `a/out` has become `b/out` if that exists."""
    pairs = {old: new}
    while os.path.basename(old) == os.path.basename(new):
        old, new = os.path.dirname(old), os.path.dirname(new)
        if is_within(old, new) or is_within(new, old) or not os.access(new, os.R_OK):
            break
        for name in os.listdir(new):
            pairs[os.path.join(old, name)] = os.path.join(new, name)
    return pairs


def _resolve_parent(path: str) -> str:
    return os.path.join(os.path.realpath(os.path.dirname(path)), os.path.basename(path))


def is_within(path: str, folder: str) -> bool:
    """True also for the folder itself."""
    return f"{path}/".startswith(os.path.join(folder, ""))


def hash_location(journal: str) -> str:
    """The manifest has only this, since a URL may have credentials."""
    return digest(os.fsencode(journal)).hex()
