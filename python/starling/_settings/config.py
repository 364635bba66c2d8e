"""Reads Dask's configuration, and gives it the defaults of `distributed`. Dask is imported only if it has a setting."""

from __future__ import annotations

import base64
import contextlib
import copy
import functools
import importlib.util
import json
import operator
import os
import re
import site
import sys
import types
import warnings
from collections.abc import Iterator, Mapping
from typing import Any, Final

from starling._core import addresses
from starling._dask_compat import import_hooks
from starling._dask_compat.private_members import INHERITED_CONFIG_VARIABLE, loaded_dask_config
from starling._settings.support import Support, SupportStatus
from starling._settings.table import FURTHER_SETTINGS, RENAMED, SETTINGS

_SUPPORT: Final = {key: setting.support for key, setting in SETTINGS.items()} | FURTHER_SETTINGS
_NOT_INHERITED: Final = ("scheduler", "internal-inherit-config")
"""Tasks choose their own scheduler. The second key is what Dask makes of the variable that this process inherited."""
_VARIABLE_BYTES_MAX: Final = 120 * 1024
"""Linux limits an environment variable to slightly more than this."""
_MISSING: Final = object()

_warned: set[str] = set()


def install_defaults() -> None:
    """Lets `dask.config.get` find the keys of `distributed`, now or once Dask is imported."""
    import_hooks.after_import("dask", _add_defaults)


def _add_defaults(dask: types.ModuleType) -> None:
    config = dask.config
    if _defaults() not in config.defaults:
        # Defaults that others have registered win, such as those of the real `distributed`.
        config.defaults.append(_defaults())
        config.rename(RENAMED)
        config.deprecations.update(RENAMED)
    # The end of a `dask.config.set` block removes the sections that it has created, with the defaults in them.
    _fill(config, config.config, _defaults())


def _fill(config: Any, tree: dict[str, Any], defaults: Mapping[str, Any]) -> None:
    """Adds the missing keys. Unlike `dask.config.update`, it keeps a value that is wrongly in a section's place."""
    for key, default in defaults.items():
        name = config.canonical_name(key, tree)
        if name not in tree or (tree[name] is None and isinstance(default, Mapping)):
            tree[name] = copy.deepcopy(default)
        elif isinstance(default, Mapping) and isinstance(tree[name], dict):
            _fill(config, tree[name], default)


@functools.cache
def _defaults() -> dict[str, Any]:
    tree: dict[str, Any] = {}
    for key, setting in SETTINGS.items():
        *sections, name = key.split(".")
        functools.reduce(lambda parent, section: parent.setdefault(section, {}), sections, tree)[name] = setting.default
    return tree


def user_settings(overrides: Mapping[str, Any] | None = None) -> dict[str, Any]:
    """The keys of the table whose values are not the default. Of a mapping, only such entries are kept.

    `overrides` replace values of the configuration.
    """
    config = _dask_config(is_needed=any(key not in _SUPPORT for key in overrides or ()))
    if config is None:
        return {key: value for key, value in (overrides or {}).items() if key in _SUPPORT}
    changed = _without(_without(config.config, _defaults()), config.merge(*config.defaults))
    changed = _with(config, changed, overrides or {})
    values = {key: config.get(key, _MISSING, config=changed) for key in _SUPPORT}
    return {key: value for key, value in values.items() if value is not _MISSING}


def user_setting(key: str) -> Any:
    """The value of one key, or `None` if it is the default. This is quick enough for each call of a method."""
    config = sys.modules.get("dask.config")
    if config is None and _may_have_at_start(key.rpartition(".")[2]):
        config = _dask_config(is_needed=True)
    value = config and config.get(key, None)
    return None if value == SETTINGS[key].default else value


def own_setting(key: str) -> Any:
    """The value of a key in the section `starling`, or `None`."""
    config = _dask_config()
    return config and config.get(key, None)


def setting_without_import(key: str) -> Any:
    """The value of a key without hyphens, or `None`, for a background thread. If that imported Dask while a task does,
    both imports could fail. Until Dask is there, this sees only the environment."""
    if (config := loaded_dask_config()) is not None:
        return config.get(key, None)
    return _setting_of_environment(key)


@functools.cache
def _setting_of_environment(key: str) -> Any:
    try:
        if text := os.environ.get(f"DASK_{key.upper().replace('.', '__')}"):
            return json.loads(text.lower())
        inherited = json.loads(base64.urlsafe_b64decode(os.environ[INHERITED_CONFIG_VARIABLE]))
        return functools.reduce(operator.getitem, key.split("."), inherited)
    except (LookupError, TypeError, ValueError):
        return None


def _without(tree: Mapping[Any, Any], defaults: Mapping[Any, Any]) -> dict[Any, Any]:
    """The leaves of a tree that differ from their defaults."""
    by_name = {_canonical(name): value for name, value in defaults.items()}
    changed = {}
    for name, value in tree.items():
        default = by_name.get(_canonical(name), _MISSING)
        if isinstance(value, Mapping) and isinstance(default, Mapping):
            if entries := _without(value, default):
                changed[name] = entries
        # To Python, 0 equals False. To `max-spill` it does not.
        elif not (_is_json(value) and value == default and isinstance(value, bool) == isinstance(default, bool)):
            changed[name] = value
    return changed


def _with(config: Any, tree: Mapping[Any, Any], overrides: Mapping[str, Any]) -> Any:
    """A copy of a tree, with these values at their dotted keys."""
    for key, value in overrides.items():
        tree = config.merge(tree, functools.reduce(lambda inner, name: {name: inner}, key.split(".")[::-1], value))
    return tree


def _canonical(name: object) -> str:
    return str(name).replace("_", "-")


def warn_of_unsupported(settings: Mapping[str, Any]) -> None:
    """Warns of each setting that has no effect and might matter, once in a process."""
    for key, value in settings.items():
        if key not in _warned and _SUPPORT[key].status is SupportStatus.WARNS and not _is_satisfied(key, value):
            _warned.add(key)
            # A mapping and its entry are one setting.
            if key.rpartition(".")[0] not in settings:
                warn(f"Dask's setting {key}", _SUPPORT[key])


def _is_satisfied(key: str, value: object) -> bool:
    """True for the values of unsupported keys that describe what Starling does anyway."""
    return (key.endswith("compression") and not value) or (key.endswith("default-scheme") and value == "tls")


def warn(subject: str, support: Support) -> None:
    """Warns that a setting, option or argument has no effect, with advice."""
    warnings.warn(f"{subject} has no effect. {support.text}", stacklevel=4)


def export(overrides: Mapping[str, Any] | None = None) -> dict[str, str]:
    """The environment variables that carry the user's settings to a node on another machine.

    Keys that the user has not set are left out, so that machine's own files apply to them. Settings may hold
    credentials: keep the values out of logs and command lines.

    Parameters
    ----------
    overrides
        Further settings, by dotted key.
    """
    config = _dask_config(is_needed=bool(overrides))
    if config is None:
        return {}
    tree = _without(config.config, config.merge(*config.defaults))
    # The other machine may read the same files, in which the program has reset a key to its default.
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        in_files = config.collect()
    for key in SETTINGS:
        if config.get(key, _MISSING, config=in_files) is not _MISSING:
            tree = _with(config, tree, {key: config.get(key, None)})
    return _inheritance(config, {name: value for name, value in tree.items() if name != "jobqueue"}, overrides)


def export_all(overrides: Mapping[str, Any] | None = None) -> dict[str, str]:
    """Like :func:`export`, with the whole configuration, for processes on this machine."""
    config = _dask_config(is_needed=bool(overrides))
    return {} if config is None else _inheritance(config, config.config, overrides)


def _inheritance(config: Any, tree: Mapping[str, Any], overrides: Mapping[str, Any] | None) -> dict[str, str]:
    tree = {name: value for name, value in tree.items() if _canonical(name) not in _NOT_INHERITED}
    tree = _portable(_with(config, tree, overrides or {}))
    if len(text := config.serialize(tree)) > _VARIABLE_BYTES_MAX:
        warnings.warn("tasks do not see Dask's settings, which exceed 90 KiB: remove large values", stacklevel=4)
        return {}
    return {INHERITED_CONFIG_VARIABLE: text} if tree else {}


def _portable(tree: Mapping[Any, Any]) -> dict[Any, Any]:
    """A copy without tickets, and without objects such as clients."""
    values = {name: _portable_value(value) for name, value in tree.items()}
    return {name: value for name, value in values.items() if _is_json({name: value}) and not addresses.is_ticket(value)}


def _portable_value(value: Any) -> Any:
    """Converts the types that JSON lacks, and that have an equivalent there."""
    if isinstance(value, os.PathLike):
        return os.fspath(value)
    if isinstance(value, Mapping):
        return _portable(value)
    if isinstance(value, (set, frozenset)) and all(isinstance(item, str) for item in value):
        return sorted(value)
    return value


def _is_json(value: Any) -> bool:
    try:
        json.dumps(value)
    except (TypeError, ValueError):
        return False
    return True


def _dask_config(is_needed: bool = False) -> Any:
    """The module `dask.config`. `None` if Dask is missing, or is not imported and would find no settings."""
    if "dask.config" not in sys.modules and not ((is_needed or may_be_configured()) and _has_dask()):
        return None
    try:
        import dask.config
    except Exception as error:
        if is_needed:
            raise
        # A file that Dask cannot parse must not stop a program that does not use Dask.
        warnings.warn(f"Dask's settings are ignored, since Dask cannot be imported: {error}", stacklevel=1)
        return None
    _add_defaults(dask)
    return dask.config


def _has_dask() -> bool:
    try:
        return importlib.util.find_spec("dask") is not None
    except ImportError:
        return False


def may_be_configured(word: str = "") -> bool:
    """False if no variable or file of Dask has a key with this word. Importing Dask to ask it is slow."""
    word = word.replace("-", "[-_]")
    if any(re.match(f"DASK_.*({word.upper()}|INHERIT_CONFIG)", name) for name in os.environ):
        return _has_dask()
    line = re.compile(rf"(?m)^[^#\n]*{word}[^#\n]*:".encode())
    return any(map(line.search, _configuration_files())) and _has_dask()


_may_have_at_start: Final = functools.cache(may_be_configured)


def _configuration_files() -> Iterator[bytes]:
    roots = [os.getenv("DASK_ROOT_CONFIG", "/etc/dask"), os.getenv("DASK_CONFIG"), os.path.expanduser("~/.config/dask")]
    roots += [os.path.join(prefix, "etc", "dask") for prefix in {sys.prefix, *site.PREFIXES}]
    for root in filter(None, roots):
        paths = [root]
        with contextlib.suppress(OSError):
            paths = [entry.path for entry in os.scandir(root) if entry.name.endswith((".yaml", ".yml", ".json"))]
        for path in paths:
            with contextlib.suppress(OSError), open(path, "rb") as file:
                yield file.read()
