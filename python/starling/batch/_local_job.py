"""A job that runs on this machine, to try a program without a batch system."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import subprocess
import time
from pathlib import Path
from typing import Any, Final

from starling.batch._job import Job

_EXIT_SECONDS: Final = 2


class LocalJob(Job):
    """A job of :class:`LocalCluster`: a process group that runs the job's script."""

    cancel_command = """sh -c 'kill -s TERM -- "-$0"'"""
    config_name = "local"

    def __init__(
        self,
        scheduler: str | None = None,
        name: object = None,
        queue: object = None,
        project: object = None,
        resource_spec: object = None,
        walltime: object = None,
        config_name: str | None = None,
        **kwargs: Any,
    ) -> None:
        super().__init__(scheduler=scheduler, name=name, config_name=config_name, **kwargs)
        self.job_header = ""
        self.process: subprocess.Popen[bytes] | None = None

    async def _submit_job(self, script_filename: str) -> str:
        command = ["bash", "-c", Path(script_filename).read_text()]
        with contextlib.ExitStack() as files:
            log = None
            if self.log_directory:
                log = files.enter_context(Path(self.log_directory, f"{self.name}.log").open("ab"))
            self.process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True
            )
        return str(self.process.pid)

    def _has_exited(self) -> bool:
        return self.process is not None and self.process.poll() is not None

    async def close(self) -> None:
        """Ends the job's processes."""
        if self._has_exited():
            # Another process may have its id by now.
            self.job_id = None
        await super().close()
        deadline = time.monotonic() + _EXIT_SECONDS
        while self.process is not None and not self._has_exited():
            if time.monotonic() > deadline:
                with contextlib.suppress(OSError):
                    os.killpg(self.process.pid, signal.SIGKILL)
            await asyncio.sleep(0.02)
        self._is_cancel_pending = False
