"""What differs between batch systems: their directives, units and commands. Nothing here runs a command."""

from __future__ import annotations

import abc
import math
import os
import re
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, ClassVar

from starling.batch._settings import Settings

Directives = Iterator[tuple[str, Any]]
"""`(template, value)` pairs, where the value fills the `{}`. Pairs whose value is `None` are omitted."""


class BatchSystem(abc.ABC):
    """The dialect of a batch system."""

    config_name: ClassVar[str]
    defaults: ClassVar[Settings]
    """The settings that not all systems have."""
    prefix: ClassVar[str]
    walltime_pattern: ClassVar[str]
    """Finds the wall time in a directive."""
    job_id_pattern: ClassVar[str]
    """Finds the id in the output of the submit command."""

    @abc.abstractmethod
    def directives(self, settings: Settings, name: str) -> Directives:
        """The directives of the job with this name. `memory` is in bytes."""

    @abc.abstractmethod
    def list_command(self, user: str) -> list[str]:
        """The command that lists a user's jobs, one per line, with the job id first."""

    def is_over(self, columns: Sequence[str]) -> bool:
        """True if this row of the listing is a job that has finished, or will never run."""
        return False

    def walltime_seconds(self, text: str) -> float:
        """The length of a wall time. 0 stands for no limit."""
        return _sexagesimal(text)


class Slurm(BatchSystem):
    config_name = "slurm"
    defaults: ClassVar = {
        "submit_command": "sbatch",
        "cancel_command": "scancel",
        "account": None,
        "job_cpu": None,
        "job_mem": None,
    }
    prefix = "#SBATCH"
    walltime_pattern = r"\s(?:-t\s*|--time[=\s]+)(\S+)"
    job_id_pattern = r"(?:Submitted batch job |^(?=\d+(?:;\S+)?$))(\d+)"

    def directives(self, settings: Settings, name: str) -> Directives:
        yield "-J {}", settings["job_name"]
        yield from _log_files(settings["log_directory"], settings["job_name"])
        yield "-p {}", settings["queue"]
        yield "-A {}", settings["account"]
        yield "-n {}", 1
        yield "--cpus-per-task={}", settings["job_cpu"] or settings["cores"]
        memory = _round_up(settings["memory"], {"G": 2**30, "M": 2**20, "K": 2**10}, count_min=1)
        yield "--mem={}", memory if settings["job_mem"] is None else settings["job_mem"]
        yield "-t {}", settings["walltime"]

    def list_command(self, user: str) -> list[str]:
        return ["squeue", "--all", "--noheader", "--format=%i", f"--user={user}"]

    def walltime_seconds(self, text: str) -> float:
        if text.upper() in ("UNLIMITED", "INFINITE", "-1"):
            return 0
        days, _, clock = text.rpartition("-")
        if days:
            return int(days) * 86_400 + _sexagesimal(clock + ":0" * (2 - clock.count(":")))
        return _sexagesimal(clock if ":" in clock else f"{clock}:0")


class Pbs(BatchSystem):
    config_name = "pbs"
    defaults: ClassVar = {"submit_command": "qsub", "cancel_command": "qdel", "account": None, "resource_spec": None}
    prefix = "#PBS"
    walltime_pattern = r"(?:\b|-l)walltime=([^\s,]+)"
    job_id_pattern = r"^(\d+(?:\[\])?(?:\.\S+)?)$"

    def directives(self, settings: Settings, name: str) -> Directives:
        yield "-N {}", settings["job_name"]
        yield "-q {}", settings["queue"]
        yield "-A {}", settings["account"] or os.environ.get("PBS_ACCOUNT")
        memory = _round_up(settings["memory"], {"GB": 2**30, "MB": 2**20, "kB": 2**10, "B": 1}, count_min=10)
        yield "-l {}", settings["resource_spec"] or f"select=1:ncpus={settings['cores']}:mem={memory}"
        yield "-l walltime={}", settings["walltime"]
        yield from _log_folder(settings["log_directory"])

    def list_command(self, user: str) -> list[str]:
        return ["qstat", "-u", user]

    def is_over(self, columns: Sequence[str]) -> bool:
        # Torque lists completed jobs for some minutes.
        return "C" in columns[-2:-1]


class GridEngine(BatchSystem):
    config_name = "sge"
    defaults: ClassVar = {"submit_command": "qsub", "cancel_command": "qdel", "project": None, "resource_spec": None}
    prefix = "#$"
    walltime_pattern = r"\bh_rt=([^\s,]+)"
    job_id_pattern = r"Your job(?:-array)? (\d+)"

    def directives(self, settings: Settings, name: str) -> Directives:
        yield "-N {}", settings["job_name"]
        yield "-q {}", settings["queue"]
        yield "-P {}", settings["project"]
        yield "-l {}", settings["resource_spec"]
        yield "-l h_rt={}", settings["walltime"]
        yield from _log_folder(settings["log_directory"])
        yield "{}", "-cwd"
        yield "-j {}", "y"

    def list_command(self, user: str) -> list[str]:
        return ["qstat", "-u", user]

    def is_over(self, columns: Sequence[str]) -> bool:
        return "Eqw" in columns[4:5]

    def walltime_seconds(self, text: str) -> float:
        return 0 if text.upper() == "INFINITY" else _sexagesimal(text)


class Lsf(BatchSystem):
    config_name = "lsf"
    defaults: ClassVar = {
        "submit_command": "bsub",
        "cancel_command": "bkill",
        "walltime": "00:30",
        "project": None,
        "ncpus": None,
        "mem": None,
        "lsf_units": None,
        "use_stdin": True,
    }
    prefix = "#BSUB"
    walltime_pattern = r"\s-W(?!e)\s*([^\s/]+)"
    job_id_pattern = r"Job <(\d+)>"

    def directives(self, settings: Settings, name: str) -> Directives:
        yield "-J {}", settings["job_name"]
        yield from _log_files(settings["log_directory"], name)
        yield "-q {}", settings["queue"]
        yield '-P "{}"', settings["project"]
        cpus = settings["ncpus"] or settings["cores"]
        yield "-n {}", cpus
        yield '-R "{}"', "span[hosts=1]" if cpus > 1 else None
        unit = settings["lsf_units"] or self._site_memory_unit()
        if (power := "kmgtpez".find(unit[0].lower()) + 1) == 0:
            raise ValueError(f"lsf_units is {unit!r}: give a unit such as 'kb', 'mb' or 'gb'")
        yield "-M {}", math.ceil((settings["mem"] or settings["memory"]) / 1000**power)
        yield "-W {}", settings["walltime"]

    def _site_memory_unit(self) -> str:
        folder = os.environ.get("LSF_ENVDIR") or os.environ.get("LSF_CONFDIR") or "/etc"
        try:
            text = Path(folder, "lsf.conf").read_text(errors="replace")
        except OSError:
            text = ""
        units: list[str] = re.findall(r'^\s*LSF_UNIT_FOR_LIMITS\s*=\s*"?(\w+)', text, re.MULTILINE)
        return units[-1] if units else "kb"

    def list_command(self, user: str) -> list[str]:
        return ["bjobs", "-w", "-u", user]

    def walltime_seconds(self, text: str) -> float:
        return _sexagesimal(f"{text}:0")


def _log_files(folder: str | None, name: str) -> Directives:
    if folder is not None:
        yield "-e {}", _quote_spaces(f"{folder}/{name}-%J.err")
        yield "-o {}", _quote_spaces(f"{folder}/{name}-%J.out")


def _log_folder(folder: str | None) -> Directives:
    if folder is not None:
        yield "-e {}", _quote_spaces(f"{folder}/")
        yield "-o {}", _quote_spaces(f"{folder}/")


def _quote_spaces(path: str) -> str:
    return f'"{path}"' if " " in path else path


def _round_up(nbytes: int, units: dict[str, int], count_min: int) -> str:
    """Formats a size in the first unit that gives at least `count_min`, or else in the last unit."""
    name = next((name for name, size in units.items() if nbytes >= count_min * size), list(units)[-1])
    return f"{math.ceil(nbytes / units[name])}{name}"


def _sexagesimal(text: str) -> float:
    """The seconds of `[[HOURS:]MINUTES:]SECONDS`."""
    parts = text.split(":")
    if len(parts) > 3:
        raise ValueError(text)
    return sum(float(part or 0) * unit for part, unit in zip(reversed(parts), (1, 60, 3_600), strict=False))
