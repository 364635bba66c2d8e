"""What a query tells the engine about object stores: `storage_options`, fsspec's configuration, and the environment.

All of it goes only to this program's own `starling client` process, which selects what workers may fetch.
"""

from __future__ import annotations

import os
import sys
import warnings
from collections.abc import Mapping
from typing import Any, Final

import cloudpickle

_PROTOCOLS: Final = ("s3", "s3a", "gs", "gcs", "abfs", "az", "abfss")


def encode_storage_options(options: object) -> dict[str, Any]:
    """Converts options to JSON. The engine checks their names."""
    if not isinstance(options, Mapping):
        raise TypeError(f"storage_options is a {type(options).__qualname__}: pass a dict, as for fsspec")
    return {str(name): _encode_value(name, value) for name, value in options.items()}


def _encode_value(name: object, value: Any) -> Any:
    if value is None or isinstance(value, (str, int)):
        return value
    if isinstance(value, os.PathLike):
        return os.path.abspath(value)
    if isinstance(value, Mapping):
        return encode_storage_options(value)
    if isinstance(value, float):
        return str(value)
    if name not in ("token", "credential"):
        # This is enough for `botocore.UNSIGNED`, and for options that the engine ignores or refuses.
        return type(value).__name__
    if hasattr(value, "named_key"):
        return {"account_key": value.named_key.key}
    if hasattr(value, "signature"):
        return value.signature
    try:
        return {"pickle": cloudpickle.dumps(value).hex()}
    except Exception as error:
        kind = type(value).__qualname__
        raise TypeError(f"{name} is a {kind}, which cannot be pickled: pass its keys, or the path of a file") from error


def describe_storage(options: dict[str, Any], table_options: dict[str, dict[str, Any]]) -> dict[str, Any]:
    """The fields of a query that has URLs. The options are encoded already."""
    variables = {name: value for name, value in os.environ.items() if _is_utf8(name + value)}
    # The engine reads the files and variables of fsspec's configuration, but cannot see what the program has changed.
    config = getattr(sys.modules.get("fsspec.config"), "conf", {})
    fsspec = {}
    for protocol in filter(config.__contains__, _PROTOCOLS):
        try:
            fsspec[protocol] = encode_storage_options(config[protocol])
        except TypeError as error:
            # The query may not use this cloud at all.
            warnings.warn(f"the SQL engine ignores fsspec's configuration of {protocol}: {error}", stacklevel=4)
    environment = {"variables": variables, "fsspec": fsspec}
    python = sys.executable if sys.executable and _is_utf8(sys.executable) else None
    return {"storage": {"environment": environment, "options": options, "tables": table_options}, "python": python}


def _is_utf8(text: str) -> bool:
    return text.encode(errors="replace").decode() == text
