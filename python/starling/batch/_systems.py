"""How to read each batch system: its wall times, job ids and listings. Nothing here runs a command."""

from __future__ import annotations

import itertools
import os
import re
from collections.abc import Sequence
from typing import ClassVar, Final


class BatchSystem:
    """The dialect of a batch system. This base class stands for an unknown one."""

    name: ClassVar[str] = ""
    """The section of the configuration that has its defaults."""
    prefix: ClassVar[str] = ""
    """What its directives start with."""
    submit_program: ClassVar[str | None] = None
    """The command whose jobs the listing is known to have."""
    list_command: ClassVar[tuple[str, ...]] = ()
    """The command that lists the jobs of `{user}`, one per line, with the job id first."""
    walltime_pattern: ClassVar[str | None] = None
    """Finds the wall time in a directive."""
    walltime_example: ClassVar[str] = "00:30:00"
    job_id_pattern: ClassVar[str | None] = None
    """Finds the id in the output of the submit command, among a site's notices."""

    def end_reason(self, columns: Sequence[str]) -> str | None:
        """Why the job in this row of the listing will not run: empty if it has finished, `None` if it is active."""
        return None

    def is_empty_listing(self, error: str) -> bool:
        """True if this message of a failed list command only says that the user has no job."""
        return False

    def walltime(self, script: str) -> float:
        """The seconds of the last wall time among a script's directives. 0 stands for no limit."""
        found = re.findall(self.walltime_pattern, self.directives(script)) if self.walltime_pattern else []
        return self.parse_walltime(found[-1].strip("'\"")) if found else 0

    def parse_walltime(self, text: str) -> float:
        """The seconds of a wall time. Raises `ValueError` with advice."""
        try:
            return self._seconds(text)
        except ValueError:
            raise ValueError(f"{text!r} is not a wall time: write 30 minutes as {self.walltime_example!r}") from None

    def directives(self, script: str) -> str:
        """The directives of a script, which end at its first command."""
        comments = itertools.takewhile(lambda line: line.lstrip()[:1] in ("", "#"), script.splitlines())
        return "\n".join(line for line in comments if line.startswith(self.prefix))

    def _seconds(self, text: str) -> float:
        return _sexagesimal(text)


class Slurm(BatchSystem):
    name = "slurm"
    list_command = ("squeue", "--all", "--noheader", "--format=%i", "--user={user}")
    prefix = "#SBATCH"
    submit_program = "sbatch"
    walltime_pattern = r"\s(?:-t\s*|--time[=\s]+)(\S+)"
    job_id_pattern = r"(?:Submitted batch job |^(?=\d+(?:;\S+)?$))(\d+)"

    def cluster_name(self, output: str, submit_command: str, script: str) -> str | None:
        """The cluster that has a job, if it was submitted with `--clusters`."""
        if found := re.search(r"^(?:Submitted batch job \d+ on cluster |\d+;)(\S+)$", output, re.MULTILINE):
            return found[1]
        # A site's wrapper may print only the id. These are in the order of Slurm's precedence.
        option = r"""\s(?:-M\s*|--clusters?[=\s]+)["']?([\w.,-]+)"""
        names = [
            *re.findall(option, submit_command)[-1:],
            *map(os.environ.get, ("SBATCH_CLUSTERS", "SLURM_CLUSTERS")),
            *re.findall(option, self.directives(script))[-1:],
        ]
        return next(filter(None, names), None)

    def _seconds(self, text: str) -> float:
        if text.upper() in ("UNLIMITED", "INFINITE", "-1"):
            return 0
        days, _, clock = text.rpartition("-")
        if days:
            return int(days) * 86_400 + _sexagesimal(clock + ":0" * (2 - clock.count(":")))
        return _sexagesimal(clock if ":" in clock else f"{clock}:0")


class Pbs(BatchSystem):
    name = "pbs"
    list_command: ClassVar[tuple[str, ...]] = ("qstat", "-u", "{user}")
    prefix = "#PBS"
    submit_program: ClassVar[str | None] = "qsub"
    walltime_pattern = r"(?:\b|-l)walltime=([^\s,]+)"
    job_id_pattern = r"^(\d+(?:\[\])?(?:\.\S+)?)$"

    def server_name(self, submit_command: str, script: str) -> str | None:
        """The server that has a job, if its destination has the form `QUEUE@SERVER` or `@SERVER`."""
        destinations = re.findall(r"""\s-q\s*["']?([^\s"']+)""", f"{self.directives(script)}\n{submit_command}")
        return (destinations[-1].partition("@")[2] or None) if destinations else None

    def end_reason(self, columns: Sequence[str]) -> str | None:
        # Torque lists completed jobs for some minutes.
        return "" if "C" in columns[-2:-1] else None


class Moab(Pbs):
    name = "moab"
    list_command = ("showq", "-w", "user={user}")
    # Depending on the site, the listing has Moab's ids or those of the resource manager.
    submit_program = None
    job_id_pattern = r"^((?:\w+\.)?\d+(?:\.\S+)?)$"

    def end_reason(self, columns: Sequence[str]) -> str | None:
        # Summaries, such as "2 active jobs", start with a number too.
        return "" if columns[2:3] in (["job"], ["jobs"]) or columns[1:2] == ["of"] else None

    def _seconds(self, text: str) -> float:
        days, _, clock = text.partition(":")
        return int(days) * 86_400 + _sexagesimal(clock) if text.count(":") == 3 else _sexagesimal(text)


class GridEngine(BatchSystem):
    name = "sge"
    list_command = ("qstat", "-u", "{user}")
    prefix = "#$"
    submit_program = "qsub"
    walltime_pattern = r"\bh_rt=([^\s,]+)"
    job_id_pattern = r"Your job(?:-array)? (\d+)"

    def end_reason(self, columns: Sequence[str]) -> str | None:
        return "it is in the error state" if "Eqw" in columns[4:5] else None

    def _seconds(self, text: str) -> float:
        return 0 if text.upper() == "INFINITY" else _sexagesimal(text)


class Lsf(BatchSystem):
    name = "lsf"
    list_command = ("bjobs", "-w", "-u", "{user}")
    prefix = "#BSUB"
    submit_program = "bsub"
    walltime_pattern = r"\s-W(?!e)\s*([^\s/]+)"
    walltime_example = "00:30"
    job_id_pattern = r"Job <(\d+)>"

    def is_empty_listing(self, error: str) -> bool:
        # With LSB_BJOBS_CONSISTENT_EXIT_CODE=Y, this has the exit code 255.
        return re.search(r"\bNo (unfinished )?job found\s*$", error) is not None

    def _seconds(self, text: str) -> float:
        return _sexagesimal(f"{text}:0")


class Oar(BatchSystem):
    name = "oar"
    list_command = ("oarstat", "-u", "{user}")
    prefix = "#OAR"
    walltime_pattern = r"""\bwalltime=([^\s,"']+)"""

    def _seconds(self, text: str) -> float:
        # The first number is always the hours.
        return _sexagesimal(text + ":0" * (2 - text.count(":")))


class HTCondor(BatchSystem):
    name = "htcondor"
    # Without a user, this lists the jobs of whoever the submit command has authenticated as.
    list_command = ("condor_q", "-af:j", "JobStatus", "HoldReasonCode", "HoldReason")
    submit_program = "condor_submit"

    _TIME_LIMIT: Final = r"(?:allowed_(?:job|execute)_duration|(?:\+|MY\.)(?:MaxRuntime|RequestRuntime))"
    """HTCondor's own limits, and the attributes by which large sites set theirs."""
    _REMOVED, _COMPLETED, _HELD = "3", "4", "5"
    _SPOOLING_HOLD_CODE: Final = "16"

    def end_reason(self, columns: Sequence[str]) -> str | None:
        _, status, hold_code, *reason = [*columns, "", ""]
        if status == self._HELD and hold_code != self._SPOOLING_HOLD_CODE:
            return f"it is on hold: {' '.join(reason).strip()}"
        return "" if status in (self._REMOVED, self._COMPLETED) else None

    def walltime(self, script: str) -> float:
        limits = re.findall(rf"^\s*{self._TIME_LIMIT}\s*=\s*(\d+)\s*$", script, re.MULTILINE | re.IGNORECASE)
        return min(map(int, limits), default=0)


def detect(script: str) -> BatchSystem:
    """The system whose directives a script has, for a site's class that derives directly from `Job`."""
    systems = (Slurm(), Pbs(), GridEngine(), Lsf(), Oar())
    return next((system for system in systems if system.directives(script)), BatchSystem())


def _sexagesimal(text: str) -> float:
    """The seconds of `[[HOURS:]MINUTES:]SECONDS`."""
    parts = text.split(":")
    if len(parts) > 3:
        raise ValueError(text)
    return sum(float(part or 0) * unit for part, unit in zip(reversed(parts), (1, 60, 3_600), strict=False))
