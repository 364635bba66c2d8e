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
from starling._resume.fingerprints.hashing import NUMBERS, HashedFacts, Hasher
from starling._resume.fingerprints.identity import NO_TRAITS, JournalEntry, Traits
from starling._resume.fingerprints.rules import BoundCall
from starling._resume.journal import save_requests
from starling._resume.journal.records import RECEIPT, digest, in_epoch
from starling._resume.journal.save_requests import KnownFiles, Priority
from starling._resume.journal_run import JournalRun

_CACHED_FUNCTIONS_MAX: Final = 256

# Arguments are *plain* if they are few, and consist of numbers, strings and the like in tuples, lists and dicts. The
# pickle of such arguments identifies them in each run, so it takes the place of their hash.
_PLAIN_BYTES_MAX: Final = 8 * 1024
_PLAIN_ITEMS_MAX: Final = 16 * 1024
"""The limit for the items at each depth, in all calls of a batch together."""
_PLAIN_DEPTH_MAX: Final = 4
_PLAIN_TYPES: Final = serialization.PLAIN | {tuple, list, dict}
_NOT_PLAIN: Final = re.compile(rb"[\x93\x8f\x91](?:(?<=\x94\x93)|(?<=h.\x93)|(?<=j....\x93)|\x94)", re.DOTALL)
"""Matches a pickle that contains a class, a function or a set, and rarely the bytes of a number.

It looks for the opcodes STACK_GLOBAL (93), EMPTY_SET (8F) and FROZENSET (91) before MEMOIZE (94), and for STACK_GLOBAL
after MEMOIZE, BINGET (h) or LONG_BINGET (j).
"""

_ON_ONE_WORKER: Final = "an impure task is restricted to one worker, whose state it may read or set"

# These are used for each call, and looking up a member of an enum is slow.
_NEVER: Final = int(Priority.NEVER)
_WANTED: Final = int(Priority.WANTED)
_SHARED_DRAW: Final = int(Priority.SHARED_DRAW)


def fingerprint_scattered_value(job: JournalRun, task: Task, value: Any) -> None:
    """Sets the fingerprint of the task that stands for a scattered value."""
    facts = HashedFacts()
    encoded = Hasher(job).encode([value], facts)
    fingerprint = digest(b"data" + encoded)
    task.fingerprint = (fingerprint, facts) if facts else fingerprint


class HashedFunction(NamedTuple):
    """What the calls of one function with the same keyword arguments have in common."""

    prefix: bytes
    """The hash of the function and the keyword arguments. Each call's fingerprint is a hash that begins with it."""
    facts: HashedFacts
    has_rule: bool
    """True for a known reader or writer."""
    has_numeric_keywords: bool
    """True if all keyword arguments are numbers or `None`, or if there are none."""


@dataclasses.dataclass(slots=True)
class _PlannedCall:
    """A call that has its fingerprint, and has not been submitted yet."""

    key: Any
    arguments: PickledCall
    encoded_args: bytes
    """What identifies the positional arguments."""
    traits: Traits
    obstacle: str | None
    """Why the call must run in each run, if it must."""
    fingerprint: bytes
    lineage: bytes
    entry: JournalEntry
    loader: BoundCall | None = None
    """The call that loads the saved result. It is set if the task is skipped."""


class ResumableCalls:
    """Submits the calls of one function with the same keyword arguments."""

    __slots__ = (
        "_func",
        "_has_sample",
        "_hashed",
        "_hasher",
        "_is_pure",
        "_job",
        "_kwargs",
        "_pickled_function",
        "_priority",
        "_salt",
        "_session",
    )

    def __init__(
        self,
        job: JournalRun,
        session: Session,
        func: Callable[..., Any],
        function: PickledFunction,
        kwargs: Mapping[str, Any],
        is_pure: bool,
    ) -> None:
        self._job = job
        self._session = session
        self._func = func
        self._pickled_function = function
        self._kwargs = kwargs
        self._is_pure = is_pure
        self._hasher: Hasher | None = None

        self._salt = job.fingerprint_salt(session.code)
        cache_key = (function.head, is_pure, self._salt)
        hashed = None if kwargs else job.functions.get(cache_key)
        self._has_sample = hashed is not None and not job.hits.wants_sample(function.name)
        """True once no further call of this submission needs to be compared with the previous run."""
        if hashed is None:
            hashed = self._hash_function(self._get_hasher())
            # A function with state is hashed each time, since the rule for an object in that state may stamp files.
            if not kwargs and function.is_cacheable:
                if len(job.functions) >= _CACHED_FUNCTIONS_MAX:
                    job.functions.clear()
                job.functions[cache_key] = hashed
        self._hashed = hashed

        self._priority = _WANTED if is_pure else _SHARED_DRAW
        annotation = identity.current_annotation()
        if annotation is not None:
            self._priority = Priority.ALWAYS if annotation else Priority.NEVER
        job.check_environment()

    def _hash_function(self, hasher: Hasher) -> HashedFunction:
        facts = HashedFacts()
        encoded = hasher.encode([self._func], facts)
        encoded += hasher.encode(self._kwargs.items(), facts)
        return HashedFunction(
            prefix=digest(b"%b%d%b" % (encoded, self._is_pure, self._salt)),
            facts=facts,
            has_rule=identity.has_rule(self._func),
            has_numeric_keywords=NUMBERS.issuperset(map(type, self._kwargs.values())),
        )

    def _get_hasher(self) -> Hasher:
        """Creates the hasher on first use. A cached function with numeric arguments needs none."""
        if self._hasher is None:
            self._hasher = Hasher(self._job)
        return self._hasher

    def submit(self, key: Any, args: Sequence[Any], arguments: PickledCall, options: bytes) -> Task:
        """Like `Session.submit`, for one call. `arguments` is the pickled form of `args`."""
        call = self._plan(key, args, arguments, options)
        if self._job.is_resuming:
            self._resume([call])
        return self._submit_planned(call, options)

    def submit_all(
        self,
        head: Buffer,
        inputs: Sequence[call_format.Input],
        options: bytes,
        args_of: Mapping[bytes, Sequence[Any]],
        keys: list[str],
        pickles: Sequence[bytes],
    ) -> list[Task]:
        """Like `Session.submit_all`. `args_of` has the arguments of each call, by their pickle."""
        if (
            keys
            and self._allows_deferred_hashing(options)
            and self._are_plain(args_of.values(), pickles)
            and self._claim_first_occurrences(pickles)
        ):
            return self._submit_unhashed(head, inputs, options, keys, pickles)
        planned = []
        for key, pickled in zip(keys, pickles, strict=True):
            # These calls have one buffer each, and no futures among their arguments.
            arguments: PickledCall = ([pickled], [])
            planned.append(self._plan(key, args_of[pickled], arguments, options))
        if self._job.is_resuming:
            self._resume(planned)
        return [self._submit_planned(call, options) for call in planned]

    # The general path, which hashes each call.

    def _plan(self, key: Any, args: Sequence[Any], arguments: PickledCall, options: bytes) -> _PlannedCall:
        """Computes a call's fingerprint and lineage. In a resumed run, `_resume` then finds its journal entry."""
        job = self._job
        prefix = self._hashed.prefix
        encoded_args, traits = self._encode_args(args, arguments)
        if self._is_impure_on_one_worker(options):
            obstacle: str | None = _ON_ONE_WORKER
        elif self._priority == _NEVER:
            obstacle = identity.OPTED_OUT
        else:
            obstacle = traits.obstacle

        # Equal calls are numbered, so that each submission has records of its own.
        token = hash(prefix) ^ hash(encoded_args) ^ bool(obstacle)
        with job.lock:
            occurrence = job.occurrences.get(token, -1) + 1
            job.occurrences[token] = occurrence
        suffix = b" %d" % occurrence if occurrence else b""
        if obstacle:
            suffix += identity.ALWAYS_RUNS
        fingerprint = digest(prefix + encoded_args + suffix)

        _, input_tasks = arguments
        if input_tasks and job.lineages.of_futures:
            lineage = self._hash_lineage(args, arguments, suffix)
        else:
            lineage = fingerprint
        if obstacle:
            entry = JournalEntry(lineage, job.run)
        elif job.is_resuming:
            entry = JournalEntry(lineage, job.run)
            lineage = job.lineages.add_first_stamps(lineage, traits.input_stamps)
        else:
            entry = identity.locate(job, self._session, fingerprint, traits)
        return _PlannedCall(key, arguments, encoded_args, traits, obstacle, fingerprint, lineage, entry)

    def _hash_lineage(self, args: Sequence[Any], arguments: PickledCall, suffix: bytes) -> bytes:
        """Hashes a call like its fingerprint, but with the lineages of its futures in place of their fingerprints."""
        hasher = Hasher(self._job, uses_lineages=True)
        prefix = self._hash_function(hasher).prefix
        encoded_args, _ = self._encode_args(args, arguments, hasher)
        return digest(prefix + encoded_args + suffix)

    def _is_impure_on_one_worker(self, options: bytes) -> bool:
        """True if the calls are impure, are not annotated, and may run on only one worker."""
        # The search in the bytes avoids parsing the options of most calls.
        if self._priority != _SHARED_DRAW or b'"workers"' not in options:
            return False
        decoded = json.loads(options)
        return len(decoded.get("workers", ())) == 1 and not decoded.get("allow_other_workers")

    def _encode_args(
        self, args: Sequence[Any], arguments: PickledCall, hasher: Hasher | None = None
    ) -> tuple[bytes, Traits]:
        """Returns the bytes that identify the arguments, and the call's traits.

        Plain arguments are identified by their pickle. That gives the same key as `_submit_unhashed` does.
        """
        pieces, input_tasks = arguments
        function = self._hashed
        may_be_plain = not input_tasks and len(pieces) == 1 and len(pieces[0]) <= _PLAIN_BYTES_MAX
        is_ordinary = not (function.has_rule or function.facts.paths or function.facts.obstacle)
        if may_be_plain and is_ordinary and function.has_numeric_keywords and NUMBERS.issuperset(map(type, args)):
            return bytes(pieces[0]), NO_TRAITS

        hasher = hasher or self._get_hasher()
        traits = Traits()
        if function.has_rule:
            encoded = self._encode_by_rule(args, hasher, traits)
            if encoded is not None:
                return encoded, traits
        if not is_ordinary:
            traits.update(function.facts)
        # Plain arguments are hashed too, since that finds the paths among them.
        encoded = hasher.encode(args, traits)
        if may_be_plain and not _NOT_PLAIN.search(pieces[0]):
            encoded = bytes(pieces[0])
        return encoded, traits or NO_TRAITS

    def _encode_by_rule(self, args: Sequence[Any], hasher: Hasher, traits: Traits) -> bytes | None:
        """Encodes a call of a known reader or writer. Returns `None` if its rule declines."""
        futures = []
        values = []
        for argument in args:
            is_future = hasattr(type(argument), "_task")
            if is_future:
                futures.append(argument)
                values.append(rules.COMPUTED)
            else:
                values.append(argument)
        call = BoundCall(self._func, values, self._kwargs)
        encoded = identity.apply_rule(self._job, hasher, call, traits)
        if encoded is None:
            return None
        return encoded + hasher.encode(futures, traits)

    def _resume(self, calls: Sequence[_PlannedCall]) -> None:
        """Gives the calls that can be skipped their loaders, and prepares the files for the others."""
        job = self._job
        skipped = [call for call in calls if not call.obstacle]
        with job.lock:
            try:
                # Rolling back the effects of the calls that run may change the files of those that were to be skipped.
                have_files_changed = True
                while have_files_changed:
                    job.effects.planned.clear()
                    skipped = [call for call in skipped if self._look_up(call)]
                    running_lineages = {call.entry.key: call.lineage for call in calls if call.loader is None}
                    functions = [self._pickled_function.name] if running_lineages else []
                    have_files_changed = job.policy.prepare(self._session, running_lineages.values(), functions)
                for execution in job.effects.planned:
                    job.effects.claim(execution)
            finally:
                job.effects.planned.clear()
        job.lineages.record(running_lineages)
        if running_lineages:
            job.files.omitted_calls.check_tasks()
            job.files.prepare_unknown_reads()

    def _look_up(self, call: _PlannedCall) -> bool:
        """Sets a call's entry and loader. Returns true if it can be skipped."""
        job = self._job
        call.entry = identity.locate(job, self._session, call.fingerprint, call.traits)
        call.loader = None
        value_key = call.entry.value_key
        if value_key in job.contents.values:
            loaders = job.hits.create_loaders(self._session, [value_key], expects_more=True)
            call.loader = loaders.get(value_key)
        if call.loader is None:
            return False
        if call.entry.effects is not None:
            job.effects.planned.add(call.entry.effects)
        return True

    def _submit_planned(self, call: _PlannedCall, options: bytes) -> Task:
        if call.obstacle:
            return self._submit_unresumable(call, call.obstacle, options)
        job = self._job
        value_key = call.entry.value_key
        draw = job.run
        if call.loader is None:
            task = self._submit_with_save_request(call, options)
        else:
            if (saved := job.contents.values.get(value_key)) is not None:
                draw = saved.run
            task = self._submit_loader(call.key, call.loader, options)
        # The saved results of an impure call's dependents are valid only for the same draw.
        fingerprint = value_key if self._is_pure else in_epoch(value_key, draw)
        task.fingerprint = fingerprint
        if job.is_resuming:
            job.lineages.add_future(fingerprint, call.lineage)
        if not self._has_sample:
            self._compare_sample(call.encoded_args, is_hit=call.loader is not None)
        return task

    def _submit_unresumable(self, call: _PlannedCall, obstacle: str, options: bytes) -> Task:
        """Submits a call that runs in each run. Its save request only makes the worker record its effects."""
        job = self._job
        is_writer = rules.is_writer_obstacle(obstacle)
        request = identity.encode_save_request(job, call.entry.receipt, _NEVER, save_requests.NO_FILES, is_writer)
        pickled_call = self._pickled_function.call(call.arguments)
        task = self._session.submit(call.key, pickled_call, options, save_request=request)
        task.fingerprint = (call.lineage, HashedFacts(obstacle=obstacle))
        job.summary.count({obstacle: 1}, tasks=1)
        return task

    def _submit_with_save_request(self, call: _PlannedCall, options: bytes) -> Task:
        job = self._job
        entry = call.entry
        traits = call.traits
        is_writer = bool(traits.outputs)
        priority = Priority.ALWAYS if is_writer else self._priority
        outputs = {entry.key: traits.outputs} if is_writer else {}
        files = KnownFiles(traits.paths, outputs)
        request = identity.encode_save_request(job, entry.receipt, priority, files, is_writer)
        pickled_call = self._pickled_function.call(call.arguments)
        task = self._session.submit(call.key, pickled_call, options, save_request=request)
        if reason := job.contents.volatile.get(entry.key):
            job.summary.count({reason: 1}, tasks=1)
        else:
            job.summary.count(tasks=1)
        return task

    def _submit_loader(self, key: Any, loader: BoundCall, options: bytes) -> Task:
        function = call_format.pickle_function(loader.function)
        pickled_call = call_format.pickle_call(function, loader.args, loader.kwargs)
        task = self._session.submit(key, pickled_call, options)
        self._job.summary.count(tasks=1, resumed=1)
        return task

    def _compare_sample(self, encoded_args: bytes, is_hit: bool) -> None:
        """Names the function in the summary if a call was a miss, and differs from that of the previous run."""
        self._has_sample = True
        name = self._pickled_function.name
        sample = self._hashed.prefix
        # Only plain arguments count. The hash of a call with futures also changes with the draws of its inputs.
        if encoded_args.startswith(pickle.PROTO):
            sample += encoded_args
        differs = self._job.hits.compare_sample(name, digest(sample))
        if differs and not is_hit:
            self._job.hits.report_difference(name)

    # The fast path, for a `map` over plain arguments in a first run.

    def _allows_deferred_hashing(self, options: bytes) -> bool:
        """True if nothing but the arguments could require the fingerprints before the calls are submitted."""
        if self._job.is_resuming or self._hashed.facts or self._hashed.has_rule:
            return False
        is_annotated = self._priority not in (_WANTED, _SHARED_DRAW)
        return not is_annotated and not self._is_impure_on_one_worker(options)

    def _are_plain(self, argument_lists: Iterable[Sequence[Any]], pickles: Sequence[bytes]) -> bool:
        """True if the pickles identify the arguments, and no argument names a file."""
        # A `map` may have millions of calls, so the loops over its values are left to built-in functions.
        values = list(itertools.chain.from_iterable(argument_lists))
        if self._hashed.has_numeric_keywords and NUMBERS.issuperset(map(type, values)):
            return True
        if any(map(_NOT_PLAIN.search, pickles)):
            return False
        for _ in range(_PLAIN_DEPTH_MAX):
            value_types = set(map(type, values))
            if not value_types <= _PLAIN_TYPES or len(values) > _PLAIN_ITEMS_MAX:
                return False
            if str in value_types:
                strings = [value for value in values if type(value) is str]
                if any(map(self._get_hasher().may_be_path, strings)):
                    return False
            if value_types <= serialization.PLAIN:
                return True
            values = _list_nested_items(values)
            if not values:
                return True
        return False

    def _claim_first_occurrences(self, pickles: Sequence[bytes]) -> bool:
        """Gives each call the occurrence number 0. Returns false, and changes nothing, if any call is repeated."""
        # These are the tokens that `_plan` would compute: `hash(prefix) ^ hash(pickled)`.
        prefix_hash = hash(self._hashed.prefix)
        tokens = map(prefix_hash.__xor__, map(hash, pickles))
        occurrences = dict.fromkeys(tokens, 0)
        if len(occurrences) < len(pickles):
            return False
        with self._job.lock:
            if not self._job.occurrences.keys().isdisjoint(occurrences):
                return False
            self._job.occurrences.update(occurrences)
        return True

    def _submit_unhashed(
        self,
        head: Buffer,
        inputs: Sequence[call_format.Input],
        options: bytes,
        keys: list[str],
        pickles: Sequence[bytes],
    ) -> list[Task]:
        """Submits the calls with one common save request.

        A worker hashes a call when it records it, and the client does so when the call's future gets a dependent.
        """
        job = self._job
        prefix = self._hashed.prefix
        tails = pickles
        if job.is_saving:
            flags = save_requests.IS_PREFIX
            if job.may_keep_state:
                flags |= save_requests.MAY_KEEP_STATE
            receipt = RECEIPT.pack(prefix, 1)
            request = save_requests.encode(receipt, self._priority, flags, job.destination)
            head = save_requests.set_flag_in_head(head)
            tails = [pickled + request for pickled in pickles]
        tasks = self._session.submit_all(head, inputs, options, keys, tails)
        for task, pickled in zip(tasks, pickles, strict=True):
            task.fingerprint = prefix + pickled
        if not self._has_sample:
            self._compare_sample(pickles[0], is_hit=False)
        job.summary.count(tasks=len(tasks))
        return tasks


def _list_nested_items(values: Iterable[Any]) -> list[Any]:
    """The items of the tuples and lists among plain values, and the keys and values of the dicts."""
    items: list[Any] = []
    for value in values:
        if type(value) in serialization.PLAIN:
            continue
        items += value
        if type(value) is dict:
            items += value.values()
    return items
