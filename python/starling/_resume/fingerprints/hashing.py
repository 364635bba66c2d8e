"""Hashes functions and arguments so that equal ones have the same hash in each run.

Pickles will not do: they contain file names and line numbers, random ids of classes and locks, and sets in the order of
the process's hash seed. Equal hashes imply equal values. The converse may fail, which only costs time.
"""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import hashlib
import itertools
import marshal
import os
import re
import sys
import types
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any, Final

from starling._core.task import Task
from starling._dask_compat.function_names import name_of
from starling._protocol import serialization
from starling._resume.fingerprints import rules
from starling._resume.fingerprints.released_names import HASHED_BY_CODE
from starling._resume.fingerprints.rules import NotResumableError
from starling._resume.fingerprints.statefulness import may_keep_state
from starling._resume.journal.records import KEY_BYTES, digest
from starling._resume.observing.callers import SCRIPT_MODULES, is_users_file, is_users_module
from starling._resume.observing.sqlite_tables import Connect

if TYPE_CHECKING:
    from starling._resume.journal_run import JournalRun

NUMBERS: Final = frozenset((type(None), bool, int, float, complex))
_ITEMS_MAX: Final = 32
_DEPTH_MAX: Final = 4
"""Containers with more items, or at a greater depth, are pickled."""
_LITERAL_BYTES_MAX: Final = 256
_PATH_CHARACTERS_MAX: Final = 1024
_PATHS_MAX: Final = 64
"""In a value with more strings that look like paths, only those of existing files count."""
_VARIABLE_FILES_MAX: Final = 500
"""If the variables of a function name more, its tasks rely on observation alone: each would have to stamp them all."""
_PATH_START: Final = ("/", "./", "../", "~/")
_EXTENSION: Final = re.compile(r"[^\s/.]\.[A-Za-z][A-Za-z0-9]{0,7}\Z")
_CLASS_CACHES: Final = frozenset(
    (
        "__annotate_func__",
        "__annotations__",
        "__annotations_cache__",
        "__dict__",
        "__doc__",
        "__firstlineno__",
        "__slotnames__",
        "__static_attributes__",
        "__weakref__",
        "_abc_impl",
    )
)
"""The attributes of a class that depend on its position or on its past use, and not on what it does."""
_OPAQUE_PACKAGES: Final = ("numpy", "pandas", "pyarrow")
"""Their containers are hashed by their pickles, which is much faster than visiting each item."""
_OPAQUE_CLASSES: Final = frozenset(("ndarray", "NDFrame", "Index", "Table", "RecordBatch", "Array", "ChunkedArray"))
UNKNOWN_INPUT: Final = "a task depends on an actor, a query, or a future of another client"


@dataclasses.dataclass(slots=True, eq=False)
class Facts:
    """What hashing has found out about some values, besides their hash."""

    paths: dict[str, bool] = dataclasses.field(default_factory=dict)
    """The strings that may name files, and whether each is an argument, rather than a variable of a function.
    They add to what workers observe: a subprocess or native code may read them."""
    obstacle: str | None = None
    """Why a task that takes these values must always run."""

    def __bool__(self) -> bool:
        return bool(self.paths or self.obstacle)

    def update(self, other: Facts, are_arguments: bool = True) -> None:
        self.obstacle = self.obstacle or other.obstacle
        if not are_arguments and len(other.paths) > _VARIABLE_FILES_MAX:
            return
        for path, is_argument in other.paths.items():
            self.paths[path] = self.paths.get(path, False) or (is_argument and are_arguments)


def looks_like_path(text: str) -> bool:
    """Unlike :meth:`Hasher.may_be_path`, this is the same in each run."""
    return text.startswith(_PATH_START) or _EXTENSION.search(text) is not None


def fingerprint_of(task: Task, facts: Facts) -> bytes:
    """The fingerprint of a future's value. Adds the reason to `facts` if it has none."""
    found: bytes | str | tuple[bytes, Facts] = getattr(task, "fingerprint", UNKNOWN_INPUT)
    if isinstance(found, bytes):
        # `map` leaves the hashing to the first dependent.
        return found if len(found) == KEY_BYTES else digest(found)
    if isinstance(found, str):
        facts.obstacle = facts.obstacle or found
        return b""
    hashed, value_facts = found
    facts.update(value_facts)
    return hashed


class Hasher:
    """It remembers objects by identity, so it must not outlive one submission."""

    def __init__(self, job: JournalRun, uses_lineages: bool = False) -> None:
        self._job = job
        self._lineages = job.lineages.of_futures if uses_lineages else {}
        job.files.begin_submission()
        self._known: dict[int, tuple[Any, bytes, Facts]] = {}
        # The depth of each object that is being hashed, and the least depth to which a cycle has led.
        self._open: dict[int, int] = {}
        self._cycle_depth = sys.maxsize
        # Objects in a cycle, whose hashes are valid only within the outermost object.
        self._provisional: list[int] = []
        self.has_user_code = False
        self.user_names: set[str] = set()
        """Those of the user's functions and classes in the hashed values."""
        self.user_function: str | None = None
        """The name of the first such function since this was reset."""

    def encode(self, values: Iterable[Any], facts: Facts) -> bytes:
        """A short string that identifies the values, and from which its own length follows."""
        # Later versions of the format depend on reference counts.
        encoded = marshal.dumps(self._tokens(values, facts, 0), 2)
        return encoded if len(encoded) <= _LITERAL_BYTES_MAX else b"#" + digest(encoded)

    def _tokens(self, values: Iterable[Any], facts: Facts, depth: int) -> list[Any]:
        tokens = []
        for value in values:
            kind = type(value)
            if kind in NUMBERS:
                tokens.append(value)
            elif kind is str:
                tokens.append(value)
                if self.may_be_path(value):
                    facts.paths[value] = True
            elif (kind is tuple or kind is list) and len(value) <= _ITEMS_MAX and depth < _DEPTH_MAX:
                tokens.append(kind(self._tokens(value, facts, depth + 1)))
            elif kind is dict and len(value) <= _ITEMS_MAX and depth < _DEPTH_MAX:
                tokens.append((..., "dict", self._tokens((*value, *value.values()), facts, depth + 1)))
            elif kind is slice:
                tokens.append((..., "slice", self._tokens((value.start, value.stop, value.step), facts, depth + 1)))
            elif kind.__name__ == "Future" and _method_for(kind) is Hasher._hash_future:
                tokens.append(self._identify(value._task, facts))
            else:
                tokens.append(self._hash(value, facts))
        return tokens

    def may_be_path(self, text: str) -> bool:
        if "/" not in text and "." not in text:
            return text in self._job.local_files
        if len(text) > _PATH_CHARACTERS_MAX or "://" in text or "\n" in text or text in sys.modules:
            return False
        return (
            looks_like_path(text) or text in self._job.local_files or text.partition("/")[0] in self._job.local_folders
        )

    def _hash(self, value: Any, facts: Facts) -> bytes:
        if (known := self._known.get(id(value))) is None:
            if (depth := self._open.get(id(value))) is not None:
                self._cycle_depth = min(self._cycle_depth, depth)
                return b"cycle %d" % (len(self._open) - depth)
            known = self._hash_new(value)
        if known[2].paths or known[2].obstacle:
            facts.update(known[2])
        return known[1]

    def _hash_new(self, value: Any) -> tuple[Any, bytes, Facts]:
        facts, depth = Facts(), len(self._open)
        self._open[id(value)] = depth
        try:
            hashed = (_method_for(type(value)) or Hasher._hash_pickle)(self, value, facts)
        except NotResumableError as error:
            hashed, facts.obstacle = b"", str(error)
        except Exception as error:
            hashed, facts.obstacle = b"", f"a {type(value).__qualname__} cannot be hashed ({type(error).__name__})"
        finally:
            del self._open[id(value)]
        if len(facts.paths) > _PATHS_MAX:
            facts.paths = {path: it for path, it in facts.paths.items() if os.path.exists(os.path.expanduser(path))}
        known = self._known[id(value)] = value, hashed, facts
        if self._cycle_depth < depth:
            self._provisional.append(id(value))
        else:
            self._cycle_depth = sys.maxsize
        while not depth and self._provisional:
            del self._known[self._provisional.pop()]
        return known

    def _hash_pickle(self, value: Any, facts: Facts) -> bytes:
        if type(value) in (list, tuple) and set(map(type, value)) <= NUMBERS:
            return digest(marshal.dumps(value, 2))
        # SHA-256 is the fastest for large buffers, since processors implement it.
        hashed = hashlib.sha256()
        _Pickler(types.SimpleNamespace(write=hashed.update), self, value, facts).dump(value)
        return hashed.digest()[:KEY_BYTES]

    def _hash_buffers(self, value: Any, facts: Facts) -> bytes:
        hashed = hashlib.sha256()
        for piece in [value] if type(value) is bytes else serialization.dumps_result(value):
            hashed.update(b"%b %d " % (type(value).__name__.encode(), len(piece)))
            hashed.update(piece)
        if getattr(value, "ndim", 0) == 1 and value.dtype.kind in "OTU":
            self._find_paths(value, facts)
        return hashed.digest()[:KEY_BYTES]

    def _find_paths(self, items: Iterable[Any], facts: Facts) -> None:
        """For an array or a series. Most of them hold other text, so the first items decide."""
        first = (str(it) for it in itertools.islice(items, _PATHS_MAX) if isinstance(it, (str, os.PathLike)))
        if any(self.may_be_path(it) and os.path.isfile(os.path.expanduser(it)) for it in first):
            texts = (str(it) for it in items if isinstance(it, (str, os.PathLike)))
            facts.paths.update(dict.fromkeys(filter(self.may_be_path, texts), True))

    def _hash_numpy_string(self, value: Any, facts: Facts) -> bytes:
        return digest(self.encode((type(value), str.__str__(value)), facts))

    def _hash_set(self, value: Any, facts: Facts) -> bytes:
        return digest(b"".join([type(value).__name__.encode(), *sorted(self.encode([it], facts) for it in value)]))

    def _hash_path(self, value: Any, facts: Facts) -> bytes:
        facts.paths[str(value)] = True
        return digest(marshal.dumps(("path", type(value).__name__, str(value)), 2))

    def _identify(self, task: Task, facts: Facts) -> bytes:
        fingerprint = fingerprint_of(task, facts)
        return self._lineages.get(fingerprint, fingerprint)

    def _hash_future(self, value: Any, facts: Facts) -> bytes:
        return self._identify(value._task, facts)

    def _hash_future_list(self, value: Any, facts: Facts) -> bytes:
        return digest(b"".join([b"futures", *(self._identify(task, facts) for task in value.tasks)]))

    def _hash_read_only(self, value: Any, facts: Facts) -> bytes:
        return digest(self.encode([value.value], facts))

    def _hash_partial(self, value: Any, facts: Facts) -> bytes:
        keywords = list(value.keywords.items())
        if is_users_module(getattr(value.func, "__module__", None)):
            self._note_user_code(value)
        # Their order may depend on the hash seed in these libraries, and matters to functions such as `assign`.
        if name_of(value.func).startswith(("dask:", "xarray:")):
            keywords.sort(key=lambda item: item[0])
        return digest(self.encode(("partial", value.func, value.args, *keywords), facts))

    def _hash_method(self, value: Any, facts: Facts) -> bytes:
        return digest(self.encode(("method", value.__func__, value.__self__), facts))

    def _hash_cached_function(self, value: Any, facts: Facts) -> bytes:
        """It is pickled by its name, even if it belongs to the script."""
        if _is_imported(value):
            return self._hash_name(value, facts)
        self._note_user_code(value)
        return digest(self.encode(("cached", value.__wrapped__), facts))

    def _hash_connect(self, value: Connect, facts: Facts) -> bytes:
        """A script has the wrapper or the built-in function, depending on when it has imported that."""
        return self._hash(value.function, facts)

    def _hash_name(self, value: Any, facts: Facts) -> bytes:
        """For an imported function or class. The manifest covers its code."""
        facts.obstacle = rules.OBSTACLES.get(name_of(value))
        if is_users_module(value.__module__):
            self._note_user_code(value)
        return digest(f"{value.__module__} {value.__qualname__}".encode())

    def _note_user_code(self, value: Any) -> None:
        self.has_user_code = True
        self.user_names.add(getattr(value, "__name__", ""))
        self.user_function = self.user_function or getattr(value, "__name__", None)
        self._job.may_keep_state = self._job.may_keep_state or may_keep_state(value)

    def _hash_function(self, function: types.FunctionType, facts: Facts) -> bytes:
        if _is_imported(function):
            return self._hash_name(function, facts)
        code_hash, names, strings = _inspect_code(function.__code__)
        cells: list[Any] = [None] * len(function.__closure__ or ())
        for at, cell in enumerate(function.__closure__ or ()):
            with contextlib.suppress(ValueError):
                cells[at] = [cell.cell_contents]
        variables = [(name, function.__globals__[name]) for name in names if name in function.__globals__]
        found = Facts()
        state = self.encode((function.__defaults__, function.__kwdefaults__, vars(function), *cells, *variables), found)
        if function.__module__ in SCRIPT_MODULES or is_users_file(function.__code__.co_filename):
            self._note_user_code(function)
            found.paths.update(dict.fromkeys(filter(self.may_be_path, strings), False))
        facts.update(found, are_arguments=False)
        return digest(code_hash + state + function.__name__.encode())

    def _hash_class(self, cls: type, facts: Facts) -> bytes:
        if _is_imported(cls):
            return self._hash_name(cls, facts)
        # `exec` gives the same module to classes that have code.
        if cls.__module__ == "builtins" and "__module__" not in vars(cls):
            return digest(f"type {cls.__qualname__}".encode())
        self._job.note_class(cls)
        if is_users_module(cls.__module__):
            self._note_user_code(cls)
        members, found = [(it, vars(cls)[it]) for it in sorted(vars(cls)) if it not in _CLASS_CACHES], Facts()
        state = self.encode((cls.__qualname__, type(cls), cls.__bases__, *members), found)
        facts.update(found, are_arguments=False)
        return digest(b"class" + state)


class _Pickler(serialization._CustomPickler):
    """Pickles one object, and leaves those of its members for which the hasher has a method to the hasher."""

    def __init__(self, sink: Any, hasher: Hasher, root: Any, facts: Facts) -> None:
        super().__init__(sink, protocol=5)
        self._hasher, self._root, self._facts = hasher, root, facts

    def persistent_id(self, value: Any) -> bytes | None:
        kind = type(value)
        if kind in NUMBERS:
            return None
        if kind is str:
            if self._hasher.may_be_path(value):
                self._facts.paths[value] = True
            # Unlike the string, a new object is never replaced by a reference to an earlier one.
            return b"s" + str.encode(value, errors="surrogatepass")
        if value is self._root or kind is bytes or _method_for(kind) is None:
            return None
        return b"h" + self._hasher._hash(value, self._facts)


_Method = Callable[[Hasher, Any, Facts], bytes]
_METHODS: Final[dict[str, _Method]] = {
    "builtins:function": Hasher._hash_function,
    "builtins:type": Hasher._hash_class,
    "builtins:method": Hasher._hash_method,
    "functools:_lru_cache_wrapper": Hasher._hash_cached_function,
    "numpy:str_": Hasher._hash_numpy_string,
    "pathlib:PurePath": Hasher._hash_path,
    "starling:Future": Hasher._hash_future,
    "starling:FutureList": Hasher._hash_future_list,
    "starling:ReadOnly": Hasher._hash_read_only,
}
_EXACT_METHODS: Final[dict[type, _Method]] = {
    set: Hasher._hash_set,
    frozenset: Hasher._hash_set,
    bytes: Hasher._hash_buffers,
    functools.partial: Hasher._hash_partial,
    Connect: Hasher._hash_connect,
}


def _find_method(kind: type) -> _Method | None:
    """How the instances of a class are hashed, unless it is by their pickles."""
    if kind in _EXACT_METHODS:
        return _EXACT_METHODS[kind]
    if kind.__name__ == "_ArrayFunctionDispatcher":
        return Hasher._hash_name
    for name in map(name_of, kind.__mro__):
        if name in rules.OBJECT_RULES:
            return functools.partial(_apply_rule, name)
        if name in rules.OBSTACLES:
            return functools.partial(_refuse, rules.OBSTACLES[name])
        if name in _METHODS:
            return _METHODS[name]
        if name.partition(":")[2] in _OPAQUE_CLASSES and str(kind.__module__).startswith(_OPAQUE_PACKAGES):
            return Hasher._hash_buffers
    return None


_method_for: Final[Callable[[type], _Method | None]] = functools.lru_cache(4096)(_find_method)


def _apply_rule(name: str, hasher: Hasher, value: Any, facts: Facts) -> bytes:
    if name == "starling:PortableFunction":
        if value.__module__ in HASHED_BY_CODE:
            return hasher._hash_function(value._function, facts)
        # The name of a module that has moved looks like a path.
        facts = Facts()
    return digest(hasher.encode((name, rules.OBJECT_RULES[name](hasher._job, value)), facts))


def _refuse(reason: str, hasher: Hasher, value: Any, facts: Facts) -> bytes:
    raise NotResumableError(reason)


def _is_imported(value: Any) -> bool:
    """True for a function or class that workers find by its name."""
    name = value.__module__
    if name in SCRIPT_MODULES or not isinstance(name, str):
        return False
    found: Any = sys.modules.get(name)
    for part in value.__qualname__.split("."):
        found = getattr(found, part, None)
    return getattr(found, "__func__", found) is value if type(found) is types.MethodType else found is value


@functools.lru_cache(1024)
def _inspect_code(code: types.CodeType) -> tuple[bytes, tuple[str, ...], tuple[str, ...]]:
    """The hash of what the code does, the global variables that it may read, and its string constants."""
    import dis

    names: list[str] = []
    strings: list[str] = []

    def normalize(constant: Any) -> Any:
        if isinstance(constant, types.CodeType):
            nested_hash, nested_names, nested_strings = _inspect_code(constant)
            names.extend(nested_names)
            strings.extend(nested_strings)
            return ..., nested_hash
        if isinstance(constant, str):
            strings.append(constant)
        if isinstance(constant, frozenset):
            return ..., sorted(repr(normalize(item)) for item in constant)
        return tuple(map(normalize, constant)) if isinstance(constant, tuple) else constant

    constants = repr(normalize(code.co_consts))
    names += (it.argval for it in dis.get_instructions(code) if it.opname in ("LOAD_GLOBAL", "LOAD_NAME"))
    counts = code.co_argcount, code.co_posonlyargcount, code.co_kwonlyargcount, code.co_flags
    variables = code.co_names, code.co_varnames, code.co_freevars, code.co_cellvars
    behavior = code.co_code, getattr(code, "co_exceptiontable", b""), constants, counts, variables
    return digest(marshal.dumps(behavior, 2)), tuple(sorted(set(names) - {"__file__", "__name__"})), tuple(strings)
