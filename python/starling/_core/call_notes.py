"""Adds a note to an exception that shows the arguments of the failed call of `submit`, `map` or `delayed`.

A traceback does not tell which of many calls has failed, but an argument such as a file name does. The note must not
leak secrets, so it shows only numbers, dates, paths, and URLs without credentials. It omits any other string, and the
argument of any parameter whose name suggests a secret. The note never leaves the client's process.
"""

from __future__ import annotations

import contextlib
import inspect
import itertools
import os
import re
import types
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any, Final

from starling._core.kept_calls import Callee, KeptCall
from starling._core.origin_notes import OriginNote
from starling._protocol import exception_pickles
from starling._protocol.event_format import shorten
from starling._protocol.urls import public_part_of_url

if TYPE_CHECKING:
    from starling._core.task import Task

_ARGUMENTS_MAX: Final = 12
_CHARACTERS_MAX: Final = 300
_OMITTED: Final = "..."
_SECRET_NAME: Final = re.compile(
    r"pass(?!es|eng|age|ive)|pwd|secret|token|key|cred|auth(?!or(?!i[sz]))|cookie|session|signature|private|webhook"
    r"|(?<![a-z])(pin(code)?|pw|t?otp|salt|sig|sas|jwt|bearer|cvv|ssn|nonce)s?(?![a-z])"
)
_WORD_START: Final = re.compile(r"(?<=[a-z])(?=[A-Z])")
_PATH_NAME: Final = re.compile(r"(path|file|filename|fname|dir|directory|folder)s?$")
_DATE: Final = re.compile(r"\d{4}-[01]\d(-[0-3]\d([T ]\d\d:\d\d(:\d\d(\.\d+)?)?(Z|[+-]\d\d:?\d\d)?)?)?")
_URL: Final = re.compile(r"[A-Za-z][\w+.:-]*://\S+")
_URL_DELIMITERS: Final = "?#;"
_QUERY_OF_PATH: Final = re.compile(r"\?.*=.*", re.DOTALL)
"""Without a `=`, a `?` is a wildcard."""
_CREDENTIALS: Final = re.compile(r":.*@", re.DOTALL)
_PATH_START: Final = re.compile(r"(\.{0,2}|~)/")
_PLAIN_PATH: Final = re.compile(r"([\w.*-]+(=[\w.-]+)?/)*[\w.*-]*")
_BASE64: Final = re.compile(r"(?=.*[a-z])(?=.*[A-Z])(?=.*\d)[A-Za-z\d+/=]{16,}")
_EXTENSION: Final = re.compile(
    r"\.(arrow|avro|bin|bz2|cdf|csv|dat|db|dcm|fast[aq]|feather|fits|geojson|gpkg|gr[bi]b?2?|gz|h5|hdf5?|html?|jp2"
    r"|jpe?g|jsonl?|log|mat|mp[34]|nc4?|nii|np[yz]|orc|parq(uet)?|pdf|pickle|pkl|png|pt|py|root|shp|sqlite|tar|tiff?"
    r"|toml|tsv|txt|wav|xlsx?|xml|xz|ya?ml|zarr|zip|zst)/?$",
    re.IGNORECASE,
)


class CallNote(str):
    """A note that loses its arguments when pickled, so that they stay private if the exception is sent to a task."""

    __slots__ = ()

    def __reduce_ex__(self, _protocol: object) -> tuple[Any, ...]:
        return str, (f"{self.partition('(')[0]}({_OMITTED})",)


def find_call(task: Task, key: Any) -> KeptCall | None:
    """Returns the call with this key, which has caused the task's failure, if the client still has it."""
    for graph in reversed(task.origins):
        if (call := graph.find_call(key)) is not None:
            return call
    failed = task if task.key == key else task._session.find(key)
    if failed is not None:
        return failed.call
    return dict(task._session.recent_calls.copy()).get(key)


def add_note(error: BaseException, call: KeptCall, worker: str = "") -> None:
    """Adds the note, unless no argument may be shown. The note names the worker unless an `OriginNote` does."""
    callee, positional = call
    named = [(name, _describe(name, value)) for name, value in zip(_names_of(callee), positional, strict=False)]
    named += [(name, _describe(name, value)) for name, value in callee.keywords.items()]
    if all(text is None for _, text in named):
        return
    parts = [_OMITTED if text is None else f"{name}={text}" if name.isidentifier() else text for name, text in named]
    note = f"Raised by the call {callee.name}({', '.join(_merge_omitted(parts))})"
    others = [other for other in exception_pickles.notes_of(error) if not isinstance(other, CallNote)]
    if worker and not any(isinstance(other, OriginNote) for other in others):
        note += f", on the worker {worker}"
    # The class may be frozen.
    object.__setattr__(error, "__notes__", [*others, CallNote(note)])


def _merge_omitted(parts: list[str]) -> list[str]:
    merged: list[str] = []
    for part in parts:
        if part != _OMITTED or merged[-1:] != [_OMITTED]:
            merged.append(part)
    return merged if len(merged) <= _ARGUMENTS_MAX else [*merged[:_ARGUMENTS_MAX], _OMITTED]


def _names_of(callee: Callee) -> Iterator[str]:
    """Yields the parameter name of each positional argument.

    After the named parameters, it yields `*name`, or an empty string if that name is unknown.
    """
    names: list[str] = []
    rest = ""
    if isinstance(code := callee.parameters, types.CodeType):
        names = list(code.co_varnames[: code.co_argcount])
        if code.co_flags & inspect.CO_VARARGS:
            rest = f"*{code.co_varnames[code.co_argcount + code.co_kwonlyargcount]}"
    elif callee.parameters is not None and callable(callee.parameters):
        # Many built-in functions have no signature.
        with contextlib.suppress(TypeError, ValueError):
            parameters = inspect.signature(callee.parameters).parameters.values()
            names = [each.name for each in parameters if each.kind <= inspect.Parameter.POSITIONAL_OR_KEYWORD]
    return itertools.chain(names[callee.bound_count :], itertools.repeat(rest))


def _describe(parameter: str, value: object) -> str | None:
    """Returns the text of an argument, or `None` if the argument must not be shown."""
    parameter = _WORD_START.sub("_", parameter).lower()
    if value is ... or value is None or _SECRET_NAME.search(parameter):
        return None
    if isinstance(value, os.PathLike):
        # `pathlib` collapses the `//` of a URL, so the usual search for credentials would miss them.
        text = None if _CREDENTIALS.search(str(value)) else _without_query(str(value))
    elif isinstance(value, str):
        text = _public_part(str(value), is_named_path=bool(_PATH_NAME.search(parameter)))
    else:
        # Python refuses to print a huge integer.
        with contextlib.suppress(ValueError):
            return shorten(str(value), _CHARACTERS_MAX)
        return None
    return None if text is None else repr(shorten(text, _CHARACTERS_MAX))


def _public_part(text: str, is_named_path: bool) -> str | None:
    if _URL.fullmatch(text):
        url = public_part_of_url(text, _URL_DELIMITERS)
        return None if "@" in url else url
    if _DATE.fullmatch(text):
        return text
    return _without_query(text) if _is_path(text, is_named_path) else None


def _without_query(path: str) -> str:
    """Removes a query string, since a path may have been a URL, or be the path of an HTTP request."""
    return public_part_of_url(path, _URL_DELIMITERS) if ":/" in path else _QUERY_OF_PATH.sub("", path)


def _is_path(text: str, is_named_path: bool) -> bool:
    """True if the text is likely a path. A slash or a dot is not enough: AWS keys have slashes, and tokens dots."""
    if not text or not text.isprintable() or "://" in text or _CREDENTIALS.search(text):
        return False
    if ("/" in text or "." in text or is_named_path) and os.path.exists(text):
        return True
    if _BASE64.fullmatch(text):
        return os.path.dirname(text) not in ("", "/") and os.path.isdir(os.path.dirname(text))
    if _PATH_START.match(text):
        return " " not in text or bool(_EXTENSION.search(text))
    if is_named_path and _EXTENSION.search(text):
        return True
    if not _PLAIN_PATH.fullmatch(text):
        return False
    is_in_folder = "/" in text and (is_named_path or os.path.isdir(os.path.dirname(text)))
    return is_in_folder or bool(_EXTENSION.search(text))
