"""Loads an input that many tasks take once, and gives each task a copy.

The node identifies inputs, and says when they are gone: `crates/pyhost/src/inputs.rs`. A process records those that are
slow to load. It plans copies of one when it comes again, and spends on that only a fraction of the time that the loads
have taken. It keeps the original if a copy is much faster than a load, or if tasks search its pandas index.
"""

from __future__ import annotations

import dataclasses
import math
import sys
import threading
import time
from collections import deque
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from starling import _fallbacks, _os
from starling._core import task_context
from starling._protocol import bundle_format, call_format, fresh_lists, read_only, wire
from starling._protocol.wire import Buffer, Value
from starling._worker import events

if TYPE_CHECKING:
    from starling._worker.cloning.plan import ClonePlan

_Loads: TypeAlias = Callable[[Sequence[Buffer]], Any]

_SLOW_SECONDS: Final = 0.0005
"""An input that loads faster is not recorded, unless it may have a large index."""
_ENTRIES_MAX: Final = 256
_MEMORY_DIVISOR: Final = 4
"""The originals take at most a process's share of the worker's memory, divided by this."""
_PLANNING_SHARE: Final = 0.25
_PLANNING_SECONDS_MIN: Final = 0.01
_COMPARING_SECONDS_PER_BYTE: Final = 1e-9
_SMALL_BYTES: Final = 2 * 1024 * 1024
"""Comparing so many costs less than the rest of planning."""
_FEW_LOADS_MAX: Final = 3
_SPEEDUP_MIN: Final = 2
_UNSEARCHED_USES_MAX: Final = 4
_WARNING_SECONDS: Final = 2.0
_WARNING_USES: Final = 4
_ID_BYTES: Final = 16


@dataclasses.dataclass
class _Entry:
    """An input that is slow to load."""

    bundle: bytes
    """The digest of the modules with which it was loaded."""
    loads: int = 0
    load_seconds: float = 0.0
    fastest_load: float = math.inf
    plan_after: float = 0.0
    """The value of `load_seconds` from which to try planning."""
    plan: ClonePlan | None = None
    nbytes: int = 0
    clones_on_trial: int | None = None
    """For an original that is kept only for its indexes: the copies within which a task must search one."""
    # The uses since `window_start`, and the time that loading or copying took in them.
    window_start: float = 0.0
    window_uses: int = 0
    window_seconds: float = 0.0


_entries: Final[dict[int, _Entry]] = {}
"""By the input's id, the least recently used first."""
_quick_ids: Final[set[int]] = set()
"""Recent inputs that are quick to load, and need not be timed again."""
_lock: Final = threading.RLock()
_releases: Final[deque[bytes]] = deque(maxlen=16)
"""The last releases. One may overtake a prefetched task."""
_has_warned = False


def load(value: Value, loads: _Loads) -> Any:
    """The result of `loads` for the buffers of an input, or an equal object that shares nothing mutable with it."""
    if value.number in _quick_ids or value.number < wire.INPUT_ID_MIN:
        return loads(value.pieces())
    started = time.perf_counter()
    entry = _entries.get(value.number)
    if entry is not None and (plan := entry.plan) is not None and entry.bundle == _running_bundle():
        return _clone(value, entry, plan, started)
    marks, modules, pieces = read_only.marks, len(sys.modules), value.pieces()
    marked: list[Any] = []
    outer_marks, marks.values = marks.values, marked
    try:
        holder = [loads(pieces)]
    finally:
        marks.values = outer_marks
    seconds = time.perf_counter() - started
    if seconds >= _SLOW_SECONDS or marked or (len(pieces) > 1 and _may_have_index(holder[0], pieces)):
        entry = _record(value.number, seconds if len(sys.modules) == modules else None)
        if (marked and not entry.plan_after) or _should_plan(entry, pieces):
            _keep(value, entry, holder, pieces, marked)
        # The load of an original would be needed anyway.
        if entry.plan is None:
            _warn_if_dominant(entry, started, holder[0])
    elif len(_quick_ids) < _ENTRIES_MAX:
        _quick_ids.add(value.number)
    else:
        _quick_ids.clear()
    return holder.pop()


def release(ids: bytes) -> None:
    """Drops the inputs that an UNPIN names."""
    with _lock:
        _releases.append(ids)
        for number in [number for number in _entries if _is_among(number, ids)]:
            del _entries[number]


def clear() -> None:
    """Drops all inputs."""
    with _lock:
        _entries.clear()


call_format.after_forgetting.append(clear)


def _is_among(number: int, ids: bytes) -> bool:
    return number.to_bytes(_ID_BYTES, "little") in ids


def _running_bundle() -> bytes:
    bundle = bundle_format.running.get()
    return b"" if bundle is None else bundle.digest


def _may_have_index(value: Any, pieces: Sequence[Buffer]) -> bool:
    is_array = type(value) is getattr(sys.modules.get("numpy"), "ndarray", None)
    return not is_array and "pandas" in sys.modules and wire.nbytes(pieces) >= 64 * 1024


def _record(number: int, seconds: float | None) -> _Entry:
    """Counts a load. Its time is `None` if it has imported modules, which the next one need not."""
    bundle = _running_bundle()
    with _lock:
        entry = _entries.pop(number, None)
        entry = _entries[number] = entry if entry is not None and entry.bundle == bundle else _Entry(bundle)
        if len(_entries) > _ENTRIES_MAX:
            del _entries[next(iter(_entries))]
        entry.loads += 1
        if seconds is not None:
            entry.load_seconds += seconds
            entry.fastest_load = min(entry.fastest_load, seconds)
    return entry


def _should_plan(entry: _Entry, pieces: Sequence[Buffer]) -> bool:
    # The partition of a bag seldom has more consumers than that.
    if entry.loads <= _FEW_LOADS_MAX and fresh_lists.is_packed(pieces):
        return False
    if entry.loads > 1:
        # Planning compares all buffers. A large partition that is split or sliced a few times would never repay that.
        is_affordable = entry.load_seconds > _COMPARING_SECONDS_PER_BYTE * (wire.nbytes(pieces) - _SMALL_BYTES)
        return entry.load_seconds > entry.plan_after and (is_affordable or entry.loads > _FEW_LOADS_MAX)
    # An input may be used only once. But if its own code takes far longer than unpickling can, a copy costs little.
    return entry.load_seconds > 0.05 + 200e-9 * len(pieces[0]) + 10e-9 * wire.nbytes(pieces)


def _keep(value: Value, entry: _Entry, holder: list[Any], pieces: Sequence[Buffer], marked: list[Any]) -> None:
    """Tries to keep the object in `holder` as the original, and then replaces it there by a copy."""
    from starling._worker.cloning import buffers, planner
    from starling._worker.cloning.kinds import NotClonableError

    entry.plan_after = math.inf
    try:
        budget = _PLANNING_SECONDS_MIN + _PLANNING_SHARE * entry.load_seconds
        plan = planner.plan_clones(holder, pieces, marked, math.inf if marked else budget)
        nbytes, capacity = max(plan.nbytes, len(pieces[0])), _capacity()
        fresh_pieces = value.pieces() if plan.pieces else ()
        # A task with very many inputs gets their buffers only once.
        if fresh_pieces is pieces or (plan.nbytes if marked else nbytes) > capacity:
            return
        started = time.thread_time()
        clones = plan.build(fresh_pieces)
    except TimeoutError:
        entry.plan_after = 2 * entry.load_seconds
        return
    except (NotClonableError, MemoryError, RecursionError):
        # The planner is recursive, so a value may be nested too deeply for it.
        return
    except _fallbacks.DELIBERATE:
        raise
    except Exception as error:
        # The value has been loaded, so the task runs as it would without the cache.
        _fallbacks.Failure.of("the cache of inputs", error).report()
        return
    is_faster = bool(marked) or (time.thread_time() - started) * _SPEEDUP_MIN < entry.fastest_load
    # The code that loads a value may have written to its buffers.
    if (is_faster or plan.hash_tables) and all(buffers.are_equal(pieces[at], fresh_pieces[at]) for at in plan.pieces):
        plan.objects[0], holder[0] = holder.copy(), plan.finish(clones)
        with _lock:
            entry.plan, entry.nbytes, entry.window_seconds = plan, nbytes, 0.0
            entry.clones_on_trial = None if is_faster else _UNSEARCHED_USES_MAX
            if any(_is_among(value.number, ids) for ids in _releases):
                _entries.pop(value.number, None)
            _evict(capacity, entry)


def _capacity() -> int:
    """The bytes that the originals may take."""
    worker = task_context.get_worker()
    share = worker.memory_limit // worker.nthreads if worker.memory_limit else _os.memory_limit() // _os.cpu_count()
    return share // _MEMORY_DIVISOR


def _evict(capacity: int, newest: _Entry) -> None:
    """The newest entry exceeds the capacity only if it is read-only, and then a task needs its memory anyway."""
    excess = sum(entry.nbytes for entry in _entries.values()) - capacity
    for entry in list(_entries.values()):
        if excess > 0 and entry.plan is not None and entry is not newest:
            excess -= entry.nbytes
            # Inputs that evict each other are planned ever more rarely.
            entry.plan, entry.nbytes, entry.plan_after = None, 0, 2 * entry.load_seconds


def _clone(value: Value, entry: _Entry, plan: ClonePlan, started: float) -> Any:
    clone = plan.clone(value.pieces() if plan.pieces else ())
    with _lock:
        if _entries.pop(value.number, None) is not None:
            _entries[value.number] = entry
        if entry.clones_on_trial is not None and not any(table.is_used for table in plan.hash_tables):
            entry.clones_on_trial -= 1
            if entry.clones_on_trial <= 0:
                # A later computation may search it.
                entry.plan, entry.nbytes, entry.plan_after = None, 0, 16 * entry.load_seconds
    _warn_if_dominant(entry, started, clone)
    return clone


def _warn_if_dominant(entry: _Entry, started: float, value: Any) -> None:
    """Counts a use that began at `started`, and tells the clients if the process does little else than load it."""
    global _has_warned
    now = time.perf_counter()
    if entry.window_seconds * 4 < started - entry.window_start:
        entry.window_start, entry.window_uses, entry.window_seconds = started, 0, 0.0
    entry.window_uses += 1
    entry.window_seconds += now - started
    is_long = entry.window_uses >= _WARNING_USES and entry.window_seconds >= _WARNING_SECONDS
    if is_long and entry.window_seconds * 2 > now - entry.window_start and not _has_warned:
        _has_warned = True
        message = (
            f"tasks spend most of their time on getting their own copy of an input (a {type(value).__qualname__}). If "
            "they do not change it, pass them client.scatter(starling.read_only(value)), which each process loads once"
        )
        events.current().log_event("warn", {"message": message, "once": "read_only"})
