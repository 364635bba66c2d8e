"""Runs the command line tools of a batch system."""

from __future__ import annotations

import asyncio
import contextlib
import os
import re
import signal
from collections.abc import Sequence
from typing import Any, Final

from starling._core.addresses import is_ticket

_TIMEOUT_SECONDS: Final = 120


async def run(command: Sequence[str], shell: bool = False, **options: Any) -> str:
    """The output of a command. Raises `RuntimeError` with its message if it fails."""
    pipe = asyncio.subprocess.PIPE
    defaults: dict[str, Any] = {"stdin": asyncio.subprocess.DEVNULL, "env": _environment(), "start_new_session": True}
    options = defaults | options | {"stdout": pipe, "stderr": pipe}
    program = command[0].split()[0] if shell else command[0]
    try:
        if shell:
            process = await asyncio.create_subprocess_shell(" ".join(command), **options)
        else:
            process = await asyncio.create_subprocess_exec(*command, **options)
    except OSError as error:
        raise RuntimeError(f"{program} cannot be run ({error.strerror}): use a machine that submits jobs") from error
    try:
        streams = await asyncio.wait_for(process.communicate(), _TIMEOUT_SECONDS)
    except asyncio.TimeoutError as error:
        with contextlib.suppress(OSError):
            (os.killpg if options["start_new_session"] else os.kill)(process.pid, signal.SIGKILL)
        raise RuntimeError(f"{program} has not answered after {_TIMEOUT_SECONDS} s") from error
    output, messages = (stream.decode(errors="replace") for stream in streams)
    if process.returncode != 0:
        raise RuntimeError(f"{program} has failed: {(messages or output).strip()}")
    return output


def _environment() -> dict[str, str]:
    # A user's filters would hide jobs, and the batch system would store the credentials of another cluster with a job.
    return {
        name: value
        for name, value in os.environ.items()
        if not re.match("SQUEUE_|STARLING_SECRET$", name) and not is_ticket(value)
    }
