"""Submits the calls of one `submit` or `map` with tickets, or in their place the tasks that load their results."""

from __future__ import annotations

import itertools
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final

from starling._core.resume import identity, rules
from starling._core.resume.hashing import NUMBERS, Facts, Hasher
from starling._core.resume.hits import in_epoch
from starling._core.resume.identity import Traits
from starling._core.resume.job import Job
from starling._core.resume.rules import Call
from starling._core.session import Session, Task
from starling._protocol import call_format, serialization
from starling._protocol.call_format import PickledCall, PickledFunction
from starling._protocol.journal import tickets
from starling._protocol.journal.records import digest
from starling._protocol.journal.tickets import Priority
from starling._protocol.wire import Buffer

_FUNCTIONS_MAX: Final = 256
_FUNCTION_BYTES_MAX: Final = 64 * 1024
_PLAIN_BYTES_MAX: Final = 8 * 1024
_PLAIN_DEPTH_MAX: Final = 4
_NOT_PLAIN: Final = re.compile(rb"[\x93\x8f\x91](?:(?<=\x94\x93)|(?<=h.\x93)|(?<=j....\x93)|\x94)", re.DOTALL)
"""Matches the opcodes of a class, a function or a set in a pickle, and rarely a number."""


def describe_data(job: Job, task: Task, value: Any) -> None:
    """Gives a scattered value its fingerprint."""
    facts = Facts()
    hashed = digest(b"data" + Hasher(job).encode([value], facts))
    task.fingerprint = (hashed, facts) if facts else hashed


class ResumableCalls:
    """The calls of one function with the same keyword arguments."""

    def __init__(
        self,
        job: Job,
        session: Session,
        func: Callable[..., Any],
        function: PickledFunction,
        kwargs: Mapping[str, Any],
        is_pure: bool,
    ) -> None:
        self._job, self._session, self._function, self._is_pure = job, session, function, is_pure
        self._hasher, self._facts = Hasher(job), Facts()
        self._ruled = (func, kwargs) if identity.has_rule(func) else None
        if (known := job.functions.get(function.head)) is None:
            known = self._hasher.encode([func], facts := Facts()), facts
            # An object may have a rule that stamps its files.
            if function.is_cacheable and len(function.head) <= _FUNCTION_BYTES_MAX:
                if len(job.functions) >= _FUNCTIONS_MAX:
                    job.functions.clear()
                job.functions[function.head] = known
        self._facts.update(known[1])
        keywords = self._hasher.encode(kwargs.items(), self._facts) if kwargs else b""
        self._prefix = digest(b"%b%b%d%b" % (known[0], keywords, is_pure, session.code.reloads))
        self._has_numeric_keywords = not kwargs or set(map(type, kwargs.values())) <= NUMBERS
        self._priority = Priority.WANTED if is_pure else Priority.SHARED_DRAW
        if (annotation := identity.current_annotation()) is not None:
            self._priority = Priority.ALWAYS
            self._facts.obstacle = self._facts.obstacle if annotation else identity.OPTED_OUT
        self._has_sample = False
        job.check_environment()

    def submit(self, key: Any, args: Sequence[Any], arguments: PickledCall, options: bytes) -> Task:
        """Like `Session.submit`, for a call with these pickled arguments."""
        pieces = arguments[0]
        is_plain = len(pieces) == 1 and len(pieces[0]) <= _PLAIN_BYTES_MAX and not arguments[1]
        return self._submit(key, args, bytes(pieces[0]) if is_plain else None, arguments, options)

    def _submit(
        self, key: Any, args: Sequence[Any], pickled: bytes | None, arguments: PickledCall, options: bytes
    ) -> Task:
        job, session, traits = self._job, self._session, Traits()
        local = self._encode(args, pickled, traits)
        if not traits.obstacle:
            with job.lock:
                token = hash(self._prefix) ^ hash(local)
                occurrence = job.occurrences[token] = job.occurrences.get(token, -1) + 1
            fingerprint = digest(self._prefix + local + (b" %d" % occurrence if occurrence else b""))
            record_key, check, change = identity.locate(job, fingerprint, traits)
            traits.obstacle = job.contents.volatile.get(record_key)
        if traits.obstacle:
            task = session.submit(key, self._function.call(arguments), options)
            task.fingerprint = traits.obstacle
            job.count({traits.obstacle: 1}, tasks=1)
            return task
        saved = job.contents.values.get(record_key)
        if saved is not None and (loader := job.hits.loaders(session, [record_key], True).get(record_key)):
            call = call_format.pickle_call(call_format.pickle_function(loader.function), loader.args, loader.kwargs)
            task = session.submit(key, call, options)
        else:
            saved, ticket = None, None
            if job.is_saving:
                priority = Priority.ALWAYS if traits.outputs else self._priority
                ticket = tickets.encode(record_key, priority, job.destination, [check] if check else ())
            task = session.submit(key, self._function.call(arguments), options, ticket=ticket)
        # Only the dependents of the same draw may be resumed.
        task.fingerprint = record_key if self._is_pure else in_epoch(record_key, saved.run if saved else job.run)
        self._compare_sample(local, is_hit=saved is not None)
        job.count(tasks=1, resumed=saved is not None, **({change: 1} if change else {}))
        return task

    def _encode(self, args: Sequence[Any], pickled: bytes | None, traits: Traits) -> bytes:
        if self._ruled is not None:
            values = [rules.COMPUTED if hasattr(type(it), "_task") else it for it in args]
            call = Call(self._ruled[0], values, self._ruled[1])
            if (encoded := identity.apply_rule(self._job, self._hasher, call, traits)) is not None:
                return encoded + self._hasher.encode([it for it in args if hasattr(type(it), "_task")], traits)
        if self._facts:
            traits.update(self._facts)
        if pickled is not None and self._has_numeric_keywords and set(map(type, args)) <= NUMBERS:
            return pickled
        encoded = self._hasher.encode(args, traits)
        return pickled if pickled is not None and not _NOT_PLAIN.search(pickled) else encoded

    def _compare_sample(self, local: bytes, is_hit: bool) -> None:
        if not self._has_sample:
            self._has_sample, name = True, self._function.name
            # The hash of a call with futures also changes with the draws of its inputs.
            is_plain = local.startswith(b"\x80")
            if self._job.compare_sample(name, digest(self._prefix + local * is_plain)) and not is_hit:
                self._job.report_difference(name)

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
        job = self._job
        is_simple = not (job.is_resuming or self._facts or self._ruled or self._priority == Priority.ALWAYS)
        if keys and is_simple and self._are_plain(args_of.values(), pickles) and self._claim_first_occurrences(pickles):
            tails = pickles
            if job.is_saving:
                ticket = tickets.encode(self._prefix, self._priority, job.destination, is_prefix=True)
                head, tails = tickets.announce(head), [pickled + ticket for pickled in pickles]
            tasks = self._session.submit_all(head, inputs, options, keys, tails)
            for task, fingerprint in zip(tasks, zip(itertools.repeat(self._prefix), pickles), strict=True):
                task.fingerprint = fingerprint
            self._compare_sample(pickles[0], is_hit=False)
            job.count(tasks=len(tasks))
            return tasks
        return [
            self._submit(key, args_of[pickled], pickled, ([pickled], []), options)
            for key, pickled in zip(keys, pickles, strict=True)
        ]

    def _are_plain(self, calls: Iterable[Sequence[Any]], pickles: Sequence[bytes]) -> bool:
        """True if the pickles identify the arguments, and these name no file."""
        values = list(itertools.chain.from_iterable(calls))
        if self._has_numeric_keywords and set(map(type, values)) <= NUMBERS:
            return True
        if any(map(_NOT_PLAIN.search, pickles)):
            return False
        for _ in range(_PLAIN_DEPTH_MAX):
            kinds = set(map(type, values))
            if not kinds <= serialization.PLAIN | {tuple, list, dict} or len(values) > _PLAIN_BYTES_MAX * 2:
                return False
            if str in kinds and any(map(self._hasher.may_be_path, [it for it in values if type(it) is str])):
                return False
            containers = (
                [] if kinds <= serialization.PLAIN else [it for it in values if type(it) not in serialization.PLAIN]
            )
            values = list(itertools.chain(*containers, *(it.values() for it in containers if type(it) is dict)))
            if not values:
                return True
        return False

    def _claim_first_occurrences(self, pickles: Sequence[bytes]) -> bool:
        tokens = dict.fromkeys(map(hash(self._prefix).__xor__, map(hash, pickles)), 0)
        with self._job.lock:
            if len(tokens) < len(pickles) or not self._job.occurrences.keys().isdisjoint(tokens):
                return False
            self._job.occurrences.update(tokens)
        return True
