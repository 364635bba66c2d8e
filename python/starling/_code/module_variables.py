"""Reads the variables of a module or an instance without running any of its code."""

from __future__ import annotations

from typing import Any


def variables_of(module: object) -> dict[str, Any]:
    """A module's dict. `vars` would import a lazy module."""
    try:
        variables = object.__getattribute__(module, "__dict__")
    except AttributeError:
        return {}
    return variables if type(variables) is dict else {}
