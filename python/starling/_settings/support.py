"""How far Starling supports a setting, option or argument of Dask."""

from __future__ import annotations

import enum
from typing import NamedTuple


class Status(enum.Enum):
    """The three classes of support."""

    WORKS = "works"
    NO_EFFECT = "cannot matter"
    WARNS = "warns"


class Support(NamedTuple):
    """A class of support, with full sentences for the manual: how it works, why it cannot matter, or what to do."""

    status: Status
    text: str


def works(how: str) -> Support:
    return Support(Status.WORKS, how)


def no_effect(reason: str) -> Support:
    return Support(Status.NO_EFFECT, reason)


def warns(advice: str) -> Support:
    return Support(Status.WARNS, advice)
