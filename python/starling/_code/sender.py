"""Decides which bundle each call of a session needs, and attaches it.

A call needs the modules that its pickles refer to, and those of its inputs, whose values may be instances of their
classes. A bundle is the output of a task, its *holder*, and so the cluster copies it to each worker once, recomputes it
if it is lost, and drops it with its last dependent.

The workers of a local cluster import the program's files. Their calls need a bundle only once a file differs from what
the program has imported, if they read a variable that it has changed, or if it has left its first folder.
"""

from __future__ import annotations

import contextlib
import logging
import os
import sys
import textwrap
import threading
import time
import warnings
import weakref
from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeVar

from starling import errors
from starling._code import importer
from starling._code.catalog import Catalog, is_importable
from starling._code.folder_tracker import FolderTracker, working_directory
from starling._code.imported_sources import SOURCE_BYTES_MAX
from starling._code.kept_sources import KeptSources
from starling._code.references import Scanner
from starling._code.state_check import StateCheck
from starling._protocol import bundle_format, call_bundles, call_format, error_format
from starling._protocol.bundle_format import Bundle, Details, Environment, ExpectedVariable, Source
from starling._protocol.call_format import PickledCall
from starling._protocol.wire import Buffer

if TYPE_CHECKING:
    from starling._core.session import Session
    from starling._core.task import Task

_Result = TypeVar("_Result")

_DURABLE: Final = b'{"durable": true}'
_LINGER_SECONDS: Final = 1.5
"""A holder stays for up to twice as long after its last use, so that consecutive tasks share it."""
_SET_UPS_MAX: Final = 2000
"""The calls of `run` and the plugins that a worker keeps."""
_CACHE_ENTRIES_MAX: Final = 256
_CACHEABLE_BYTES_MAX: Final = 64 * 1024
_logger: Final = logging.getLogger("starling.client")


class LocalProgram(NamedTuple):
    """What the workers of a local cluster have got from this program."""

    id: str
    working_directory: str
    cluster_folder: str


class CodeSender:
    """Without :meth:`configure`, it only passes on the bundles of inputs and of the running task."""

    def __init__(self) -> None:
        self.id = os.urandom(8).hex()
        self.environment: Environment | None = None
        self.is_in_task = False
        """True in a worker process, where any thread may submit for a task."""
        self.version = b""
        """Changes with each reload, environment and folder, so that calls with different results get different keys."""
        self.reloads = b""
        """Changes with each reload of a module that was edited."""
        self.has_holders = False
        """True once a task may have a holder."""
        self.has_changed_variables = False
        """True once a call has read a variable that the program has changed."""
        self.local_path: Sequence[str] | None = None
        """The `sys.path` of the workers, if all belong to a local cluster."""
        self._lock = threading.RLock()
        self._code_version = b""
        # Both are set for a local cluster.
        self._folder: FolderTracker | None = None
        self._kept_sources: KeptSources | None = None
        self._has_outdated_copies = False
        self._catalog: Catalog | None = None
        self._state: StateCheck | None = None
        self._is_enabled: Callable[[], bool] = lambda: True
        # The top-level names of the user's modules that all workers have, and whether there are others.
        self._local_packages: set[str] = set()
        self._sends_modules = False
        # `None` while the user has no modules.
        self._scanner: Scanner | None = None
        self._is_active = False
        self._function_references: dict[bytes, frozenset[str]] = {}
        self._argument_references: dict[Hashable, frozenset[str]] = {}
        self._bundles: dict[Hashable, Bundle | None] = {}
        self._holders: weakref.WeakValueDictionary[bytes, Task] = weakref.WeakValueDictionary()
        self._contents: weakref.WeakKeyDictionary[Task, Bundle] = weakref.WeakKeyDictionary()
        self._recent: set[Task] | None = None
        self._logged: dict[str, Source] = {}
        self._warned: set[str] = set()
        # The modules that each set-up call has got, by its description and what tells it from similar ones.
        self._set_ups: dict[tuple[str, Hashable], Mapping[str, Source]] = {}
        self._may_have_stale_set_ups = False

    def configure(
        self, is_enabled: Callable[[], bool] | None, environment: Environment | None, local_path: Sequence[str] | None
    ) -> None:
        """Sends modules whenever `is_enabled` returns true."""
        with self._lock:
            if environment != self.environment:
                self.environment = environment
                self._set_version(os.urandom(8))
            self.local_path = local_path
            self._is_active |= environment is not None
            self._catalog = (self._catalog or Catalog()) if is_enabled else None
            self._state = (self._state or StateCheck(self._catalog)) if self._catalog else None
            self._is_enabled = is_enabled or self._is_enabled
            self._update()

    def follow_program(self, program: LocalProgram) -> None:
        """Makes the tasks of a local cluster run in the program's folder, with the sources that it has imported."""
        with self._lock:
            self._folder = self._folder or FolderTracker(program.id, program.working_directory)
            self._kept_sources = self._kept_sources or KeptSources(program.cluster_folder, program.id)

    def in_this_folder(self, submit: Callable[..., _Result]) -> Callable[..., _Result]:
        """For a function that sends calls after the program has submitted them, and may have moved on."""
        if self._folder is None:
            return submit
        if self._folder.has_moved():
            self._note_move()
        return self._folder.bind(submit)

    def task_folder(self) -> str | None:
        """The directory in which a task that is submitted now runs. `None` unless the cluster is a local one."""
        return None if self._folder is None else working_directory()

    def _note_move(self) -> None:
        self._is_active = True
        self._set_version(self._code_version)

    def _set_version(self, code_version: bytes) -> None:
        self._code_version = code_version
        self.version = code_version + (self._folder.key_salt() if self._folder else b"")

    def forget_local_path(self) -> None:
        """From now on, any worker may lack any module."""
        self.local_path = None
        self._update()

    def refresh(self) -> None:
        """Notices new and reloaded modules, and another folder. Call this before submitting the user's code."""
        if self._folder is not None and self._folder.has_moved():
            self._note_move()
        if self._catalog is not None and self._catalog.is_outdated():
            self._update()

    def is_needed(self) -> bool:
        """False if no call can need a bundle."""
        return self._is_active or self._scanner is not None or bool(importer.visible)

    def note_restart(self) -> None:
        """The workers' processes have been replaced, and import their own files again."""
        self._update()
        with self._lock:
            if self._has_outdated_copies and self._kept_sources is not None:
                self._kept_sources.clear()
            self._set_ups = {key: sources for key, sources in self._set_ups.items() if key[1] is None}
            if self._state is not None:
                self._state.note_restart()

    def note_run(self, function: Callable[..., Any], call: PickledCall) -> None:
        """Remembers the modules in which `Client.run` may leave state, until the same call is repeated."""
        # Lambdas have the same name.
        names = getattr(getattr(function, "__code__", None), "co_names", ())
        if self.is_needed():
            arguments = hash(bytes(call_bundles.split_head(call[0][0])[1]))
            self._note_set_up((f"client.run({call_format.name_of(function)})", (names, arguments)), call)

    def note_plugin(self, name: str, call: PickledCall | None) -> None:
        """Remembers the modules in which a plugin may leave state. Without a call, it has been unregistered."""
        self._note_set_up((f"the plugin {name!r}", None), call)

    def _note_set_up(self, key: tuple[str, Hashable], call: PickledCall | None) -> None:
        with self._lock:
            self._set_ups.pop(key, None)
            if call is None or self._state is None or self._catalog is None or self._scanner is None:
                return
            head, arguments = call_bundles.split_head(call[0][0])
            pieces = [call_bundles.function_pickle(head), arguments, *call[0][1:]]
            self._state.note_set_up(pieces, key[1] is None)
            sources = self._catalog.closure(self._scan(pieces)) if self._is_enabled() else {}
            if sources and len(self._set_ups) < _SET_UPS_MAX:
                self._set_ups[key] = sources

    def _update(self) -> None:
        with self._lock:
            changed = self._catalog.update() if self._catalog else []
            names = set(self._catalog.packages if self._catalog else ())
            path = self.local_path
            self._local_packages = set() if path is None else {name for name in names if is_importable(name, path)}
            self._has_outdated_copies |= bool(changed)
            self._sends_modules = self._has_outdated_copies or names != self._local_packages
            self._scanner = Scanner(names) if names else None
            self._is_active |= self._sends_modules
            self._function_references.clear()
            self._argument_references.clear()
            self._bundles.clear()
            if self._state is not None:
                self._state.forget_calls()
            if changed:
                self.reloads = os.urandom(8)
                self._set_version(self.reloads)
                self._may_have_stale_set_ups = True

    def attach(self, session: Session, call: PickledCall) -> PickledCall:
        """Adds the holder of the call's bundle to its inputs, unless it has that already."""
        if self._may_have_stale_set_ups:
            self._check_set_ups()
        if not call[0] or self.holder_among(call[1]):
            return call
        if (bundle := self._bundle_of_task(self._references_of(call), call[1])) is None:
            return call
        return call_bundles.attach_input(call, bundle, self._holder(session, bundle))

    def embed(self, call: PickledCall, sets_up: bool) -> list[Buffer]:
        """The buffers of a call that bypasses the scheduler, with its bundle."""
        self.refresh()
        if self._folder is not None:
            self._folder.has_set_ups = True
        bundle = None
        if self.is_needed():
            # The call may be about to set the variables that differ.
            self._check_state(found := self._references_of(call))
            bundle = self._bundle(found, call[1], Details(self._folder.for_call() if self._folder else None))
        if bundle is None:
            return call_bundles.mark_as_set_up(call[0]) if sets_up else call[0]
        return call_bundles.attach_trailer(call[0], bundle, sets_up)

    def embed_in_arguments(self, pieces: list[Buffer], actor: Task | None) -> list[Buffer]:
        """Adds the modules that an actor lacks to the arguments of a method."""
        self.refresh()
        if not self.is_needed():
            return pieces
        found = self._scan(pieces)
        bundle = self._bundle(found, [], self._expecting(self._check_state(found)))
        known = self._contents[actor.code].sources if actor is not None and actor.code is not None else {}
        if bundle is None or (bundle.sources.items() <= known.items() and not bundle.details.variables):
            return pieces
        encoded = Bundle(bundle.sender, bundle.sources, None, bundle.details).encoded
        return [bundle_format.with_trailer(pieces[0], encoded), *pieces[1:]]

    def holder_for(self, session: Session, pieces: Sequence[Buffer], inputs: Iterable[Task] = ()) -> Task | None:
        """The holder of the modules that a serialized value and these tasks need, if any."""
        self.refresh()
        if not self.is_needed():
            return None
        found = self._scan(pieces)
        has_changes = bool(self._check_state(found))
        details = Details(references=tuple(sorted(found)) if has_changes or self._sends_modules else ())
        bundle = self._bundle(found, inputs, details)
        is_useful = bundle is not None and (bundle.sources or bundle.details.references)
        return self._holder(session, bundle) if bundle is not None and is_useful else None

    def holder_among(self, inputs: Sequence[Any]) -> Task | None:
        """The holder that :meth:`attach` has added. A shared function and a large call may follow it."""
        return next((task for task in inputs[-3:] if task in self._contents), None)

    def may_refer(self, pickles: Sequence[bytes]) -> bool:
        """False if none of these pickles needs a bundle."""
        if self._scanner is None or not self._scanner.may_refer(b"".join(pickles)):
            return False
        if self._sends_modules:
            return True
        references = {self._references_in([pickled]) for pickled in pickles}
        return any(map(self._check_state, references)) or self._sends_modules

    def adopt(self, holder: Task, encoded: Buffer) -> Bundle:
        """Registers the holder of a data set, which another client may have published."""
        bundle = self._contents[holder] = Bundle.decode(encoded)
        self.has_holders = self._is_active = True
        return bundle

    def _references_of(self, call: PickledCall) -> frozenset[str]:
        if (scanner := self._scanner) is None:
            return frozenset()
        pieces = call[0]
        head, arguments = call_bundles.split_head(pieces[0])
        if (found := self._function_references.get(head)) is None:
            found = self._scan([call_bundles.function_pickle(head)])
            if len(head) <= _CACHEABLE_BYTES_MAX:
                _remember(self._function_references, head, found)
        if len(pieces) == 1 and not scanner.may_refer(arguments):
            return found
        return found | self._references_in([arguments, *pieces[1:]])

    def _references_in(self, pieces: Sequence[Buffer]) -> frozenset[str]:
        scanner, state = self._scanner, self._state
        if self._sends_modules or scanner is None or state is None:
            return self._scan(pieces)
        # No module is sent for these, so a sample of the arguments with the same outline is enough.
        if not (outline := scanner.outline(pieces)):
            return frozenset()
        if (found := self._argument_references.get(outline)) is None or state.is_due():
            with self._lock, state.spending_time():
                found = self._scan(pieces)
                _remember(self._argument_references, outline, found)
        return found

    def _check_state(self, found: frozenset[str]) -> tuple[ExpectedVariable, ...]:
        """Returns the variables that a worker must confirm for a task with these references."""
        if not found or (state := self._state) is None:
            return ()
        if (needs := state.recent(found)) is None:
            if not self._is_enabled():
                return ()
            with self._lock:
                needs = state.check(found)
                self.has_changed_variables |= bool(needs.expected)
                if self._local_packages and not self._has_outdated_copies:
                    with state.spending_time():
                        self._check_local_copies(needs.variables)
        return needs.expected

    def _check_local_copies(self, names: Iterable[str]) -> None:
        """Begins to send modules if local workers may have imported another version of one of these."""
        assert self._catalog is not None
        for name in names:
            module = self._catalog.modules[name]
            if module.has_other_file():
                self._has_outdated_copies = self._sends_modules = self._is_active = True
            elif self._kept_sources is not None:
                self._kept_sources.keep(module.source.path, module.file.data)

    def _expecting(self, variables: tuple[ExpectedVariable, ...]) -> Details:
        if not variables or self._catalog is None:
            return bundle_format.NO_DETAILS
        return Details(variables=variables, packages=self._catalog.packages)

    def salt_for_variables(self, earlier: Task, head: bytes, arguments: PickledCall) -> bytes | None:
        """`None` if an earlier task with the key of this call has read the same variables. Otherwise the salt of the
        key that the call takes instead."""
        if self._scanner is None:
            return None
        pieces, inputs = arguments
        found = self._references_of(([head + pieces[0], *pieces[1:]], inputs))
        variables = self._check_state(self._add_input_references(found, inputs))
        bundle = None if earlier.code is None else self._contents.get(earlier.code)
        return None if variables == (bundle.details.variables if bundle else ()) else repr(variables).encode()

    def may_read_changes(self, head: bytes) -> bool:
        """False if no call so far, nor this function, has read a variable that the program has changed."""
        return bool(self._check_state(self._references_of(([head], [])))) or self.has_changed_variables

    def _add_input_references(self, found: frozenset[str], inputs: Sequence[Any]) -> frozenset[str]:
        for bundle in self._bundles_of(inputs):
            found = found.union(bundle.details.references) if bundle.details.references else found
        return found

    def _bundle_of_task(self, found: frozenset[str], inputs: Sequence[Any]) -> Bundle | None:
        checked = self._add_input_references(found, inputs) if self.has_holders else found
        variables = self._check_state(checked) if checked else ()
        if not (variables or self._is_active or importer.visible or self.is_in_task or bundle_format.running.get()):
            return None
        details = self._expecting(variables)
        if self._folder is not None and (folder := self._folder.for_call()):
            details = details._replace(folder=folder)
        return self._bundle(found, inputs, details)

    def _bundles_of(self, inputs: Iterable[Any]) -> list[Bundle]:
        # The inputs of other clients are refused later.
        holders = dict.fromkeys([task.code for task in inputs if task.code is not None])
        return [self._contents[holder] for holder in holders if holder in self._contents]

    def _scan(self, pieces: Iterable[Buffer]) -> frozenset[str]:
        return frozenset(() if (scanner := self._scanner) is None else scanner.scan(pieces))

    def _bundle(self, found: frozenset[str], inputs: Iterable[Any], details: Details) -> Bundle | None:
        found = found if found and self._sends_modules and self._is_enabled() else frozenset()
        inherited = self._bundles_of(inputs) if self.has_holders else []
        parent = importer.active_bundle() if self.is_in_task else bundle_format.running.get()
        if not (found or inherited or parent or self.environment or any(details)):
            return None
        key = found, details, (*[bundle.digest for bundle in inherited], parent.digest if parent else b"")
        with self._lock:
            if key not in self._bundles:
                _remember(self._bundles, key, self._new_bundle(found, inherited, parent, details))
            return self._bundles[key]

    def _new_bundle(
        self, found: frozenset[str], inherited: list[Bundle], parent: Bundle | None, details: Details
    ) -> Bundle | None:
        # Of several versions of a module, the call's own wins.
        sources: dict[str, Source] = {}
        for bundle in filter(None, [*inherited, parent]):
            sources |= bundle.sources
        if found and self._catalog is not None:
            needed = self._catalog.closure(found)
            files = {name: module.file for name, module in self._catalog.modules.items() if name in needed}
            if sum(file.nbytes for file in files.values()) <= SOURCE_BYTES_MAX:
                sources |= needed
                self._announce_new({name: needed[name] for name in files})
            else:
                details = details._replace(checksums=tuple((name, files[name].checksum) for name in sorted(files)))
        # Workers import a version again if the client has returned to it.
        sender = f"{self.id}/{self.reloads.hex()}" if self.reloads else self.id
        environment = self.environment
        if parent is not None:
            sender, environment = parent.sender, parent.environment
            details = details._replace(folder=details.folder or parent.details.folder)
        return Bundle(sender, sources, environment, details) if sources or environment or any(details) else None

    def _announce_new(self, sources: Mapping[str, Source]) -> None:
        new = sorted(name for name in sources if self._logged.get(name) != sources[name])
        self._logged |= sources
        if any(name.partition(".")[0] not in self._local_packages for name in new):
            _announce(f"sending modules to workers that lack them: {', '.join(new)}")

    def _check_set_ups(self) -> None:
        """Warns once of each set-up call whose modules have been edited since."""
        with self._lock:
            self._may_have_stale_set_ups = False
            modules, stale = self._catalog.modules if self._catalog else {}, {}
            for key, sources in list(self._set_ups.items()):
                if edited := [name for name in sources if name in modules and modules[name].source != sources[name]]:
                    del self._set_ups[key]
                    stale[key[0]] = edited, "register it again" if key[1] is None else "repeat the call"
        for set_up, (edited, advice) in stale.items():
            text = (
                f"{set_up} has run with an earlier version of {_listed(edited)}. Tasks do not see what it has set "
                f"there, or in modules that import it: {advice}"
            )
            warnings.warn(text, errors.VersionMismatchWarning, stacklevel=1)

    def _holder(self, session: Session, bundle: Bundle) -> Task:
        with self._lock:
            holder = self._holders.get(bundle.digest)
            # A restart cancels all tasks.
            if holder is None or holder.failure is not None:
                holder = session.store(f"modules-{bundle.digest[-16:].hex()}", [bundle.encoded], _DURABLE)
                self._holders[bundle.digest], self._contents[holder] = holder, bundle
                self.has_holders = self._is_active = True
            if self._recent is None:
                self._recent = set()
                # No thread can be started while the interpreter exits.
                with contextlib.suppress(RuntimeError):
                    threading.Thread(target=self._release_unused, name="starling-modules", daemon=True).start()
            self._recent.add(holder)
            return holder

    def _release_unused(self) -> None:
        while True:
            time.sleep(_LINGER_SECONDS)
            with self._lock:
                lingering = self._recent
                self._recent = set() if lingering else None
                if not lingering:
                    return self._bundles.clear()

    def show_notice(self, event: tuple[float, Any]) -> None:
        """Handles an event of `bundle_format.NOTICE_TOPIC`. All workers may send the same."""
        sender, topic, text = map(str, event[1])
        if bundle_format.client_of(sender) == self.id:
            self._warn_once(topic, text.translate(error_format.CONTROL_ESCAPES))

    def _warn_once(self, topic: str, text: str) -> None:
        if topic not in self._warned:
            self._warned.add(topic)
            warnings.warn(text, errors.VersionMismatchWarning, stacklevel=1)


def _remember(cache: dict[Any, Any], key: Any, value: Any) -> None:
    if len(cache) >= _CACHE_ENTRIES_MAX:
        cache.clear()
    cache[key] = value


def _listed(names: Iterable[str]) -> str:
    return textwrap.shorten(", ".join(sorted(names)), 200, placeholder=" and more")


def _announce(text: str) -> None:
    """Logs what leaves this machine. Without a configuration, `logging` would drop the line."""
    if _logger.hasHandlers() or _logger.level:
        _logger.info(text)
    else:
        print(f"starling: {text}", file=sys.stderr)
