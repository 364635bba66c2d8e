"""Provides sent modules on a worker, from memory.

A *namespace* holds imported modules, in one version each. Bundles that agree share a namespace, and so their modules'
state. A module that a plugin or `Client.run` has set up belongs to every namespace that can use it. `sys.modules` has
only the modules of the bundles that are in use. While calls with different versions of a module overlap in one process,
its entry is a dispatcher that forwards to the caller's version. A sent module hides a different copy of the worker's
for as long as it is in use.
"""

from __future__ import annotations

import contextlib
import errno
import gc
import importlib.util
import linecache
import os
import pathlib
import sys
import threading
import time
import types
import weakref
from collections.abc import Callable, Iterable, Iterator, Sequence
from importlib.machinery import ModuleSpec, PathFinder
from typing import Any, Final, cast

from starling._code import imported_sources, set_up_modules, variable_digests, worker_copies
from starling._code.module_variables import variables_of
from starling._protocol import bundle_format, call_format, main_thread
from starling._protocol.bundle_format import Bundle, Source
from starling._protocol.wire import Buffer

MISSING_MODULE_ADVICE: Final = (
    "install the module where the workers run. A client sends only Python source that it has imported from below the "
    "folder of its script or notebook, up to 4 MiB, and no compiled extensions"
)
IDLE_SECONDS = 5.0
"""Modules are dropped when no call has used them for this long, or at most twice as long."""

Notify = Callable[[Bundle, str, str], None]
"""Sends a warning to the sender of a bundle, which shows one for each topic. It gets the topic and the text."""


class _Namespace:
    """A set of sent sources, and the modules that were imported from them.

    The modules refer to the namespace through their loaders. So the namespace outlives its bundles only if something
    else uses these modules, such as a library's registry, and then they are not imported a second time.
    """

    def __init__(self) -> None:
        self.sources: dict[str, Source] = {}
        self.modules: dict[str, Any] = {}
        self.senders: set[str] = set()
        self.created_at = time.monotonic()
        self.is_superseded = False
        """True once other versions of its modules share set-up modules with it, where their imports may register
        functions. A new bundle with its versions has to import them again."""
        self._importing = threading.RLock()

    def agrees_with(self, sources: dict[str, Source]) -> bool:
        return all(self.sources.get(name, source) == source for name, source in sources.items())

    def spec(self, name: str) -> ModuleSpec:
        path, _, is_package = self.sources[name]
        copy = worker_copies.specs.get(name)
        # The data files of a module lie beside the worker's copy, unless the worker sees the client's files.
        origin = copy.origin if copy and copy.has_location and path and not os.path.exists(path) else path
        spec = ModuleSpec(name, cast(Any, Loader(self, name)), origin=origin or None, is_package=is_package)
        spec.has_location = bool(path)
        if is_package and path:
            # This spelling of the folder has our finder even if the worker sees the client's files.
            folder = os.path.dirname(path)
            spec.submodule_search_locations = [entry := os.path.join(folder, os.curdir)]
            for key in [entry] if os.path.isdir(folder) else [entry, folder]:
                sys.path_importer_cache[key] = _PackageLister(name)
            # The worker's copy may have submodules that are not sent, such as compiled ones.
            spec.submodule_search_locations += (copy and copy.submodule_search_locations) or ()
        return spec

    def load(self, name: str) -> Any:
        """Imports a module whose entry in `sys.modules` is a dispatcher."""
        parent_name, _, child = name.rpartition(".")
        with self._importing:
            parent = self.load(parent_name) if name not in self.modules and parent_name in self.sources else None
            if name not in self.modules:
                module = importlib.util.module_from_spec(self.spec(name))
                Loader(self, name).exec_module(module)
                if parent is not None and type(variables_of(parent).get(child)) is not _Dispatcher:
                    setattr(parent, child, module)
            return self.modules[name]


class Loader:
    """The loader of a sent module. Its code has the client's path, so tracebacks show source lines on both sides."""

    def __init__(self, namespace: _Namespace, name: str) -> None:
        self._namespace, self._name, self._source = namespace, name, namespace.sources[name]

    def create_module(self, spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: types.ModuleType) -> None:
        name, modules, variables = self._name, self._namespace.modules, vars(module)
        with _lock:
            modules[name] = module
            if sys.modules.get(name) is module:
                _installed[name] = module
            _cache_lines(self._source)
            # Submodules that were set up are not imported again, which would bind them.
            for other, submodule in modules.items() if self._source.is_package else ():
                if other.rpartition(".")[0] == name:
                    variables[other.rpartition(".")[2]] = submodule
            if self._source.is_package and name in worker_copies.specs:
                _bind_own_submodules(name, variables)
        enter_folder = imported_sources.recorder.enter_import_folder
        try:
            with contextlib.nullcontext() if enter_folder is None else enter_folder(name):
                exec(compile(self._source.text, self._source.path, "exec", dont_inherit=True), variables)
        except BaseException:
            modules.pop(name, None)
            raise
        with _lock:
            if _installed.get(name) is module and name in sys.modules:
                # The module may have replaced itself.
                _installed[name] = modules[name] = sys.modules[name]
        # Threads that a task starts have no context, from which a dispatcher could tell the version.
        variables.update({key: _resolve(value) for key, value in list(variables.items()) if type(value) is _Dispatcher})

    def get_source(self, name: str) -> str:
        return self._source.text

    def get_data(self, path: str) -> bytes:
        return pathlib.Path(path).read_bytes()

    def get_resource_reader(self, name: str) -> Any:
        return types.SimpleNamespace(files=lambda: pathlib.Path(self._namespace.spec(name).origin or "").parent)


class _PackageLister:
    """Lists the submodules of a sent package for `pkgutil`. `_Finder` imports them."""

    def __init__(self, package: str) -> None:
        self._package = package

    def find_spec(self, name: str, target: object = None) -> None:
        return None

    def iter_modules(self, prefix: str = "") -> Iterator[tuple[str, bool]]:
        namespace = _namespace_of(self._package)
        for name, source in sorted(namespace.sources.items() if namespace else ()):
            parent, _, child = name.rpartition(".")
            if parent == self._package and source.path and _namespace_of(name) is namespace:
                yield prefix + child, source.is_package


def _cache_lines(source: Source) -> None:
    """Makes `traceback` and `inspect` show this version. Without a time, the entry is not compared with a file."""
    if source.path:
        linecache.cache[source.path] = len(source.text), None, source.text.splitlines(keepends=True), source.path


class _Dispatcher(types.ModuleType):
    """Stands for a module of which several versions are in use."""

    def __getattribute__(self, attribute: str) -> Any:
        if attribute == "__reduce_ex__":
            return lambda protocol: (importlib.import_module, (variables_of(self)["__name__"],))
        return getattr(_resolve(self), attribute)

    def __setattr__(self, attribute: str, value: Any) -> None:
        setattr(_resolve(self), attribute, _resolve(value) if type(value) is _Dispatcher else value)

    def __delattr__(self, attribute: str) -> None:
        delattr(_resolve(self), attribute)


def _resolve(dispatcher: _Dispatcher) -> Any:
    name = variables_of(dispatcher)["__name__"]
    if (namespace := _namespace_of(name)) is None:
        raise AttributeError(f"the module {name} was sent for tasks that have ended")
    return namespace.load(name)


class _Finder:
    """The first of `sys.meta_path`. It knows only the modules that bundles provide."""

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        namespace = _namespace_of(name)
        return None if namespace is None else namespace.spec(name)

    def invalidate_caches(self) -> None:
        """An upload or an installation may have given the worker its own copies."""
        PathFinder.invalidate_caches()
        with _lock:
            for loaded in _loaded.values():
                loaded.choose_modules()
            _show(list(visible))
            call_format.forget_functions()


class LoadedBundle:
    """A bundle in a worker's process."""

    def __init__(self, bundle: Bundle) -> None:
        self.bundle = bundle
        self.users = 0
        self.was_used = True
        self.is_verified = False
        """True once the worker is known to have the client's code and variables."""
        self.choice = _own_copies().choose(bundle)
        self.equal_copies = _Namespace()
        """Stands for the worker's own copies while another bundle hides them."""
        self._place(None)

    def choose_modules(self) -> None:
        """Compares the bundle with the worker's files again."""
        previous, self.choice = self.choice, _own_copies().choose(self.bundle)
        if self.choice != previous:
            self.is_verified = False
            self._place(self.namespace)

    def verify(self) -> None:
        """Raises if a task would run other code than the client, or see another value of a variable."""
        with _lock:
            _own_copies().refuse_outdated(self.bundle, self.choice)
        if self.bundle.details.variables:
            main_thread.on_main(variable_digests.verify)(self.bundle.details)
        self.is_verified = True

    @property
    def names(self) -> frozenset[str]:
        """The modules that the bundle provides."""
        return self.choice.sent

    @property
    def sources(self) -> dict[str, Source]:
        return {name: self.bundle.sources[name] for name in self.names}

    def _place(self, current: _Namespace | None) -> None:
        self.namespace = _choose_namespace(self.bundle.sender, self.sources, current)
        self.set_ups_seen = set_up_modules.additions
        self.lost_plugins = set_up_modules.lost_plugins(self.bundle.sender, self.sources)

    def follow_set_ups(self) -> None:
        """Takes up the modules that have been set up since the bundle was loaded."""
        self._place(previous := self.namespace)
        _show(list(visible))
        if self.namespace is not previous:
            call_format.forget_functions()

    def add_set_up(self, plugin: str | None) -> set_up_modules.SetUp:
        """Records that the running call may have left state in the modules."""
        with _lock:
            set_up = set_up_modules.SetUp(self.bundle.sender, plugin, self.sources, self.namespace.modules)
            set_up_modules.add(set_up)
            return set_up

    def acquire(self) -> None:
        """Makes the modules importable until :meth:`release`."""
        with _lock:
            self.users += 1
            if len(visible) != 1 or visible[0] is not self:
                _show([*(other for other in visible if other.users and other is not self), self])

    def release(self) -> None:
        global has_unused
        with _lock:
            self.users -= 1
            self.was_used = True
            has_unused |= not self.users


class Use:
    """Gives the current context the modules of a bundle, until :meth:`close`."""

    __slots__ = ("_loaded", "_notify", "_outer", "_sets_up")

    def __init__(self, bundle: Bundle, notify: Notify, sets_up: bool = False) -> None:
        with _lock:
            self._loaded = _loaded.get(bundle.digest) or _load(bundle)
            if self._loaded.set_ups_seen != set_up_modules.additions:
                self._loaded.follow_set_ups()
            self._loaded.acquire()
        self._notify, self._sets_up = notify, sets_up
        # A token would not do: a task may begin a use on the main thread, and close it on its own.
        self._outer = bundle_format.running.get()
        bundle_format.running.set(bundle)
        if not self._loaded.is_verified:
            try:
                self._loaded.verify()
            except BaseException:
                self.close()
                raise

    def close(self) -> None:
        loaded = self._loaded
        bundle_format.running.set(self._outer)
        if self._sets_up:
            loaded.add_set_up(None)
        loaded.release()
        # A set-up call may have replaced what was lost.
        while loaded.lost_plugins and loaded.set_ups_seen == set_up_modules.additions:
            plugin, names = loaded.lost_plugins.popitem()
            text = (
                f"has the plugin {plugin!r} with other code than this client's, so tasks do not see what it has set in "
                f"{', '.join(names)}: register it again"
            )
            self._notify(loaded.bundle, f"plugin {plugin}", text)

    def explain(self, error: BaseException) -> None:
        """Adds advice to an error about a module or a file that was not sent."""
        if isinstance(error, ImportError) and MISSING_MODULE_ADVICE not in str(error):
            # `from package import name` does not say whether it has looked for a submodule.
            is_member = error.name in self._loaded.names and self._loaded.bundle.sources[error.name].is_package
            if is_member or isinstance(error, ModuleNotFoundError):
                error.msg = f"{error.msg}: {'if that is a module, ' * is_member}{MISSING_MODULE_ADVICE}"
                error.args = (error.msg,)
        elif isinstance(error, FileNotFoundError):
            paths = (self._loaded.bundle.sources[name].path for name in self._loaded.names - worker_copies.specs.keys())
            if any(os.path.join(os.path.dirname(path), "") in str(error) for path in paths if path):
                text = f"{error.strerror or error} ({_DATA_ADVICE})"
                error.args = (error.errno or errno.ENOENT, text) if error.strerror else (text,)
                error.strerror = error.strerror and text


_DATA_ADVICE: Final = "data files are not sent with modules: put them on shared storage, or use client.upload_file"

visible: Final[list[LoadedBundle]] = []
"""The bundles whose modules are importable, with the most recently entered one last."""
has_unused = False
"""True if some of them may be unused. They stay until another call starts, which is likely to need the same."""

_lock: Final = threading.RLock()
_finder: Final = _Finder()
_loaded: Final[dict[bytes, LoadedBundle]] = {}
_namespaces: Final[weakref.WeakSet[_Namespace]] = weakref.WeakSet()
_installed: Final[dict[str, Any]] = {}
"""The entries that this module has made in `sys.modules`."""
_hidden: Final[dict[str, Any]] = {}
"""The worker's own modules that sent ones have replaced in `sys.modules`."""


def decode(encoded: Buffer) -> Bundle:
    """Decodes a bundle, unless it is loaded."""
    loaded = _loaded.get(bytes(encoded[: bundle_format.DIGEST_BYTES]))
    return Bundle.decode(encoded) if loaded is None else loaded.bundle


def active_bundle() -> Bundle | None:
    """The bundle of the running call, or in a thread that a task has started, the one that was entered last."""
    return bundle_format.running.get() or next((it.bundle for it in visible[::-1] if it.users), None)


def retain() -> Callable[[], None]:
    """Keeps the modules of the running call, for an actor or a plugin. Returns the function that releases them."""
    if (loaded := _running()) is None:
        return lambda: None
    loaded.acquire()
    return loaded.release


def share_set_up(plugin: str) -> Callable[[], None]:
    """Gives later bundles the modules that the running call has set up. Returns the function that ends this."""
    if (loaded := _running()) is None:
        return lambda: None
    set_up = loaded.add_set_up(plugin)

    def end() -> None:
        with _lock:
            set_up_modules.remove(set_up)

    return end


def _running() -> LoadedBundle | None:
    bundle = bundle_format.running.get()
    return None if bundle is None else _loaded.get(bundle.digest)


def hide_unused() -> None:
    """Removes the modules of finished calls from `sys.modules`."""
    global has_unused
    with _lock:
        has_unused = False
        _show([loaded for loaded in visible if loaded.users])


def _load(bundle: Bundle) -> LoadedBundle:
    if _finder not in sys.meta_path:
        sys.meta_path.insert(0, _finder)
    loaded = LoadedBundle(bundle)
    if not _loaded:
        threading.Thread(target=_drop_idle, name="starling-modules", daemon=True).start()
    _loaded[bundle.digest] = loaded
    return loaded


def _own_copies() -> worker_copies.WorkerCopies:
    return worker_copies.WorkerCopies(_own_module, _finder)


def _own_module(name: str) -> Any:
    """The module that the worker has imported from its own files, or `None`."""
    module = sys.modules.get(name)
    is_sent = module is _installed.get(name) or isinstance(variables_of(module).get("__loader__"), Loader)
    return _hidden.get(name) if module is None or is_sent else module


def _bind_own_submodules(package: str, variables: dict[str, Any]) -> None:
    """The worker's own submodules are imported once, so only one version of their package has bound them."""
    for name, module in list(sys.modules.items()):
        parent, _, child = name.rpartition(".")
        if parent == package and module is not None and module is _own_module(name):
            variables.setdefault(child, module)


def _choose_namespace(sender: str, sources: dict[str, Source], current: _Namespace | None) -> _Namespace:
    """The namespace that has most of these modules, none of them in another version, and no second import of one that
    was set up. It is `current` if that qualifies."""
    set_up = set_up_modules.modules_for(sources)

    def qualifies(namespace: _Namespace) -> bool:
        has_same = all(namespace.modules.get(name, module) is module for name, module in set_up.items())
        return has_same and namespace.agrees_with(sources)

    def rank(namespace: _Namespace) -> tuple[int, bool, float]:
        return len(namespace.sources.keys() & sources.keys()), sender in namespace.senders, namespace.created_at

    candidates = (it for it in _namespaces if qualifies(it) and any(rank(it)[:2]) and not it.is_superseded)
    namespace = current if current and qualifies(current) else max(candidates, key=rank, default=None) or _Namespace()
    for other in _namespaces if namespace is not current else ():
        is_sharing = any(other.modules.get(name) is module for name, module in set_up.items())
        other.is_superseded |= is_sharing and not other.agrees_with(sources)
    namespace.sources |= sources
    namespace.modules |= set_up
    namespace.senders.add(sender)
    _namespaces.add(namespace)
    return namespace


def _namespace_of(name: str) -> _Namespace | None:
    """The namespace that provides a module to the caller."""
    candidates: Iterable[LoadedBundle] = visible[::-1]
    if (running := _running()) is not None:
        if name in running.choice.equal and type(_installed.get(name)) is _Dispatcher:
            return running.equal_copies
        candidates = [running, *candidates]
    return next((loaded.namespace for loaded in candidates if name in loaded.names), None)


def _show(bundles: Sequence[LoadedBundle]) -> None:
    """Makes the modules of exactly these bundles importable."""
    providers: dict[str, set[_Namespace]] = {}
    for loaded in bundles:
        for name in loaded.names:
            providers.setdefault(name, set()).add(loaded.namespace)
    visible[:] = bundles
    bundles_with_copies = [loaded for loaded in bundles if not loaded.choice.equal.isdisjoint(providers)]
    for loaded in bundles_with_copies:
        for name in loaded.choice.equal:
            loaded.equal_copies.sources[name] = loaded.bundle.sources[name]
            if (own := _own_module(name)) is not None:
                loaded.equal_copies.modules[name] = own
    for name in sorted(providers.keys() | _installed.keys() | _hidden.keys()):
        own = _own_module(name)
        old, namespaces = _installed.pop(name, None), providers.get(name, set())
        if own is not None and sys.modules.get(name) is own:
            _hidden.pop(name, None)
            if not namespaces:
                continue
            old = _hidden[name] = own
        elif sys.modules.get(name, old) is not old:
            continue
        if not namespaces and name in _hidden:
            _restore(name, old)
            continue
        versions = [namespace.modules.get(name) for namespace in namespaces]
        if namespaces:
            versions += [it.equal_copies.modules.get(name) for it in bundles_with_copies if name in it.choice.equal]
        new, *others = versions or [None]
        if any(other is None or other is not new for other in others):
            new = old if type(old) is _Dispatcher else _Dispatcher(name)
        _replace(name, old, new)
        for namespace in namespaces:
            _bind_submodule(namespace, name, new)


def _restore(name: str, sent: Any) -> None:
    """Puts the worker's own module back into `sys.modules`."""
    own = _hidden.pop(name)
    _replace(name, sent, own)
    del _installed[name]
    parent, _, child = name.rpartition(".")
    # The package may itself have been hidden when that entry changed.
    members = variables_of(_own_module(parent)) if parent else {}
    if variables_of(members.get(child)).get("__name__") == name:
        members[child] = own
    if "__path__" in variables_of(own):
        _bind_own_submodules(name, variables_of(own))


def _bind_submodule(namespace: _Namespace, name: str, module: Any) -> None:
    """Updates the attribute of a package that namespaces with different versions of a submodule may share."""
    parent, _, child = name.rpartition(".")
    members = variables_of(namespace.modules.get(parent))
    is_own = getattr(members.get("__loader__"), "_namespace", None) is namespace
    # The package may use the name for something else.
    is_taken = child in members and variables_of(members[child]).get("__name__") != name
    if is_taken or (is_own and type(module) is _Dispatcher):
        return
    if module is None:
        members.pop(child, None)
    else:
        members[child] = module


def _replace(name: str, old: Any, new: Any) -> None:
    """Replaces an entry of `sys.modules`. `None` stands for no entry."""
    if new is None:
        sys.modules.pop(name, None)
    else:
        sys.modules[name] = _installed[name] = new
    if new is old:
        return
    if isinstance(loader := variables_of(old).get("__loader__"), Loader):
        linecache.cache.pop(loader._source.path, None)
    if isinstance(loader := variables_of(new).get("__loader__"), Loader):
        _cache_lines(loader._source)
    parent, _, child = name.rpartition(".")
    # A package of the worker's own is shared by all namespaces.
    if parent in sys.modules and parent not in _installed and (members := variables_of(sys.modules[parent])):
        if members.get(child) is old:
            members.pop(child, None)
        if new is not None:
            members.setdefault(child, new)


def _drop_idle() -> None:
    """Runs on a thread while any bundle is loaded."""
    is_last = False
    while not is_last:
        time.sleep(IDLE_SECONDS)
        with _lock:
            has_dropped, is_last = _drop_unused(), not _loaded
        if has_dropped:
            gc.collect()


def _drop_unused() -> bool:
    idle = [digest for digest, loaded in _loaded.items() if not loaded.users and not loaded.was_used]
    for digest in idle:
        del _loaded[digest]
    for loaded in _loaded.values():
        loaded.was_used = False
    if idle:
        _show([loaded for loaded in visible if loaded.bundle.digest in _loaded])
        call_format.forget_functions()
    return bool(idle)
