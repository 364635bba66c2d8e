"""An exception with its causes, contexts and members, as a list of plain records that refer to each other by index.

Each exception has a pickle of its own, so that one which cannot be loaded leaves the others intact.
"""

from __future__ import annotations

import pickle
from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple, TypeAlias

from starling._protocol import exception_pickles, plain_pickles, tracebacks
from starling._protocol.exception_pickles import add_note, cut_middle, notes_of

Load: TypeAlias = Callable[[bytes, str | None], BaseException]
"""Creates an exception from its pickle, which may be empty, and its text, which is `None` for the first."""

_GROUP_MODULES: Final = ("builtins", "exceptiongroup")
"""The second is the backport to Python 3.10, whose groups anyio and trio raise."""


class Limits(NamedTuple):
    exceptions: int
    first_bytes: int
    """For the pickle of the exception that was raised."""
    other_bytes: int
    """For the pickle of each exception that it is linked to."""
    entries: int
    """For each traceback."""


class Record(NamedTuple):
    """A stored format. Readers ignore further fields, here and in the entries."""

    pickled: bytes
    entries: Sequence[tuple[Any, ...]]
    """The fields of each `tracebacks.Entry`."""
    text: str | None = None
    notes: Sequence[str] = ()
    cause: int | None = None
    context: int | None = None
    suppresses_context: bool = False
    members: Sequence[int] = ()


def dumps(error: BaseException, levels: Sequence[Limits], max_bytes: int) -> bytes:
    """Pickles the records under the first limits with which they fit. Empty if there are none."""
    for limits in levels:
        if (data := _dumps_under(error, limits, max_bytes)) is not None:
            return data
    return b""


def loads(data: bytes) -> list[Record]:
    """Runs no code of the sender."""
    return [Record(*fields[: len(Record._fields)]) for fields in plain_pickles.loads(data)]


def rebuild(records: Sequence[Record], load: Load) -> BaseException:
    """The first record's exception, linked to all others."""
    errors: dict[int, BaseException] = {}

    def create(index: int) -> BaseException:
        if index not in errors:
            record = records[index]
            error = load(record.pickled, record.text)
            if record.members and _group_base(error):
                error = _with_members(error, [create(member) for member in record.members])
            errors[index] = error
        return errors[index]

    for index, record in enumerate(records):
        error = create(index)
        cause = None if record.cause is None else create(record.cause)
        context = None if record.context is None else create(record.context)
        if record.members and not _group_base(error):
            # The group's class cannot be loaded, and a member says more than the group.
            cause = create(record.members[0])
        # The class may be frozen. Setting the cause also suppresses the context.
        object.__setattr__(error, "__cause__", cause)
        object.__setattr__(error, "__context__", context)
        object.__setattr__(error, "__suppress_context__", record.suppresses_context)
        entries = [tracebacks.Entry(*fields[: len(tracebacks.Entry._fields)]) for fields in record.entries]
        object.__setattr__(error, "__traceback__", tracebacks.build(entries))
        for note in record.notes:
            add_note(error, note)
    return errors[0]


def _dumps_under(first: BaseException, limits: Limits, max_bytes: int) -> bytes | None:
    errors = _linked_exceptions(first, limits.exceptions)
    indices = {id(error): index for index, error in enumerate(errors)}
    records = []
    pickled_bytes = 0
    for error in errors:
        record = _record_of(error, indices, limits)
        records.append(tuple(record))
        pickled_bytes += len(record.pickled)
        if pickled_bytes > max_bytes:
            return None
    data = pickle.dumps(records, 5)
    return data if len(data) <= max_bytes else None


def _linked_exceptions(first: BaseException, count_max: int) -> list[BaseException]:
    """The nearest ones, each once."""
    errors, seen = [first], {id(first)}
    for error in errors:
        for linked in (error.__cause__, *_members_of(error), error.__context__):
            if linked is not None and id(linked) not in seen and len(errors) < count_max:
                errors.append(linked)
                seen.add(id(linked))
    return errors


def _record_of(error: BaseException, indices: dict[int, int], limits: Limits) -> Record:
    is_first = indices[id(error)] == 0
    max_bytes = limits.first_bytes if is_first else limits.other_bytes
    all_members = _members_of(error)
    members = [indices[id(member)] for member in all_members if id(member) in indices]
    pickled, notes = exception_pickles.dumps(_without_members(error) if all_members else error, max_bytes)
    if not pickled:
        notes.append("Starling has kept only the text of this exception: it is too large, or cannot be pickled.")
    if len(members) < len(all_members):
        notes.append(f"Starling has cut {len(all_members) - len(members):,} of the {len(all_members):,} members.")
    shown_before = error.__cause__ if error.__suppress_context__ else error.__context__
    if shown_before is not None and id(shown_before) not in indices:
        notes.append("Starling has cut the exceptions that led to this one.")
    entries = tracebacks.entries_of(error.__traceback__)
    if (excess := len(entries) - limits.entries) > 0:
        outer = limits.entries // 4
        del entries[outer : outer + excess]
        notes.append(f"Starling has cut {excess:,} calls from the middle of the traceback.")
    return Record(
        pickled=pickled,
        entries=[tuple(entry) for entry in entries],
        text=None if is_first else cut_middle(_text_of(error), min(max_bytes // 4, 2048)),
        notes=[cut_middle(note, max_bytes // 2) for note in notes],
        cause=indices.get(id(error.__cause__)),
        context=indices.get(id(error.__context__)),
        suppresses_context=error.__suppress_context__,
        members=members,
    )


def _text_of(error: BaseException) -> str:
    """As `traceback.format_exception_only` has it, which would read the whole chain again for each exception."""
    kind = type(error)
    name = kind.__qualname__
    if kind.__module__ not in ("builtins", "__main__"):
        name = f"{kind.__module__}.{name}"
    try:
        message = str(error)
    except Exception:
        message = "<exception str() failed>"
    return "\n".join([f"{name}: {message}" if message else name, *notes_of(error)])


def _group_base(error: BaseException) -> Any:
    """The class `BaseExceptionGroup`, if the exception is a group."""
    for base in type(error).__mro__:
        if base.__name__ == "BaseExceptionGroup" and base.__module__ in _GROUP_MODULES:
            return base
    return None


def _members_of(error: BaseException) -> Sequence[BaseException]:
    group: Any = error
    return group.exceptions if _group_base(error) else ()


def _without_members(group: BaseException) -> BaseException:
    """A group cannot be empty, and its class depends on whether all members are an `Exception`."""
    placeholder = Exception if isinstance(group, Exception) else BaseException
    return _with_members(group, [placeholder("Starling has cut the members of this group")])


def _with_members(group: Any, members: list[BaseException]) -> BaseException:
    """A copy, since members cannot be replaced. A subclass's constructor may take other arguments."""
    copy: BaseException = _group_base(group).__new__(type(group), group.message, members)
    object.__setattr__(copy, "args", (group.message, members))
    for name, value in vars(group).items():
        # The backport keeps its members in an attribute.
        vars(copy).setdefault(name, value)
    return copy
