"""`Leftovers`: the files that earlier runs have written to a target, and that no write of this run has claimed yet.

They stay in place. But a program that reads the target between two of its writes must not find the files of the second,
so then those are set aside, until their tasks are skipped or the run ends.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING

from starling._resume.dask_io.location import Location, Stamp, StampCache, hidden_name, visible_name
from starling._resume.effects.copies import move_file
from starling._resume.effects.recovery import ASIDE_FOLDER
from starling._resume.journal.folder import LocalFolder

if TYPE_CHECKING:
    from starling._resume.journal_run import JournalRun


class Leftovers:
    def __init__(self, job: JournalRun, folder: Location) -> None:
        self._job, self._folder = job, folder
        self.stamps: dict[str, Stamp] = {}
        self.premature: set[str] = set()
        """Those of later writes, which are set aside before anything reads the target."""
        self.is_overwritten = False
        """True if the program has asked to replace the target, so that a removed file needs no copy."""
        self._aside: set[str] = set()
        self._lock = threading.RLock()
        self._uses_journal = folder.fs is None and isinstance(job.folder, LocalFolder)

    def unhide(self) -> None:
        """Puts back the files that a killed run has hidden, unless something newer is there."""
        names = {name for name, _ in self._folder.walk()}
        hidden = {name: visible_name(name) for name in names if visible_name(name) != name}
        self._folder.move_files({name: visible for name, visible in hidden.items() if visible not in names})
        self.take_back([name for name, visible in hidden.items() if visible in names])

    def reset(self, stamps: Mapping[str, Stamp]) -> None:
        self.put_back()
        self.stamps, self.premature = dict(stamps), set()

    def claim(self, names: Iterable[str]) -> None:
        """For the files of a task, which are no leftovers any more."""
        with self._lock:
            known = [name for name in names if name in self.stamps]
            self._put_back(self._aside.intersection(known))
            for name in known:
                self.stamps.pop(name, None)

    def remove(self, names: Iterable[str]) -> None:
        """Removes those of these files that are leftovers, unless something has written them again."""
        with self._lock:
            known = [name for name in names if name in self.stamps]
            self._put_back(self._aside.intersection(known))
            self.take_back(self.unchanged(known))
            self.claim(known)

    def take_back(self, names: Iterable[str]) -> None:
        """Removes any files of the target."""
        names = list(names)
        for name in names:
            self._keep(name, self._folder.join(name))
        self._folder.remove_files(names)
        self._job.copies.report()

    def _keep(self, name: str, source: Location) -> None:
        if self.is_overwritten:
            return
        url = self._folder.join(name).url
        if source.fs is None:
            self._job.copies.take(url, source.path)
        else:
            with source.fs.open(source.path, "rb") as file:
                self._job.copies.add(url, file)

    def unchanged(self, names: Iterable[str]) -> list[str]:
        cache = StampCache()
        return [name for name in names if name in self.stamps and cache.stamp(self._folder, name) == self.stamps[name]]

    def set_aside_premature(self) -> None:
        with self._lock:
            names, self.premature = self.unchanged(self.premature - self._aside), set()
            if self._uses_journal:
                for name in names:
                    move_file(self._folder.join(name).path, self._place_of(name).path)
            else:
                self._folder.move_files({name: hidden_name(name) for name in names})
            for name in names:
                self._note_place(name, is_aside=True)

    def put_back(self) -> None:
        with self._lock:
            self._put_back(set(self._aside))

    def _put_back(self, names: set[str]) -> None:
        hidden = {}
        for name in names:
            file, place = self._folder.join(name), self._place_of(name)
            self._note_place(name, is_aside=False)
            if place.stamp() is None:
                continue
            if file.stamp() is not None:
                self._keep(name, place)
                parent, base = place.split()
                parent.remove_files([base])
            elif self._uses_journal:
                move_file(place.path, file.path)
            else:
                hidden[hidden_name(name)] = name
        self._folder.move_files(hidden)

    def _note_place(self, name: str, is_aside: bool) -> None:
        url = self._folder.join(name).url
        if is_aside:
            self._aside.add(name)
            self._job.files.set_aside[url] = self.stamps[name]
        else:
            self._aside.remove(name)
            self._job.files.set_aside.pop(url, None)
        if (history := self._job.effects.files.get(url)) is not None:
            history.place = self._place_of(name).path if is_aside else url

    def _place_of(self, name: str) -> Location:
        """A file would lose its stamp on its way to or from an object store, so there it only gets a hidden name."""
        if not self._uses_journal:
            return self._folder.join(hidden_name(name))
        root = os.path.join(self._job.folder.location, ASIDE_FOLDER, str(self._job.run))
        return Location(root + self._folder.join(name).path)
