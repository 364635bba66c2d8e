"""Recognizes the objects that may stand for a Dask cluster, and what a connection to its scheduler needs."""

from __future__ import annotations

import importlib.machinery
import sys
from typing import Any, NamedTuple

import cloudpickle

from starling._clusters.deploy.shared_imports import SharedImports
from starling._settings.security import Security, has_certificates


class BridgeSettings(NamedTuple):
    """What the bridge needs."""

    id: str
    address: str
    security: bytes
    """The pickle of Dask's `Security`, of its options, or of `None`."""
    comm_config: dict[str, Any]
    """Dask's settings below `distributed.comm`."""
    backend_module: str | None
    """The module that has registered the address's scheme."""
    timeout: float
    lease: float
    """The seconds without a connection after which the scheduler takes this client as dead."""
    version: str
    program: str
    listeners: dict[str, int]
    """The file descriptor of the local socket for each service of the takeover."""
    secret: str | None
    """The secret of the Starling cluster, if an earlier bridge has learned it."""
    imports: SharedImports


def is_closed(source: object) -> bool:
    """True for a cluster manager or a client of Dask that has begun to close."""
    status = getattr(source, "status", None)
    return getattr(status, "name", status) in ("closing", "closed")


def has_distributed() -> bool:
    """True if the real package is installed, which the bridge needs."""
    loaded = sys.modules.get("distributed")
    if loaded is not None and not hasattr(loaded, "__starling__"):
        return True
    return importlib.machinery.PathFinder.find_spec("distributed") is not None


class CandidateScheduler(NamedTuple):
    """A scheduler that may be Dask's."""

    address: str
    security: Any
    cluster: Any
    """The cluster manager, if there is one."""
    dask_client: Any
    """Dask's client, if that was given."""

    @classmethod
    def of(cls, given: object, security: object) -> CandidateScheduler | None:
        """The target behind the first argument of `Client`. `None` if that cannot be a Dask cluster."""
        if isinstance(known := getattr(given, "__dict__", {}).get("_target"), CandidateScheduler):
            return known
        kinds = type(given).__mro__
        if isinstance(given, (str, type, type(None))) or any(
            kind.__module__.partition(".")[0] == "starling" for kind in kinds
        ):
            return None
        real: Any = sys.modules.get("distributed")
        has_real = real is not None and not hasattr(real, "__starling__")
        is_client = has_real and isinstance(given, real.Client)
        if not is_client and not hasattr(given, "scheduler_address"):
            return None
        if not has_distributed():
            return None
        source: Any = given
        address = getattr(source.scheduler, "address", None) if is_client else source.scheduler_address
        name = type(given).__qualname__
        if is_closed(source):
            raise RuntimeError(f"this {name} is closed: create a new one")
        if not address or address == "<Not Connected>":
            raise RuntimeError(f"this {name} has no scheduler yet: start or await it first")
        if not isinstance(address, str) or "starling://" in address:
            return None
        if address.startswith("inproc://"):
            raise ValueError(
                f"the scheduler of this {name} has no port: create it with protocol='tcp', or use starling.LocalCluster"
            )
        security = getattr(source, "security", None) or security
        if isinstance(security, Security):
            fields = {name: value for name, value in vars(security).items() if value}
            security = fields if has_certificates(security) else None
        elif isinstance(security, bool):
            security = None
        if address.startswith("tls://") and security is None and not has_certificates(Security()):
            return None
        return cls(address, security, source.cluster if is_client else source, source if is_client else None)

    @property
    def is_plain_address(self) -> bool:
        return self.cluster is None and self.dask_client is None

    @property
    def may_be_starling(self) -> bool:
        return self.dask_client is None and self.address.rpartition("://")[0] in ("", "tcp")

    def connection_settings(self) -> dict[str, Any]:
        """The fields of :class:`BridgeSettings` with which another process connects as this one would."""
        backends = getattr(sys.modules.get("distributed.comm.registry"), "backends", {})
        backend = backends.get(self.address.rpartition("://")[0])
        config = sys.modules.get("dask.config")
        return {
            "address": self.address,
            "security": cloudpickle.dumps(self.security),
            "comm_config": config.get("distributed.comm", {}) if config else {},
            "backend_module": backend and type(backend).__module__,
        }
