"""The jobs of batch systems that read directives from the comments of a shell script."""

from __future__ import annotations

import math
import os
import re
import shlex
import warnings
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from starling.batch import _systems
from starling.batch._job import Job


class SLURMJob(Job):
    """A job of :class:`SLURMCluster`."""

    submit_command = "sbatch"
    cancel_command = "scancel"
    config_name = "slurm"
    _system = _systems.Slurm()

    def __init__(
        self,
        scheduler: str | None = None,
        name: object = None,
        queue: str | None = None,
        project: str | None = None,
        account: str | None = None,
        walltime: str | int | None = None,
        job_cpu: int | None = None,
        job_mem: str | int | None = None,
        config_name: str | None = None,
        **base_class_kwargs: Any,
    ) -> None:
        super().__init__(scheduler=scheduler, name=name, config_name=config_name, **base_class_kwargs)
        setting = self._job_settings.get
        job_mem = setting("job_mem", job_mem)
        self._set_header(
            [
                ("-J {}", self.job_name),
                *_log_files(self.log_directory, self.job_name),
                ("-p {}", setting("queue", queue)),
                ("-A {}", setting("account", account, project)),
                ("-n {}", 1),
                ("--cpus-per-task={}", setting("job_cpu", job_cpu) or self.worker_cores),
                ("--mem={}", slurm_format_bytes_ceil(self.worker_memory) if job_mem is None else job_mem),
                ("-t {}", self._resolve_walltime(walltime)),
            ]
        )


class PBSJob(Job):
    """A job of :class:`PBSCluster`."""

    submit_command = "qsub"
    cancel_command = "qdel"
    config_name = "pbs"
    _system = _systems.Pbs()

    def __init__(
        self,
        scheduler: str | None = None,
        name: object = None,
        queue: str | None = None,
        project: str | None = None,
        account: str | None = None,
        resource_spec: str | None = None,
        walltime: str | int | None = None,
        config_name: str | None = None,
        **base_class_kwargs: Any,
    ) -> None:
        super().__init__(scheduler=scheduler, name=name, config_name=config_name, **base_class_kwargs)
        setting = self._job_settings.get
        chunk = f"select=1:ncpus={self.worker_cores}:mem={pbs_format_bytes_ceil(self.worker_memory)}"
        self._set_header(
            [
                ("-N {}", self.job_name),
                ("-q {}", setting("queue", queue)),
                ("-A {}", setting("account", account, project) or os.environ.get("PBS_ACCOUNT")),
                ("-l {}", setting("resource_spec", resource_spec) or chunk),
                ("-l walltime={}", self._resolve_walltime(walltime)),
                *_log_folder(self.log_directory),
            ]
        )


class MoabJob(PBSJob):
    """A job of :class:`MoabCluster`."""

    submit_command = "msub"
    cancel_command = "canceljob"
    config_name = "moab"
    _system = _systems.Moab()


class SGEJob(Job):
    """A job of :class:`SGECluster`."""

    submit_command = "qsub"
    cancel_command = "qdel"
    config_name = "sge"
    _system = _systems.GridEngine()

    def __init__(
        self,
        scheduler: str | None = None,
        name: object = None,
        queue: str | None = None,
        project: str | None = None,
        resource_spec: str | None = None,
        walltime: str | int | None = None,
        config_name: str | None = None,
        **base_class_kwargs: Any,
    ) -> None:
        super().__init__(scheduler=scheduler, name=name, config_name=config_name, **base_class_kwargs)
        setting = self._job_settings.get
        self._set_header(
            [
                ("-N {}", self.job_name),
                ("-q {}", setting("queue", queue)),
                ("-P {}", setting("project", project)),
                ("-l {}", setting("resource_spec", resource_spec)),
                ("-l h_rt={}", self._resolve_walltime(walltime)),
                *_log_folder(self.log_directory),
                ("{}", "-cwd"),
                ("-j {}", "y"),
            ]
        )


class LSFJob(Job):
    """A job of :class:`LSFCluster`."""

    submit_command = "bsub"
    cancel_command = "bkill"
    config_name = "lsf"
    _system = _systems.Lsf()

    def __init__(
        self,
        scheduler: str | None = None,
        name: object = None,
        queue: str | None = None,
        project: str | None = None,
        ncpus: int | None = None,
        mem: int | None = None,
        walltime: str | int | None = None,
        lsf_units: str | None = None,
        config_name: str | None = None,
        use_stdin: bool | None = None,
        **base_class_kwargs: Any,
    ) -> None:
        super().__init__(scheduler=scheduler, name=name, config_name=config_name, **base_class_kwargs)
        setting = self._job_settings.get
        self.use_stdin = setting("use_stdin", use_stdin)
        ncpus = setting("ncpus", ncpus) or self.worker_cores
        unit = setting("lsf_units", lsf_units) or lsf_detect_units()
        self._set_header(
            [
                ("-J {}", self.job_name),
                *_log_files(self.log_directory, self.name),
                ("-q {}", setting("queue", queue)),
                ('-P "{}"', setting("project", project)),
                ("-n {}", ncpus),
                ('-R "{}"', "span[hosts=1]" if ncpus > 1 else None),
                ("-M {}", lsf_format_bytes_ceil(setting("mem", mem) or self.worker_memory, unit)),
                ("-W {}", self._resolve_walltime(walltime)),
            ]
        )

    async def _submit_job(self, script_filename: str) -> str:
        if not self.use_stdin:
            return await super()._submit_job(script_filename)
        return await self._call([f"{self.submit_command} < {shlex.quote(script_filename)}"], shell=True)


class OARJob(Job):
    """A job of :class:`OARCluster`."""

    submit_command = "oarsub"
    cancel_command = "oardel"
    config_name = "oar"
    job_id_regexp = r"OAR_JOB_ID=(?P<job_id>\d+)"
    _system = _systems.Oar()

    def __init__(
        self,
        scheduler: str | None = None,
        name: object = None,
        queue: str | None = None,
        project: str | None = None,
        resource_spec: str | None = None,
        walltime: str | int | None = None,
        memory_per_core_property_name: str | None = None,
        config_name: str | None = None,
        **base_class_kwargs: Any,
    ) -> None:
        super().__init__(scheduler=scheduler, name=name, config_name=config_name, **base_class_kwargs)
        setting = self._job_settings.get
        # Several `-l` would be alternatives, so one has all resources.
        resources = setting("resource_spec", resource_spec) or f"/nodes=1/core={self.worker_cores}"
        if (walltime := self._resolve_walltime(walltime)) is not None:
            resources += f",walltime={walltime}"
        self._set_header(
            [
                ("-n {}", self.job_name),
                ("-q {}", setting("queue", queue)),
                ("--project {}", setting("project", project)),
                ("-l {}", resources),
            ],
            self._memory_directives(setting("memory_per_core_property_name", memory_per_core_property_name)),
        )

    def _memory_directives(self, property_name: str | None) -> list[str]:
        if property_name is None:
            advice = "pass the site's memory_per_core_property_name, such as 'memcore', or else 'not_applicable'"
            warnings.warn(f"the OAR job reserves no memory: {advice}", stacklevel=3)
        if property_name in (None, "not_applicable"):
            return []
        condition = f"{property_name}>={math.ceil(self.worker_memory / self.worker_cores / 2**20)}"
        # Only the last `-p` counts, so it repeats the user's.
        previous = return_last_job_property(self.job_extra_directives)
        return [f"-p {condition}" if previous is None else f"-p '{previous} AND {condition}'"]

    async def _submit_job(self, script_filename: str) -> str:
        # OAR reads a script file only when the job starts, so the script is passed as a command instead.
        lines = Path(script_filename).read_text().splitlines(keepends=True)
        options = [word for line in lines if line.startswith("#OAR ") for word in shlex.split(line[len("#OAR ") :])]
        commands = "".join(line for line in lines if not line.startswith("#"))
        return await self._call([*shlex.split(self.submit_command), *options, commands])


def slurm_format_bytes_ceil(n: int) -> str:
    """A number of bytes in Slurm's format, rounded up."""
    return _round_up(n, {"G": 2**30, "M": 2**20, "K": 2**10}, count_min=1)


def pbs_format_bytes_ceil(n: int) -> str:
    """A number of bytes in PBS's format, rounded up."""
    return _round_up(n, {"GB": 2**30, "MB": 2**20, "kB": 2**10, "B": 1}, count_min=10)


def lsf_format_bytes_ceil(n: int, lsf_units: str = "mb") -> str:
    """A number of bytes in a site's LSF unit, rounded up."""
    if (power := "kmgtpez".find(lsf_units[0].lower()) + 1) == 0:
        raise ValueError(f"lsf_units is {lsf_units!r}: pass a unit such as 'kb', 'mb' or 'gb'")
    return str(math.ceil(n / 1000**power))


def lsf_detect_units() -> str:
    """The site's unit of memory, from `lsf.conf`."""
    folder = os.environ.get("LSF_ENVDIR") or os.environ.get("LSF_CONFDIR") or "/etc"
    try:
        text = Path(folder, "lsf.conf").read_text(errors="replace")
    except OSError:
        text = ""
    units: list[str] = re.findall(r'^\s*LSF_UNIT_FOR_LIMITS\s*=\s*"?(\w+)', text, re.MULTILINE)
    return units[-1].lower() if units else "kb"


def return_last_job_property(job_extra_directives: Sequence[str]) -> str | None:
    """The condition of the last `-p` among OAR's directives."""
    return next((line[2:].strip() for line in reversed(job_extra_directives) if line.startswith("-p")), None)


def _log_files(folder: str | None, name: object) -> list[tuple[str, str]]:
    if folder is None:
        return []
    stem = f"{folder}/{name or 'worker'}-%J"
    return [("-e {}", _quote_spaces(f"{stem}.err")), ("-o {}", _quote_spaces(f"{stem}.out"))]


def _log_folder(folder: str | None) -> list[tuple[str, str]]:
    return [] if folder is None else [(template, _quote_spaces(f"{folder}/")) for template in ("-e {}", "-o {}")]


def _quote_spaces(path: str) -> str:
    return f'"{path}"' if " " in path else path


def _round_up(nbytes: int, units: dict[str, int], count_min: int) -> str:
    """Formats a size in the first unit that gives at least `count_min`, or else in the last unit."""
    name = next((name for name, size in units.items() if nbytes >= count_min * size), list(units)[-1])
    return f"{math.ceil(nbytes / units[name])}{name}"
