"""`SLURMRunner`: a cluster of the tasks of one `srun`."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
from pathlib import Path
from typing import Any, Final

from starling._core import addresses
from starling._core.durations import deadline
from starling.batch._runner import BaseRunner, Role

_SCHEDULER_SECONDS: Final = 600.0
"""How long the other tasks wait for the scheduler's file. Imports on a busy shared disk can take minutes."""
_DIAL_SECONDS: Final = 5.0


class WorldTooSmallException(RuntimeError):
    """The job has too few tasks for a scheduler, a client and a worker."""


class SLURMRunner(BaseRunner):
    """Makes a cluster of the tasks of `srun`. Task 0 is the scheduler, task 1 runs the rest of the script, and the
    others are workers.

    Parameters
    ----------
    scheduler_file
        A file on a shared disk for the scheduler's address. `{job_id}` stands for the job's id.
    *args, **kwargs
        As for :class:`BaseRunner`.
    """

    def __init__(
        self, *args: Any, scheduler_file: str | os.PathLike[str] | None = "scheduler-{job_id}.json", **kwargs: Any
    ) -> None:
        names = ("SLURM_PROCID", "SLURM_NTASKS", "SLURM_JOB_ID")
        if missing := [name for name in names if name not in os.environ]:
            raise RuntimeError(f"{', '.join(missing)} must be in the environment: start this script with srun")
        self.proc_id, self.world_size, self.job_id = (int(os.environ[name]) for name in names)
        self.n_workers = self.world_size
        if not (scheduler_file := scheduler_file or (kwargs.get("scheduler_options") or {}).get("scheduler_file")):
            raise RuntimeError("the tasks cannot find the scheduler: pass a scheduler_file on a shared disk")
        self.scheduler_file = Path(os.fspath(scheduler_file).format(job_id=self.job_id)).absolute()
        for name in ("scheduler_options", "worker_options"):
            kwargs[name] = {**(kwargs.get(name) or {}), "scheduler_file": self.scheduler_file}
        kwargs["worker_options"].setdefault("death_timeout", _SCHEDULER_SECONDS)
        super().__init__(*args, **kwargs)

    async def get_role(self) -> Role:
        roles = [Role.scheduler] * self.scheduler + [Role.client] * self.client
        self.n_workers = self.world_size - len(roles)
        if self.n_workers < 1:
            raise WorldTooSmallException(
                f"Not enough Slurm tasks: {self.world_size} leave none for a worker, so use srun -n {len(roles) + 1}"
            )
        return roles[self.proc_id] if self.proc_id < len(roles) else Role.worker

    async def get_scheduler_address(self) -> str:
        """Waits for a file whose scheduler listens. A requeued job keeps its id, and may find its former file."""
        time_left = deadline(_SCHEDULER_SECONDS)
        while True:
            problem = f"no scheduler has written {self.scheduler_file}: is it on a shared disk?"
            with contextlib.suppress(OSError, LookupError, TypeError, ValueError, asyncio.TimeoutError):
                address = str(json.loads(self.scheduler_file.read_text())["address"])
                problem = f"no scheduler answers at {address}, which {self.scheduler_file} names: see the log of task 0"
                connecting = asyncio.open_connection(*addresses.get_address_host_port(address))
                _, writer = await asyncio.wait_for(connecting, _DIAL_SECONDS)
                writer.close()
                return address
            if time_left() == 0:
                raise TimeoutError(problem)
            await asyncio.sleep(0.1)

    async def get_worker_name(self) -> int:
        return self.proc_id
