"""Decides whether the records of earlier runs still hold, and turns saved results into calls that load them."""

from __future__ import annotations

import contextlib
import itertools
import os
import pickle
import sys
from collections.abc import Collection, Container, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final

from starling._core import plain_results
from starling._core.session import Session
from starling._protocol import call_format
from starling._protocol.failure_kinds import FailureKind, classify
from starling._resume.effects.job_effects import databases_of
from starling._resume.fingerprints.identity import JournalEntry
from starling._resume.fingerprints.rules import BoundCall
from starling._resume.journal import loading
from starling._resume.journal.contents import History
from starling._resume.journal.executions import Execution
from starling._resume.journal.records import NO_KEY, Extent, RecordKind, digest
from starling._resume.journal.save_requests import Outputs
from starling._resume.observing import stamps
from starling.errors import ResumeError, StarlingError

if TYPE_CHECKING:
    from starling._resume.journal_run import JournalRun

_PYTHON_VERSION: Final = f"{sys.version_info.major}.{sys.version_info.minor}"
"""Only workers with this version can run the client's calls."""
_CALLS_PER_WORKER: Final = 4
"""At most this many calls verify saved values on one worker at a time."""
_VALUES_PER_CALL: Final = 2000
_SAMPLES_PER_LABEL: Final = 4
"""This many tasks with each label are compared with those of the previous run."""
_LISTINGS_MAX: Final = 100
"""At most this many earlier states of a folder are compared with a recorded listing."""
_LOST_RECORD: Final = ""
"""Stands for the key of the changed input if the record of a process's state is missing."""
_INPUT_NOUNS: Final = {stamps.VARIABLE: "the variable ", stamps.MODULE: "the module "}
"""What the summary puts before the name of an input that is not a file."""


class Hits:
    """Looks up this run's tasks in the records of earlier runs. A *hit* is a task whose saved result can be used."""

    def __init__(self, job: JournalRun) -> None:
        self._job = job
        self._contents = job.contents
        self._sample_counts: dict[str, int] = {}
        self._verified: set[bytes] = set()
        """The keys of the large values whose checksums were found to be correct."""
        self._has_verified_all = False
        inputs = self._contents.inputs()
        self._variable_keys = sorted({key for key, _ in inputs if key.startswith(stamps.VARIABLE)})
        """The input keys of the environment variables that tasks have read."""
        self._variable_stamps: set[tuple[str, str]] | None = None
        """The cached result of `_get_variable_stamps`."""
        self._changed_input_by_state: dict[bytes, str | None] = {NO_KEY: None}
        """The first changed input of each checked process state and its ancestors, or `None` if there is none."""

    # Inputs and outputs.

    def judge(self, session: Session, key: bytes, outputs: Sequence[Outputs], names_files: bool) -> JournalEntry:
        """Chooses a task's epoch, and adds any changed input or output to the summary.

        The task keeps its epoch only if its records show that all it has touched is unchanged. Otherwise its epoch
        becomes the number of this run, under which no result is saved. So a lost record can only cause a miss.
        """
        job = self._job
        if key in self._contents.volatile:
            return JournalEntry(key, job.run)
        history = self._contents.histories.get(key)
        if history is None:
            # Format 1 has records only for the tasks that name files.
            if self._contents.has_unobserved_runs and not outputs and not names_files:
                return JournalEntry(key, 1)
            return JournalEntry(key, job.run)

        executions_with_effects = []
        for execution in history.executions:
            if execution.outputs or job.effects.of(execution) or databases_of(execution):
                executions_with_effects.append(execution)
        changed_input = self._find_changed_task_input(session, history)
        if changed_input is not None:
            self._report_changed_input(changed_input)
            return JournalEntry(key, job.run)
        if outputs:
            changed_output = _find_changed_output(history.executions[-1], key, outputs, job.files.set_aside)
            if changed_output:
                job.summary.changed_outputs.add(changed_output)
                return JournalEntry(key, job.run)
        if not executions_with_effects:
            return JournalEntry(key, history.epoch)
        claimable = self._find_claimable(executions_with_effects)
        if claimable is None:
            return JournalEntry(key, job.run)
        return JournalEntry(key, history.epoch, claimable)

    def _find_claimable(self, executions: Sequence[Execution]) -> Execution | None:
        """Returns an unclaimed execution whose effects are all present. Otherwise it reports a lost output."""
        effects = self._job.effects
        lost_output = None
        for execution in executions:
            # A task that two graphs have in common has its effects twice, and each graph claims one execution.
            if execution in effects.claimed:
                continue
            lost_output = effects.find_lost_output(execution)
            if lost_output is None:
                return execution
        if lost_output is not None:
            self._job.summary.changed_outputs.add(lost_output)
        return None

    def _report_changed_input(self, key: str) -> None:
        kind, name = stamps.split(key)
        if key != _LOST_RECORD and name not in self._job.effects.files:
            self._job.summary.changed_inputs.add(_INPUT_NOUNS.get(kind, "") + name)

    def _find_changed_task_input(self, session: Session, history: History) -> str | None:
        """Returns the key of a changed input that the task has read, or that its process may have kept."""
        for execution in history.executions:
            changed = None
            if execution.inputs:
                changed = self._find_changed_input(session, execution.inputs.items(), execution)
            if changed is None:
                changed = self._find_changed_state_input(session, execution.state)
            if changed is not None:
                return changed
        return None

    def _find_changed_input(
        self, session: Session | None, inputs: Iterable[tuple[str, str]], reader: Execution | None = None
    ) -> str | None:
        """Returns the first key whose stamp has changed. Environment variables are checked only with a session."""
        for key, stamp in inputs:
            if key.startswith(stamps.PATH_KINDS):
                if not self._job.effects.holds(key, stamp, reader):
                    return key
            elif key.startswith(stamps.VARIABLE):
                if session is None or self._job.options.resume_anyway:
                    continue
                if (key, stamp) not in self._get_variable_stamps(session):
                    return key
            elif key.startswith(stamps.MODULE) and stamps.take(key) != stamp:
                return key
        return None

    def _find_changed_state_input(self, session: Session, state_id: bytes) -> str | None:
        """Returns the key of the first changed input in a process state and its ancestors."""
        checked = self._changed_input_by_state
        states = self._contents.states
        unchecked_ids = []
        ancestor_id = state_id
        while ancestor_id not in checked and ancestor_id in states:
            unchecked_ids.append(ancestor_id)
            ancestor_id = states[ancestor_id].parent
        changed = checked.get(ancestor_id, _LOST_RECORD)
        for unchecked_id in reversed(unchecked_ids):
            if changed is None:
                changed = self._find_changed_input(session, states[unchecked_id].inputs)
            checked[unchecked_id] = changed
        return changed

    def has_changed_input(self, session: Session | None = None) -> bool:
        """True if an input that the job has not written has changed. With a session, environment variables count."""
        written_files = list(self._job.effects.files)
        own_paths = set(written_files)
        own_paths.update(os.path.dirname(path) for path in written_files)
        for key, stamp in self._contents.inputs():
            _, name = stamps.split(key)
            if name in own_paths or self._find_changed_input(session, [(key, stamp)]) is None:
                continue
            if not self._is_listing_before_datasets(key, stamp):
                return True
        return False

    def _is_listing_before_datasets(self, key: str, stamp: str) -> bool:
        """True for a listing of a folder whose only new entries were written by Dask's writers in this job."""
        kind, folder = stamps.split(key)
        if kind != stamps.LISTING:
            return False
        names = self._list_dataset_entries(folder)
        # The task may have listed the folder when the first of these entries were already there.
        for seen_count in range(min(len(names), _LISTINGS_MAX)):
            if stamps.of_listing(folder, removed=names[seen_count:]) == stamp:
                return True
        return False

    def _list_dataset_entries(self, folder: str) -> list[str]:
        """The names of a folder's entries that Dask's writers have written or written into, the earliest first."""
        prefix = os.path.join(folder, "")
        files = [file for _, file in self._contents.dataset_files if file.path.startswith(prefix)]
        files.sort(key=lambda file: file.time)
        names = [file.path.removeprefix(prefix).partition("/")[0] for file in files]
        return list(dict.fromkeys(names))

    def _get_variable_stamps(self, session: Session) -> set[tuple[str, str]]:
        """The pairs of key and stamp that the recorded environment variables have on at least one worker."""
        if self._variable_stamps is None:
            keys = self._variable_keys
            # Workers that have yet to start are assumed to inherit the client's environment.
            answers = _take_stamps_on_workers(session, keys) or [stamps.take_all(keys)]
            pairs: set[tuple[str, str]] = set()
            for answer in answers:
                pairs.update(zip(keys, answer, strict=True))
            self._variable_stamps = pairs
        return self._variable_stamps

    def forget_variables(self) -> None:
        """Called when the program sets up the workers, which may change their environment variables."""
        self._variable_stamps = None

    # Samples. They explain misses: the summary names the first task that differs from that of the previous run.

    def wants_sample(self, label: str) -> bool:
        return self._sample_counts.get(label, 0) < _SAMPLES_PER_LABEL

    def compare_sample(self, label: str, fingerprint: bytes) -> bool:
        """Records the hash of the n-th task with this label. Returns true if the previous run has recorded another."""
        if not self.wants_sample(label):
            return False
        number = self._sample_counts.get(label, 0) + 1
        self._sample_counts[label] = number
        key = digest(f"sample {number} {label}".encode(errors="replace"))
        previous = self._contents.notes.get(key)
        if previous == fingerprint:
            return False
        self._job.append(RecordKind.NOTE, key, fingerprint)
        return previous is not None

    def report_difference(self, label: str) -> None:
        """Names a task that differs from the previous run in the summary, unless that already names one."""
        if not any(reason.startswith("the first task") for reason in self._job.summary.reasons):
            causes = "its code or arguments have changed, or contain the time or an unseeded random number"
            self._job.summary.count({f"the first task that differs from the previous run is `{label}`: {causes}": 0})

    # Saved values.

    def create_loaders(
        self, session: Session, keys: Collection[bytes], expects_more: bool = False
    ) -> dict[bytes, BoundCall]:
        """Returns a call that loads each readable saved result. The other keys are dropped from the job's contents.

        This waits while workers verify the large values. With `expects_more`, they verify all large values of the
        journal in parallel, so that later calls need not wait.
        """
        values = self._contents.values
        decoded = {}
        unverified = {}
        for key in keys:
            if (saved := values.get(key)) is None:
                continue
            info, storage = saved.decode()
            decoded[key] = (info, storage)
            if isinstance(storage, Extent) and key not in self._verified:
                unverified[key] = storage
        if unverified and expects_more and not self._has_verified_all:
            self._has_verified_all = True
            unverified = self._find_extents(except_keys=self._verified)
        if unverified:
            self._verify(session, unverified)

        loaders = {}
        for key, (info, storage) in decoded.items():
            # `_verify` has removed the damaged values.
            if key in values:
                loaders[key] = self._create_loader(storage, info.modules)
        return loaders

    def _find_extents(self, except_keys: Container[bytes] = ()) -> dict[bytes, Extent]:
        """Returns the extent of each large value, by its key."""
        extents = {}
        for key, saved in list(self._contents.values.items()):
            if key in except_keys:
                continue
            _, storage = saved.decode()
            if isinstance(storage, Extent):
                extents[key] = storage
        return extents

    def _create_loader(self, storage: list[bytes] | Extent, module_names: Sequence[str]) -> BoundCall:
        classes = self._job.classes
        if isinstance(storage, Extent):
            modules = [sys.modules[name] for name in module_names if name in sys.modules]
            return BoundCall(loading.load, (self._job.folder.location, storage, dict(classes), modules), {})
        pickled = storage[0]
        # Arrays that are loaded from immutable buffers would be read-only.
        buffers = list(map(bytearray, storage[1:]))
        if loading.CLASS_BY_VALUE not in pickled or not classes:
            kwargs = {"buffers": buffers} if buffers else {}
            return BoundCall(pickle.loads, (pickled,), kwargs)
        return BoundCall(loading.unpickle, ([pickled, *buffers], dict(classes)), {})

    def _verify(self, session: Session, extents: Mapping[bytes, Extent]) -> None:
        """Checks large values, and removes the unreadable ones from the job's contents.

        Workers read the values, since they must be able to load them, and together are faster than the client. These
        calls bypass the queue: the program may add workers, or let their tasks finish, only after this submission.
        """
        job = self._job
        values = self._contents.values
        keys = sorted(extents, key=lambda key: (extents[key].file, extents[key].offset))
        addresses = _choose_verifiers(session)
        round_size = max(1, len(addresses)) * _VALUES_PER_CALL
        for start in range(0, len(keys), round_size):
            round_extents = {key: extents[key] for key in keys[start : start + round_size]}
            self._verify_round(session, round_extents, addresses)
        damaged = 0
        for key in keys:
            if key not in self._verified and values.pop(key, None) is not None:
                damaged += 1
        job.summary.count(damaged=damaged)

    def _verify_round(self, session: Session, extents: Mapping[bytes, Extent], addresses: Sequence[str]) -> None:
        """Divides the values among one call for each address. Without workers, the client reads them itself."""
        keys = list(extents)
        location = self._job.folder.location
        if not addresses:
            are_intact = loading.find_intact(location, list(extents.values()))
            self._verified.update(itertools.compress(keys, are_intact))
            return
        function = call_format.pickle_function(loading.find_intact)
        started = []
        for index, address in enumerate(addresses[: len(keys)]):
            batch = keys[index :: len(addresses)]
            batch_extents = [extents[key] for key in batch]
            call = call_format.pickle_call(function, (location, batch_extents), {})
            task = session.run_on("run", call, {"workers": [address]})
            started.append((batch, task))
        for batch, task in started:
            task.wait()
            if not task.failure:
                are_intact = plain_results.load(task)
                self._verified.update(itertools.compress(batch, are_intact))

    def drop_unreadable(self, error: Exception) -> bool:
        """Returns true if the error says that a verified value has become unreadable, as when the journal is deleted.

        All large values are then dropped, so that the next attempt computes them.
        """
        if not isinstance(error, ResumeError) or classify(error).kind is not FailureKind.SAVED_RESULT_LOST:
            return False
        for key in self._find_extents():
            self._contents.values.pop(key, None)
        self._job.summary.count(damaged=1)
        return True


def _list_workers(session: Session) -> list[dict[str, Any]]:
    """The descriptions of the workers that can run this client's calls."""
    return [worker for worker in session.rpc("workers") if worker["python"] == _PYTHON_VERSION]


def _choose_verifiers(session: Session) -> list[str]:
    """Returns a worker's address for each parallel call. The workers alternate, so that few calls are spread too."""
    workers = _list_workers(session)
    addresses = []
    for thread in range(_CALLS_PER_WORKER):
        for worker in workers:
            if thread < worker["nthreads"]:
                addresses.append(worker["address"])
    return addresses


def _take_stamps_on_workers(session: Session, keys: list[str]) -> list[list[str]]:
    """Returns the stamps of these inputs from each worker that answers."""
    call = call_format.pickle_call(call_format.pickle_function(stamps.take_all), (keys,), {})
    answers = []
    with contextlib.suppress(StarlingError):
        tasks = [session.run_on("run", call, {"workers": [worker["address"]]}) for worker in _list_workers(session)]
        for task in tasks:
            task.wait()
            if not task.failure:
                answers.append(plain_results.load(task))
    return answers


def _find_changed_output(
    execution: Execution, key: bytes, outputs: Sequence[Outputs], set_aside: Mapping[str, object]
) -> str | None:
    """Returns the name of the first output of a known writer that does not have its recorded stamps."""
    recorded = execution.writes.get(key.hex(), ())
    for output, recorded_stamps in itertools.zip_longest(outputs, recorded[: len(outputs)]):
        is_intact = False
        # The stamps may be missing, and a store's library may raise any error. An output that cannot be verified
        # counts as changed, so its task runs again.
        with contextlib.suppress(Exception):
            is_intact = output.is_intact(recorded_stamps, set_aside)
        if not is_intact:
            return output.name
    return None
