"""Code shared by the SSH and batch clusters: the secret file and the scheduler options."""

from __future__ import annotations

import secrets
import tempfile
from collections.abc import Mapping
from typing import Any, NamedTuple


class SchedulerOptions(NamedTuple):
    """Where a scheduler and its dashboard listen."""

    host: str | None = None
    interface: str | None = None
    port: int = 0
    dashboard_address: str | int | None = ":8787"
    contact_address: str | None = None
    """The `HOST:PORT` by which workers reach the scheduler, if that is not where it listens."""

    @classmethod
    def parse(cls, options: Mapping[str, Any]) -> SchedulerOptions:
        """Reads Dask's `scheduler_options`. Its `protocol` has no effect."""
        given = {name.replace("-", "_"): value for name, value in options.items() if name != "protocol"}
        if given.pop("dashboard", True) is False:
            given["dashboard_address"] = None
        if unknown := sorted(given.keys() - cls._fields):
            raise TypeError(f"scheduler_options has {', '.join(unknown)}: it takes dashboard, {', '.join(cls._fields)}")
        contact = (given.get("contact_address") or "").rpartition("://")[2] or None
        return cls(**given)._replace(port=int(given.get("port") or 0), contact_address=contact)


def write_secret(folder: str | None) -> str:
    """Writes a new secret to a file that only this user can read, and returns the file's absolute path."""
    descriptor, path = tempfile.mkstemp(prefix="starling-", suffix=".secret", dir=folder)
    with open(descriptor, "w") as file:
        file.write(secrets.token_hex(32))
    return path


def refuse_certificates(security: object) -> None:
    """Raises `TypeError` for Dask's `security` with certificates, which would not be checked."""
    if security not in (None, False, True):
        raise TypeError(
            "clusters do not use TLS certificates: omit `security`, since a secret protects all connections"
        )
