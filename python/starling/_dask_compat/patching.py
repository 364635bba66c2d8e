"""Applies the monkey patches listed in `patches`, and warns if the installed release lacks a target.

A patch is applied once the program has imported the public package of its target, so that a private module that has
been renamed is noticed, too. Patches are never undone: wrappers change nothing while no client is open.
"""

from __future__ import annotations

import functools
import importlib
import inspect
import sys
import types
import warnings
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

from starling._dask_compat import import_hooks, releases
from starling._dask_compat.patches import PATCHES, Patch
from starling.errors import VersionMismatch, VersionMismatchWarning

Wrapper = Callable[..., Any]
"""Called instead of the patched function, with the original as its first argument."""

_PUBLIC_PACKAGES: Final = ("dask.array", "dask.bag", "dask.dataframe", "dask", "xarray")

_reported: set[str] = set()


def attach(key: str, wrapper: Wrapper) -> None:
    """Wraps the target of a patch, now or when its package is imported. Warns if the target is missing."""
    _when_found(key, lambda owner, name: _wrap(owner, name, wrapper, PATCHES[key].in_place))


def attach_all(wrappers: Mapping[str, Wrapper], is_active: Callable[[], object] | None = None) -> None:
    """Attaches a feature's wrappers, by the keys of their patches. With `is_active`, they get calls only while that is
    true."""
    for key, wrapper in wrappers.items():
        attach(key, wrapper if is_active is None else functools.partial(_call_if, is_active, wrapper))


def _call_if(
    is_active: Callable[[], object], wrapper: Wrapper, original: Callable[..., Any], /, *args: Any, **kwargs: Any
) -> Any:
    return wrapper(original, *args, **kwargs) if is_active() else original(*args, **kwargs)


def bind_call(function: Callable[..., Any], args: Sequence[Any], kwargs: Mapping[str, Any]) -> inspect.BoundArguments:
    """The arguments of a call by their names, with the defaults."""
    call = inspect.signature(function).bind(*args, **kwargs)
    call.apply_defaults()
    return call


def attach_while(is_active: Callable[[], object], key: str, wrapper: str) -> None:
    """Like :func:`attach`, with the `module.function` of a wrapper in this package, which is imported when it is first
    needed. It gets only the calls without keywords while `is_active()`."""
    module, name = wrapper.rsplit(".", 1)
    load = functools.cache(functools.partial(importlib.import_module, f"starling.{module}"))

    def call(original: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
        return original(*args, **kwargs) if kwargs or not is_active() else getattr(load(), name)(original, *args)

    attach(key, call)


def modify(key: str, change: Callable[[Any], None]) -> None:
    """Like :func:`attach`, for a target that is not a function: calls `change` with it."""
    _when_found(key, lambda owner, name: change(getattr(owner, name)))


def is_needed(key: str) -> bool:
    """True if the patch is meant for the installed release of its package, which this imports."""
    patch = PATCHES[key]
    if patch.package not in releases.NEWEST_TESTED:
        return True
    version = releases.version_of(patch.package)
    since = max(patch.since, releases.DASK_OLDEST) if patch.package == "dask" else patch.since
    is_in_range = since <= version and (patch.before is None or version < patch.before)
    return is_in_range and (not patch.guards or any(map(find_problem, patch.guards)))


@functools.cache
def find_problem(key: str) -> str | None:
    """Why a needed patch cannot be applied, or None. Imports its target."""
    patch = PATCHES[key]
    if not is_needed(key):
        return None
    try:
        target = getattr(*_locate(patch.target))
    except (ImportError, AttributeError):
        problem = f"has no {patch.name}"
    else:
        if patch.parameters is not None and not _has_parameters(target, patch.parameters):
            problem = f"has changed the parameters of {patch.name}"
        elif patch.caller is not None and not _refers_to(patch.caller, patch.name.rpartition(".")[2]):
            problem = f"no longer calls {patch.name} in {patch.caller.replace(':', '.')}"
        else:
            return None
    return f"{releases.name_release(patch.package)} {problem}"


def describe_problem(key: str) -> str:
    """The message for a patch that cannot be applied: the cause, the consequence, and what to do."""
    patch = PATCHES[key]
    return f"{find_problem(key)}, which Starling patches, so {patch.if_missing}: {_advise_release(patch)}"


def public_package(patch: Patch) -> str | None:
    """The package of Dask or xarray whose import applies the patch."""
    module = (patch.caller or patch.target).partition(":")[0]
    return next((name for name in _PUBLIC_PACKAGES if f"{module}.".startswith(f"{name}.")), None)


def refuse_without(keys: tuple[str, ...], operation: str, workaround: str) -> None:
    """Raises `VersionMismatch` if one of these patches cannot be applied."""
    for key in filter(find_problem, keys):
        advice = f"{workaround}, or {_advise_release(PATCHES[key])}"
        raise VersionMismatch(f"{operation}, since {find_problem(key)}, which Starling patches: {advice}")


def silence_warnings() -> None:
    """For workers, each of which would repeat the warnings of the client. Operations are still refused."""
    _reported.update(PATCHES)


def _advise_release(patch: Patch) -> str:
    newest = releases.NEWEST_TESTED.get(patch.package)
    return "install a later Starling" + (f" or {patch.package} {releases.format_version(newest)}" if newest else "")


def _when_found(key: str, apply: Callable[[Any, str], None]) -> None:
    patch = PATCHES[key]
    # Two threads may run the hook, but only one takes this item.
    pending = [apply]

    def hook(_: types.ModuleType) -> None:
        if find_problem(key):
            _warn_once(key)
        elif is_needed(key):
            try:
                apply_once = pending.pop()
            except IndexError:
                return
            apply_once(*_locate(patch.target))

    package = public_package(patch)
    assert package is not None
    import_hooks.after_import(package, hook)


def _warn_once(key: str) -> None:
    if key not in _reported:
        _reported.add(key)
        warnings.warn(describe_problem(key), VersionMismatchWarning, stacklevel=1)


def _locate(target: str) -> tuple[Any, str]:
    """The module or class that has the target, and the target's name there."""
    module, _, path = target.partition(":")
    *classes, name = path.split(".")
    return functools.reduce(getattr, classes, importlib.import_module(module)), name


def _has_parameters(function: Any, expected: str) -> bool:
    """Further parameters are accepted if they are optional, or if `expected` has `...`."""
    try:
        actual = inspect.signature(function).parameters
    except (TypeError, ValueError):
        return False
    first, has_others, anywhere = (part.replace(",", " ").split() for part in expected.partition("..."))
    others = list(actual.values())[len(first) :]
    required = [it for it in others if it.default is it.empty and it.kind not in (it.VAR_POSITIONAL, it.VAR_KEYWORD)]
    return list(actual)[: len(first)] == first and actual.keys() >= set(anywhere) and bool(has_others or not required)


def _refers_to(caller: str, name: str) -> bool:
    try:
        names = inspect.unwrap(getattr(*_locate(caller))).__code__.co_names
    except (ImportError, AttributeError):
        return False
    # With Dask's setting `array.query-planning`, `store` is a stub that only raises, and so needs no patch.
    return name in names or names == ("NotImplementedError",)


def _wrap(owner: Any, name: str, wrapper: Wrapper, in_place: bool) -> None:
    function = getattr(owner, name)
    if isinstance(owner, type):
        original = function if name in vars(owner) else _inherited(owner, name)
        setattr(owner, name, _bind(wrapper, original, function))
    elif isinstance(owner, functools.cached_property):
        setattr(owner, name, _bind(wrapper, function, function))
    elif in_place and isinstance(function, types.FunctionType) and function.__closure__ is None:
        replace_code(function, wrapper)
    else:
        # Other modules of the package have imported the function by name.
        package, wrapped = owner.__name__.partition(".")[0], _bind(wrapper, function, function)
        for module_name, module in sys.modules.copy().items():
            if module_name.partition(".")[0] == package and getattr(module, "__dict__", {}).get(name) is function:
                setattr(module, name, wrapped)


def _bind(wrapper: Wrapper, original: Callable[..., Any], metadata_source: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(metadata_source)
    def wrapped(*args: Any, **kwargs: Any) -> Any:
        return wrapper(original, *args, **kwargs)

    return wrapped


def _inherited(owner: Any, name: str) -> Callable[..., Any]:
    """The method that follows `owner` in the resolution order of an instance, which may have several bases."""
    return lambda self, /, *args, **kwargs: getattr(super(owner, self), name)(*args, **kwargs)


def replace_code(function: types.FunctionType, wrapper: Wrapper) -> None:
    """Changes the function object itself, so that every reference to it leads to the wrapper."""
    original = types.FunctionType(function.__code__, function.__globals__, function.__name__, function.__defaults__)
    original.__kwdefaults__ = function.__kwdefaults__
    vars(original).update(vars(function))
    function.__kwdefaults__ = {
        **(original.__kwdefaults__ or {}),
        "_starling_wrapper": functools.partial(wrapper, original),
    }
    function.__code__ = _call_wrapper.__code__
    # `inspect.signature` follows this.
    vars(function)["__wrapped__"] = original


def _call_wrapper(*args: Any, _starling_wrapper: Callable[..., Any], **kwargs: Any) -> Any:
    """Runs with the globals of another module, and so uses none."""
    return _starling_wrapper(*args, **kwargs)
