"""How far Starling supports a setting, option or argument of Dask."""

from __future__ import annotations

import enum
from typing import NamedTuple


class SupportStatus(enum.Enum):
    """The three classes of support."""

    WORKS = "works"
    NO_EFFECT = "cannot matter"
    WARNS = "warns"


class Support(NamedTuple):
    """A class of support, with full sentences for the manual: how it works, why it cannot matter, or what to do."""

    status: SupportStatus
    text: str


def works(how: str) -> Support:
    return Support(SupportStatus.WORKS, how)


def no_effect(reason: str) -> Support:
    return Support(SupportStatus.NO_EFFECT, reason)


def warns(advice: str) -> Support:
    return Support(SupportStatus.WARNS, advice)
