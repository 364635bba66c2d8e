"""Generates job scripts, and derives the workers' lifetime from the wall time."""

from __future__ import annotations

import math
import re
import shlex
import sys
from typing import Final

from starling._core.durations import seconds
from starling.batch._settings import COMMON_DEFAULTS, Settings
from starling.batch._systems import BatchSystem

_RETIREMENT_SECONDS: Final = 90
"""The part of the wall time reserved for graceful retirement, which a worker aborts after 60 s."""
_RENEWAL_SECONDS: Final = 180
"""The time that a replacement job gets to start, before the old job's workers retire regardless."""


class JobScript:
    """The script of all jobs of a cluster.

    As in dask-jobqueue, `python`, `job_script_prologue` and `worker_extra_args` are shell code, and `local_directory`
    may contain variables. All other settings are treated as literals.
    """

    def __init__(self, system: BatchSystem, settings: Settings) -> None:
        self._system = system
        self._settings = settings
        if settings["worker_command"] != COMMON_DEFAULTS["worker_command"]:
            raise ValueError("worker_command cannot be changed: set workers up with a WorkerPlugin or --preload")
        self._timeout = seconds(settings["death_timeout"]) or None
        walltime = self._walltime()
        self._lifetime = walltime - min(_RETIREMENT_SECONDS, walltime / 4) if walltime else None
        """The seconds from the start of a job until its workers retire. `None` without a wall time."""
        lifetime = min(self._lifetime or math.inf, self._user_lifetime())
        self.renewal_age = lifetime - min(_RENEWAL_SECONDS, lifetime / 3)
        """The seconds after which a job needs a successor; infinite if it never does."""

    def header(self, name: str) -> str:
        """The directives for the batch system."""
        prefix, skipped = self._system.prefix, self._settings["job_directives_skip"]
        directives = self._system.directives(self._settings, name)
        generated = [f"{prefix} {template.format(value)}" for template, value in directives if value is not None]
        lines = [line for line in generated if not any(part in line for part in skipped)]
        lines += [f"{prefix} {directive}" for directive in self._settings["job_extra_directives"]]
        for line in lines:
            if "\n" in line or "\r" in line:
                raise ValueError(f"the directive {line!r} has a line break: put commands into job_script_prologue")
        return "\n".join(lines)

    def text(self, name: str, address: str, secret_file: str) -> str:
        """The whole script of the job with this name."""
        prologue = "\n".join(line for line in self._settings["job_script_prologue"] if line)
        # A shell would die on SIGTERM, ending the job before the workers retire. So `exec`, unless the prologue has
        # traps.
        start = "" if re.search(r"\btrap\b", prologue) else "exec env "
        command = start + self._command(name, address, secret_file)
        return "\n\n".join(filter(None, [self._settings["shebang"], self.header(name), prologue, command])) + "\n"

    def _command(self, name: str, address: str, secret_file: str) -> str:
        settings, workers = self._settings, self._settings["processes"]
        options = {
            "--join": address,
            "--secret-file": secret_file,
            "--name": name,
            "--nworkers": workers if workers > 1 else None,
            "--nthreads": settings["cores"] // workers,
            "--memory-limit": settings["memory"] // workers,
            "--interface": settings["interface"],
            "--death-timeout": self._timeout,
            "--scheduler-timeout": self._timeout,
            "--job-lifetime": self._lifetime,
        }
        words = [settings["python"] or shlex.quote(sys.executable), "-m starling.launch"]
        words += [f"{option} {shlex.quote(str(value))}" for option, value in options.items() if value is not None]
        words.append("--job-pid $$")
        if folder := settings["local_directory"]:
            escaped = re.sub(r'["`\\]|\$(?!\w|\{\w+(:?-[\w/.-]*)?\})', r"\\\g<0>", str(folder))
            words.append(f'--local-directory "{escaped}"')
        return " ".join(map(str, [*words, *settings["worker_extra_args"]]))

    def _user_lifetime(self) -> float:
        """The shortest lifetime that `worker_extra_args` specify; infinite if there is none, or the shell computes
        it."""
        text = " ".join(map(str, self._settings["worker_extra_args"]))
        options = dict(re.findall(r"""--(lifetime|lifetime-stagger)[= ]+["']?([\d.]+ ?[a-z]*)""", text))
        if "lifetime" not in options or "--lifetime-restart" in text:
            return math.inf
        lifetime, stagger = (seconds(options.get(name)) or 0 for name in ("lifetime", "lifetime-stagger"))
        return max(lifetime - stagger, lifetime / 2)

    def _walltime(self) -> float:
        """The wall time in the header, where extra directives may have replaced that of `walltime`. 0 for none."""
        found = re.findall(self._system.walltime_pattern, self.header("job"))
        if " " in str(self._settings["walltime"]).strip():
            found.append(self._settings["walltime"])
        try:
            return self._system.walltime_seconds(found[-1].strip("'\"")) if found else 0
        except ValueError:
            example = self._system.defaults.get("walltime", "00:30:00")
            raise ValueError(f"{found[-1]!r} is not a wall time: write 30 minutes as {example!r}") from None
