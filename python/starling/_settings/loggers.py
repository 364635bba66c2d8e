"""Dask's settings for Python's `logging`."""

from __future__ import annotations

import sys
from collections.abc import Mapping
from typing import Any, Final

from starling._settings.table import SETTINGS

_FORMAT: Final = "distributed.admin.log-format"

_applied: dict[str, Any] = {}


def select(settings: Mapping[str, Any]) -> dict[str, Any]:
    """The user's `loggers`, `file` and `format`, as far as they are set."""
    values = {
        "loggers": settings.get("distributed.logging") or settings.get("logging"),
        "file": settings.get("distributed.logging-file-config") or settings.get("logging-file-config"),
        "format": settings.get(_FORMAT),
    }
    return {name: value for name, value in values.items() if value}


def configure(values: Mapping[str, Any]) -> None:
    """Applies the result of :func:`select`, unless it is in effect already. An invalid one is reported and skipped."""
    if not values or values == _applied:
        return
    import copy
    import logging.config

    _applied.clear()
    _applied.update(copy.deepcopy(values))
    loggers = values.get("loggers", {})
    try:
        if "file" in values:
            logging.config.fileConfig(values["file"], disable_existing_loggers=False)
        elif "version" in loggers:
            logging.config.dictConfig(
                {"disable_existing_loggers": False, **loggers, "version": int(loggers["version"])}
            )
        else:
            _set_levels(loggers, values.get("format") or SETTINGS[_FORMAT].default)
    except Exception as error:
        print(f"starling: Dask's settings for logging are not valid: {error!r}", file=sys.stderr)


def _set_levels(levels: Mapping[str, Any], line_format: str) -> None:
    import logging

    handler = logging.StreamHandler()
    handler.setFormatter(logging.Formatter(line_format))
    levels = {"distributed": None, **levels}
    # Starling's loggers take the place of Dask's.
    ours = {name.replace("distributed", "starling", 1): level for name, level in levels.items()}
    for name, level in sorted({**ours, **levels}.items()):
        logger = logging.getLogger(name)
        if level is not None:
            logger.setLevel(level.upper() if isinstance(level, str) else level)
        if not logger.hasHandlers():
            logger.addHandler(handler)
            logger.propagate = False
