"""Code shared by the SSH and batch clusters: the secret file and the scheduler options."""

from __future__ import annotations

import secrets
from collections.abc import Mapping
from typing import Any, NamedTuple

from starling._clusters.deploy.job_files import write_private
from starling._settings import config, keywords
from starling._settings.security import has_certificates


class SchedulerOptions(NamedTuple):
    """Where a scheduler and its dashboard listen, and its settings."""

    host: str | None = None
    interface: str | None = None
    port: int = 0
    dashboard_address: str | int | None = ":8787"
    contact_address: str | None = None
    """The `HOST:PORT` by which workers reach the scheduler, if that is not where it listens."""
    settings: Mapping[str, Any] = {}
    """Dask's settings for which the other options stand, for :class:`starling.cluster.Cluster`."""

    @classmethod
    def parse(cls, options: Mapping[str, Any]) -> SchedulerOptions:
        """Reads Dask's `scheduler_options`. Its `protocol` has no effect."""
        given = {name.replace("-", "_"): value for name, value in options.items() if name != "protocol"}
        if given.pop("dashboard", True) is False:
            given["dashboard_address"] = None
        fields = [name for name in cls._fields if name != "settings"]
        if unknown := sorted(given.keys() - fields - keywords.SCHEDULER_KEYWORDS.keys()):
            known = ", ".join(["dashboard", *fields, "allowed_failures", "idle_timeout"])
            raise TypeError(f"scheduler_options has {', '.join(unknown)}: it takes {known}")
        contact = given.get("contact_address") or config.user_setting("distributed.scheduler.contact-address") or ""
        given |= {"port": int(given.get("port") or 0), "contact_address": contact.rpartition("://")[2] or None}
        return cls(
            **{name: given[name] for name in fields if name in given}, settings=keywords.scheduler_settings(given)
        )


def write_secret(folder: str | None) -> str:
    """Writes a new secret to a private file, and returns the file's absolute path."""
    return write_private(folder, ".secret", secrets.token_hex(32))


def refuse_certificates(security: object) -> None:
    """Raises `TypeError` for Dask's `security` with certificates, which would not be checked."""
    if has_certificates(security):
        raise TypeError(
            "clusters do not use TLS certificates: omit `security`, since a secret protects all connections"
        )
