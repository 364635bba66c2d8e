"""Intercepts dask.dataframe expressions before Dask optimizes them, so that `_frames` can translate them to SQL.

A scheduler receives them too late: they are already lowered, and lowering a sort runs tasks.
"""

from __future__ import annotations

import contextlib
import functools
import sys
import types
import weakref
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from starling import _fallbacks
from starling._computations.entry_points import earlier_stage, run_computation, set_file_finder
from starling._computations.repeated_reads import ParsedFiles
from starling._core import journal_hooks, open_clients, task_context
from starling._core.context_values import setting
from starling._core.scopes import Scope
from starling._dask_compat import import_hooks, patching, releases
from starling._dask_compat.private_members import frame_class
from starling._dask_compat.sort_samples import SampleSeed, keep_divisions
from starling._dask_compat.switches import Switch
from starling._dask_hooks.scheduler import client_of, is_starling

if TYPE_CHECKING:
    from starling._dask_compat.graphs import Graph, Lowered
    from starling._dask_compat.meta_cache import MetaCache
    from starling._frames.run.fed_reads import ReadFeeder
    from starling.client import Client

_metas: Final[ContextVar[MetaCache | None]] = ContextVar("metas", default=None)
"""Set inside a computation that is already planned, so that nested ones, such as a sort's sampling, are not
intercepted."""
_feeder: Final[ContextVar[ReadFeeder | None]] = ContextVar("feeder", default=None)
"""Set inside a blocking computation whose tasks may take their CSV from the engine."""
_TASK_HOOKS: Final = (
    ("lower_reduction", "task_faults.lower_numbered_keys"),
    ("lower_reduction", "task_order.lower_reduction"),
    ("lower_sort", "task_order.lower_sort"),
    ("lower_set_index", "task_order.lower_set_index"),
    ("lower_set_partition", "task_order.lower_set_index"),
    ("lower_reduction", "task_faults.lower_grouping"),
    ("simplify_reduction", "task_faults.simplify_reduction"),
    ("simplify_set_index", "task_faults.simplify_set_index"),
    ("simplify_sort", "task_faults.simplify_sort"),
    ("resample_divisions", "task_faults.resample_divisions"),
    ("reduction_meta", "task_faults.grouping_meta"),
    ("median_partitions", "task_faults.median_partitions"),
    ("sort_divisions", "sort_divisions.calculate_divisions"),
    ("optimize_stages", "read_fusion.optimize"),
    ("fuse_files", "read_fusion.fuse_files"),
    ("fuse_arrow_files", "read_fusion.fuse_files"),
)
"""Patches of Dask's expressions, each with its wrapper in `_frames`, which make tasks agree with the engine."""


class _SchedulerChoice(NamedTuple):
    """Records that Dask chose a Starling scheduler for these frames. Weak references avoid keeping their data alive."""

    schedule: Any
    frames: list[weakref.ref[Any]]

    def is_for(self, roots: list[Any]) -> bool:
        return [id(getattr(frame(), "expr", None)) for frame in self.frames] == list(map(id, roots))


_last_choice: Final[ContextVar[_SchedulerChoice | None]] = ContextVar("last_choice", default=None)
"""Passes the scheduler from `get_scheduler` to `optimize`, the two steps of `dask.compute`. They are patched instead of
`compute` itself, which users may have imported by name."""

_sample_seed: Final = SampleSeed()


def update(scheduler: object, has_clients: bool) -> None:
    """Listens to the open clients."""
    _sample_seed.set_fixed(has_clients)


def prepare_engine() -> None:
    """Does the work of every first computation in advance, if the program has imported dask.dataframe."""
    if "dask.dataframe" not in sys.modules or task_context.current_slot():
        return
    try:
        if releases.why_unsupported() or not _is_engine_enabled():
            return
    except ValueError:
        # The first computation raises this error for the invalid setting.
        return
    # An import fails if the program has run out of file descriptors. The first computation then tries again.
    with _fallbacks.optional("the warm-up of the SQL engine"), contextlib.suppress(OSError):
        from starling._frames import compute

        with _mark_planned():
            compute.prepare()


@functools.cache
def install() -> None:
    import_hooks.after_import("dask.dataframe", _attach)


@functools.cache
def _attach(_: types.ModuleType) -> None:
    if releases.why_unsupported():
        return
    patching.attach("get_scheduler", _record_choice)
    patching.attach("optimize", _optimize_later)
    patching.attach("frame_persist", _persist)
    patching.attach("frame_to_csv", _to_csv)
    for key, wrapper in _TASK_HOOKS:
        patching.attach_while(_adjusts_tasks, key, f"_frames.{wrapper}")
    patching.attach_while(lambda: open_clients.are_open, "json_keys", "_frames.json_keys.order_keys")
    patching.attach_all({"csv_sample": _read_csv}, lambda: open_clients.are_open)
    patching.modify("quantile_seed", _attach_seed)
    patching.attach("lower_set_index", keep_divisions)
    patching.attach_while(
        lambda: open_clients.are_open, "tokenize_parquet", "_dask_compat.parquet_tokens.tokenize_parquet_read"
    )
    patching.attach_all({"merge_labels": _merge, "merge_meta": _merge_meta}, lambda: open_clients.are_open)
    patching.attach_all({"pandas_divisions": _pandas_divisions}, lambda: open_clients.are_open and _is_engine_enabled())
    for key in ("blockwise_meta", "assign_meta", "reduction_meta"):
        patching.attach(key, _shared_meta)


def _read_csv(read_pandas: Callable[..., Any], /, *args: Any, **options: Any) -> Any:
    from starling._frames.csv_blocks import read_with_whole_sample

    return read_with_whole_sample(read_pandas, *args, **options)


def _shared_meta(by_dask: Callable[[Any], Any], expression: Any) -> Any:
    return by_dask(expression) if (metas := _metas.get()) is None else metas.meta_of(by_dask, expression)


def _merge_meta(by_dask: Callable[[Any], Any], merge: Any) -> Any:
    from starling._dask_compat.merge_meta import merge_meta

    if Switch.SHARE_METAS.is_off():
        return merge_meta(by_dask, merge)
    return _shared_meta(functools.partial(merge_meta, by_dask), merge)


def _pandas_divisions(by_dask: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    from starling._dask_compat.pandas_divisions import division_locations

    return division_locations(by_dask, *args, **kwargs)


def _merge(merge: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    from starling._dask_compat.merge_labels import merge_on_lists

    return merge_on_lists(merge, *args, **kwargs)


def _attach_seed(defaults: dict[str, Any]) -> None:
    from starling._frames.settings import find_outdated_package

    # `_dask_compat.expressions` may be what is importing dask.dataframe, so this must not need it.
    if not find_outdated_package():
        _sample_seed.attach(defaults)


def narrows_reads() -> bool:
    """True within a computation of frames, if the engine's readers are available."""
    from starling._frames.settings import engine_status

    return _metas.get() is not None and not engine_status()


def _adjusts_tasks() -> bool:
    """True if Dask's tasks are adjusted.

    That also holds with the engine off, so that the setting never changes results. Each wrapper also checks its own
    target, and calls the original method if the target has changed.
    """
    from starling._frames.settings import engine_status

    return open_clients.are_open and not engine_status()


def _record_choice(
    get_scheduler: Callable[..., Any],
    get: Any = None,
    scheduler: Any = None,
    collections: Any = None,
    *args: Any,
    **kwargs: Any,
) -> Any:
    schedule = get_scheduler(get, scheduler, collections, *args, **kwargs)
    _last_choice.set(None)
    if is_starling(schedule) and isinstance(collections, list) and _should_intercept(collections):
        if releases.schedules_expressions():
            _last_choice.set(_SchedulerChoice(schedule, list(map(weakref.ref, collections))))
        else:
            _report_old_dask(collections)
    return schedule


def _report_old_dask(frames: list[Any]) -> None:
    """Reports that the engine is unavailable, for Dask releases that have no `optimize` step to intercept."""
    from starling._frames import compute
    from starling._frames.settings import engine_status

    if reason := engine_status():
        compute.report_unavailable([frame.expr for frame in frames], reason)


def _optimize_later(optimize: Callable[..., Any], finalize: Any, /, *args: Any, **kwargs: Any) -> Any:
    if (choice := _last_choice.get()) is not None:
        from starling._dask_compat.lowering import roots_of

        _last_choice.set(None)
        if choice.is_for(roots := roots_of(finalize)) and _can_wait(client_of(choice.schedule)):
            return Unoptimized(roots)
    return optimize(finalize, *args, **kwargs)


class Unoptimized:
    """The unoptimized expressions, which the patched `dask.compute` passes to the client in place of a graph."""

    def __init__(self, roots: list[Any]) -> None:
        self.roots = roots

    def __dask_keys__(self) -> list[Any]:
        return []

    def compute(self, client: Client, sync: bool, options: Mapping[str, Any]) -> Any:
        from starling._frames import compute

        def compute_with_tasks(roots: list[Any]) -> Any:
            # Dask's optimizer computes the samples of sorts.
            with earlier_stage():
                graph, keys = compute.optimize_for_tasks(roots)
            return client.get(graph, keys, sync=sync, **options)

        with _mark_planned(self.roots):
            if not sync:
                return compute_with_tasks(self.roots)
            run = functools.partial(compute.compute, client, self.roots, options, compute_with_tasks)
            with _feeding(compute.make_feeder(client, self.roots, options)):
                return client._journal().compute_frames(self.roots, run)


@contextlib.contextmanager
def _feeding(feeder: ReadFeeder | None) -> Iterator[None]:
    try:
        with setting(_feeder, feeder):
            yield
    finally:
        # A traceback would keep the rows on the workers.
        if feeder is not None:
            feeder.release()


def feed_reads(lowered: Lowered) -> Graph:
    """A lowering pass."""
    return lowered.graph if (feeder := _feeder.get()) is None else feeder.feed(lowered)


@contextlib.contextmanager
def rewritten(
    client: Client | None, collections: list[Any], options: Mapping[str, Any], is_persisted: bool
) -> Iterator[list[Any]]:
    """Starts the SQL fragments, and yields a list of equivalent collections, or of futures that the program holds.

    The `with` block must submit each collection, and replace it in the list by its future or its persisted form.
    """
    _last_choice.set(None)
    if client is None or not _should_intercept(collections):
        yield collections
        return
    from starling._frames import compute, held_results

    values = [held_results.find(client, item.expr, is_persisted) for item in collections]
    missing = {position: collections[position] for position, value in enumerate(values) if value is None}
    with _mark_planned(item.expr for item in collections):
        remainders = compute.rewrite(client, list(missing.values()), options, is_persisted) if missing else []
        on_engine = []
        for position, remainder in zip(missing, remainders, strict=True):
            values[position] = remainder
            if remainder is not missing[position]:
                on_engine.append(position)
        yield values
    for position in on_engine:
        held_results.remember(client, missing[position].expr, values[position])


def _persist(persist: Callable[..., Any], frame: Any, /, *args: Any, **options: Any) -> Any:
    from dask.base import get_scheduler

    client = client_of(get_scheduler(scheduler=options.get("scheduler")))
    if client is None:
        _last_choice.set(None)
        return persist(frame, *args, **options)

    def persist_on_cluster() -> Any:
        with Scope(client._session), rewritten(client, [frame], options, is_persisted=True) as values:
            values[0] = persist(values[0], *args, **options)
        return values[0]

    return run_computation(client._session, "persist", persist_on_cluster)


def with_partition_count(persisted: Any, count: int) -> Any:
    """Repairs a persisted frame with other divisions than futures. Dask takes the divisions before its last pass of the
    optimizer, which fuses the files of a read with few columns."""
    if not isinstance(persisted, frame_class()) or type(persisted.expr).__name__ != "FromGraph":
        return persisted
    if persisted.npartitions == count:
        return persisted
    from starling._dask_compat.expressions import new_collection

    return new_collection(persisted.expr.substitute_parameters({"divisions": (None,) * (count + 1)}))


def _to_csv(to_csv: Callable[..., Any], frame: Any, /, *args: Any, **options: Any) -> Any:
    """Dask writes CSV by delayed calls, which would hide the frame's expression."""
    from dask.base import get_scheduler

    client = client_of(get_scheduler()) if open_clients.are_open else None
    if client is None or client.asynchronous or not _should_intercept([frame]):
        return to_csv(frame, *args, **options)
    from starling._frames import compute
    from starling._frames.run.csv_writes import may_take_rows_from_engine

    if not may_take_rows_from_engine(client, frame, args, options):
        return to_csv(frame, *args, **options)

    def write() -> Any:
        feeding = _feeding(compute.make_feeder(client, [frame.expr], {}))
        with Scope(client._session, is_blocking=True), _mark_planned([frame.expr]), feeding:
            return to_csv(compute.prepare_csv_write(client, frame), *args, **options)

    return run_computation(client._session, "compute", write, is_blocking=True)


def note_files(dsk: Any) -> None:
    """Lets the current computation look for the files that Dask's expression parses, if it turns out to be slow."""
    if frame_class() and not isinstance(dsk, Mapping):
        set_file_finder(functools.partial(_find_files, dsk.roots if isinstance(dsk, Unoptimized) else [dsk]))


def _find_files(roots: list[Any]) -> ParsedFiles | None:
    from starling._frames.settings import engine_status

    if engine_status():
        return None
    from starling._frames.parsed_files import find_parsed_files

    return find_parsed_files(roots)


def _can_wait(client: Client | None) -> bool:
    return client is not None and not client.asynchronous


def _should_intercept(collections: list[Any]) -> bool:
    frame = frame_class()
    if _metas.get() is not None or not collections or not all(isinstance(each, frame) for each in collections):
        return False
    is_write = any(type(each.expr).__name__ == "ToParquet" for each in collections)
    if is_write and not journal_hooks.of_program().allows_engine_writes:
        return False
    # The samples from which Dask chooses divisions must come from its own partitions.
    return not any(type(each.expr).__name__ == "RepartitionQuantiles" for each in collections) and _is_engine_enabled()


def _is_engine_enabled() -> bool:
    from starling._settings.native import Mode, read_settings

    return read_settings().mode is not Mode.OFF


def _mark_planned(roots: Iterable[Any] = ()) -> contextlib.AbstractContextManager[None]:
    from starling._dask_compat.meta_cache import MetaCache
    from starling._frames.expressions import walk

    metas = MetaCache()
    if not Switch.SHARE_METAS.is_off():
        with _fallbacks.optional("the cache of metas"):
            for expr in walk(roots):
                metas.remember(expr)
    return setting(_metas, metas)
