"""`Client.cluster` of a client that has taken over a Dask cluster."""

from __future__ import annotations

import urllib.parse
from typing import Any

from starling._clusters.takeover.connection import NotDaskError, Takeover
from starling._clusters.takeover.target import CandidateScheduler
from starling._diagnostics import dashboard


def take_over(
    target: CandidateScheduler, name: str | None, timeout: float | None, names_secret: bool
) -> DaskCluster | None:
    """Takes the target over if Dask's scheduler answers there. `None` if the address may be Starling's instead."""
    if names_secret:
        if target.may_be_starling:
            return None
        raise ValueError("a Dask cluster gets a new secret: leave out secret_file and insecure")
    try:
        return DaskCluster(Takeover(target, name, timeout))
    except NotDaskError:
        if target.may_be_starling:
            return None
        raise


class DaskCluster:
    """Stands for the platform's cluster manager, and has its attributes, such as `scale` and `adapt`."""

    # What a client reads of Starling's own clusters.
    _runs_in_threads = False
    _started = None
    _restarts_workers = True

    def __init__(self, takeover: Takeover) -> None:
        self._takeover, self._manager = takeover, takeover.target.cluster
        self._target = takeover.target
        """For a second client, which is given this object."""

    def _import_script(self) -> None:
        """The workers are on other machines, and do not import the script."""

    def _directory_of(self, worker_id: str) -> None:
        return None

    @property
    def dashboard_link(self) -> str | None:
        """The link to Starling's dashboard: below the platform's link to Dask's, or else through the bridge."""
        if self._takeover.session.is_over:
            return None
        fragment = f"token={self._takeover.dashboard_token}"
        link = urllib.parse.urlsplit(getattr(self._manager, "dashboard_link", None) or "")
        if link.path.endswith("/status"):
            return link._replace(path=f"{link.path.removesuffix('status')}starling/", fragment=fragment).geturl()
        return f"{dashboard.format_link('127.0.0.1', self._takeover.port_of('dashboard'))}#{fragment}"

    def close(self, *args: Any, **options: Any) -> Any:
        """Closes the Dask cluster."""
        if self._manager is not None:
            return self._manager.close(*args, **options)
        if self._target.dask_client is not None:
            return self._target.dask_client.shutdown()
        self._takeover.ends_with_cluster = True
        return self._takeover.close()

    def __getattr__(self, name: str) -> Any:
        if name == "_manager" or self._manager is None:
            raise AttributeError(f"{name!r} needs a cluster manager, and this client was given none")
        return getattr(self._manager, name)

    def __eq__(self, other: object) -> bool:
        return other is self or (other is not None and other is self._manager)

    def __hash__(self) -> int:
        return hash(self._manager)

    def __repr__(self) -> str:
        return f"<Starling in {self._target.address if self._manager is None else repr(self._manager)}>"


class ClientSetting(str):
    """A client as the value of Dask's setting `scheduler`.

    Dask's cluster managers pickle the configuration for each new worker, or write it as JSON, and get the string that
    Dask's own client sets. Dask itself takes this for a client, because of the class's name, and computes with `get`.
    """

    _client: Any

    def __new__(cls, client: object) -> ClientSetting:
        setting = super().__new__(cls, "dask.distributed")
        setting._client = client
        return setting

    def __getattr__(self, name: str) -> Any:
        return getattr(self._client, name)

    def __reduce_ex__(self, protocol: object) -> tuple[Any, ...]:
        return str, (str(self),)

    # The settings of two clients must differ, and so must that of Dask's client.
    def __eq__(self, other: object) -> bool:
        return self is other

    def __ne__(self, other: object) -> bool:
        return self is not other

    __hash__ = str.__hash__
