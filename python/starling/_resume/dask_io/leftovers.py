"""`Leftovers`: the files that earlier runs have written to a target, and that no write of this run has claimed yet.

Leftovers normally stay in place. But a program that reads the target between two of its writes must not find the files
of the second write. These are *premature*. Before such a read they are *set aside*: moved to a folder of the journal,
until their tasks are skipped or the run ends.
"""

from __future__ import annotations

import contextlib
import functools
import json
import os
import threading
from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING

from starling._resume.dask_io.location import Location, Stamp, StampCache, visible_name
from starling._resume.dask_io.write_log import PARTIAL_SUFFIX
from starling._resume.observing import stamps
from starling._resume.summary import announce, enumerate_files

if TYPE_CHECKING:
    from starling._resume.journal_run import JournalRun


class Leftovers:
    """The leftovers of one target. All names of files are relative to the target's folder."""

    def __init__(self, job: JournalRun, folder: Location, log_name: str) -> None:
        self._job = job
        self._folder = folder
        self._log_name = log_name
        self.stamps: dict[str, Stamp] = {}
        """The stamp of each leftover, by name."""
        self.premature: set[str] = set()
        """The leftovers of later writes, which are set aside before anything reads the target."""
        self.is_overwritten = False
        """True if the program has asked to replace the target, so that a removed file needs no copy."""
        self._aside: set[str] = set()
        """The leftovers that are set aside now."""
        self._lock = threading.RLock()
        self._has_announced = False

    def recover(self) -> None:
        """Puts back the files that a killed run has set aside, unless a newer file has taken their place."""
        with self._lock:
            for name, _ in list(self._aside_folder.walk()):
                if not name.endswith(PARTIAL_SUFFIX) and name not in self._aside:
                    self._move_back(name, self._aside_folder.join(name))
            self._remove_empty_folders()
            if any(run.is_of_release_0_2 for run in self._job.contents.runs.values()):
                self._recover_hidden_files()

    def _recover_hidden_files(self) -> None:
        """Starling 0.2 has set files aside by giving them hidden names within the target."""
        for name, _ in list(self._folder.walk()):
            original_name = visible_name(name)
            if original_name != name:
                self._move_back(original_name, self._folder.join(name))

    def reset(self, files: Mapping[str, Stamp]) -> None:
        """Makes these files the only leftovers."""
        self.put_back()
        self.stamps = dict(files)
        self.premature = set()

    def claim(self, names: Iterable[str]) -> None:
        """Hands files over to a task of this run. They are put back if necessary, and are no longer leftovers."""
        with self._lock:
            known = [name for name in names if name in self.stamps]
            self._put_back(self._aside.intersection(known))
            for name in known:
                self.stamps.pop(name, None)
                self.premature.discard(name)

    def remove(self, names: Iterable[str]) -> None:
        """Removes the leftovers among these files, unless something has written them again."""
        with self._lock:
            known = [name for name in names if name in self.stamps]
            self._put_back(self._aside.intersection(known))
            self.roll_back(self.find_unchanged(known))
            self.claim(known)

    def roll_back(self, names: Iterable[str]) -> None:
        """Backs up and removes these files of the target, whether or not they are leftovers."""
        names = list(names)
        for name in names:
            self._back_up(name, self._folder.join(name))
        self._folder.remove_files(names)
        self._job.copies.report()

    def _back_up(self, name: str, source: Location) -> None:
        """Adds `source` to the job's copies, as the target's file `name`. A local file is moved there."""
        if self.is_overwritten:
            return
        url = self._folder.join(name).url
        if source.fs is None:
            self._job.copies.take(url, source.path)
        else:
            with source.open("rb") as file:
                self._job.copies.add(url, file)

    def find_unchanged(self, names: Iterable[str]) -> list[str]:
        """Returns the leftovers among these files that still have their recorded stamps."""
        cache = StampCache()
        unchanged = []
        for name in names:
            if name in self.stamps and cache.stamp(self._folder, name) == self.stamps[name]:
                unchanged.append(name)
        return unchanged

    # Files that are set aside.

    @functools.cached_property
    def _aside_folder(self) -> Location:
        """The folder for the files that are set aside. Like the job's other copies, it outlives the job."""
        job_id = self._job.folder.location[-16:]
        journal = Location.parse(self._job.root.location)
        return journal.join(f"starling-kept-{job_id}-{self._log_name[:16]}")

    def set_aside_premature(self, among: Iterable[str] | None = None) -> None:
        """Sets aside all premature files, or only those in `among`."""
        with self._lock:
            names = set(self.premature) if among is None else self.premature.intersection(among)
            self.premature -= names
            for name in self.find_unchanged(names - self._aside):
                self._set_aside(name)

    def _set_aside(self, name: str) -> None:
        file = self._folder.join(name)
        if not self._has_announced:
            self._has_announced = True
            announce(
                f"the script may read {enumerate_files([self._folder.url])} before it repeats a write to it: "
                f"until then, files of that write wait in {self._aside_folder.url}"
            )
        if self._aside_folder.fs is None:
            os.makedirs(self._aside_folder.path, 0o700, exist_ok=True)
        elif file.fs is None:
            self._save_mode_and_time(name, file)
        if file.url in self._job.effects.files:
            self._job.effects.files[file.url].stamp_while_aside = stamps.of_output(file.path)
        file.move_to(self._aside_folder.join(name))
        self._aside.add(name)
        self._job.files.set_aside[file.url] = self.stamps[name]

    def put_back(self) -> None:
        """Puts back all files that this run has set aside."""
        with self._lock:
            self._put_back(set(self._aside))

    def _put_back(self, names: set[str]) -> None:
        for name in names:
            url = self._folder.join(name).url
            self._aside.remove(name)
            self._job.files.set_aside.pop(url, None)
            if url in self._job.effects.files:
                self._job.effects.files[url].stamp_while_aside = None
            source = self._aside_folder.join(name)
            if source.stamp() is not None:
                self._move_back(name, source)
        if names and not self._aside:
            self._remove_empty_folders()

    def _move_back(self, name: str, source: Location) -> None:
        file = self._folder.join(name)
        if file.stamp() is not None:
            # A newer file has taken its place, and stays.
            self._back_up(name, source)
            source_folder, source_name = source.split()
            source_folder.remove_files([source_name])
            return
        if file.fs is None and source.fs is None:
            source.move_to(file)
            return
        # A move to or from an object store may change the stamp, so the new one is recorded as the job's.
        with self._job.files.own_write(file):
            source.move_to(file)
            self._restore_mode_and_time(name, file)
        stamp = file.stamp()
        if name in self.stamps and stamp is not None:
            self.stamps[name] = stamp

    def _save_mode_and_time(self, name: str, file: Location) -> None:
        """An object store keeps neither the mode nor the modification time of a local file, so a note does."""
        status = os.stat(file.path)
        note = json.dumps([status.st_mode, status.st_mtime_ns]).encode()
        self._job.write_note(self._note_name(name), note)

    def _restore_mode_and_time(self, name: str, file: Location) -> None:
        note = self._job.read_note(self._note_name(name))
        if note is not None:
            mode, mtime_ns = json.loads(note)
            os.chmod(file.path, mode)
            os.utime(file.path, ns=(mtime_ns, mtime_ns))

    def _note_name(self, name: str) -> str:
        return f"target-{self._log_name} has set aside {name}"

    def _remove_empty_folders(self) -> None:
        if self._aside_folder.fs is None:
            for parent, _, _ in os.walk(self._aside_folder.path, topdown=False):
                with contextlib.suppress(OSError):
                    os.rmdir(parent)
