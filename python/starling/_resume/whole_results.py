"""Fingerprints of whole collections, and the reuse of whole results of the SQL engine."""

from __future__ import annotations

import contextlib
import os
import time
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from dask.core import flatten

from starling import _passes
from starling._core.session import Session
from starling._fallbacks import Attempt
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
"""The result of a quicker computation is saved only if it is annotated with `resume=True`."""
_SAVED_BYTES_PER_SECOND: Final = 10e6
"""Without that annotation, a saved result has at most this many bytes for each second of its computation."""


def fingerprint_collections(
    job: JournalRun, session: Session, collections: Sequence[Any], with_stamps: bool
) -> bytes | None:
    """Returns a hash of the tasks that compute these collections, or `None` if they cannot be resumed.

    The hash leaves out the draws of impure tasks. With `with_stamps`, it covers the stamps of the input files. Nothing
    is submitted, except by Dask's optimizer.
    """
    settings = _passes.read_settings(has_journal=True)
    lowered, _ = _passes.lower_collections(list(collections), optimize_graph=False, finalize=False, settings=settings)
    traits = Traits()
    describer = Describer(job, session, lowered.graph, existing={})
    fingerprint = _fingerprint_graph(describer, list(flatten(lowered.keys)), traits)
    if with_stamps:
        argument_paths = sorted(path for path, is_argument in traits.paths.items() if is_argument)
        path_stamps = [(path, _stamp_file(path)) for path in argument_paths]
        fingerprint = digest(fingerprint + traits.input_stamps + repr(path_stamps).encode())
        # It is not known here which tasks have read a changed input, so any such input changes the hash.
        if job.is_resuming and job.hits.has_changed_input(session):
            fingerprint = digest(fingerprint + b"%d" % job.run)
    return None if traits.obstacle else fingerprint


def _stamp_file(path: str) -> str | None:
    """Returns `None` for a missing file."""
    stamp = stamps.status(os.path.expanduser(path))
    return None if stamp == stamps.MISSING else stamp


def _fingerprint_graph(describer: Describer, keys: list[Any], traits: Traits) -> bytes:
    """Hashes the tasks that `keys` need, and adds their traits to `traits`."""
    tasks = describer.describe_all(keys)
    # Keys differ between runs, so a task is referred to by its position.
    positions = {key: position for position, key in enumerate(tasks)}
    lines = []
    for local_id, inputs, task_traits in tasks.values():
        if inputs is NOT_A_TASK:
            # This word marks a value or a future. Stored journals have hashed it, so it cannot change.
            encoded_inputs = b"True"
        else:
            input_positions = [positions[input_key] for input_key in inputs]
            encoded_inputs = b"%a" % input_positions
        lines.append(b"%b %b" % (local_id or b"", encoded_inputs))
        if task_traits is not None:
            traits.merge(task_traits)
    lines.append(b"%a" % [positions[key] for key in keys])
    return digest(b"\n".join(lines))


def compute_frames(job: JournalRun, session: Session, roots: list[Any], compute: Callable[[], Any]) -> Any:
    """Returns `compute()`, which may use the engine, or the result that an earlier run has saved for these expressions.

    A query may partition its rows differently in each run, so only its whole result can be reused.
    """
    result_key = None
    attempt = Attempt("the reuse of whole results of DataFrames")
    # A long chain of operations may be too deep to hash.
    with attempt, contextlib.suppress(NotResumableError, RecursionError):
        result_key = _find_result_key(job, session, roots)
    if result_key is None:
        # The computation reports what is wrong with the expressions. Its Python tasks may still be resumed.
        results = compute()
        attempt.report_failure()
        return results
    key, file_stamps = result_key
    job.check_environment()
    if (saved := job.contents.values.get(key)) is not None:
        _, storage = saved.decode()
        try:
            results = _load_results(job, storage)
        except Exception:
            # Unpickling may raise any error. The result is then computed again.
            job.summary.count(damaged=1)
        else:
            job.summary.count(tasks=1, resumed=1)
            return results

    started = time.perf_counter()
    results = compute()
    seconds = time.perf_counter() - started
    job.summary.count(tasks=1)
    if job.is_saving:
        _save_if_worthwhile(job, key, results, seconds, file_stamps)
    return results


def _load_results(job: JournalRun, storage: list[bytes] | Extent) -> Any:
    if isinstance(storage, Extent):
        return loading.load(job.folder.location, storage, job.classes)
    pickled, *buffers = storage
    writable_buffers = [bytearray(buffer) for buffer in buffers]
    return loading.unpickle([pickled, *writable_buffers], job.classes)


def _save_if_worthwhile(
    job: JournalRun, key: bytes, results: Any, seconds: float, file_stamps: Mapping[str, str | None]
) -> None:
    is_annotated = bool(identity.current_annotation())
    if not is_annotated and seconds < _SAVED_SECONDS_MIN:
        return
    if any(_stamp_file(path) != stamp for path, stamp in file_stamps.items()):
        # The computation has outputs, which only the records of its tasks can verify.
        return

    from dask.sizeof import sizeof

    if not is_annotated and sizeof(results) > seconds * _SAVED_BYTES_PER_SECOND:
        return
    try:
        pieces = serialization.dumps_result(results)
    except TypeError:
        # The result cannot be pickled.
        return
    job.writer.append_value(key, ValueInfo("dataframe", seconds), pieces)
    job.writer.flush()


class _ResultKey(NamedTuple):
    key: bytes
    """The key under which the whole result is saved."""
    file_stamps: dict[str, str | None]
    """The stamps of the files that the expressions name, before the computation."""


def _find_result_key(job: JournalRun, session: Session, roots: list[Any]) -> _ResultKey:
    """Raises `NotResumableError` if the result must not be reused as a whole."""
    hasher = _ExpressionHasher(job, session)
    root_hashes = [hasher.hash_expression(root) for root in roots]
    fingerprint = digest(" ".join(["frames", *root_hashes]).encode() + job.fingerprint_salt(session.code))
    traits = hasher.traits
    # The annotation is `None` by default, and may be 0 in place of `False`.
    is_opted_out = identity.current_annotation() in (False,)
    if traits.obstacle or traits.is_impure or traits.outputs or is_opted_out:
        raise NotResumableError(traits.obstacle)
    if hasher.has_user_code:
        raise NotResumableError("only the records of its tasks say what the user's functions have touched")
    with job.lock:
        occurrence = job.occurrences.get(hash(fingerprint), -1) + 1
        job.occurrences[hash(fingerprint)] = occurrence
    fingerprint = digest(b"%b %d" % (fingerprint, occurrence))

    file_stamps = {path: _stamp_file(path) for path in sorted(traits.paths)}
    traits.input_stamps += repr(file_stamps).encode()
    if not traits.input_name:
        traits.input_name = next(iter(file_stamps), "")
    return _ResultKey(identity.add_input_stamps(job, fingerprint, traits), file_stamps)


class _ExpressionHasher:
    """Hashes the expressions of Dask's data frames: an operation by its operands, and a source by its tasks."""

    def __init__(self, job: JournalRun, session: Session) -> None:
        self._job = job
        self._session = session
        self._hasher = Hasher(job)
        self._hashes_by_id: dict[int, str] = {}
        self._sources_have_user_code = False
        self.traits = Traits()
        """The merged traits of all expressions that were hashed."""

    @property
    def has_user_code(self) -> bool:
        return self._hasher.has_user_code or self._sources_have_user_code

    def hash_expression(self, expression: Any) -> str:
        """Returns the hash in hexadecimal."""
        if id(expression) in self._hashes_by_id:
            return self._hashes_by_id[id(expression)]
        input_ids = {id(dependency) for dependency in expression.dependencies()}
        if type(expression).__name__ == "FromPandas":
            raise NotResumableError("hashing the data would cost as much as most queries")
        hashed = self._hash_operation(expression, input_ids) if input_ids else self._hash_source(expression)
        self._hashes_by_id[id(expression)] = hashed.hex()
        return hashed.hex()

    def _hash_operation(self, expression: Any, input_ids: set[int]) -> bytes:
        values: list[Any] = [type(expression)]
        for operand in expression.operands:
            # The flag tells the hash of an input from an operand that is an equal string.
            if id(operand) in input_ids:
                values.append((True, self.hash_expression(operand)))
            else:
                values.append((False, operand))
        return digest(self._hasher.encode(values, self.traits))

    def _hash_source(self, expression: Any) -> bytes:
        """A source is lowered to tasks, because these name its files."""
        source = expression.lower_completely()
        lowered = _passes.lower(source, source.__dask_keys__(), _passes.read_settings(has_journal=True))
        describer = Describer(self._job, self._session, lowered.graph, existing={})
        hashed = _fingerprint_graph(describer, list(flatten(lowered.keys)), self.traits)
        if describer.hasher.has_user_code:
            self._sources_have_user_code = True
        return hashed
