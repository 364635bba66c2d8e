"""Fingerprints of whole collections, and the reuse of whole results of the SQL engine."""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Sequence
from typing import Any, Final

from dask.core import flatten

from starling import _passes
from starling._core.session import Session
from starling._protocol import serialization
from starling._resume.fingerprints import identity
from starling._resume.fingerprints.describing import NOT_A_TASK, Describer
from starling._resume.fingerprints.hashing import Hasher
from starling._resume.fingerprints.identity import Traits
from starling._resume.fingerprints.rules import NotResumableError
from starling._resume.journal import loading
from starling._resume.journal.records import Extent, ValueInfo, digest
from starling._resume.journal_run import JournalRun
from starling._resume.observing import stamps

_SAVED_SECONDS_MIN: Final = 0.1
_SAVED_BYTES_PER_SECOND: Final = 10e6
"""A result is saved if the computation took a second for so many of its bytes."""


def fingerprint_collections(
    job: JournalRun, session: Session, collections: Sequence[Any], with_stamps: bool
) -> bytes | None:
    """A hash of what computes these collections, without the draws of their impure tasks, and with or without the
    stamps of their input files. `None` if they cannot be resumed. Nothing is submitted, except by Dask's optimizer."""
    settings = _passes.read_settings(has_journal=True)
    lowered, _ = _passes.lower_collections(list(collections), optimize_graph=False, finalize=False, settings=settings)
    traits = Traits()
    fingerprint = _fingerprint_graph(Describer(job, session, lowered.graph, {}), list(flatten(lowered.keys)), traits)
    if with_stamps:
        paths = [(path, _stamp(path)) for path, is_argument in sorted(traits.paths.items()) if is_argument]
        fingerprint = digest(fingerprint + traits.input_stamps + repr(paths).encode())
        # Which tasks have read that input is not known here.
        if job.is_resuming and job.hits.has_changed_input(session):
            fingerprint = digest(fingerprint + b"%d" % job.run)
    return None if traits.obstacle else fingerprint


def _stamp(path: str) -> str | None:
    found = stamps.status(os.path.expanduser(path))
    return None if found == stamps.MISSING else found


def _fingerprint_graph(describer: Describer, keys: list[Any], traits: Traits) -> bytes:
    """Adds the traits of all tasks to `traits`."""
    tasks = describer.describe_all(keys)
    numbers = {key: number for number, key in enumerate(tasks)}
    parts = []
    for local, inputs, task_traits in tasks.values():
        parts.append(b"%b %a" % (local or b"", inputs is NOT_A_TASK or [numbers[name] for name in inputs]))
        if task_traits is not None:
            traits.merge(task_traits)
    return digest(b"\n".join([*parts, b"%a" % [numbers[key] for key in keys]]))


def compute_frames(job: JournalRun, session: Session, roots: list[Any], compute: Callable[[], Any]) -> Any:
    """Returns `compute()`, which may use the engine, or its result in an earlier run.

    The rows of a query need not have the same partitions in each run, so nothing less than the whole can be reused.
    """
    try:
        key, file_stamps = _find_key(job, session, roots)
    except Exception:
        # The computation reports what is wrong with the expressions. Its Python tasks may still be resumed.
        return compute()
    job.check_environment()
    if (saved := job.contents.values.get(key)) is not None:
        place = saved.decode()[1]
        try:
            if isinstance(place, Extent):
                results = loading.load(job.folder.location, place, job.classes)
            else:
                results = loading.unpickle([place[0], *map(bytearray, place[1:])], job.classes)
        except Exception:
            job.summary.count(damaged=1)
        else:
            job.summary.count(tasks=1, resumed=1)
            return results
    started = time.perf_counter()
    results = compute()
    seconds = time.perf_counter() - started
    job.summary.count(tasks=1)
    if (
        job.is_saving
        and seconds >= (0 if identity.current_annotation() else _SAVED_SECONDS_MIN)
        and (
            # Otherwise the computation has outputs, which only the records of its tasks can verify.
            all(_stamp(path) == stamp for path, stamp in file_stamps.items())
        )
    ):
        _save(job, key, results, seconds)
    return results


def _save(job: JournalRun, key: bytes, results: Any, seconds: float) -> None:
    from dask.sizeof import sizeof

    if not identity.current_annotation() and sizeof(results) > seconds * _SAVED_BYTES_PER_SECOND:
        return
    try:
        pieces = serialization.dumps_result(results)
    except TypeError:
        return
    job.writer.append_value(key, ValueInfo("dataframe", seconds), pieces)
    job.writer.flush()


def _find_key(job: JournalRun, session: Session, roots: list[Any]) -> tuple[bytes, dict[str, str | None]]:
    """Hashes the operations, and the tasks of the sources, which name their files. Also returns their stamps."""
    hasher, traits = Hasher(job), Traits()
    hashes: dict[int, str] = {}

    def visit(expression: Any) -> str:
        if id(expression) not in hashes:
            inputs = set(map(id, expression.dependencies()))
            if type(expression).__name__ == "FromPandas":
                raise NotResumableError("hashing the data would cost as much as most queries")
            if inputs:
                operands = ((True, visit(it)) if id(it) in inputs else (False, it) for it in expression.operands)
                hashed = digest(hasher.encode([type(expression), *operands], traits))
            else:
                source = expression.lower_completely()
                lowered = _passes.lower(source, source.__dask_keys__(), _passes.read_settings(has_journal=True))
                describer = Describer(job, session, lowered.graph, {})
                hashed = _fingerprint_graph(describer, list(flatten(lowered.keys)), traits)
                hasher.has_user_code |= describer.hasher.has_user_code
            hashes[id(expression)] = hashed.hex()
        return hashes[id(expression)]

    fingerprint = digest(" ".join(["frames", *map(visit, roots)]).encode() + session.code.reloads)
    if traits.obstacle or traits.is_impure or traits.outputs or identity.current_annotation() in (False,):
        raise NotResumableError(traits.obstacle)
    if hasher.has_user_code:
        raise NotResumableError("only the records of its tasks say what the user's functions have touched")
    with job.lock:
        occurrence = job.occurrences[hash(fingerprint)] = job.occurrences.get(hash(fingerprint), -1) + 1
    file_stamps = {path: _stamp(path) for path in sorted(traits.paths)}
    traits.input_stamps += repr(file_stamps).encode()
    traits.input_name = traits.input_name or next(iter(file_stamps), "")
    return identity.add_input_stamps(job, digest(b"%b %d" % (fingerprint, occurrence)), traits), file_stamps
