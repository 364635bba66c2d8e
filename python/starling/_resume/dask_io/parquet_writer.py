"""Repeats a `to_parquet` without losing its finished files, and without leaving any row twice.

An overwrite keeps the files of earlier runs, and an append gets its earlier offset. The tasks are then skipped one by
one, if their files are intact. The call's other files are removed before its tasks run, but only those that
`Ownership` proves to be the job's, unless the call asks to overwrite.

From plan version 1, an overwrite of a folder that has files is staged, in a folder that is the same in each run. Once
it is committed, later runs repeat it under the final names, where they find the files of the staged tasks.

The `details` of each recorded call have these keys:

- `names`: the names of its files, without the folders of partitions.
- `base`: the files with those names that existed before the call.
- `writes_metadata`: whether it writes `_metadata`.
- `offset`, for an append: the number of its first file.
- `metadata`, for an append: the earlier `_metadata` in Base64, unless the previous call has written that.
"""

from __future__ import annotations

import base64
import contextlib
import io
import json
import posixpath
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from inspect import BoundArguments
from typing import Any, Final

import pyarrow.parquet as pq
from fsspec.utils import stringify_path

from starling._core.journal_hooks import PlanVersion
from starling._dask_compat import staged_overwrites
from starling._dask_compat.frames import ArrowDatasetEngine
from starling._dask_compat.staged_names import FOLDER_PREFIX, SUFFIX
from starling._dask_hooks import overwrites
from starling._resume.dask_io.location import Location, Stamp
from starling._resume.dask_io.outputs import dataset_id
from starling._resume.dask_io.targets import JournaledTarget, WriteCall, WriteMode
from starling._resume.dask_io.tracker import list_earlier_manifests, remove_earlier_manifests
from starling._resume.dask_io.write_rules import parquet_file_name
from starling._resume.dask_io.writer_context import WriterContext
from starling._resume.observing.observer import Unobserved
from starling._resume.summary import FINISH_ANYWAY, START_OVER, enumerate_files
from starling.errors import ResumeError

_FIXED_NAMES_MAX: Final = 1000
"""A table of names replaces `name_function`. Each task carries it, so a longer one is made only if the names vary."""
_IS_STAGED: Final = "has a staged overwrite"
"""The flag of a target. Journals store this text."""


def write_parquet(context: WriterContext, write: Callable[..., Any], call: BoundArguments) -> Any:
    """Wraps `to_parquet`. `write` is the original function, and `call` has its arguments."""
    arguments = call.arguments

    def call_writer() -> Any:
        """Passes the arguments as they are now, with any changes that were made to them."""
        return write(*call.args, **call.kwargs)

    if arguments["overwrite"] and arguments["append"]:
        # Dask refuses this combination.
        return call_writer()
    options: tuple[Any, ...] = arguments["filesystem"], {}, {}, arguments["storage_options"]
    fs, paths, *_ = ArrowDatasetEngine.extract_filesystem(stringify_path(arguments["path"]), *options)
    path, *_ = paths
    target = context.open_target(Location.of(path, fs))
    if target.is_before_first_repeat:
        _find_leftovers(context, target)
    target.is_protected = bool(arguments["append"])
    # The call must be recorded, and its expression adjusted, before any task runs.
    should_compute = arguments["compute"]
    arguments["compute"] = False
    earlier = target.earlier_call
    if arguments["overwrite"]:
        lazy_write = _overwrite(context, target, call_writer, arguments)
    elif arguments["append"]:
        lazy_write = _append(context, target, call_writer, arguments)
    else:
        lazy_write = _add_files(context, target, call_writer, arguments)
    # If this call has other data than the earlier one, the program may be skipping the calls that have finished. Their
    # files must then stay visible.
    if target.is_recreated or (earlier is not None and earlier.has_source(_last_call(target).source)):
        target.leftovers.premature = _leftovers_of(target, target.remaining_calls)
    if not should_compute:
        return lazy_write
    result = lazy_write.compute(**(arguments["compute_kwargs"] or {}))
    if not target.remaining_calls:
        remove_earlier_manifests(target)
    fs.invalidate_cache(path)
    return result


def _last_call(target: JournaledTarget) -> WriteCall:
    """Returns the call that this run has recorded last. There must be one."""
    return target.earlier_calls[target.call_count - 1]


def _find_leftovers(context: WriterContext, target: JournaledTarget) -> None:
    """Makes the files that earlier runs have written, and that are still the job's, the target's leftovers."""
    files = dict(target.location.walk())
    ownership = context.job.files.ownership
    partitions = _find_earlier_partitions(context, target)
    staging = _staging_name(context)
    # Before the commit, an old object with the same content has the stamp of a staged one.
    is_committed = _IS_STAGED in target.flags and not _has_staged_files(files, staging)
    own = {}
    for name in _named_by(files, target.earlier_calls):
        if is_committed and ownership.has_finished(target.location.join(f"{staging}/{name}{SUFFIX}"), files[name]):
            own[name] = files[name]
            continue
        is_in_partition = "=" in name.partition("/")[0]
        # Other jobs use the same names in other partitions.
        is_expected = not is_in_partition or posixpath.dirname(name) in partitions
        if ownership.owns(target.location.join(name), files[name], is_expected):
            own[name] = files[name]
    target.leftovers.reset(own)


def _overwrite(
    context: WriterContext, target: JournaledTarget, write: Callable[[], Any], arguments: dict[str, Any]
) -> Any:
    """Prepares a call with `overwrite=True`, and returns its lazy write."""
    context.job.files.refuse_replacing_input(target)
    target.leftovers.is_overwritten = True
    call = WriteCall(WriteMode.REPLACE)
    if _needs_staging(context, target):
        arguments["overwrite"] = False
        lazy_write = write()
        if staged_overwrites.can_stage(lazy_write):
            return _overwrite_by_staging(context, target, lazy_write)
        arguments["overwrite"] = True
    if not target.can_keep_files:
        target.forget_remaining_calls()
        target.leftovers.reset({})
        return _record_call(target, write(), call, base=(), own=())
    # Dask would delete the whole folder. Only the files that are not the job's are deleted instead.
    arguments["overwrite"] = False
    leftovers = target.leftovers.stamps.keys()
    foreign = [name for name, _ in target.location.walk() if name not in leftovers]
    target.location.remove_files(foreign)
    lazy_write = write()
    own = leftovers - _leftovers_of(target, target.earlier_calls[1:])
    lazy_write = _record_call(target, lazy_write, call, base=(), own=own)
    if _IS_STAGED in target.flags:
        overwrites.has_staged_write.set()
        return _with_parameters(lazy_write, fmd=staged_overwrites.Overwrite(old_entries=None))
    return lazy_write


def _staging_name(context: WriterContext) -> str:
    return FOLDER_PREFIX + context.job.folder.location[-16:]


def _has_staged_files(files: Iterable[str], staging: str) -> bool:
    return any(name.startswith(f"{staging}/") for name in files)


def _needs_staging(context: WriterContext, target: JournaledTarget) -> bool:
    """True if the target has files, unless an earlier run has already replaced the old table by its own files."""
    if context.job.plan_version < PlanVersion.V1 or not overwrites.has_staging_patches():
        return False
    files = [name for name, _ in target.location.walk()]
    if _has_staged_files(files, _staging_name(context)):
        return True
    return bool(files) and not (target.can_keep_files and target.leftovers.stamps)


def _overwrite_by_staging(context: WriterContext, target: JournaledTarget, lazy_write: Any) -> Any:
    """Records an overwrite that keeps the old table until its last task, and returns its final lazy write."""
    staging_name = _staging_name(context)
    if target.is_before_first_repeat:
        _remove_other_outputs(context, target)
    target.forget_remaining_calls()
    target.leftovers.reset({})
    target.set_flags(_IS_STAGED)
    lazy_write = _record_call(target, lazy_write, WriteCall(WriteMode.REPLACE), base=(), own=())

    # An earlier run may have had more partitions, or other names. The manifests of its tasks stay.
    staging = target.location.join(staging_name)
    present = {name for name, _ in staging.walk() if name.endswith(SUFFIX) or "/" not in name}
    names = {name + SUFFIX for name in _last_call(target).details["names"]}
    reusable = _matching(present, names) if lazy_write.expr.operand("partition_on") else names
    staging.remove_files(present - reusable)

    overwrites.has_staged_write.set()
    # A later run must not roll the moves back.
    return staged_overwrites.stage(lazy_write, staging_name, context=Unobserved)


def _remove_other_outputs(context: WriterContext, target: JournaledTarget) -> None:
    """Removes what earlier runs have written to the target outside of the staging folder.

    Otherwise the tasks of these files would be skipped, and the commit would then remove the files as old ones.
    """
    job = context.job
    outputs = []
    for name, _ in target.location.walk():
        file = target.location.join(name)
        is_written = job.files.ownership.has_written(file) or file.url in job.effects.files
        if is_written and not name.startswith(FOLDER_PREFIX):
            outputs.append(name)
    target.location.remove_files(outputs)


def _append(
    context: WriterContext, target: JournaledTarget, write: Callable[[], Any], arguments: dict[str, Any]
) -> Any:
    """Prepares a call with `append=True`, and returns its lazy write."""
    context.job.files.refuse_unknown_append(target)
    earlier = target.earlier_call
    source = None if target.is_recreated else context.fingerprint([arguments["df"]])
    files = dict(target.location.walk())
    added = _find_added_files(target, files)
    if target.call_count == 0:
        context.job.files.refuse_reading(target, added)
    base = files.keys() - added
    if earlier is not None and earlier.mode is WriteMode.APPEND:
        has_same_base = earlier.details["offset"] == _count_data_files(base)
        is_repeated = has_same_base if target.is_recreated else earlier.has_source(source)
        if is_repeated:
            taken = _named_by(base, target.remaining_calls)
            # If the earlier call has left no file, this one can simply append to what the folder has now.
            _check_other_writers(context, target, taken, can_keep_metadata=has_same_base or not added)
            if has_same_base or added:
                lazy_write = _append_at_earlier_offset(target, earlier, write, arguments)
                lazy_write = _avoid_names(context, lazy_write, taken, earlier.details["names"])
                call = WriteCall(WriteMode.APPEND, source, earlier.details)
                return _record_call(target, lazy_write, call, base, own=_leftovers_of_next_call(target))
    if added and not target.is_recreated:
        raise ResumeError(
            f"an earlier run has written to {target.url}, and this run would append other data or at another place: "
            f"remove {enumerate_files(added)}, and any `_metadata` that lists them, {START_OVER}"
        )
    target.leftovers.remove(added)
    lazy_write = write()
    if context.job.is_resuming:
        lazy_write = _avoid_names(context, lazy_write, base, ())
    call = WriteCall(WriteMode.APPEND, source, _describe_new_append(target, lazy_write))
    return _record_call(target, lazy_write, call, base, own=())


def _find_added_files(target: JournaledTarget, files: Mapping[str, Stamp]) -> set[str]:
    """Returns the unchanged leftovers of the calls that this run has not reached. `files` is the folder's listing."""
    added = set()
    for name in _leftovers_of(target, target.remaining_calls):
        # A leftover that is not in the listing has been set aside.
        if name not in files or files[name] == target.leftovers.stamps[name]:
            added.add(name)
    return added


def _count_data_files(names: Iterable[str]) -> int:
    """Returns the offset that Dask would choose for an append. It ignores hidden files and metadata."""
    count = 0
    for name in names:
        if not any(part.startswith((".", "_")) for part in name.split("/")):
            count += 1
    return count


def _append_at_earlier_offset(
    target: JournaledTarget, earlier: WriteCall, write: Callable[[], Any], arguments: dict[str, Any]
) -> Any:
    """Returns the lazy write of a repeated append.

    With `append=True`, Dask would take the offset and the metadata from the folder, which already has files of this
    call. So the expression is built as a plain write, and then gets the values of the earlier run.
    """
    arguments.update(append=False, write_metadata_file=earlier.details["writes_metadata"])
    metadata = _read_earlier_metadata(target, earlier)
    return _with_parameters(write(), append=True, offset=earlier.details["offset"], fmd=metadata)


def _describe_new_append(target: JournaledTarget, lazy_write: Any) -> dict[str, Any]:
    """Returns the details that a later run needs to repeat this append."""
    operand = lazy_write.expr.operand
    writes_metadata = bool(operand("write_metadata_file"))
    details = {"offset": operand("offset"), "writes_metadata": writes_metadata}
    previous_writes_metadata = target.call_count > 0 and _last_call(target).details.get("writes_metadata")
    if writes_metadata and not previous_writes_metadata:
        content = None
        # `fmd` is the metadata that Dask has read from the folder.
        if operand("fmd") is not None:
            content = target.location.join("_metadata").read()
        details["metadata"] = base64.b64encode(content or b"").decode()
    return details


def _check_other_writers(
    context: WriterContext, target: JournaledTarget, taken: Iterable[str], can_keep_metadata: bool
) -> None:
    """Raises `ResumeError` if somebody else's changes make it unsafe to repeat an append.

    `taken` has the foreign files with names that this job uses. One that the job has written may still have its rows.
    """
    job = context.job
    knows_all_runs = all(run.has_all_records for run in job.contents.runs.values())
    doubtful = []
    for name in taken:
        file = target.location.join(name)
        if not knows_all_runs or job.files.ownership.has_written(file):
            doubtful.append(file.url)
    if doubtful and not job.options.resume_anyway:
        raise ResumeError(
            f"an earlier run may have appended {enumerate_files(doubtful)}, which has no recorded fingerprint: rename "
            f"it if it has another job's rows, or else move it away, and run the program again, {FINISH_ANYWAY}"
        )
    if not can_keep_metadata and target.remaining_calls[0].details["writes_metadata"]:
        own = enumerate_files(_leftovers_of(target, target.remaining_calls))
        raise ResumeError(
            f"an earlier run has appended to {target.url}, and something else has changed it since, which its "
            f"`_metadata` would lose: remove {own}, and that file if it lists them, and run the program again"
        )


def _avoid_names(
    context: WriterContext, lazy_write: Any, foreign: Collection[str], earlier_names: Sequence[str]
) -> Any:
    """Returns a lazy write whose files do not have the names of the `foreign` files.

    Dask numbers appended files by counting, so another job may have taken the names that this one has not written yet.
    Such a name gets a part of the job's id before its extension, and keeps that in later runs.
    """
    job_suffix = f"-{context.job.folder.location[-8:]}"
    taken = {name.replace(job_suffix, "") for name in earlier_names if job_suffix in name}
    for file in foreign:
        taken.update(_names_within_partitions(file))
    if not taken:
        return lazy_write
    names = _list_file_names(lazy_write)
    if taken.isdisjoint(names):
        return lazy_write
    free_names = []
    for name in names:
        if name in taken:
            stem, extension = posixpath.splitext(name)
            name = stem + job_suffix + extension
        free_names.append(name)
    return _with_file_names(lazy_write, free_names)


def _read_earlier_metadata(target: JournaledTarget, earlier: WriteCall) -> pq.FileMetaData | None:
    """Returns the `_metadata` to which an append adds. The journal has it, unless the previous call has written it."""
    content = None
    if "metadata" in earlier.details:
        content = base64.b64decode(earlier.details["metadata"])
    elif earlier.details["writes_metadata"]:
        content = target.location.join("_metadata").read()
    return pq.read_metadata(io.BytesIO(content)) if content else None


def _add_files(
    context: WriterContext, target: JournaledTarget, write: Callable[[], Any], arguments: dict[str, Any]
) -> Any:
    """Prepares a call without `overwrite` or `append`, and returns its lazy write.

    Other jobs may write to the same folder, and the program may skip finished calls. So if the earlier call had other
    data, its files stay, unless the tasks overwrite them.
    """
    earlier = target.earlier_call
    source = None if target.is_recreated else context.fingerprint([arguments["df"]])
    is_repeated = target.is_recreated or (earlier is not None and earlier.has_source(source))
    own = _leftovers_of_next_call(target) if is_repeated else set()
    files = {name for name, _ in target.location.walk()}
    base = files - own - _leftovers_of(target, target.remaining_calls[1:])
    return _record_call(target, write(), WriteCall(WriteMode.UPDATE, source), base, own)


def _record_call(
    target: JournaledTarget, lazy_write: Any, call: WriteCall, base: Collection[str], own: Collection[str]
) -> Any:
    """Records a call, removes the leftovers that it will not write again, and returns its final lazy write.

    `base` has the files that were in the folder before the call, and `own` those that it has written in earlier runs.
    """
    names = _list_file_names(lazy_write)
    operand = lazy_write.expr.operand
    name_function = operand("name_function")
    offset = operand("offset")
    # A name may contain the time or a random number, and the tasks must use the names that are recorded.
    if name_function is not None and (len(names) <= _FIXED_NAMES_MAX or name_function(offset) != names[0]):
        lazy_write = _with_file_names(lazy_write, names)
    reusable = _matching(own, names)
    target.expiring |= reusable
    target.leftovers.remove(set(own) - reusable)
    details = {
        **call.details,
        "names": names,
        "base": sorted(_matching(base, names)),
        "writes_metadata": bool(operand("write_metadata_file")),
    }
    target.record_call(WriteCall(call.mode, call.source, details))
    return lazy_write


def _list_file_names(lazy_write: Any) -> list[str]:
    expression = lazy_write.expr
    offset = expression.operand("offset")
    name_function = expression.operand("name_function")
    # Dask's optimizer may merge partitions.
    count = expression.optimize(fuse=False).frame.npartitions
    return [parquet_file_name(name_function, offset + number) for number in range(count)]


def _with_file_names(lazy_write: Any, names: Sequence[str]) -> Any:
    offset = lazy_write.expr.operand("offset")
    name_by_number = dict(enumerate(names, offset))
    return _with_parameters(lazy_write, name_function=name_by_number.__getitem__)


def _with_parameters(lazy_write: Any, **parameters: Any) -> Any:
    """Returns a collection like `lazy_write`, whose expression has other values for these parameters."""
    return type(lazy_write)(lazy_write.expr.substitute_parameters(parameters))


def _leftovers_of_next_call(target: JournaledTarget) -> set[str]:
    """Returns the leftovers of `target.earlier_call` that no later call has written too."""
    calls = target.remaining_calls
    return _leftovers_of(target, calls[:1]) - _leftovers_of(target, calls[1:])


def _leftovers_of(target: JournaledTarget, calls: Sequence[WriteCall]) -> set[str]:
    return _named_by(target.leftovers.stamps, calls)


def _named_by(files: Iterable[str], calls: Sequence[WriteCall]) -> set[str]:
    """Returns the files whose names these calls use, and that did not exist before the first call that uses them."""
    if not calls:
        return set()
    base_by_name: dict[str, set[str]] = {}
    for call in calls:
        base = set(call.details.get("base", ()))
        for name in call.details.get("names", ()):
            base_by_name.setdefault(name, base)
    found = set()
    for file in files:
        for name in _names_within_partitions(file):
            if name in base_by_name and file not in base_by_name[name]:
                found.add(file)
                break
    return found


def _matching(files: Iterable[str], names: Iterable[str]) -> set[str]:
    """Returns the files that have one of these names, in any partition."""
    wanted = set(names)
    return {file for file in files if not wanted.isdisjoint(_names_within_partitions(file))}


def _names_within_partitions(file: str) -> Iterator[str]:
    """For `a=1/b=2/part.0.parquet`, yields that name, `b=2/part.0.parquet` and `part.0.parquet`."""
    yield file
    folder, _, rest = file.partition("/")
    while "=" in folder and rest:
        yield rest
        folder, _, rest = rest.partition("/")


def _find_earlier_partitions(context: WriterContext, target: JournaledTarget) -> set[str]:
    """Returns the folders to which earlier runs have written.

    The records of finished tasks have their files, and so do the manifests of unfinished tasks.
    """
    dataset = dataset_id(target.location)
    files: list[str] = []
    for write in context.job.contents.known_writes():
        if write.get("dataset") == dataset:
            files.extend(write["files"])
    for name in list_earlier_manifests(target):
        # A task that has not completed its manifest has written nothing.
        with contextlib.suppress(ValueError):
            manifest = target.location.join(name).read()
            files += json.loads(manifest or b"")
    return {posixpath.dirname(file) for file in files}
