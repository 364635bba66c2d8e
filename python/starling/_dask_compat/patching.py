"""Applies the rows of `patches`. No other module replaces a member of another package.

A row is applied once the program has imported its library. If the installed release has changed the target, the row is
skipped with a warning, and the operations that an essential row protects are refused. Patches are not undone, apart
from those of :func:`replace_temporarily`.
"""

from __future__ import annotations

import functools
import importlib
import inspect
import sys
import types
import warnings
from collections.abc import Callable, Generator, Iterable, Mapping, Sequence
from typing import Any, Final

from starling import _fallbacks
from starling._dask_compat import import_hooks, releases
from starling._dask_compat.patches import PATCHES, Patch
from starling._dask_compat.switches import Switch
from starling.errors import VersionMismatch, VersionMismatchWarning

Wrapper = Callable[..., Any]
"""Called instead of the patched function, with the original as its first argument."""
Decorator = Callable[[Any], Any]
"""Takes the original member, and returns what replaces it."""

_IMMUTABLE_TYPE: Final = 1 << 8
_WITHOUT_SIGNATURE: Final = (types.BuiltinFunctionType, types.MethodDescriptorType, types.WrapperDescriptorType)

skipped: Final[dict[str, str]] = {}
"""The rows that this process was to apply and could not, each with the change that prevents it."""
unsent_warnings: Final[dict[str, str]] = {}
"""In a worker: the warnings for its clients, by their subjects. There is at most one for each row."""
_is_worker = False


# Applying.


def attach(key: str, wrapper: Wrapper) -> None:
    """Wraps the target of a row, now or when its library is imported. While the row's switch is off, calls go to the
    original."""
    if (switch := PATCHES[key].switch) is not None:
        wrapper = functools.partial(_call_unless_off, switch, wrapper)
    replace(key, functools.partial(functools.partial, wrapper))


def _call_unless_off(
    switch: Switch, wrapper: Wrapper, original: Callable[..., Any], /, *args: Any, **kwargs: Any
) -> Any:
    return original(*args, **kwargs) if switch.is_off() else wrapper(original, *args, **kwargs)


def attach_all(wrappers: Mapping[str, Wrapper], is_active: Callable[[], object] | None = None) -> None:
    """Attaches a feature's wrappers, by the keys of their rows. With `is_active`, they get calls only while that is
    true."""
    for key, wrapper in wrappers.items():
        attach(key, wrapper if is_active is None else functools.partial(_call_if, is_active, wrapper))


def _call_if(
    is_active: Callable[[], object], wrapper: Wrapper, original: Callable[..., Any], /, *args: Any, **kwargs: Any
) -> Any:
    return wrapper(original, *args, **kwargs) if is_active() else original(*args, **kwargs)


def attach_while(is_active: Callable[[], object], key: str, wrapper: str) -> None:
    """Like :func:`attach`, with the `module.function` of a wrapper in this package, which is imported when it is first
    needed. It gets only the calls without keywords while `is_active()`."""
    module, name = wrapper.rsplit(".", 1)
    load = functools.cache(functools.partial(importlib.import_module, f"starling.{module}"))

    def call(original: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
        return original(*args, **kwargs) if kwargs or not is_active() else getattr(load(), name)(original, *args)

    attach(key, call)


def replace(key: str, decorator: Decorator, may_subclass: bool = False) -> None:
    """Replaces the target of a row by `decorator(original)`, now or when its library is imported.

    A method of a native class cannot be replaced, and stays as it is. With `may_subclass`, a subclass with the new
    method takes the place of that class.
    """
    _when_found([key], lambda: _install(PATCHES[key], decorator, may_subclass))


def replace_together(decorators: Mapping[str, Decorator]) -> None:
    """Like :func:`replace`, for rows of one module that depend on each other: all are applied in order, or none."""

    def install_all() -> None:
        for key, decorator in decorators.items():
            _install(PATCHES[key], decorator)

    _when_found(list(decorators), install_all)


def replace_temporarily(key: str, decorator: Decorator) -> Callable[[], bool]:
    """Like :func:`replace`, at once. Returns a function that restores the original. That returns false and does nothing
    if a library has wrapped the replacement in turn."""
    if not can_apply([key]):
        return lambda: True
    owner, name = _locate(PATCHES[key].target)
    original = getattr(owner, name)
    replacement = decorator(original)
    setattr(owner, name, replacement)

    def restore() -> bool:
        if getattr(owner, name) is not replacement:
            return False
        setattr(owner, name, original)
        return True

    return restore


def modify(key: str, change: Callable[[Any], None]) -> None:
    """Like :func:`replace`, for a target that stays the same object: calls `change` with it."""
    _when_found([key], lambda: change(getattr(*_locate(PATCHES[key].target))))


def bind_call(function: Callable[..., Any], args: Sequence[Any], kwargs: Mapping[str, Any]) -> inspect.BoundArguments:
    """The arguments of a call by their names, with the defaults."""
    call = inspect.signature(function).bind(*args, **kwargs)
    call.apply_defaults()
    return call


def _when_found(keys: Sequence[str], apply: Callable[[], None]) -> None:
    patch = PATCHES[keys[0]]
    # Two threads may run the hook, but only one takes this item.
    pending = [apply]

    def hook(module: types.ModuleType) -> None:
        # The real `distributed` may still follow Starling's own.
        if "__starling__" in vars(module) or not can_apply(keys):
            return
        try:
            apply_once = pending.pop()
        except IndexError:
            return
        if patch.is_essential or patch.guards:
            apply_once()
        else:
            with _fallbacks.optional(f"the patch of {patch.name}"):
                apply_once()

    import_hooks.after_import(patch.trigger, hook)


# Checking.


def can_apply(keys: Iterable[str]) -> bool:
    """True if all these rows are needed, and their targets are as expected. Reports those that have changed."""
    are_all_fine = True
    for key in keys:
        if not is_needed(key):
            are_all_fine = False
        elif change := _find_change(key):
            skip(key, change)
            are_all_fine = False
    return are_all_fine


def is_needed(key: str) -> bool:
    """True if the row is meant for the installed release of its library, which this may import."""
    patch = PATCHES[key]
    since = max(patch.since, releases.DASK_OLDEST) if patch.package == "dask" else patch.since
    if since or patch.before is not None:
        version = releases.version_of(patch.package)
        if version < since or (patch.before is not None and version >= patch.before):
            return False
    return not patch.guards or any(map(find_problem, patch.guards))


@functools.cache
def find_problem(key: str) -> str | None:
    """Why a row cannot be applied to a release within its versions, or `None`. Imports its target."""
    change = _find_change(key) if is_needed(key) else None
    return None if change is None else _as_problem(PATCHES[key], change)


def _as_problem(patch: Patch, change: str) -> str | None:
    """Names the release. `None` for one below the row's versions."""
    oldest = max(patch.known_since, releases.OLDEST_KNOWN.get(patch.package, ()))
    if releases.version_of(patch.package) < oldest:
        return None
    return f"{releases.name_release(patch.package)} {change}"


def has_expected_target(key: str) -> bool:
    """Whatever the version of the installed release."""
    return _find_change(key) is None


@functools.cache
def _find_change(key: str) -> str | None:
    """How the installed release differs from what a row expects."""
    patch = PATCHES[key]
    try:
        owner, name = _locate(patch.target)
        target = None if patch.is_new else getattr(owner, name)
    except (ImportError, AttributeError):
        return f"has no {patch.name}"
    if patch.parameters is not None and not _has_parameters(target, patch.parameters):
        return f"has changed the parameters of {patch.name}"
    if patch.is_async and not inspect.iscoroutinefunction(target):
        return f"has no coroutine function {patch.name}"
    if patch.caller is not None and not _refers_to(patch.caller, name):
        return f"no longer calls {patch.name} in {patch.caller.replace(':', '.')}"
    for member in patch.uses:
        try:
            getattr(*_locate(member))
        except (ImportError, AttributeError):
            return f"has no {member.replace(':', '.')} beside {patch.name}"
    return None


def _locate(target: str) -> tuple[Any, str]:
    """The module or class that has the target, and the target's name there."""
    module, _, path = target.partition(":")
    *classes, name = path.split(".")
    return functools.reduce(getattr, classes, importlib.import_module(module)), name


def _has_parameters(function: Any, expected: str) -> bool:
    """Further parameters are accepted if they are optional, or if `expected` has `...`."""
    if isinstance(function, _WITHOUT_SIGNATURE):
        return True
    try:
        actual = inspect.signature(function).parameters
    except (TypeError, ValueError):
        # Native code need not declare its parameters.
        return callable(function)
    leading, has_others, anywhere = (part.replace(",", " ").split() for part in expected.partition("..."))
    if len(actual) < len(leading) or not actual.keys() >= set(anywhere):
        return False
    for name, expected_name in zip(actual, leading, strict=False):
        if expected_name not in (name, "_"):
            return False
    return bool(has_others) or not any(map(_is_required, list(actual.values())[len(leading) :]))


def _is_required(parameter: inspect.Parameter) -> bool:
    is_variadic = parameter.kind in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD)
    return parameter.default is parameter.empty and not is_variadic


def _refers_to(caller: str, name: str) -> bool:
    try:
        names = inspect.unwrap(getattr(*_locate(caller))).__code__.co_names
    except (ImportError, AttributeError):
        return False
    # With Dask's setting `array.query-planning`, `store` is a stub that only raises, and so needs no patch.
    return name in names or names == ("NotImplementedError",)


# Warning and refusing.


def skip(key: str, change: str) -> None:
    """Notes that a row cannot be applied, and warns once, unless the release is below the row's versions."""
    problem = _as_problem(PATCHES[key], change)
    if problem is None:
        return
    skipped[key] = problem
    subject = f"patch {key}"
    if subject in _fallbacks.warned_subjects:
        return
    _fallbacks.warned_subjects.add(subject)
    if _is_worker:
        unsent_warnings[subject] = describe_problem(key, problem)
    else:
        warnings.warn(describe_problem(key, problem), VersionMismatchWarning, stacklevel=1)


def keep_warnings_for_clients() -> None:
    """For a worker, which imports most libraries before it has a client."""
    global _is_worker
    _is_worker = True


def describe_problem(key: str, problem: str) -> str:
    """The message for a row that cannot be applied: the cause, the consequence, and what to do."""
    patch = PATCHES[key]
    return f"{problem}, which Starling patches, so {patch.if_missing}: {_advise_release(patch)}"


def refuse_without(keys: Iterable[str], operation: str, workaround: str) -> None:
    """Raises `VersionMismatch` if one of these rows cannot be applied."""
    for key in filter(find_problem, keys):
        advice = f"{workaround}, or {_advise_release(PATCHES[key])}"
        raise VersionMismatch(f"{operation}, since {find_problem(key)}, which Starling patches: {advice}")


def _advise_release(patch: Patch) -> str:
    if newest := releases.NEWEST_TESTED.get(patch.package):
        return f"install a later Starling or {patch.package} {releases.format_version(newest)}"
    library = "Python" if patch.package in sys.stdlib_module_names else patch.package
    return f"install a later Starling or an earlier {library}"


# Replacing a member.


def _install(patch: Patch, decorator: Decorator, may_subclass: bool = False) -> None:
    owner, name = _locate(patch.target)
    if patch.is_new:
        setattr(owner, name, decorator(None))
        return
    member = getattr(owner, name)
    function = member.__func__ if isinstance(member, types.MethodType) else member
    if patch.in_place and isinstance(function, types.FunctionType) and function.__closure__ is None:
        _replace_code(function, decorator)
    elif isinstance(owner, types.ModuleType):
        _rebind(patch, owner, name, _decorate(decorator, member))
    elif not isinstance(owner, type):
        setattr(owner, name, _decorate(decorator, member))
    elif not owner.__flags__ & _IMMUTABLE_TYPE:
        siblings = [other for other in vars(owner) if other != name and other.startswith(patch.siblings)]
        for method in (name, *siblings):
            _replace_method(owner, method, decorator)
    elif may_subclass:
        module = importlib.import_module(patch.target.partition(":")[0])
        subclass = _make_subclass(owner, module)
        # A native class may open its file before `__init__`.
        _replace_method(subclass, "__new__" if name == "__init__" else name, decorator)
        _rebind(patch, module, owner.__name__, subclass)


def _decorate(decorator: Decorator, original: Any) -> Any:
    """Turns the result of :func:`attach` into a function, which binds as a method and is pickled by name."""
    replacement = decorator(original)
    if type(replacement) is not functools.partial:
        return replacement

    @functools.wraps(original)
    def wrapped(*args: Any, **kwargs: Any) -> Any:
        return replacement(*args, **kwargs)

    return wrapped


def _rebind(patch: Patch, module: types.ModuleType, name: str, replacement: object) -> None:
    original = getattr(module, name)
    setattr(module, name, replacement)
    if patch.only_here:
        return
    # Other modules of the package have imported it by name.
    package = module.__name__.partition(".")[0]
    for other_name, other in sys.modules.copy().items():
        if other_name.partition(".")[0] == package and getattr(other, "__dict__", {}).get(name) is original:
            setattr(other, name, replacement)


def _replace_method(cls: type, name: str, decorator: Decorator) -> None:
    declared = inspect.getattr_static(cls, name)
    method = getattr(cls, name)
    if isinstance(declared, classmethod):
        setattr(cls, name, classmethod(_decorate(decorator, declared.__func__)))
    elif isinstance(declared, staticmethod) or name == "__new__":
        setattr(cls, name, staticmethod(_decorate(decorator, method)))
    elif name not in vars(cls) and isinstance(declared, types.FunctionType):
        setattr(cls, name, _decorate(decorator, _inherited(cls, name)))
    elif callable(method):
        setattr(cls, name, _decorate(decorator, method))


def _inherited(cls: Any, name: str) -> Callable[..., Any]:
    """The method that follows `cls` in the resolution order of an instance, which may have several bases."""

    @functools.wraps(getattr(cls, name))
    def call_next(self: object, /, *args: Any, **kwargs: Any) -> Any:
        return getattr(super(cls, self), name)(*args, **kwargs)

    return call_next


def _make_subclass(native: type, module: types.ModuleType) -> type:
    """This class counts the instances and subclasses of the native one as its own."""

    class StandIn(type):
        def __instancecheck__(cls, instance: Any) -> bool:
            return isinstance(instance, native) if cls is subclass else super().__instancecheck__(instance)

        def __subclasscheck__(cls, other: type) -> bool:
            return issubclass(other, native) if cls is subclass else super().__subclasscheck__(other)

    members = {"__slots__": (), "__module__": module.__name__, "__doc__": native.__doc__}
    subclass: type = StandIn(native.__name__, (native,), members)
    return subclass


def _replace_code(function: types.FunctionType, decorator: Decorator) -> None:
    """Changes the function object itself, so that every reference to it leads to the replacement."""
    original = types.FunctionType(function.__code__, function.__globals__, function.__name__, function.__defaults__)
    original.__kwdefaults__ = function.__kwdefaults__
    vars(original).update(vars(function))
    function.__kwdefaults__ = {**(original.__kwdefaults__ or {}), "_starling_wrapper": decorator(original)}
    # Python deprecates giving a function another kind of code.
    caller = _iterate_wrapper if inspect.isgeneratorfunction(function) else _call_wrapper
    function.__code__ = caller.__code__
    # `inspect.signature` follows this.
    vars(function)["__wrapped__"] = original


def is_forwarding_frame(frame: types.FrameType) -> bool:
    """True for the frame of a function that is patched in place. It has its library's globals, but none of its code."""
    return frame.f_code is _call_wrapper.__code__


def _call_wrapper(*args: Any, _starling_wrapper: Callable[..., Any], **kwargs: Any) -> Any:
    """Runs with the globals of another module, and so uses none."""
    return _starling_wrapper(*args, **kwargs)


def _iterate_wrapper(*args: Any, _starling_wrapper: Callable[..., Any], **kwargs: Any) -> Generator[Any, Any, Any]:
    return (yield from _starling_wrapper(*args, **kwargs))
