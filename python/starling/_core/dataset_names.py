"""Distinguishes the users' published datasets from internal ones.

Starling also uses datasets to keep actors and shared futures alive, and these must not appear in `list_datasets`.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final

from starling._core import shared_names, shares

ACTOR_PREFIX: Final = "starling.actor/"
RESERVED_PREFIXES: Final = (ACTOR_PREFIX, shares.PREFIX)
"""The prefixes of the internal datasets that keep named actors, and the futures in queues and variables, alive."""


def published(stored_names: Iterable[str]) -> list[Any]:
    """The names as users have given them, with the strings last."""
    names = [shared_names.decode(name) for name in stored_names if not name.startswith(RESERVED_PREFIXES)]
    return sorted(names, key=lambda name: isinstance(name, str))
