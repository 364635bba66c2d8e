"""How a rule leaves a call to the original function."""

from __future__ import annotations


class Declined(Exception):
    """A rule does not know its arguments. The message is the reason, which users see."""


class RuleFailed(Declined):
    """A rule has failed its check."""


def require(condition: object, reason: str) -> None:
    if not condition:
        raise Declined(reason)
