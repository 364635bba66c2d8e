"""Repeats a `to_parquet` without losing its finished files, and without leaving any row twice.

An overwrite keeps the files of earlier runs, and an append gets its earlier offset. The tasks are then skipped one by
one, if their files are intact. The call's other files are removed before its tasks run, but only those that
`Ownership` proves to be the job's, unless the call asks to overwrite.
"""

from __future__ import annotations

import base64
import contextlib
import io
import json
import posixpath
from collections.abc import Callable, Collection, Iterable, Sequence
from inspect import BoundArguments
from typing import Any, Final

import pyarrow.parquet as pq
from fsspec.utils import stringify_path

from starling._dask_compat.frames import ArrowDatasetEngine
from starling._resume.dask_io.location import Location
from starling._resume.dask_io.outputs import dataset_id
from starling._resume.dask_io.targets import WriteCall, WriteMode, WriteTarget
from starling._resume.dask_io.tracker import earlier_manifests, remove_earlier_manifests
from starling._resume.dask_io.write_rules import parquet_file_name
from starling._resume.dask_io.writer_context import WriterContext
from starling._resume.summary import FINISH_ANYWAY, START_OVER, enumerate_files
from starling.errors import ResumeError

_FIXED_NAMES_MAX: Final = 1000
"""Each task carries the table of names, so a longer one is made only if `name_function` is seen to vary."""


def write_parquet(context: WriterContext, write: Callable[..., Any], call: BoundArguments) -> Any:
    arguments = call.arguments
    if arguments["overwrite"] and arguments["append"]:
        return write(*call.args, **call.kwargs)
    options: tuple[Any, ...] = arguments["filesystem"], {}, {}, arguments["storage_options"]
    fs, (path, *_), *_ = ArrowDatasetEngine.extract_filesystem(stringify_path(arguments["path"]), *options)
    target = context.open_target(Location.of(path, fs))
    if target.call_count == 0 and target.earlier_calls:
        _find_leftovers(context, target)
    target.is_protected = bool(arguments["append"])
    should_compute, arguments["compute"] = arguments["compute"], False
    begin = _overwrite if arguments["overwrite"] else _append if arguments["append"] else _add_files
    earlier = target.earlier_call
    lazy_write = begin(context, target, lambda: write(*call.args, **call.kwargs), arguments)
    # Otherwise the program may be skipping the calls that have finished.
    if target.is_recreated or (earlier and earlier.has_source(target.earlier_calls[target.call_count - 1].source)):
        target.leftovers.premature = _files_of(target, target.remaining_calls)
    if not should_compute:
        return lazy_write
    result = lazy_write.compute(**(arguments["compute_kwargs"] or {}))
    if not target.remaining_calls:
        remove_earlier_manifests(target)
    fs.invalidate_cache(path)
    return result


def _find_leftovers(context: WriterContext, target: WriteTarget) -> None:
    files, ownership = dict(target.location.walk()), context.job.files.ownership
    partitions = _earlier_partitions(context, target)
    own = {}
    for name in _named_by(files, target.earlier_calls):
        # Other jobs use the same names in other partitions.
        is_expected = "=" not in name.partition("/")[0] or posixpath.dirname(name) in partitions
        if ownership.owns(target.location.join(name), files[name], is_expected):
            own[name] = files[name]
    target.leftovers.reset(own)


def _overwrite(context: WriterContext, target: WriteTarget, write: Callable[[], Any], arguments: dict[str, Any]) -> Any:
    context.job.files.refuse_replacing_input(target)
    target.leftovers.is_overwritten = True
    if not target.can_keep_files:
        target.forget_remaining_calls()
        target.leftovers.reset({})
        return _record(target, write(), WriteCall(WriteMode.REPLACE), (), ())
    arguments["overwrite"] = False
    own = target.leftovers.stamps.keys()
    target.location.remove_files([name for name, _ in target.location.walk() if name not in own])
    return _record(target, write(), WriteCall(WriteMode.REPLACE), (), own - _files_of(target, target.earlier_calls[1:]))


def _append(context: WriterContext, target: WriteTarget, write: Callable[[], Any], arguments: dict[str, Any]) -> Any:
    context.job.files.refuse_unknown_append(target)
    earlier, source = target.earlier_call, None if target.is_recreated else context.fingerprint([arguments["df"]])
    files = dict(target.location.walk())
    leftovers = target.leftovers.stamps
    # A leftover that is not in the listing is set aside.
    added = {name for name in _files_of(target, target.remaining_calls) if files.get(name) in (None, leftovers[name])}
    context.job.files.refuse_reading(target, added if target.call_count == 0 else ())
    base = files.keys() - added
    offset = sum(not any(part.startswith((".", "_")) for part in name.split("/")) for name in base)
    if earlier is not None and earlier.mode is WriteMode.APPEND:
        details, has_same_base = earlier.details, earlier.details["offset"] == offset
        is_repeated = has_same_base if target.is_recreated else earlier.has_source(source)
        if is_repeated:
            taken = _named_by(base, target.remaining_calls)
            _check_other_writers(context, target, taken, has_same_base or not added)
            if has_same_base or added:
                arguments.update(append=False, write_metadata_file=details["writes_metadata"])
                metadata = _earlier_metadata(target, earlier)
                lazy_write = _with_parameters(write(), append=True, offset=details["offset"], fmd=metadata)
                lazy_write = _avoid_names(context, lazy_write, taken, details["names"])
                return _record(
                    target, lazy_write, WriteCall(WriteMode.APPEND, source, details), base, _own_files(target)
                )
    if added and not target.is_recreated:
        raise ResumeError(
            f"an earlier run has written to {target.url}, and this run would append other data or at another place: "
            f"remove {enumerate_files(added)}, and any `_metadata` that lists them, {START_OVER}"
        )
    target.leftovers.remove(added)
    lazy_write = _avoid_names(context, write(), base if context.job.is_resuming else (), ())
    operand = lazy_write.expr.operand
    details = {"offset": operand("offset"), "writes_metadata": bool(operand("write_metadata_file"))}
    previous = target.earlier_calls[target.call_count - 1].details if target.call_count else {}
    if details["writes_metadata"] and not previous.get("writes_metadata"):
        content = operand("fmd") is not None and target.location.join("_metadata").read()
        details["metadata"] = base64.b64encode(content or b"").decode()
    return _record(target, lazy_write, WriteCall(WriteMode.APPEND, source, details), base, ())


def _check_other_writers(
    context: WriterContext, target: WriteTarget, taken: Iterable[str], has_same_base: bool
) -> None:
    """Takes the foreign files with the names of this job's. One that the job has written may still have its rows."""
    files = map(target.location.join, taken)
    knows_all_runs = all(run.has_all_records for run in context.job.contents.runs.values())
    changed = [file.url for file in files if not knows_all_runs or context.job.files.ownership.has_written(file)]
    if changed and not context.job.options.resume_anyway:
        raise ResumeError(
            f"an earlier run may have appended {enumerate_files(changed)}, which has no recorded stamp: rename "
            f"it if it has another job's rows, or else move it away, and run the program again, {FINISH_ANYWAY}"
        )
    if not has_same_base and target.remaining_calls[0].details["writes_metadata"]:
        own = enumerate_files(_files_of(target, target.remaining_calls))
        raise ResumeError(
            f"an earlier run has appended to {target.url}, and something else has changed it since, which its "
            f"`_metadata` would lose: remove {own}, and that file if it lists them, and run the program again"
        )


def _avoid_names(context: WriterContext, lazy_write: Any, foreign: Collection[str], earlier: Sequence[str]) -> Any:
    """Dask numbers appended files by counting, so another job may have taken the names that this one has not written.
    Those get the id of the job, and keep it in later runs."""
    mark = f"-{context.job.folder.location[-8:]}"
    taken = {name.replace(mark, "") for name in earlier if mark in name}
    for file in foreign:
        taken.update(_suffixes(file))
    if not taken or taken.isdisjoint(names := _file_names(lazy_write)):
        return lazy_write
    names = [mark.join(posixpath.splitext(name)) if name in taken else name for name in names]
    table = dict(enumerate(names, lazy_write.expr.operand("offset")))
    return _with_parameters(lazy_write, name_function=table.__getitem__)


def _earlier_metadata(target: WriteTarget, earlier: WriteCall) -> Any:
    """The `_metadata` to which an append adds. It is in the journal unless the previous call has just written it."""
    if "metadata" in earlier.details:
        content: bytes | None = base64.b64decode(earlier.details["metadata"])
    else:
        content = target.location.join("_metadata").read() if earlier.details["writes_metadata"] else None
    return pq.read_metadata(io.BytesIO(content)) if content else None


def _add_files(context: WriterContext, target: WriteTarget, write: Callable[[], Any], arguments: dict[str, Any]) -> Any:
    """Without `overwrite`, other jobs may write to the same folder, and the program may skip finished calls."""
    earlier, source = target.earlier_call, None if target.is_recreated else context.fingerprint([arguments["df"]])
    # The files of other data stay, unless the tasks write over them.
    is_repeated = target.is_recreated or (earlier is not None and earlier.has_source(source))
    own = _own_files(target) if is_repeated else set()
    base = dict(target.location.walk()).keys() - own - _files_of(target, target.remaining_calls[1:])
    return _record(target, write(), WriteCall(WriteMode.UPDATE, source), base, own)


def _record(target: WriteTarget, lazy_write: Any, call: WriteCall, base: Collection[str], own: Collection[str]) -> Any:
    """Records a call whose folder had the files `base` before it, and has its files `own` from earlier runs."""
    names, operand = _file_names(lazy_write), lazy_write.expr.operand
    name_function, offset = operand("name_function"), operand("offset")
    if name_function is not None and (len(names) <= _FIXED_NAMES_MAX or name_function(offset) != names[0]):
        # A name may contain the time or a random number.
        lazy_write = _with_parameters(lazy_write, name_function=dict(enumerate(names, offset)).__getitem__)
    target.expiring |= set(reusable := _matching(own, names))
    target.leftovers.remove(set(own) - reusable)
    details = {
        **call.details,
        "names": names,
        "base": sorted(_matching(base, names)),
        "writes_metadata": bool(operand("write_metadata_file")),
    }
    target.record_call(WriteCall(call.mode, call.source, details))
    return lazy_write


def _file_names(lazy_write: Any) -> list[str]:
    """Dask's optimizer may merge partitions."""
    expression = lazy_write.expr
    offset, count = expression.operand("offset"), expression.optimize(fuse=False).frame.npartitions
    return [parquet_file_name(expression.operand("name_function"), offset + number) for number in range(count)]


def _with_parameters(lazy_write: Any, **parameters: Any) -> Any:
    return type(lazy_write)(lazy_write.expr.substitute_parameters(parameters))


def _own_files(target: WriteTarget) -> set[str]:
    """The leftovers of the next call's counterpart."""
    calls = target.remaining_calls
    return _files_of(target, calls[:1]) - _files_of(target, calls[1:])


def _files_of(target: WriteTarget, calls: Sequence[WriteCall]) -> set[str]:
    """The leftovers of these calls."""
    return _named_by(target.leftovers.stamps, calls)


def _named_by(files: Iterable[str], calls: Sequence[WriteCall]) -> set[str]:
    """The files that have the names of these calls, and did not exist before them."""
    if not calls:
        return set()
    first_call: dict[str, int] = {}
    for number, call in reversed(list(enumerate(calls))):
        first_call.update(dict.fromkeys(call.details.get("names", ()), number))
    bases = [set(call.details.get("base", ())) for call in calls]
    found = set()
    for file in files:
        if any(name in first_call and file not in bases[first_call[name]] for name in _suffixes(file)):
            found.add(file)
    return found


def _matching(files: Iterable[str], names: Iterable[str]) -> set[str]:
    """The files that have one of these names, in any partition."""
    wanted = set(names)
    return {file for file in files if not wanted.isdisjoint(_suffixes(file))}


def _suffixes(file: str) -> Iterable[str]:
    """The name of a file, and its name within each of the partitions that contain it."""
    yield file
    while "=" in (parts := file.partition("/"))[0] and (file := parts[2]):
        yield file


def _earlier_partitions(context: WriterContext, target: WriteTarget) -> set[str]:
    """The folders to which earlier runs have written: by the records of finished tasks, and the manifests of others."""
    writes = context.job.contents.known_writes()
    dataset = dataset_id(target.location)
    files = [name for it in writes if it.get("dataset") == dataset for name in it["files"]]
    for name in earlier_manifests(target):
        # A task that has not completed its manifest has written nothing.
        with contextlib.suppress(ValueError):
            files += json.loads(target.location.join(name).read() or b"")
    return set(map(posixpath.dirname, files))
