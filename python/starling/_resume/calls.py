"""Submits the calls of one `submit` or `map` with save requests, or else the tasks that load their results."""

from __future__ import annotations

import dataclasses
import itertools
import json
import pickle
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from starling._core.session import Session
from starling._core.task import Task
from starling._protocol import call_format, serialization
from starling._protocol.call_format import PickledCall, PickledFunction
from starling._protocol.wire import Buffer
from starling._resume.fingerprints import identity, rules
from starling._resume.fingerprints.hashing import NUMBERS, Facts, Hasher
from starling._resume.fingerprints.identity import NO_TRAITS, JournalEntry, Traits
from starling._resume.fingerprints.rules import BoundCall
from starling._resume.journal import save_requests
from starling._resume.journal.records import RECEIPT, digest, in_epoch
from starling._resume.journal.save_requests import KnownFiles, Priority
from starling._resume.journal_run import JournalRun

_FUNCTIONS_MAX: Final = 256
_PLAIN_BYTES_MAX: Final = 8 * 1024
_PLAIN_DEPTH_MAX: Final = 4
_NOT_PLAIN: Final = re.compile(rb"[\x93\x8f\x91](?:(?<=\x94\x93)|(?<=h.\x93)|(?<=j....\x93)|\x94)", re.DOTALL)
"""Matches the opcodes of a class, a function or a set in a pickle, and rarely a number."""
_ON_ONE_WORKER: Final = "an impure task is restricted to one worker, whose state it may read or set"
_NEVER, _WANTED, _SHARED_DRAW = map(int, (Priority.NEVER, Priority.WANTED, Priority.SHARED_DRAW))


def describe_data(job: JournalRun, task: Task, value: Any) -> None:
    """Gives a scattered value its fingerprint."""
    facts = Facts()
    hashed = digest(b"data" + Hasher(job).encode([value], facts))
    task.fingerprint = (hashed, facts) if facts else hashed


class _Function(NamedTuple):
    """What the calls of one function with the same keyword arguments have in common."""

    prefix: bytes
    facts: Facts
    has_rule: bool
    has_numeric_keywords: bool


@dataclasses.dataclass(slots=True)
class _PlannedCall:
    key: Any
    arguments: PickledCall
    local: bytes
    traits: Traits
    obstacle: str | None
    fingerprint: bytes
    lineage: bytes
    entry: JournalEntry
    loader: BoundCall | None = None
    """Set if the task is skipped."""


class ResumableCalls:
    """The calls of one function with the same keyword arguments."""

    __slots__ = ("_call", "_common", "_function", "_has_sample", "_hasher", "_is_pure", "_job", "_priority", "_session")

    def __init__(
        self,
        job: JournalRun,
        session: Session,
        func: Callable[..., Any],
        function: PickledFunction,
        kwargs: Mapping[str, Any],
        is_pure: bool,
    ) -> None:
        self._job, self._session, self._function, self._is_pure = job, session, function, is_pure
        self._call = func, kwargs
        self._hasher: Hasher | None = None
        self._priority = _WANTED if is_pure else _SHARED_DRAW
        common = None if kwargs else job.functions.get(cache_key := (function.head, is_pure, session.code.reloads))
        self._has_sample = common is not None and not job.hits.wants_sample(function.name)
        self._common: _Function = common or self._describe_function(self._get_hasher())
        # The rule of an object in a function's state may stamp files.
        if common is None and not kwargs and function.is_cacheable:
            if len(job.functions) >= _FUNCTIONS_MAX:
                job.functions.clear()
            job.functions[cache_key] = self._common
        if (annotation := identity.current_annotation()) is not None:
            self._priority = Priority.ALWAYS if annotation else Priority.NEVER
        job.check_environment()

    def _describe_function(self, hasher: Hasher) -> _Function:
        (func, kwargs), facts = self._call, Facts()
        encoded = hasher.encode([func], facts) + hasher.encode(kwargs.items(), facts)
        prefix = digest(b"%b%d%b" % (encoded, self._is_pure, self._session.code.reloads))
        return _Function(prefix, facts, identity.has_rule(func), set(map(type, kwargs.values())) <= NUMBERS)

    def _get_hasher(self) -> Hasher:
        self._hasher = self._hasher or Hasher(self._job)
        return self._hasher

    def submit(self, key: Any, args: Sequence[Any], arguments: PickledCall, options: bytes) -> Task:
        """Like `Session.submit`, for a call with these pickled arguments."""
        call = self._plan(key, args, arguments, options)
        if self._job.is_resuming:
            self._resume([call])
        return self._submit(call, options)

    def _plan(self, key: Any, args: Sequence[Any], arguments: PickledCall, options: bytes) -> _PlannedCall:
        job, prefix = self._job, self._common.prefix
        local, traits = self._encode(args, arguments)
        obstacle = identity.OPTED_OUT if self._priority == _NEVER else traits.obstacle
        if self._is_for_one_worker(options):
            obstacle = _ON_ONE_WORKER
        token = hash(prefix) ^ hash(local) ^ bool(obstacle)
        with job.lock:
            occurrence = job.occurrences[token] = job.occurrences.get(token, -1) + 1
        suffix = b" %d" % occurrence if occurrence else b""
        if obstacle:
            suffix += identity.ALWAYS_RUNS
        fingerprint = lineage = digest(prefix + local + suffix)
        has_futures = bool(arguments[1])
        if has_futures and job.lineages.of_futures:
            hasher = Hasher(job, uses_lineages=True)
            lineage = digest(self._describe_function(hasher).prefix + self._encode(args, arguments, hasher)[0] + suffix)
        entry = JournalEntry(lineage, job.run)
        if not obstacle and job.is_resuming:
            lineage = job.lineages.add_first_stamps(lineage, traits.input_stamps)
        elif not obstacle:
            entry = identity.locate(job, self._session, fingerprint, traits)
        return _PlannedCall(key, arguments, local, traits, obstacle, fingerprint, lineage, entry)

    def _resume(self, calls: Sequence[_PlannedCall]) -> None:
        """Finds the calls that are skipped, and prepares the files for the others."""
        job = self._job
        skipped = [call for call in calls if not call.obstacle]
        with job.lock:
            try:
                while True:
                    job.effects.planned.clear()
                    skipped = [call for call in skipped if self._look_up(call)]
                    running = {call.entry.key: call.lineage for call in calls if call.loader is None}
                    if not job.policy.prepare(
                        self._session, running.values(), [self._function.name] if running else []
                    ):
                        break
                for execution in job.effects.planned:
                    job.effects.claim(execution)
            finally:
                job.effects.planned.clear()
        job.lineages.record(running)
        if running:
            job.files.omitted_calls.check_tasks()
            job.files.prepare_unknown_reads()

    def _look_up(self, call: _PlannedCall) -> bool:
        job = self._job
        call.entry, call.loader = identity.locate(job, self._session, call.fingerprint, call.traits), None
        if (value_key := call.entry.value_key) in job.contents.values:
            call.loader = job.hits.loaders(self._session, [value_key], True).get(value_key)
        if call.loader is not None and call.entry.effects is not None:
            job.effects.planned.add(call.entry.effects)
        return call.loader is not None

    def _submit(self, call: _PlannedCall, options: bytes) -> Task:
        job, session, entry, traits = self._job, self._session, call.entry, call.traits
        if call.obstacle:
            is_writer = rules.is_writer_obstacle(call.obstacle)
            request = identity.encode_save_request(job, entry.receipt, _NEVER, save_requests.NO_FILES, is_writer)
            task = session.submit(call.key, self._function.call(call.arguments), options, save_request=request)
            task.fingerprint = call.lineage, Facts(obstacle=call.obstacle)
            job.summary.count({call.obstacle: 1}, tasks=1)
            return task
        value_key, draw = entry.value_key, job.run
        if (loader := call.loader) is not None:
            if (saved := job.contents.values.get(value_key)) is not None:
                draw = saved.run
            load = call_format.pickle_call(call_format.pickle_function(loader.function), loader.args, loader.kwargs)
            task = session.submit(call.key, load, options)
            job.summary.count(tasks=1, resumed=1)
        else:
            priority = Priority.ALWAYS if traits.outputs else self._priority
            files = KnownFiles(traits.paths, {entry.key: traits.outputs} if traits.outputs else {})
            request = identity.encode_save_request(job, entry.receipt, priority, files, bool(traits.outputs))
            task = session.submit(call.key, self._function.call(call.arguments), options, save_request=request)
            reason = job.contents.volatile.get(entry.key)
            job.summary.count({reason: 1} if reason else None, tasks=1)
        # Only the dependents of the same draw may be resumed.
        task.fingerprint = fingerprint = value_key if self._is_pure else in_epoch(value_key, draw)
        if job.is_resuming:
            job.lineages.add_future(fingerprint, call.lineage)
        if not self._has_sample:
            self._compare_sample(call.local, is_hit=loader is not None)
        return task

    def _is_for_one_worker(self, options: bytes) -> bool:
        if self._priority != _SHARED_DRAW or b'"workers"' not in options:
            return False
        decoded = json.loads(options)
        return len(decoded.get("workers", ())) == 1 and not decoded.get("allow_other_workers")

    def _encode(
        self, args: Sequence[Any], arguments: PickledCall, hasher: Hasher | None = None
    ) -> tuple[bytes, Traits]:
        """What identifies the arguments. If possible that is their pickle, from which a worker can derive the key."""
        (pieces, inputs), common = arguments, self._common
        is_plain = not inputs and len(pieces) == 1 and len(pieces[0]) <= _PLAIN_BYTES_MAX
        is_ordinary = not (common.has_rule or common.facts.paths or common.facts.obstacle)
        if is_plain and is_ordinary and common.has_numeric_keywords and NUMBERS.issuperset(map(type, args)):
            return bytes(pieces[0]), NO_TRAITS
        hasher, traits = hasher or self._get_hasher(), Traits()
        if common.has_rule:
            futures = [it for it in args if hasattr(type(it), "_task")]
            values = [rules.COMPUTED if hasattr(type(it), "_task") else it for it in args]
            call = BoundCall(self._call[0], values, self._call[1])
            if (encoded := identity.apply_rule(self._job, hasher, call, traits)) is not None:
                return encoded + hasher.encode(futures, traits), traits
        if not is_ordinary:
            traits.update(common.facts)
        encoded = hasher.encode(args, traits)
        if is_plain and not _NOT_PLAIN.search(pieces[0]):
            encoded = bytes(pieces[0])
        return encoded, traits or NO_TRAITS

    def _compare_sample(self, local: bytes, is_hit: bool) -> None:
        self._has_sample, name = True, self._function.name
        # The hash of a call with futures also changes with the draws of its inputs.
        sample = self._common.prefix + local * local.startswith(pickle.PROTO)
        if self._job.hits.compare_sample(name, digest(sample)) and not is_hit:
            self._job.hits.report_difference(name)

    def submit_all(
        self,
        head: Buffer,
        inputs: Sequence[call_format.Input],
        options: bytes,
        args_of: Mapping[bytes, Sequence[Any]],
        keys: list[str],
        pickles: Sequence[bytes],
    ) -> list[Task]:
        """Like `Session.submit_all`. In the common case of a first run, nothing is hashed here: a worker does that if
        it saves a result, and the client if a future gets a dependent."""
        job, (prefix, facts, has_rule, _) = self._job, self._common
        is_simple = not (job.is_resuming or facts or has_rule) and self._priority in (_WANTED, _SHARED_DRAW)
        is_simple = is_simple and not self._is_for_one_worker(options)
        if keys and is_simple and self._are_plain(args_of.values(), pickles) and self._claim_first_occurrences(pickles):
            tails = pickles
            if job.is_saving:
                flags = save_requests.IS_PREFIX | save_requests.MAY_KEEP_STATE * job.may_keep_state
                request = save_requests.encode(RECEIPT.pack(prefix, 1), self._priority, flags, job.destination)
                head, tails = save_requests.announce(head), [pickled + request for pickled in pickles]
            tasks = self._session.submit_all(head, inputs, options, keys, tails)
            for task, pickled in zip(tasks, pickles, strict=True):
                task.fingerprint = prefix + pickled
            if not self._has_sample:
                self._compare_sample(pickles[0], is_hit=False)
            job.summary.count(tasks=len(tasks))
            return tasks
        calls = zip(keys, pickles, strict=True)
        planned = [self._plan(key, args_of[pickled], ([pickled], []), options) for key, pickled in calls]
        if job.is_resuming:
            self._resume(planned)
        return [self._submit(call, options) for call in planned]

    def _are_plain(self, calls: Iterable[Sequence[Any]], pickles: Sequence[bytes]) -> bool:
        """True if the pickles identify the arguments, and these name no file."""
        values = list(itertools.chain.from_iterable(calls))
        if self._common.has_numeric_keywords and NUMBERS.issuperset(map(type, values)):
            return True
        if any(map(_NOT_PLAIN.search, pickles)):
            return False
        for _ in range(_PLAIN_DEPTH_MAX):
            kinds = set(map(type, values))
            if not kinds <= serialization.PLAIN | {tuple, list, dict} or len(values) > _PLAIN_BYTES_MAX * 2:
                return False
            if str in kinds and any(map(self._get_hasher().may_be_path, [it for it in values if type(it) is str])):
                return False
            containers = (
                [] if kinds <= serialization.PLAIN else [it for it in values if type(it) not in serialization.PLAIN]
            )
            values = list(itertools.chain(*containers, *(it.values() for it in containers if type(it) is dict)))
            if not values:
                return True
        return False

    def _claim_first_occurrences(self, pickles: Sequence[bytes]) -> bool:
        tokens = dict.fromkeys(map(hash(self._common.prefix).__xor__, map(hash, pickles)), 0)
        with self._job.lock:
            if len(tokens) < len(pickles) or not self._job.occurrences.keys().isdisjoint(tokens):
                return False
            self._job.occurrences.update(tokens)
        return True
