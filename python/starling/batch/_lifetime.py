"""Derives from a job's wall time when its workers retire, and when it needs a successor."""

from __future__ import annotations

import math
import re
from typing import Final

from starling._settings import config, nodes

_SETTINGS: Final = {"lifetime": "duration", "lifetime-stagger": "stagger", "lifetime-restart": "restart"}
_RETIREMENT_SECONDS: Final = 90
"""The part of the wall time reserved for graceful retirement, which a worker aborts after 60 s."""
_RENEWAL_SECONDS: Final = 180
"""The time that a replacement job gets to start, before the old job's workers retire regardless."""


def worker_lifetime(walltime: float) -> float | None:
    """The seconds from the start of a job until its workers retire. `None` without a wall time."""
    return walltime - min(_RETIREMENT_SECONDS, walltime / 4) if walltime else None


def renewal_age(walltime: float, command: str) -> float:
    """The seconds after which a job needs a successor; infinite if it never does."""
    lifetime = min(worker_lifetime(walltime) or math.inf, _user_lifetime(command))
    return lifetime - min(_RENEWAL_SECONDS, lifetime / 3)


def _user_lifetime(command: str) -> float:
    """The shortest lifetime that the command or Dask's settings specify; infinite without one, or with restarts."""
    options = dict(re.findall(r"""--(lifetime|lifetime-stagger)[= ]+["']?([\d.]+ ?[a-z]*)""", command))
    options |= {"lifetime-restart": True} if "--lifetime-restart" in command else {}
    overrides = {f"distributed.worker.lifetime.{_SETTINGS[name]}": value for name, value in options.items()}
    lifetime = nodes.lifetime_of(config.user_settings(overrides))
    if lifetime is None or lifetime["restart"]:
        return math.inf
    return float(max(lifetime["duration_ms"] - lifetime["stagger_ms"], lifetime["duration_ms"] / 2) / 1000)
