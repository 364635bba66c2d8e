"""Applies a client's options `send_modules` and `environment`, and Dask's settings of the same names."""

from __future__ import annotations

import os
import sys
from typing import Any, Final, NamedTuple, cast

from starling._client import everywhere
from starling._code import requirements
from starling._code.sender import LocalProgram
from starling._core import open_clients, plain_results, task_context
from starling._core.client_base import ClientBase
from starling._protocol.bundle_format import Environment
from starling._settings.config import may_be_configured
from starling.errors import KilledWorker

_BOOLEANS: Final = {"true": True, "on": True, "yes": True, "1": True}
_BOOLEANS.update({"false": False, "off": False, "no": False, "0": False, "none": False, "": False})


class CodeOptions(NamedTuple):
    """What a client sends to workers besides its tasks."""

    sends_modules: bool
    follows_setting: bool
    """True if `dask.config.set` can turn the sending off later."""
    environment_source: str | None
    environment: Environment | None

    @classmethod
    def of(cls, send_modules: bool | None, environment: str | os.PathLike[str] | bool | None) -> CodeOptions:
        """Reads the settings for arguments that are `None`, and the lock file."""
        if task_context.current_slot() is not None:
            # The clients of a task pass on what the task has got.
            return cls(False, False, None, None)
        if "dask.config" not in sys.modules and may_be_configured("starling"):
            import dask.config  # noqa: F401
        source = _setting("environment") if environment is None else environment
        source = {True: requirements.INSTALLED, False: None}.get(_BOOLEANS.get(str(source).lower()), source)  # type: ignore[arg-type]
        if source is not None and not isinstance(source, str | os.PathLike):
            raise TypeError(f"the environment is {source!r}: pass 'installed', or the path of a lock file")
        return cls(
            _sends_modules() if send_modules is None else bool(send_modules),
            send_modules is None,
            source and os.fspath(source),
            None if source is None else requirements.describe(source),
        )

    def apply(self, client: ClientBase) -> None:
        """Configures a client that has just connected. Raises an error if a worker cannot build the environment."""
        session, environment = client._session, self.environment
        if task_context.current_slot() is not None:
            session.code.is_in_task |= task_context.process_slot is not None
            return
        if client._runs_in_threads:
            if self.environment_source not in (None, requirements.INSTALLED):
                raise ValueError(
                    "with processes=False, tasks run in this program's environment: leave out the lock file"
                )
            return
        if environment != session.code.environment and open_clients.has_others(client):
            raise ValueError(
                "another client of this cluster object has a different environment: close it, or connect by "
                "Client(cluster.scheduler_address)"
            )
        program = getattr(client.cluster, "_program", None)
        is_enabled = _sends_modules if self.follows_setting else lambda: True
        local_path = program.path if program is not None and environment is None else None
        session.code.configure(is_enabled if self.sends_modules else None, environment, local_path)
        if program is not None:
            cluster_folder = cast(Any, client.cluster)._folder
            session.code.follow_program(LocalProgram(program.id, program.working_directory, cluster_folder))
        check_workers(client)
        if environment is not None:
            _build_on_workers(client)


def check_workers(client: ClientBase) -> None:
    """Makes the client of a local cluster send its modules, if workers from elsewhere may need them."""
    code, cluster = client._session.code, cast(Any, client.cluster)
    if code.local_path is not None and hasattr(cluster, "_program") and cluster._may_have_other_workers():
        code.forget_local_path()


def _build_on_workers(client: ClientBase) -> None:
    tasks = everywhere.start(client._session, everywhere.pickle_call(int, (), {}), None)
    everywhere.keep(tasks)
    for task in tasks.values():
        task.wait()
        # A lost worker builds when it is back.
        if task.failure is not None and type(error := plain_results.exception(task.failure)) is not KilledWorker:
            raise error


def _setting(name: str) -> Any:
    """A key under `starling.` in Dask's configuration, or without Dask, the variable that would set it."""
    config = sys.modules.get("dask.config")
    value = None if config is None else config.get(f"starling.{name}", None)
    return os.environ.get(f"DASK_STARLING__{name.upper().replace('-', '_')}") if value is None else value


def _sends_modules() -> bool:
    if (value := _setting("send-modules")) is None:
        return True
    if str(value).lower() not in _BOOLEANS:
        raise ValueError(f"the setting starling.send-modules is {value!r}: use true or false")
    return _BOOLEANS[str(value).lower()]
