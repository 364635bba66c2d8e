"""Decides which bundle each call of a session needs, and attaches it.

A call needs the modules that its pickles refer to, and those of its inputs, whose values may be instances of their
classes. A bundle is the output of a task, its *holder*, and so the cluster copies it to each worker once, recomputes it
if it is lost, and drops it with its last dependent.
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
from typing import TYPE_CHECKING, Any, Final

from starling import errors
from starling._code import importer
from starling._code.catalog import Catalog, is_importable
from starling._code.imported_sources import SOURCE_BYTES_MAX
from starling._code.references import Scanner
from starling._code.state_check import StateCheck
from starling._protocol import bundle_format, call_bundles, call_format, error_format
from starling._protocol.bundle_format import Bundle, Environment, Source
from starling._protocol.call_format import PickledCall
from starling._protocol.wire import Buffer

if TYPE_CHECKING:
    from starling._core.session import Session
    from starling._core.task import Task

_DURABLE: Final = b'{"durable": true}'
_LINGER_SECONDS: Final = 1.5
"""A holder stays for up to twice as long after its last use, so that consecutive tasks share it."""
_SET_UPS_MAX: Final = 2000
"""The calls of `run` and the plugins that a worker keeps."""
_CACHE_ENTRIES_MAX: Final = 256
_CACHEABLE_BYTES_MAX: Final = 64 * 1024
_logger: Final = logging.getLogger("starling.client")


class CodeSender:
    """Without :meth:`configure`, it only passes on the bundles of inputs and of the running task."""

    def __init__(self) -> None:
        self.id = os.urandom(8).hex()
        self.environment: Environment | None = None
        self.is_in_task = False
        """True in a worker process, where any thread may submit for a task."""
        self.version = b""
        """Changes with each reload and environment, so that calls of different code get different keys."""
        self.reloads = b""
        """Changes with each reload of a module that was edited."""
        self.has_holders = False
        """True once a task may have a holder."""
        self.local_path: Sequence[str] | None = None
        """The `sys.path` of the workers, if all belong to a local cluster."""
        self._lock = threading.RLock()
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
        self._bundles: dict[tuple[frozenset[str], tuple[bytes, ...]], Bundle | None] = {}
        self._holders: weakref.WeakValueDictionary[bytes, Task] = weakref.WeakValueDictionary()
        self._contents: weakref.WeakKeyDictionary[Task, Bundle] = weakref.WeakKeyDictionary()
        self._recent: set[Task] | None = None
        self._logged: dict[str, Source] = {}
        self._warned: set[str] = set()
        # The modules that have been compared with their sources since the last update of the catalog.
        self._checked: dict[str, Source] = {}
        # The modules that each set-up call has got, by its description and what tells it from similar ones.
        self._set_ups: dict[tuple[str, Hashable], Mapping[str, Source]] = {}
        self._may_have_stale_set_ups = False

    def configure(
        self, is_enabled: Callable[[], bool] | None, environment: Environment | None, local_path: Sequence[str] | None
    ) -> None:
        """Sends modules whenever `is_enabled` returns true."""
        with self._lock:
            if environment != self.environment:
                self.environment, self.version = environment, os.urandom(8)
            self.local_path = local_path
            self._is_active |= environment is not None
            self._catalog = (self._catalog or Catalog()) if is_enabled else None
            self._state = (self._state or StateCheck(self._catalog)) if self._catalog else None
            self._is_enabled = is_enabled or self._is_enabled
            self._update(warns=False)

    def forget_local_path(self) -> None:
        """From now on, any worker may lack any module."""
        self.local_path = None
        self._update(warns=False)

    def refresh(self) -> None:
        """Notices new and reloaded modules. Call this before submitting the user's code."""
        if self._catalog is not None and self._catalog.is_outdated():
            self._update(warns=True)

    def is_needed(self) -> bool:
        """False if no call can need a bundle or a warning."""
        return self._is_active or self._scanner is not None or bool(importer.visible)

    def note_restart(self) -> None:
        """The workers' processes have been replaced, and import their own files again."""
        self._update(warns=False)
        self._warned = {topic for topic in self._warned if not topic.startswith("reload ")}
        with self._lock:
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
        bundle = self._bundle_of_call(call) if call is not None and self.is_needed() else None
        with self._lock:
            if call is not None and self._state is not None and self._scanner is not None:
                head, arguments = call_bundles.split_head(call[0][0])
                self._state.note_set_up([call_bundles.function_pickle(head), arguments, *call[0][1:]], key[1] is None)
            self._set_ups.pop(key, None)
            if bundle is not None and bundle.sources and len(self._set_ups) < _SET_UPS_MAX:
                self._set_ups[key] = bundle.sources

    def _update(self, warns: bool) -> None:
        with self._lock:
            changed = self._catalog.update() if self._catalog else []
            names = {name.partition(".")[0] for name in self._catalog.modules} if self._catalog else set()
            path = self.local_path
            shared = set() if path is None else {name for name in names if is_importable(name, path)}
            self._local_packages, self._sends_modules = shared, names != shared
            self._scanner = Scanner(names) if names else None
            self._is_active |= self._sends_modules
            self._function_references.clear()
            self._bundles.clear()
            self._checked.clear()
            if self._state is not None:
                self._state.forget_calls()
            if changed:
                self.version = self.reloads = os.urandom(8)
                self._may_have_stale_set_ups = True
        for name in changed:
            if warns and name.partition(".")[0] in shared:
                advice = "the workers keep the version that they have imported: call client.restart()"
                self._warn_once(f"reload {name}", f"the module {name} was reloaded, but {advice}")

    def attach(self, session: Session, call: PickledCall) -> PickledCall:
        """Adds the holder of the call's bundle to its inputs, unless it has that already."""
        if self._may_have_stale_set_ups:
            self._check_set_ups()
        if not call[0] or self.holder_among(call[1]):
            return call
        if (bundle := self._bundle(self._check_state(self._references_of(call)), call[1])) is None:
            return call
        return call_bundles.attach_input(call, bundle, self._holder(session, bundle))

    def embed(self, call: PickledCall, sets_up: bool) -> list[Buffer]:
        """The buffers of a call that bypasses the scheduler, with its bundle."""
        self.refresh()
        bundle = self._bundle_of_call(call) if self.is_needed() else None
        if bundle is None:
            return call_bundles.mark_as_set_up(call[0]) if sets_up else call[0]
        self._check_modules(bundle)
        return call_bundles.attach_trailer(call[0], bundle, sets_up)

    def embed_in_arguments(self, pieces: list[Buffer], actor: Task | None) -> list[Buffer]:
        """Adds the modules that an actor lacks to the arguments of a method."""
        self.refresh()
        if not self.is_needed():
            return pieces
        bundle = self._bundle(self._check_state(self._scan(pieces)), [])
        known = self._contents[actor.code].sources if actor is not None and actor.code is not None else {}
        if bundle is None or bundle.sources.items() <= known.items():
            return pieces
        return [bundle_format.with_trailer(pieces[0], Bundle(bundle.sender, bundle.sources, None).encoded), *pieces[1:]]

    def holder_for(self, session: Session, pieces: Sequence[Buffer], inputs: Iterable[Task] = ()) -> Task | None:
        """The holder of the modules that a serialized value and these tasks need, if any."""
        self.refresh()
        bundle = self._bundle(self._check_state(self._scan(pieces)), inputs) if self.is_needed() else None
        return self._holder(session, bundle) if bundle is not None and bundle.sources else None

    def holder_among(self, inputs: Sequence[Any]) -> Task | None:
        """The holder that :meth:`attach` has added. A shared function and a large call may follow it."""
        return next((task for task in inputs[-3:] if task in self._contents), None)

    def may_refer(self, pickles: Iterable[bytes]) -> bool:
        """False if none of these pickles needs a module."""
        return self._sends_modules and self._scanner is not None and self._scanner.may_refer(b"".join(pickles))

    def adopt(self, holder: Task, encoded: Buffer) -> Bundle:
        """Registers the holder of a data set, which another client may have published."""
        bundle = self._contents[holder] = Bundle.decode(encoded)
        self.has_holders = self._is_active = True
        return bundle

    def _bundle_of_call(self, call: PickledCall) -> Bundle | None:
        return self._bundle(self._references_of(call), call[1])

    def _references_of(self, call: PickledCall) -> frozenset[str]:
        if self._scanner is None:
            return frozenset()
        pieces = call[0]
        head, arguments = call_bundles.split_head(pieces[0])
        if (found := self._function_references.get(head)) is None:
            found = self._scan([call_bundles.function_pickle(head)])
            if len(head) <= _CACHEABLE_BYTES_MAX:
                _remember(self._function_references, head, found)
        if not self._sends_modules and self._state is not None:
            # Only warnings depend on these, so a sample of many calls is enough.
            if not self._state.is_due():
                return found
            with self._lock, self._state.spending_time():
                return found | self._scan([arguments, *pieces[1:]])
        return found | self._scan([arguments, *pieces[1:]])

    def _check_state(self, found: frozenset[str]) -> frozenset[str]:
        """Warns if a task with these references would not see what this program sees. Returns them."""
        if found and (state := self._state) is not None and state.is_due(found) and self._is_enabled():
            with self._lock:
                for topic, text in state.find_warnings(found, self._local_packages):
                    self._warn_once(topic, text)
        return found

    def _scan(self, pieces: Iterable[Buffer]) -> frozenset[str]:
        return frozenset(() if (scanner := self._scanner) is None else scanner.scan(pieces))

    def _bundle(self, found: frozenset[str], inputs: Iterable[Any]) -> Bundle | None:
        found = found if found and self._sends_modules and self._is_enabled() else frozenset()
        if not (found or self._is_active or importer.visible or self.is_in_task or bundle_format.running.get()):
            return None
        # The inputs of other clients are refused later.
        holders = dict.fromkeys([task.code for task in inputs if task.code is not None])
        inherited = [self._contents[holder] for holder in holders if holder in self._contents]
        parent = importer.active_bundle() if self.is_in_task else bundle_format.running.get()
        if not (found or inherited or parent or self.environment):
            return None
        key = found, (*[bundle.digest for bundle in inherited], parent.digest if parent else b"")
        with self._lock:
            if key not in self._bundles:
                # Of several versions of a module, the call's own wins.
                sources = {name: source for it in [*inherited, parent] if it for name, source in it.sources.items()}
                sources |= self._sources(found)
                # Workers import a version again if the client has returned to it.
                sender = f"{self.id}/{self.reloads.hex()}" if self.reloads else self.id
                sender, environment = (parent.sender, parent.environment) if parent else (sender, self.environment)
                _remember(self._bundles, key, Bundle(sender, sources, environment) if sources or environment else None)
            return self._bundles[key]

    def _sources(self, found: frozenset[str]) -> Mapping[str, Source]:
        if self._catalog is None:
            return {}
        sources, modules = self._catalog.closure(found), self._catalog.modules
        sizes = {name: modules[name].nbytes for name in sources if name in modules}
        if sum(sizes.values()) > SOURCE_BYTES_MAX:
            largest = max(sizes, key=sizes.__getitem__)
            self._warn_once(
                f"size {largest}",
                f"the modules that a task needs are not sent, since they exceed {SOURCE_BYTES_MAX >> 20} MiB (the "
                f"largest is {largest}): install them on the workers, or use client.upload_file",
                UserWarning,
            )
            return {}
        if new := sorted(name for name in sizes if self._logged.get(name) != sources[name]):
            self._logged |= sources
            _announce(f"sending modules to workers that lack them: {', '.join(new)}")
        return sources

    def _check_modules(self, bundle: Bundle) -> None:
        """Warns of the modules that differ here from what workers get by importing their sources."""
        if (catalog := self._catalog) is None:
            return
        with self._lock:
            for name, source in bundle.sources.items():
                if self._checked.get(name) == source:
                    continue
                self._checked[name] = source
                if (module := catalog.modules.get(name)) is None or module.source != source:
                    continue
                reload = f"call importlib.reload({name}) to run the same code here"
                if module.is_edited:
                    text = f"{source.path} was edited after its import, and workers get it as it is now: {reload}"
                elif stale := catalog.stale_variables(name):
                    text = f"{name} has got {_listed(stale)} from modules that were edited since, and workers get "
                    text += f"the new versions: {reload}"
                else:
                    continue
                self._warn_once(f"{hash(source)} {text}", text)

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
            if not bundle.sources.items() <= self._checked.items():
                self._check_modules(bundle)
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

    def _warn_once(self, topic: str, text: str, category: type[Warning] = errors.VersionMismatchWarning) -> None:
        if topic not in self._warned:
            self._warned.add(topic)
            warnings.warn(text, category, stacklevel=1)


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
