"""Imports a tool in a worker process."""

from __future__ import annotations

import importlib
import sys
from typing import Any


def import_from(folder: str, package: str) -> Any:
    """Takes the program's own copy. An editor brings its debugger along, outside the environment."""
    sys.path.insert(0, folder)
    try:
        return importlib.import_module(package)
    finally:
        sys.path.remove(folder)
