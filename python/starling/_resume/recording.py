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
from starling._resume.journal.records import Kind
from starling._resume.journal.save_requests import Priority
from starling._resume.observing import hooks, libraries, observer, stamps
from starling._resume.observing.accesses import Accesses
from starling._resume.observing.observer import Unobserved
from starling._resume.task_recorder import TaskRecorder

_FLUSH_AFTER_SECONDS: Final = 0.002
"""The records of a `map` whose tasks are quicker are written in batches."""
_SYNC_AFTER_SECONDS: Final = 0.05
"""The outputs of a task that took so long are synced before it is recorded."""
_NEVER: Final = int(Priority.NEVER)
_known_modules: Final[set[str]] = set()
_module_count = 0


class Recording:
    """It begins with its construction, and ends with :meth:`close`, on the task's thread."""

    __slots__ = (
        "_accesses",
        "_call",
        "_files",
        "_obstacle",
        "_recorder",
        "_request",
        "_started",
        "_states",
        "_stream",
        "_thread",
    )

    def __init__(self, call: Received) -> None:
        libraries.refuse_changed_libraries()
        self._call, self._request, self._thread = call, save_requests.read(call), threading.get_ident()
        self._stream = saving.saver.stream(self._request.destination)
        self._accesses: Accesses | None = None
        self._recorder: TaskRecorder | None = None
        self._obstacle: str | None = None
        self._files = save_requests.NO_FILES
        self._states: dict[bytes, list[Any]] = {}
        if self._request.pickled_files:
            self._prepare_files()
        task_context.client_threads.discard(self._thread)
        libraries.zarr_writing_threads.discard(self._thread)
        observer.running[self._thread] = self
        write_hooks.task_thread.set(self._thread)
        self._started = time.perf_counter()

    def _prepare_files(self) -> None:
        try:
            self._files = self._request.load_files()
            with Unobserved():
                self._states = {key: [it.before() for it in outputs] for key, outputs in self._files.outputs.items()}
                self.accesses().name_files(self._files.named)
        except Exception as error:
            self._obstacle = f"the files of a task cannot be examined ({error!r})"

    def recorder(self) -> TaskRecorder:
        if self._recorder is None:
            outputs = list(itertools.chain(*self._files.outputs.values()))
            self._recorder = TaskRecorder(self._stream.writer, self._request, outputs)
        return self._recorder

    def accesses(self) -> Accesses:
        if self._accesses is None:
            flags, folders = self._request.flags, None
            if flags & save_requests.IS_KNOWN_WRITER:
                # Where a writer that always runs has its files is not known.
                folders = [it.folder_url for outputs in self._files.outputs.values() for it in outputs] or ["/"]
            may_keep_state = bool(flags & save_requests.MAY_KEEP_STATE)
            self._accesses = Accesses(self.recorder(), self._request.receipts, may_keep_state, folders)
            self._accesses.guards = self._files.guards
        return self._accesses

    def stamp_open_files(self) -> None:
        if self._accesses is not None:
            self._accesses.stamp_open_files()

    def finish(self, pieces: Sequence[Buffer]) -> None:
        """Called if the task has succeeded. `pieces` is empty if the result has parts, which are never saved."""
        # The task itself may have imported the library.
        libraries.refuse_changed_libraries()
        seconds = time.perf_counter() - self._started
        if observer.running.pop(self._thread, None) is None:
            return
        request, writer = self._request, self._stream.writer
        if len(sys.modules) != _module_count:
            _note_native_packages()
        if (obstacle := self._find_obstacle()) and request.receipts:
            writer.append(
                Kind.VOLATILE, request.receipts[-records.RECEIPT.size :][: records.KEY_BYTES], obstacle.encode()
            )
        receipts = b"" if obstacle else request.receipts
        if self._recorder is None:
            writer.append_receipts(self._stream.state(), receipts)
        else:
            receipts = self._write_execution(self.accesses(), receipts, seconds >= _SYNC_AFTER_SECONDS)
        if receipts and pieces and request.priority != _NEVER:
            if self._accesses is not None and self._accesses.has_changes:
                # Without its result, a task runs again, for which its updates would have to be rolled back.
                priority = Priority.ALWAYS if self._accesses.has_updates else Priority.SHARED_DRAW
                request = request._replace(priority=max(request.priority, priority))
                seconds = max(seconds, _FLUSH_AFTER_SECONDS)
            saving.saver.offer(request, self._call, pieces, seconds)
        if (
            seconds >= _FLUSH_AFTER_SECONDS
            or not request.flags & save_requests.IS_PREFIX
            or request.priority == Priority.ALWAYS
        ):
            writer.flush()

    def finish_unpicklable(self) -> None:
        self._obstacle = "the result of a task cannot be pickled"
        self.finish(())

    def close(self) -> None:
        """Records what a task has touched before it failed."""
        if observer.running.pop(self._thread, None) is not None and self._recorder is not None:
            self._stream.writer.append(Kind.FAILURE, self.accesses().id, b"[]")
            self._write_execution(self.accesses(), b"", False)
            self._stream.writer.flush()

    def _find_obstacle(self) -> str | None:
        if self._thread in task_context.client_threads:
            return "a task uses a client, a queue, a variable or an event"
        if self._thread in libraries.zarr_writing_threads and not self._files.outputs:
            return "a task writes to a remote Zarr array itself, which cannot be verified: to_zarr and store can be"
        if observer.open_outputs or (self._accesses is not None and self._accesses.has_changes):
            with Unobserved():
                if path := observer.find_open_output(self._accesses.written if self._accesses else ()):
                    return f"{path} stays open for writing after its task"
        return self._obstacle or (self._accesses and self._accesses.obstacle) or None

    def _write_execution(self, accesses: Accesses, receipts: bytes, syncs: bool) -> bytes:
        """Returns the receipts, or nothing if the outputs of a known writer cannot be verified."""
        with Unobserved():
            execution, kept = accesses.finish(syncs)
            observer.memory.add(kept)
            try:
                execution.writes = {
                    key.hex(): [it.after(state) for it, state in zip(outputs, self._states[key], strict=True)]
                    for key, outputs in (self._files.outputs.items() if receipts else ())
                }
            except Exception:
                receipts = b""
        if any(None in writes for writes in execution.writes.values()):
            receipts, execution.writes = b"", {}
        with Unobserved():
            self.recorder().end_dataset_files(execution.writes)
        execution.state = self._stream.state()
        self._stream.writer.append(Kind.EXECUTION, accesses.id, execution.encode(receipts))
        return receipts


def _note_native_packages() -> None:
    global _module_count
    new = set(sys.modules.copy()) - _known_modules
    _module_count = len(sys.modules)
    _known_modules.update(new)
    packages = set(libraries.find_unobserved_packages(new))
    observer.memory.add((f"{stamps.UNSEEN}the files that {it} opens in native code", "") for it in packages)


write_hooks.install()
if not hooks.is_active:
    hooks.note_earlier_imports()
    hooks.install()
