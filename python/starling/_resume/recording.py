"""`Recording`: observes one execution of a call that has a save request, and writes its records."""

from __future__ import annotations

import itertools
import sys
import threading
import time
from collections.abc import Sequence
from typing import Any, Final

from starling._core import task_context
from starling._protocol.wire import Buffer, Received
from starling._resume import saving
from starling._resume.dask_io import write_hooks
from starling._resume.journal import records, save_requests
from starling._resume.journal.records import RecordKind
from starling._resume.journal.save_requests import Outputs, Priority
from starling._resume.observing import hooks, libraries, observer, stamps
from starling._resume.observing.accesses import Accesses
from starling._resume.observing.observer import Unobserved
from starling._resume.task_recorder import TaskRecorder

_FLUSH_AFTER_SECONDS: Final = 0.002
"""The records of a `map` whose tasks are quicker are written in batches."""
_SYNC_AFTER_SECONDS: Final = 0.05
"""The outputs of a task that took so long are synced before it is recorded."""
_NEVER: Final = int(Priority.NEVER)
"""A plain integer, since the value is used for each task, and looking up a member of an enum is slow."""
_seen_modules: Final[set[str]] = set()
_module_count = 0
"""The size of `sys.modules` when `_note_native_packages` last ran."""


class Recording:
    """Observation begins in the constructor, and ends in :meth:`finish` or :meth:`close`, all on the task's thread."""

    __slots__ = (
        "_accesses",
        "_call",
        "_files",
        "_obstacle",
        "_output_states",
        "_recorder",
        "_request",
        "_started",
        "_stream",
        "_thread",
    )

    def __init__(self, call: Received) -> None:
        libraries.refuse_changed_libraries()
        self._call = call
        self._request = save_requests.read(call)
        self._thread = threading.get_ident()
        self._stream = saving.saver.get_stream(self._request.destination)
        # Most tasks touch nothing, so these two are created on first use.
        self._accesses: Accesses | None = None
        self._recorder: TaskRecorder | None = None
        self._obstacle: str | None = None
        self._files = save_requests.NO_FILES
        self._output_states: dict[bytes, list[Any]] = {}
        """What `Outputs.before` has returned for each known output, by the key of its step."""
        if self._request.pickled_files:
            self._prepare_files()
        # An earlier task on this thread may have left these marks.
        task_context.client_threads.discard(self._thread)
        libraries.zarr_writing_threads.discard(self._thread)
        observer.running[self._thread] = self
        write_hooks.task_thread.set(self._thread)
        self._started = time.perf_counter()

    def _prepare_files(self) -> None:
        """Examines the files that the client knows of, before the task runs."""
        try:
            self._files = self._request.load_files()
            with Unobserved():
                states = {}
                for key, outputs in self._files.outputs.items():
                    states[key] = [output.before() for output in outputs]
                self._output_states = states
                self.accesses().name_files(self._files.named)
        except Exception as error:
            # The task can still run. It is never skipped, and a later run's summary gives this reason.
            self._obstacle = f"the files of a task cannot be examined ({error!r})"

    def _list_known_outputs(self) -> list[Outputs]:
        return list(itertools.chain.from_iterable(self._files.outputs.values()))

    def recorder(self) -> TaskRecorder:
        if self._recorder is None:
            self._recorder = TaskRecorder(self._stream.writer, self._request, self._list_known_outputs())
        return self._recorder

    def accesses(self) -> Accesses:
        if self._accesses is None:
            flags = self._request.flags
            writer_folders = None
            if flags & save_requests.IS_KNOWN_WRITER:
                writer_folders = [output.folder_url for output in self._list_known_outputs()]
                if not writer_folders:
                    # A writer that always runs has no known outputs, so its files may be anywhere.
                    writer_folders = ["/"]
            may_keep_state = bool(flags & save_requests.MAY_KEEP_STATE)
            self._accesses = Accesses(self.recorder(), self._request.receipts, may_keep_state, writer_folders)
            self._accesses.guards = self._files.guards
        return self._accesses

    def stamp_open_files(self) -> None:
        if self._accesses is not None:
            self._accesses.stamp_open_files()

    def finish(self, pieces: Sequence[Buffer]) -> None:
        """Records a task that has succeeded. `pieces` is empty if the result has parts, which are never saved."""
        # The task itself may have imported a library whose patches no longer fit.
        libraries.refuse_changed_libraries()
        seconds = time.perf_counter() - self._started
        if observer.running.pop(self._thread, None) is None:
            return
        request = self._request
        writer = self._stream.writer
        if len(sys.modules) != _module_count:
            _note_native_packages()

        # A later run skips a task only if it has a receipt.
        receipts = request.receipts
        if obstacle := self._find_obstacle():
            self._record_obstacle(obstacle)
            receipts = b""
        if self._recorder is None:
            writer.append_receipts(self._stream.record_state(), receipts)
        else:
            receipts = self._write_execution(self.accesses(), receipts, syncs_outputs=seconds >= _SYNC_AFTER_SECONDS)

        if receipts and pieces and request.priority != _NEVER:
            if self._accesses is not None and self._accesses.has_changes:
                # Without its result, a task runs again, for which its updates would have to be rolled back.
                priority = Priority.ALWAYS if self._accesses.has_updates else Priority.SHARED_DRAW
                request = request._replace(priority=max(request.priority, priority))
                # With this duration, the result bypasses the backlog and is flushed below.
                seconds = max(seconds, _FLUSH_AFTER_SECONDS)
            saving.saver.offer(request, self._call, pieces, seconds)
        is_quick_map_call = seconds < _FLUSH_AFTER_SECONDS and request.flags & save_requests.IS_PREFIX
        if not is_quick_map_call or request.priority == Priority.ALWAYS:
            writer.flush()

    def finish_unpicklable(self) -> None:
        self._obstacle = "the result of a task cannot be pickled"
        self.finish(())

    def close(self) -> None:
        """Ends the observation. If :meth:`finish` was not called, it records what the failed task has touched."""
        has_failed = observer.running.pop(self._thread, None) is not None
        if has_failed and self._recorder is not None:
            self._stream.writer.append(RecordKind.FAILURE, self.accesses().id, b"[]")
            self._write_execution(self.accesses(), receipts=b"", syncs_outputs=False)
            self._stream.writer.flush()

    def _find_obstacle(self) -> str | None:
        """Returns the reason why the task must run again in each run, if there is one."""
        if self._thread in task_context.client_threads:
            return "a task uses a client, a queue, a variable or an event"
        if self._thread in libraries.zarr_writing_threads and not self._files.outputs:
            return "a task writes to a remote Zarr array itself, which cannot be verified: to_zarr and store can be"
        accesses = self._accesses
        if observer.open_outputs or (accesses is not None and accesses.has_changes):
            written = () if accesses is None else accesses.written
            with Unobserved():
                if path := observer.find_open_output(written):
                    return f"{path} stays open for writing after its task"
        if self._obstacle or accesses is None:
            return self._obstacle
        return accesses.obstacle or None

    def _record_obstacle(self, obstacle: str) -> None:
        """Marks the task's last step as volatile."""
        if self._request.receipts:
            key, _ = records.RECEIPT.unpack(self._request.receipts[-records.RECEIPT.size :])
            self._stream.writer.append(RecordKind.VOLATILE, key, obstacle.encode())

    def _write_execution(self, accesses: Accesses, receipts: bytes, syncs_outputs: bool) -> bytes:
        """Records all that the task has touched. Returns `receipts`, or none if a known output cannot be verified."""
        with Unobserved():
            execution, kept_inputs = accesses.finish(syncs_outputs)
            observer.memory.add(kept_inputs)
            writes = self._stamp_known_outputs() if receipts else None
            if writes is None:
                receipts = b""
            execution.writes = writes or {}
            self.recorder().end_dataset_files(execution.writes)
        execution.state = self._stream.record_state()
        self._stream.writer.append(RecordKind.EXECUTION, accesses.id, execution.encode(receipts))
        return receipts

    def _stamp_known_outputs(self) -> dict[str, list[Any]] | None:
        """Returns the value for `Execution.writes`, or `None` if any output cannot be stamped."""
        writes = {}
        try:
            for key, outputs in self._files.outputs.items():
                states = self._output_states[key]
                writes[key.hex()] = [output.after(state) for output, state in zip(outputs, states, strict=True)]
        except Exception:
            # A store's library may raise any error. The task has succeeded, and only cannot be skipped later.
            return None
        if any(None in step_stamps for step_stamps in writes.values()):
            return None
        return writes


def _note_native_packages() -> None:
    """Records the newly imported packages that may open files in native code, where they cannot be observed."""
    global _module_count
    new_modules = set(sys.modules.copy()) - _seen_modules
    _module_count = len(sys.modules)
    _seen_modules.update(new_modules)
    packages = set(libraries.find_unobserved_packages(new_modules))
    keys = [f"{stamps.UNSEEN}the files that {package} opens in native code" for package in packages]
    # Such an input has no stamp.
    observer.memory.add((key, "") for key in keys)


# A worker imports this module when it gets its first save request.
write_hooks.install()
if not hooks.is_active:
    hooks.note_earlier_imports()
    hooks.install()
