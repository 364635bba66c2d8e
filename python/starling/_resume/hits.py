"""Decides whether the records of earlier runs still hold, and turns saved results into calls that load them."""

from __future__ import annotations

import contextlib
import itertools
import os
import pickle
import sys
import threading
import weakref
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Final

from starling._core import plain_results
from starling._core.background_warnings import show_warning
from starling._core.session import Session
from starling._protocol import call_format
from starling._protocol.failure_kinds import FailureKind, classify
from starling._resume.effects.job_effects import databases_of
from starling._resume.fingerprints.identity import JournalEntry
from starling._resume.fingerprints.rules import BoundCall
from starling._resume.journal import loading
from starling._resume.journal.executions import Execution
from starling._resume.journal.records import NO_KEY, Extent, Kind, digest
from starling._resume.journal.save_requests import Outputs
from starling._resume.observing import stamps
from starling.errors import ResumeError, StarlingError

if TYPE_CHECKING:
    from starling._resume.journal_run import JournalRun

PYTHON: Final = "{}.{}".format(*sys.version_info)
_CALLS_PER_WORKER: Final = 4
_VALUES_PER_CALL: Final = 2000
_SAMPLES_PER_LABEL: Final = 4
_LISTINGS_MAX: Final = 100
"""So many earlier states of a folder are compared with a recorded listing."""
_LOST_RECORD: Final = ""
"""Stands for the input that has changed if the record of a process's state is missing."""
_CAN_SAVE: Final = "__import__('importlib.util').util.find_spec('starling._resume') is not None"
_PROBE_SECONDS: Final = 30.0


class Hits:
    """The view of a run on the records of the earlier ones."""

    def __init__(self, job: JournalRun) -> None:
        self._job, self._contents = job, job.contents
        self._samples: dict[str, int] = {}
        self._verified: set[bytes] = set()
        self._has_verified_all = False
        inputs = self._contents.inputs()
        self._variable_keys = sorted({key for key, _ in inputs if key.startswith(stamps.VARIABLE)})
        self._variables: set[tuple[str, str]] | None = None
        # The first input that has changed in each state of a process, or in the states before it.
        self._states: dict[bytes, str | None] = {NO_KEY: None}

    def judge(self, session: Session, key: bytes, outputs: Sequence[Outputs], names_files: bool) -> JournalEntry:
        """Decides whether what a task has touched is still the same, and adds any difference to the summary.

        A task without a record gets a new epoch, so a lost record can only cause a miss.
        """
        job = self._job
        if key in self._contents.volatile:
            return JournalEntry(key, job.run)
        if (history := self._contents.histories.get(key)) is None:
            return JournalEntry(
                key, 1 if self._contents.has_unobserved_runs and not (outputs or names_files) else job.run
            )
        candidates = [each for each in history.executions if each.outputs or job.effects.of(each) or databases_of(each)]
        for execution in history.executions:
            changed = self._find_changed(session, execution.inputs.items(), execution) if execution.inputs else None
            if changed is not None or (changed := self._find_changed_state(session, execution.state)) is not None:
                self._note_changed_input(changed)
                return JournalEntry(key, job.run)
        if outputs and (changed := _find_changed_output(history.executions[-1], key, outputs, job.files.set_aside)):
            job.summary.changed_outputs.add(changed)
            return JournalEntry(key, job.run)
        lost = None
        if not candidates:
            return JournalEntry(key, history.epoch)
        # A task that two graphs have in common has its effects twice.
        for execution in (it for it in candidates if it not in job.effects.claimed):
            if (lost := job.effects.find_lost_output(execution)) is None:
                return JournalEntry(key, history.epoch, execution)
        if lost is not None:
            job.summary.changed_outputs.add(lost)
        return JournalEntry(key, job.run)

    def _note_changed_input(self, key: str) -> None:
        kind, name = stamps.split(key)
        if key != _LOST_RECORD and name not in self._job.effects.files:
            noun = {stamps.VARIABLE: "the variable ", stamps.MODULE: "the module "}.get(kind, "")
            self._job.summary.changed_inputs.add(noun + name)

    def _find_changed(
        self, session: Session | None, inputs: Iterable[tuple[str, str]], reader: Execution | None = None
    ) -> str | None:
        for key, stamp in inputs:
            if key.startswith(stamps.PATH_KINDS):
                holds = self._job.effects.holds(key, stamp, reader)
            elif key.startswith(stamps.VARIABLE):
                holds = session is None or self._job.options.resume_anyway or (key, stamp) in self._ask_workers(session)
            else:
                holds = not key.startswith(stamps.MODULE) or stamps.take(key) == stamp
            if not holds:
                return key
        return None

    def _find_changed_state(self, session: Session, state: bytes) -> str | None:
        chain, known, states = [], self._states, self._contents.states
        while state not in known and state in states:
            chain.append(state)
            state = states[state].parent
        changed = known.get(state, _LOST_RECORD)
        for state in reversed(chain):
            changed = self._find_changed(session, states[state].inputs) if changed is None else changed
            known[state] = changed
        return changed

    def has_changed_input(self, session: Session | None = None) -> bool:
        """True if a file that the job has not written has changed, or with a session, a variable."""
        own = set(self._job.effects.files)
        own.update(list(map(os.path.dirname, own)))
        inputs = (it for it in self._contents.inputs() if stamps.split(it[0])[1] not in own)
        changed = (each for each in inputs if self._find_changed(session, [each]) is not None)
        return not all(self._is_listing_before_datasets(key, stamp) for key, stamp in changed)

    def _is_listing_before_datasets(self, key: str, stamp: str) -> bool:
        """True for the listing of a folder that has since got only the outputs of Dask's writers in this job."""
        kind, folder = stamps.split(key)
        if kind != stamps.LISTING:
            return False
        prefix = os.path.join(folder, "")
        files = [file for _, file in self._contents.dataset_files if file.path.startswith(prefix)]
        files.sort(key=lambda file: file.time)
        names = list(dict.fromkeys(file.path.removeprefix(prefix).partition("/")[0] for file in files))
        # The task may have found the first outputs.
        counts = range(min(len(names), _LISTINGS_MAX))
        return any(stamps.of_listing(folder, removed=names[count:]) == stamp for count in counts)

    def _ask_workers(self, session: Session) -> set[tuple[str, str]]:
        """The stamps of the variables on any worker. Those that have yet to start are assumed to inherit them."""
        if self._variables is None:
            keys, answers = self._variable_keys, []
            call = call_format.pickle_call(call_format.pickle_function(stamps.take_all), (keys,), {})
            with contextlib.suppress(StarlingError):
                addresses = [it["address"] for it in session.rpc("workers") if it["python"] == PYTHON]
                for task in [session.run_on("run", call, {"workers": [address]}) for address in addresses]:
                    task.wait()
                    answers += [] if task.failure else [plain_results.load(task)]
            self._variables = {
                it for found in answers or [stamps.take_all(keys)] for it in zip(keys, found, strict=True)
            }
        return self._variables

    def forget_variables(self) -> None:
        """Called when the workers are set up."""
        self._variables = None

    def wants_sample(self, label: str) -> bool:
        return self._samples.get(label, 0) < _SAMPLES_PER_LABEL

    def compare_sample(self, label: str, fingerprint: bytes) -> bool:
        """Records one of the first tasks with this label. True if that of the previous run was another."""
        if not self.wants_sample(label):
            return False
        number = self._samples[label] = self._samples.get(label, 0) + 1
        key = digest(f"sample {number} {label}".encode(errors="replace"))
        if (before := self._contents.notes.get(key)) != fingerprint:
            self._job.append(Kind.NOTE, key, fingerprint)
        return before not in (None, fingerprint)

    def report_difference(self, label: str) -> None:
        """Names the first task that is not the same as in the previous run."""
        if not any(reason.startswith("the first task") for reason in self._job.summary.reasons):
            causes = "its code or arguments have changed, or contain the time or an unseeded random number"
            self._job.summary.count({f"the first task that differs from the previous run is `{label}`: {causes}": 0})

    def loaders(self, session: Session, keys: Collection[bytes], expects_more: bool = False) -> dict[bytes, BoundCall]:
        """The calls for those saved results that can be read. The others are dropped from the job's contents.

        This waits while workers verify the large ones. With `expects_more`, they verify all at once, in parallel.
        """
        values = self._contents.values
        decoded = {key: saved.decode() for key in keys if (saved := values.get(key)) is not None}
        extents = {key: it for key, (_, it) in decoded.items() if isinstance(it, Extent) and key not in self._verified}
        if extents and expects_more and not self._has_verified_all:
            self._has_verified_all = True
            others = ((key, saved.decode()[1]) for key, saved in list(values.items()) if key not in self._verified)
            extents = {key: place for key, place in others if isinstance(place, Extent)}
        if extents:
            self._verify(session, extents)
        found = {}
        for key, (info, place) in decoded.items():
            if key in values and (loader := self._loader(place, info.modules)) is not None:
                found[key] = loader
            else:
                values.pop(key, None)
        return found

    def _loader(self, place: list[bytes] | Extent, module_names: Sequence[str]) -> BoundCall | None:
        classes = self._job.classes
        if isinstance(place, Extent):
            modules = [sys.modules[name] for name in module_names if name in sys.modules]
            return BoundCall(loading.load, (self._job.folder.location, place, dict(classes), modules), {})
        head, buffers = place[0], list(map(bytearray, place[1:]))
        if loading.CLASS_BY_VALUE not in head or not classes:
            return BoundCall(pickle.loads, (head,), {"buffers": buffers} if buffers else {})
        if self._job.old_workers.are_present:
            return None
        return BoundCall(loading.unpickle, ([head, *buffers], dict(classes)), {})

    def _verify(self, session: Session, extents: Mapping[bytes, Extent]) -> None:
        """Workers read the values, since they must be able to, and together are faster than the client. These calls
        bypass the queue: the program may add workers, or let their tasks finish, only after this submission."""
        job, keys = self._job, sorted(extents, key=lambda key: extents[key][:2])
        job.old_workers.check(session)
        if job.old_workers.are_present:
            # They cannot load the values.
            for key in keys:
                self._contents.values.pop(key, None)
            return
        workers = [worker for worker in session.rpc("workers") if worker["python"] == PYTHON]
        addresses = [it["address"] for at in range(_CALLS_PER_WORKER) for it in workers if at < it["nthreads"]]
        count = max(1, len(addresses)) * _VALUES_PER_CALL
        for start in range(0, len(keys), count):
            self._verify_round(session, {key: extents[key] for key in keys[start : start + count]}, addresses)
        job.summary.count(
            damaged=sum(self._contents.values.pop(key, None) is not None for key in keys if key not in self._verified)
        )

    def _verify_round(self, session: Session, extents: Mapping[bytes, Extent], addresses: Sequence[str]) -> None:
        keys, location = list(extents), self._job.folder.location
        if not addresses:
            return self._verified.update(itertools.compress(keys, loading.find_intact(location, [*extents.values()])))
        function, calls = call_format.pickle_function(loading.find_intact), []
        for at, address in enumerate(addresses[: len(keys)]):
            batch = keys[at :: len(addresses)]
            call = call_format.pickle_call(function, (location, [extents[key] for key in batch]), {})
            calls.append((batch, session.run_on("run", call, {"workers": [address]})))
        for batch, task in calls:
            task.wait()
            self._verified.update(() if task.failure else itertools.compress(batch, plain_results.load(task)))

    def drop_unreadable(self, error: Exception) -> bool:
        """True for the error of a verified value that has become unreadable, as when the journal was deleted. No large
        value is used after that."""
        if not isinstance(error, ResumeError) or classify(error).kind is not FailureKind.SAVED_RESULT_LOST:
            return False
        values = self._contents.values
        for key in [key for key, saved in list(values.items()) if isinstance(saved.decode()[1], Extent)]:
            values.pop(key, None)
        self._job.summary.count(damaged=1)
        return True


def _find_changed_output(
    execution: Execution, key: bytes, outputs: Sequence[Outputs], set_aside: Mapping[str, object]
) -> str | None:
    for each, saved in itertools.zip_longest(outputs, execution.writes.get(key.hex(), ())[: len(outputs)]):
        with contextlib.suppress(Exception):
            if each.is_intact(saved, set_aside):
                continue
        return each.name
    return None


class OldWorkers:
    """Finds the workers of an earlier release, which can neither save nor load results."""

    def __init__(self) -> None:
        self.are_present = False
        self._lock = threading.Lock()
        # The addresses of the workers that were asked.
        self._sessions: weakref.WeakKeyDictionary[Session, set[str]] = weakref.WeakKeyDictionary()

    def watch(self, session: Session) -> None:
        """For a cluster whose workers may have another release."""
        self._sessions.setdefault(session, set())

    def check(self, session: Session) -> None:
        """Asks the workers that have joined since the last call, and warns once."""
        if (known := self._sessions.get(session)) is None or session.is_over:
            return
        with self._lock, contextlib.suppress(StarlingError, TimeoutError):
            probes = {}
            for worker in session.rpc("workers", _PROBE_SECONDS):
                if worker["python"] == PYTHON and worker["address"] not in known:
                    known.add(worker["address"])
                    call = call_format.pickle_call(call_format.pickle_function(eval), (_CAN_SAVE, {}), {})
                    probes[worker["name"]] = session.run_on("run", call, {"workers": [worker["address"]]})
            for name, probe in probes.items():
                probe.wait(_PROBE_SECONDS)
                if probe.failure is None and plain_results.load(probe) is False and not self.are_present:
                    self.are_present = True
                    text = f"the worker {name!r} has an older release, and saves no results in the journal: upgrade it"
                    show_warning(text)

    def check_all(self) -> None:
        for session in list(self._sessions):
            self.check(session)
