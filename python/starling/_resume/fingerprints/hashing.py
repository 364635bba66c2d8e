"""Hashes functions and arguments so that equal ones have the same hash in each run.

Plain pickles cannot be used: they contain file names and line numbers, random ids of classes and locks, and sets in the
order of the process's hash seed. Equal hashes imply equal values. The converse may fail, which only costs time.

Stored journals depend on these hashes. After any change to a hashed byte, their tasks are no longer skipped.
"""

from __future__ import annotations

import dataclasses
import functools
import hashlib
import itertools
import marshal
import os
import re
import sys
import types
from collections.abc import Callable, Iterable, Iterator
from typing import TYPE_CHECKING, Any, Final

from starling._core.task import Task
from starling._dask_compat.function_names import name_of
from starling._protocol import serialization
from starling._resume.fingerprints import rules
from starling._resume.fingerprints.bytecode import MARSHAL_VERSION, inspect_code
from starling._resume.fingerprints.rules import NotResumableError
from starling._resume.fingerprints.statefulness import may_keep_state
from starling._resume.journal.records import KEY_BYTES, digest
from starling._resume.observing.callers import SCRIPT_MODULES, is_users_file, is_users_module
from starling._resume.observing.sqlite_tables import Connect
from starling._stored.fingerprint_names import HASHED_BY_CODE

if TYPE_CHECKING:
    from starling._resume.journal_run import JournalRun

NUMBERS: Final = frozenset((type(None), bool, int, float, complex))
_ITEMS_MAX: Final = 32
_DEPTH_MAX: Final = 4
"""Containers with more items, or at a greater depth, are pickled."""
_LITERAL_BYTES_MAX: Final = 256
"""A longer encoding is replaced by its hash."""
_PATH_CHARACTERS_MAX: Final = 1024
_PATHS_MAX: Final = 64
"""In a value with more strings that look like paths, only those of existing files count."""
_VARIABLE_FILES_MAX: Final = 500
"""If a function's variables name more files, its tasks rely on observation alone: each would have to stamp them all."""
_PATH_START: Final = ("/", "./", "../", "~/")
_EXTENSION: Final = re.compile(r"[^\s/.]\.[A-Za-z][A-Za-z0-9]{0,7}\Z")
"""Matches the end of a file name that has an extension."""
_STRING_DTYPE_KINDS: Final = "OTU"
"""The kinds of NumPy dtypes that can hold strings: objects, and variable-width and fixed-width strings."""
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
"""The packages whose containers are hashed by their pickles, which is much faster than visiting each item."""
_OPAQUE_CLASSES: Final = frozenset(("ndarray", "NDFrame", "Index", "Table", "RecordBatch", "Array", "ChunkedArray"))
_NO_CYCLE: Final = sys.maxsize
"""A depth that is greater than that of any object."""
UNKNOWN_INPUT: Final = "a task depends on an actor, a query, or a future of another client"


@dataclasses.dataclass(slots=True, eq=False)
class HashedFacts:
    """What hashing has found out about some values, besides their hash."""

    paths: dict[str, bool] = dataclasses.field(default_factory=dict)
    """The strings that may name files, and whether each is an argument, rather than a variable of a function.
    They add to what workers observe: a subprocess or native code may read them."""
    obstacle: str | None = None
    """Why a task that takes these values must always run."""

    def __bool__(self) -> bool:
        return bool(self.paths or self.obstacle)

    def update(self, other: HashedFacts, are_arguments: bool = True) -> None:
        """Adds the facts of other values. `are_arguments` is false if they are variables of a function or class."""
        self.obstacle = self.obstacle or other.obstacle
        if not are_arguments and len(other.paths) > _VARIABLE_FILES_MAX:
            return
        for path, is_argument in other.paths.items():
            if is_argument and are_arguments:
                self.paths[path] = True
            elif path not in self.paths:
                self.paths[path] = False


def looks_like_path(text: str) -> bool:
    """Tests only the text. So unlike :meth:`Hasher.may_be_path`, it gives the same answer in each run."""
    return text.startswith(_PATH_START) or _EXTENSION.search(text) is not None


def fingerprint_of(task: Task, facts: HashedFacts) -> bytes:
    """Returns the fingerprint of a future's value, and adds to `facts`. A future without one is an obstacle."""
    stored: bytes | str | tuple[bytes, HashedFacts] = getattr(task, "fingerprint", UNKNOWN_INPUT)
    if isinstance(stored, bytes):
        if len(stored) == KEY_BYTES:
            return stored
        # `map` stores the unhashed bytes, and leaves the hashing to the first dependent.
        return digest(stored)
    if isinstance(stored, str):
        facts.obstacle = facts.obstacle or stored
        return b""
    fingerprint, value_facts = stored
    facts.update(value_facts)
    return fingerprint


@dataclasses.dataclass(slots=True)
class _HashedObject:
    value: Any
    """Keeps the object alive, so that its id is not reused."""
    hash: bytes
    facts: HashedFacts


class Hasher:
    """Hashes the values of one submission. It caches hashes by identity, so it must not outlive that submission.

    With `uses_lineages`, a future counts by its lineage in place of its fingerprint.
    """

    def __init__(self, job: JournalRun, uses_lineages: bool = False) -> None:
        self._job = job
        self._lineages = job.lineages.of_futures if uses_lineages else {}
        job.files.begin_submission()
        self._cache: dict[int, _HashedObject] = {}
        self._depths_in_progress: dict[int, int] = {}
        """The nesting depth of each object that is being hashed, by its id."""
        self._cycle_depth = _NO_CYCLE
        """The least depth among the objects in progress to which a reference has led back."""
        self._provisional_ids: list[int] = []
        """The objects inside a cycle. Their hashes are valid only until the outermost object is done."""
        self.has_user_code = False
        self.user_names: set[str] = set()
        """The names of the user's functions and classes in the hashed values."""
        self.user_function: str | None = None
        """The first such name since the caller has last reset this to `None`."""

    def encode(self, values: Iterable[Any], facts: HashedFacts) -> bytes:
        """Returns a few bytes that identify the values, and adds to `facts`.

        The encoding determines its own length, so several can be concatenated without ambiguity.
        """
        encoded = marshal.dumps(self._tokenize(values, facts, 0), MARSHAL_VERSION)
        if len(encoded) <= _LITERAL_BYTES_MAX:
            return encoded
        return b"#" + digest(encoded)

    def _tokenize(self, values: Iterable[Any], facts: HashedFacts, depth: int) -> list[Any]:
        """Converts values to what `marshal` encodes alike in each run. Any object but a small literal becomes its hash.

        No value has `...` as its token, so a tuple that begins with it cannot be mistaken for a literal tuple.
        """
        tokens = []
        for value in values:
            value_type = type(value)
            if value_type in NUMBERS:
                tokens.append(value)
            elif value_type is str:
                tokens.append(value)
                if self.may_be_path(value):
                    facts.paths[value] = True
            elif (value_type is tuple or value_type is list) and len(value) <= _ITEMS_MAX and depth < _DEPTH_MAX:
                items = self._tokenize(value, facts, depth + 1)
                tokens.append(value_type(items))
            elif value_type is dict and len(value) <= _ITEMS_MAX and depth < _DEPTH_MAX:
                keys_and_values = self._tokenize((*value, *value.values()), facts, depth + 1)
                tokens.append((..., "dict", keys_and_values))
            elif value_type is slice:
                bounds = self._tokenize((value.start, value.stop, value.step), facts, depth + 1)
                tokens.append((..., "slice", bounds))
            elif value_type.__name__ == "Future" and _get_hash_method(value_type) is Hasher._hash_future:
                # Futures are frequent, and need neither the cache nor the detection of cycles.
                tokens.append(self._identify_task(value._task, facts))
            else:
                tokens.append(self._hash_object(value, facts))
        return tokens

    def may_be_path(self, text: str) -> bool:
        """True if a string looks like a local path, or begins with an entry of the working directory."""
        if "/" not in text and "." not in text:
            return text in self._job.local_files
        # A module's name, such as `numpy.linalg`, looks like a file name with an extension.
        if len(text) > _PATH_CHARACTERS_MAX or "://" in text or "\n" in text or text in sys.modules:
            return False
        if looks_like_path(text) or text in self._job.local_files:
            return True
        first_component = text.partition("/")[0]
        return first_component in self._job.local_folders

    def _hash_object(self, value: Any, facts: HashedFacts) -> bytes:
        hashed = self._cache.get(id(value))
        if hashed is None:
            depth = self._depths_in_progress.get(id(value))
            if depth is not None:
                # The object contains itself. The reference is encoded as the number of levels that it goes up.
                self._cycle_depth = min(self._cycle_depth, depth)
                return b"cycle %d" % (len(self._depths_in_progress) - depth)
            hashed = self._hash_new_object(value)
        if hashed.facts.paths or hashed.facts.obstacle:
            facts.update(hashed.facts)
        return hashed.hash

    def _hash_new_object(self, value: Any) -> _HashedObject:
        """Hashes an object that is not in the cache, and adds it there."""
        facts = HashedFacts()
        depth = len(self._depths_in_progress)
        self._depths_in_progress[id(value)] = depth
        value_hash = b""
        try:
            method = _get_hash_method(type(value)) or Hasher._hash_pickle
            value_hash = method(self, value, facts)
        except NotResumableError as error:
            facts.obstacle = str(error)
        except Exception as error:
            # Pickling may raise any error. The task is then never skipped, and the summary gives this reason.
            facts.obstacle = f"a {type(value).__qualname__} cannot be hashed ({type(error).__name__})"
        finally:
            del self._depths_in_progress[id(value)]
        if len(facts.paths) > _PATHS_MAX:
            facts.paths = _select_existing(facts.paths)

        hashed = _HashedObject(value, value_hash, facts)
        self._cache[id(value)] = hashed
        if self._cycle_depth < depth:
            # The hash refers to an enclosing object, so it depends on where the cycle was entered.
            self._provisional_ids.append(id(value))
        else:
            self._cycle_depth = _NO_CYCLE
        if depth == 0:
            while self._provisional_ids:
                del self._cache[self._provisional_ids.pop()]
        return hashed

    # The methods for each type, which `_find_hash_method` chooses.

    def _hash_pickle(self, value: Any, facts: HashedFacts) -> bytes:
        """The default for a type that has no method of its own."""
        if type(value) in (list, tuple) and set(map(type, value)) <= NUMBERS:
            return digest(marshal.dumps(value, MARSHAL_VERSION))
        # SHA-256 is the fastest for large buffers, since processors implement it.
        sha256 = hashlib.sha256()
        sink = types.SimpleNamespace(write=sha256.update)
        _HashingPickler(sink, self, value, facts).dump(value)
        return sha256.digest()[:KEY_BYTES]

    def _hash_buffers(self, value: Any, facts: HashedFacts) -> bytes:
        """Hashes bytes, or the pickle and the buffers of an array or a table."""
        pieces = [value] if type(value) is bytes else serialization.dumps_result(value)
        type_name = type(value).__name__.encode()
        sha256 = hashlib.sha256()
        for piece in pieces:
            sha256.update(b"%b %d " % (type_name, len(piece)))
            sha256.update(piece)
        if getattr(value, "ndim", 0) == 1 and value.dtype.kind in _STRING_DTYPE_KINDS:
            self._find_paths_in_array(value, facts)
        return sha256.digest()[:KEY_BYTES]

    def _find_paths_in_array(self, items: Iterable[Any], facts: HashedFacts) -> None:
        """Most arrays and series of strings hold other text. So one of the first items must name an existing file."""
        first_paths = self._select_paths(itertools.islice(items, _PATHS_MAX))
        if any(os.path.isfile(os.path.expanduser(path)) for path in first_paths):
            for path in self._select_paths(items):
                facts.paths[path] = True

    def _select_paths(self, items: Iterable[Any]) -> Iterator[str]:
        for item in items:
            if isinstance(item, (str, os.PathLike)):
                text = str(item)
                if self.may_be_path(text):
                    yield text

    def _hash_numpy_string(self, value: Any, facts: HashedFacts) -> bytes:
        plain_string = str.__str__(value)
        return digest(self.encode((type(value), plain_string), facts))

    def _hash_set(self, value: Any, facts: HashedFacts) -> bytes:
        type_name = type(value).__name__.encode()
        members = sorted(self.encode([member], facts) for member in value)
        return digest(b"".join([type_name, *members]))

    def _hash_path(self, value: Any, facts: HashedFacts) -> bytes:
        facts.paths[str(value)] = True
        return digest(marshal.dumps(("path", type(value).__name__, str(value)), MARSHAL_VERSION))

    def _identify_task(self, task: Task, facts: HashedFacts) -> bytes:
        fingerprint = fingerprint_of(task, facts)
        return self._lineages.get(fingerprint, fingerprint)

    def _hash_future(self, value: Any, facts: HashedFacts) -> bytes:
        return self._identify_task(value._task, facts)

    def _hash_future_list(self, value: Any, facts: HashedFacts) -> bytes:
        fingerprints = [self._identify_task(task, facts) for task in value.tasks]
        return digest(b"".join([b"futures", *fingerprints]))

    def _hash_read_only(self, value: Any, facts: HashedFacts) -> bytes:
        return digest(self.encode([value.value], facts))

    def _hash_partial(self, value: functools.partial[Any], facts: HashedFacts) -> bytes:
        keywords = list(value.keywords.items())
        if is_users_module(getattr(value.func, "__module__", None)):
            self._note_user_code(value)
        # In Dask and xarray, the order of the keywords may depend on the hash seed. Elsewhere it is kept, since it
        # matters to functions such as `assign`.
        if name_of(value.func).startswith(("dask:", "xarray:")):
            keywords.sort(key=lambda item: item[0])
        return digest(self.encode(("partial", value.func, value.args, *keywords), facts))

    def _hash_method(self, value: types.MethodType, facts: HashedFacts) -> bytes:
        return digest(self.encode(("method", value.__func__, value.__self__), facts))

    def _hash_cached_function(self, value: Any, facts: HashedFacts) -> bytes:
        """Hashes a wrapper of `lru_cache`. Its pickle has only its name, even if it belongs to the script."""
        if _is_imported(value):
            return self._hash_name(value, facts)
        self._note_user_code(value)
        return digest(self.encode(("cached", value.__wrapped__), facts))

    def _hash_connect(self, value: Connect, facts: HashedFacts) -> bytes:
        """Hashes the wrapper of `sqlite3.connect` like the built-in function.

        A script has one or the other, depending on when it has imported the name.
        """
        return self._hash_object(value.function, facts)

    def _hash_name(self, value: Any, facts: HashedFacts) -> bytes:
        """Hashes an imported function or class by its name. The manifest covers its code."""
        facts.obstacle = rules.OBSTACLES.get(name_of(value))
        if is_users_module(value.__module__):
            self._note_user_code(value)
        return digest(f"{value.__module__} {value.__qualname__}".encode())

    def _note_user_code(self, value: Any) -> None:
        self.has_user_code = True
        self.user_names.add(getattr(value, "__name__", ""))
        if not self.user_function:
            self.user_function = getattr(value, "__name__", None)
        if not self._job.may_keep_state and may_keep_state(value):
            self._job.may_keep_state = True

    def _hash_function(self, function: types.FunctionType, facts: HashedFacts) -> bytes:
        """A function that is pickled with its code is hashed by that code, and by the values that it refers to."""
        if _is_imported(function):
            return self._hash_name(function, facts)
        code = inspect_code(function.__code__)
        namespace = function.__globals__
        cells = _read_closure(function)
        global_variables = [(name, namespace[name]) for name in code.global_names if name in namespace]
        state = (function.__defaults__, function.__kwdefaults__, vars(function), *cells, *global_variables)
        state_facts = HashedFacts()
        encoded_state = self.encode(state, state_facts)
        if function.__module__ in SCRIPT_MODULES or is_users_file(function.__code__.co_filename):
            self._note_user_code(function)
            for text in code.strings:
                if self.may_be_path(text):
                    state_facts.paths[text] = False
        facts.update(state_facts, are_arguments=False)
        return digest(code.hash + encoded_state + function.__name__.encode())

    def _hash_class(self, cls: type, facts: HashedFacts) -> bytes:
        """A class that is pickled with its code is hashed by its name, metaclass, bases and members."""
        if _is_imported(cls):
            return self._hash_name(cls, facts)
        # This is a built-in type that cannot be imported, such as `NoneType`. A class that `exec` has defined may
        # have the same module, but has `__module__` in its own namespace.
        if cls.__module__ == "builtins" and "__module__" not in vars(cls):
            return digest(f"type {cls.__qualname__}".encode())
        self._job.note_class(cls)
        if is_users_module(cls.__module__):
            self._note_user_code(cls)
        namespace = vars(cls)
        members = [(name, namespace[name]) for name in sorted(namespace) if name not in _CLASS_CACHES]
        state_facts = HashedFacts()
        encoded_state = self.encode((cls.__qualname__, type(cls), cls.__bases__, *members), state_facts)
        facts.update(state_facts, are_arguments=False)
        return digest(b"class" + encoded_state)


class _HashingPickler(serialization._CustomPickler):
    """Pickles one object into a hash. Each member for which the hasher has a method is replaced by its own hash."""

    def __init__(self, sink: Any, hasher: Hasher, root: Any, facts: HashedFacts) -> None:
        super().__init__(sink, protocol=5)
        self._hasher = hasher
        self._root = root
        self._facts = facts

    def persistent_id(self, value: Any) -> bytes | None:
        """`pickle` calls this for each object, and pickles the result in its place, unless that is `None`."""
        value_type = type(value)
        if value_type in NUMBERS:
            return None
        if value_type is str:
            if self._hasher.may_be_path(value):
                self._facts.paths[value] = True
            # A string that occurs twice is pickled as a reference, if both are the same object. A new object never is.
            return b"s" + str.encode(value, errors="surrogatepass")
        if value is self._root or value_type is bytes or _get_hash_method(value_type) is None:
            return None
        return b"h" + self._hasher._hash_object(value, self._facts)


_HashMethod = Callable[[Hasher, Any, HashedFacts], bytes]
_METHODS_BY_BASE_NAME: Final[dict[str, _HashMethod]] = {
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
"""The methods that also apply to subclasses. The keys are results of `name_of`, so that no library is imported."""
_METHODS_BY_EXACT_TYPE: Final[dict[type, _HashMethod]] = {
    set: Hasher._hash_set,
    frozenset: Hasher._hash_set,
    bytes: Hasher._hash_buffers,
    functools.partial: Hasher._hash_partial,
    Connect: Hasher._hash_connect,
}


def _find_hash_method(cls: type) -> _HashMethod | None:
    """Returns the method that hashes the instances of a class, or `None` if they are hashed by their pickles."""
    if cls in _METHODS_BY_EXACT_TYPE:
        return _METHODS_BY_EXACT_TYPE[cls]
    # This is the type of NumPy's functions, such as `numpy.sum`.
    if cls.__name__ == "_ArrayFunctionDispatcher":
        return Hasher._hash_name
    for base in cls.__mro__:
        name = name_of(base)
        if name in rules.OBJECT_RULES:
            return functools.partial(_apply_object_rule, name)
        if name in rules.OBSTACLES:
            return functools.partial(_refuse_object, rules.OBSTACLES[name])
        if name in _METHODS_BY_BASE_NAME:
            return _METHODS_BY_BASE_NAME[name]
        class_name = name.partition(":")[2]
        if class_name in _OPAQUE_CLASSES and str(cls.__module__).startswith(_OPAQUE_PACKAGES):
            return Hasher._hash_buffers
    return None


_get_hash_method: Final[Callable[[type], _HashMethod | None]] = functools.lru_cache(4096)(_find_hash_method)


def _apply_object_rule(name: str, hasher: Hasher, value: Any, facts: HashedFacts) -> bytes:
    if name == "starling:PortableFunction":
        if value.__module__ in HASHED_BY_CODE:
            return hasher._hash_function(value._function, facts)
        # The facts are discarded, since the released name of a module that has moved looks like a path.
        facts = HashedFacts()
    description = rules.OBJECT_RULES[name](hasher._job, value)
    return digest(hasher.encode((name, description), facts))


def _refuse_object(reason: str, hasher: Hasher, value: Any, facts: HashedFacts) -> bytes:
    raise NotResumableError(reason)


def _select_existing(paths: dict[str, bool]) -> dict[str, bool]:
    return {path: is_argument for path, is_argument in paths.items() if os.path.exists(os.path.expanduser(path))}


def _read_closure(function: types.FunctionType) -> list[list[Any] | None]:
    """Returns the value of each cell in a list of one item, or `None` for an empty cell."""
    cells: list[list[Any] | None] = []
    for cell in function.__closure__ or ():
        try:
            cells.append([cell.cell_contents])
        except ValueError:
            cells.append(None)
    return cells


def _is_imported(value: Any) -> bool:
    """True for a function or class that workers find by its name."""
    module_name = value.__module__
    if module_name in SCRIPT_MODULES or not isinstance(module_name, str):
        return False
    found: Any = sys.modules.get(module_name)
    for part in value.__qualname__.split("."):
        found = getattr(found, part, None)
    # The name of a class method's function leads to a bound method.
    if type(found) is types.MethodType:
        found = found.__func__
    return found is value
