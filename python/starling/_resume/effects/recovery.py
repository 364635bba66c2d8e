"""Repairs the files that a killed run has left in the middle of a rollback.

An interrupted replacement of a file's end is completed by `rewrites.py`. The rest of this module is for journals of
Starling 0.2, which began each run by moving all outputs of tasks away, and by cutting out their rows. If such a run was
killed, finished outputs are missing. They are put back, unless something newer has taken their place.
"""

from __future__ import annotations

import collections
import contextlib
import os
import shutil
import time
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from starling._resume.effects import rewrites
from starling._resume.effects.copies import Copies, move_file
from starling._resume.effects.effect import Effect, EffectStatus
from starling._resume.journal.contents import Contents, FileRecord
from starling._resume.journal.executions import Change, Execution, FileOperation
from starling._resume.journal.folder import Folder, LocalFolder
from starling._resume.journal.records import RecordKind, digest
from starling._resume.journal.relocation import Relocation
from starling._resume.observing import stamps
from starling._resume.summary import announce, enumerate_files

if TYPE_CHECKING:
    from starling._resume.journal_run import JournalRun

_UNDONE_FOLDER: Final = "undone"
_UNDONE_SUFFIX: Final = ".starling-undone"
_NAME_BYTES_MAX: Final = 200


def recover_files(folder: Folder, contents: Contents, copies: Copies) -> None:
    rewrites.complete_interrupted(folder, contents, copies)
    restored = _recover_undone(folder, contents, copies)
    if isinstance(folder, LocalFolder):
        undone = folder.child(_UNDONE_FOLDER)
        # No record tells where the remaining files belong, so they go to the backups.
        for name in undone.sizes():
            copies.take(os.path.join(undone.location, name))
        undone.remove_if_empty()
    if restored:
        announce(f"put back {enumerate_files(restored)}, which an earlier run had set aside")
    copies.report(is_last=True)


def _recover_undone(folder: Folder, contents: Contents, copies: Copies) -> list[str]:
    by_path: dict[str, list[FileRecord]] = collections.defaultdict(list)
    for record in contents.file_records:
        if contents.runs[record.run].is_of_release_0_2:
            by_path[record.entry.path].append(record)
    restored = []
    for path, records in by_path.items():
        relocations = [info.relocation for info in contents.runs.values()]
        if any(relocation.may_be_of_original(path) for relocation in relocations):
            continue
        for source in _undone_paths(folder, path, relocations):
            if not os.path.lexists(source):
                continue
            found = stamps.of_output(path)
            changes = [record.entry for record in records if isinstance(record.entry, Change)]
            if found == stamps.MISSING:
                move_file(source, path)
            elif found == min(changes, key=lambda change: change.time).before:
                # The killed run has restored the contents that the job had overwritten.
                _replace_contents(path, source, copies)
            else:
                copies.take(path, source)
                continue
            restored.append(path)
    return restored


def _replace_contents(path: str, source: str, copies: Copies) -> None:
    """Replaces the file by `source`, after a backup. A regular file keeps its inode and its mode."""
    if os.path.islink(path) or os.path.islink(source) or not os.path.isfile(path):
        copies.take(path)
        move_file(source, path)
        return
    with open(path, "rb") as present:
        copies.add(path, present)
    shutil.copyfile(source, path)
    stamps.sync_file(path)
    with contextlib.suppress(PermissionError):
        os.utime(path, ns=(time.time_ns(), os.stat(source).st_mtime_ns))
    os.remove(source)


def _undone_paths(folder: Folder, path: str, relocations: Sequence[Relocation]) -> list[str]:
    """Where Starling 0.2 may have moved the file: into the journal, or across file systems, to a hidden sibling."""
    parent, name = os.path.split(path)
    candidates = []
    for earlier in {relocation.earlier_path(path) for relocation in relocations}:
        hashed = digest(os.fsencode(earlier)).hex()
        stem = hashed if len(os.fsencode(name)) > _NAME_BYTES_MAX else name
        candidates.append(os.path.join(parent, f".{stem}{_UNDONE_SUFFIX}"))
        if isinstance(folder, LocalFolder):
            candidates.append(folder.path(f"{_UNDONE_FOLDER}/{hashed}"))
    return candidates


def recover_rows(job: JournalRun) -> None:
    """Appends the rows that a run of Starling 0.2 has cut out, and had not appended again when it was killed."""
    last = job.contents.runs.get(job.run - 1)
    if last is None or not last.is_of_release_0_2:
        return
    latest: set[Execution] = set()
    for history in job.contents.histories.values():
        if 0 < history.run < job.run - 1 and job.contents.runs[history.run].version == last.version:
            latest.update(history.executions)
    for path, file in job.effects.files.items():
        if not file.has_appends or last.relocation.may_be_of_original(path) or not os.path.isdir(os.path.dirname(path)):
            continue
        appended = file.locate_appends()
        if appended.stamp != stamps.MISSING and not last.was_alive_at(stamps.mtime_ns_in(appended.stamp) / 1e9):
            continue
        for effect, status in appended.statuses.items():
            if status is EffectStatus.GONE and effect.execution in latest and not appended.ranges[effect]:
                _append_again(job, effect)


def _append_again(job: JournalRun, effect: Effect) -> None:
    for span in list(effect.spans.values()):
        change = Change(FileOperation.APPEND, span.path, stamps.status(span.path), time.time(), span.head, span.number)
        job.append(RecordKind.CHANGE, effect.execution.id, change.encode())
        job.writer.flush()
        with open(span.path, "ab") as file:
            file.write(span.head)
        job.effects.add_record(FileRecord(job.run, effect.execution, change))
