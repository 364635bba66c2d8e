"""The threads of this process that run tasks. Workers register them, and clients inside of tasks ask."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

functions_by_thread: Final[dict[int, Callable[..., Any]]] = {}
"""The function of each running task."""
