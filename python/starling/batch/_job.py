"""The base class of jobs, with the attributes and methods that sites override in dask-jobqueue's."""

from __future__ import annotations

import abc
import contextlib
import contextvars
import logging
import numbers
import os
import re
import shlex
import sys
import tempfile
import warnings
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, ClassVar, Final, NamedTuple, TypeVar

from starling._clusters.deploy.devices import Devices, device_arguments
from starling._clusters.deploy.remote_clusters import refuse_certificates
from starling._clusters.spec.process import ProcessInterface
from starling._core.context_values import setting
from starling._core.durations import seconds
from starling._core.event_loop import settle
from starling._core.sizes import parse_bytes
from starling.batch import _commands, _shell, _systems
from starling.batch._settings import Settings, refuse_unknown

_Job = TypeVar("_Job", bound="Job")

logger = logging.getLogger("starling.batch")

LAUNCHER: Final = "starling.launch"
_DASK_WORKER: Final = "distributed.cli.dask_worker"
_DASK_WORKER_COMMAND: Final = rf"(?P<module>-m {_DASK_WORKER})(?=\s)|(?<![^\s'\"])(?:[^\s'\"]*/)?dask[ -]worker(?=\s)"


class JobContext(NamedTuple):
    """What a cluster tells its jobs. Sites' constructors have fixed signatures, so it is not an argument."""

    fallback_addresses: Sequence[str] = ()
    """Further addresses of the scheduler."""
    secret_file: str | None = None
    environment_file: str | None = None
    """A file with the variables that carry the user's Dask settings."""
    lifetime: float | None = None
    """The seconds from the start of the job until its workers retire."""
    sections: dict[str, Any] | None = None
    """The sections of the configuration as they were when the cluster was created."""


_context: Final[contextvars.ContextVar[JobContext | None]] = contextvars.ContextVar("job_context", default=None)


class JobIdError(ValueError, RuntimeError):
    """The output of the submit command has no job id. Programs for dask-jobqueue expect a `ValueError`."""


class Job(ProcessInterface, abc.ABC):
    """One job of a batch system, which runs workers. Derive from it for a system that has no class here.

    A subclass sets the class attributes `submit_command`, `cancel_command` and `config_name`, and `job_id_regexp` if
    the id is not the first number that the submit command prints. Its constructor calls this one, and sets
    `job_header`. It may change `_command_template`, and override :meth:`job_script`, `_submit_job`,
    `_job_id_from_submit_output`, `_close_job`, :meth:`start` and :meth:`close`.

    Parameters
    ----------
    scheduler, name
        The scheduler's address, and the name of the workers.
    **options
        The options of a job that :class:`JobQueueCluster` describes.
    """

    submit_command: Any = None
    cancel_command: Any = None
    config_name: Any = None
    job_id_regexp = r"(?P<job_id>\d+)"

    _script_template = "%(shebang)s\n\n%(job_header)s\n%(job_script_prologue)s\n%(worker_command)s\n"
    _system: _systems.BatchSystem = _systems.BatchSystem()
    _transfers_files: ClassVar[bool] = False
    """True if the batch system copies the job's credential to a machine that may not have the user's files."""
    _cluster: Callable[[], Any] | None = None
    """A weak reference to the cluster."""
    _list_options: Sequence[str] = ()
    """The options by which the listing finds this job, if it is not in the default queue."""
    _list_operands: Sequence[str] = ()
    """The same, for arguments that must come last."""
    _is_cancel_pending = False
    """True if the cancel command has failed."""

    @abc.abstractmethod
    def __init__(
        self,
        scheduler: str | None = None,
        name: object = None,
        cores: int | None = None,
        memory: str | int | None = None,
        processes: int | None = None,
        nanny: bool = True,
        protocol: str | None = None,
        security: object = None,
        interface: str | None = None,
        death_timeout: float | str | None = None,
        local_directory: str | os.PathLike[str] | None = None,
        extra: Sequence[str] | None = None,
        worker_command: str | None = None,
        worker_extra_args: Sequence[str] | None = None,
        job_extra: Any = None,
        job_extra_directives: Any = None,
        env_extra: Sequence[str] | None = None,
        job_script_prologue: Sequence[str] | None = None,
        header_skip: Sequence[str] | None = None,
        job_directives_skip: Sequence[str] | None = None,
        log_directory: str | os.PathLike[str] | None = None,
        shebang: str | None = None,
        python: str | None = None,
        job_name: str | None = None,
        config_name: str | None = None,
        *,
        submit_command: str | None = None,
        cancel_command: str | None = None,
        devices: Devices = None,
        **unknown: Any,
    ) -> None:
        if unknown:
            refuse_unknown(unknown, type(self))
        refuse_certificates(security)
        super().__init__()
        self.scheduler, self.name = scheduler, name
        self.job_id: Any = None

        default_config_name = self.default_config_name()
        self.config_name = config_name or default_config_name
        self._job_context = _context.get() or JobContext()
        settings = self._job_settings = Settings(self.config_name, self._system.name, self._job_context.sections)
        self.submit_command = settings.get("submit_command", submit_command) or self.submit_command
        self.cancel_command = settings.get("cancel_command", cancel_command) or self.cancel_command
        self._set_size(
            settings.get("cores", cores), settings.get("memory", memory), settings.get("processes", processes)
        )

        self.job_name = settings.get("job_name", job_name)
        self.shebang = settings.get("shebang", shebang) or ""
        self.job_header: Any = None
        self.job_extra_directives = settings.get_list("job_extra_directives", job_extra_directives, job_extra)
        self.job_directives_skip = set(settings.get_list("job_directives_skip", job_directives_skip, header_skip))
        self._job_script_prologue = settings.get_list("job_script_prologue", job_script_prologue, env_extra)
        log_directory = settings.get("log_directory", log_directory)
        self.log_directory = None if log_directory is None else make_folder(log_directory)

        if settings.get("worker_command", worker_command) not in (None, _DASK_WORKER, LAUNCHER):
            raise ValueError("worker_command cannot be changed: set workers up with a WorkerPlugin or --preload")
        self._python_command = settings.get("python", python) or shlex.quote(sys.executable)
        self._death_timeout = seconds(settings.get("death_timeout", death_timeout)) or None
        words = [self._python_command, "-m", LAUNCHER, *self._worker_options(settings.get("interface", interface))]
        if folder := settings.get("local_directory", local_directory):
            words += ["--local-directory", _shell.expandable_word(str(folder))]
        words += map(shlex.quote, device_arguments(settings.get("devices", devices)))
        words += settings.get_list("worker_extra_args", worker_extra_args, extra)
        self._command_template = " ".join(map(str, words))

    @classmethod
    def default_config_name(cls) -> str:
        """The class's section of the configuration, under `jobqueue`."""
        if cls.config_name is None:
            raise ValueError(f"the class {cls.__name__} has no 'config_name' class variable: set one, such as 'slurm'")
        return str(cls.config_name)

    # The script.

    @property
    def worker_process_threads(self) -> int:
        """The number of tasks that each worker runs at a time."""
        return int(self.worker_cores // self.worker_processes)

    @property
    def worker_process_memory(self) -> str:
        """The memory of each worker, such as `"1.86GiB"`."""
        nbytes = self.worker_memory / self.worker_processes
        units = {f"{prefix}iB": 1024**power for power, prefix in enumerate("kMGTP", 1) if nbytes >= 0.9 * 1024**power}
        return next((f"{nbytes / units[unit]:.2f}{unit}" for unit in reversed(units)), f"{nbytes:.0f}B")

    def job_script(self) -> str:
        """Returns the text that is submitted."""
        prologue = "\n".join(filter(None, self._job_script_prologue))
        return self._script_template % {
            "shebang": self.shebang,
            "job_header": self.job_header or "",
            "job_script_prologue": prologue,
            "worker_command": _shell.with_exec(self._command_template, LAUNCHER, prologue),
        }

    @contextlib.contextmanager
    def job_file(self) -> Iterator[str]:
        """Writes the script to a temporary file, and gives its path."""
        with tempfile.TemporaryDirectory(prefix="starling-") as folder:
            Path(path := os.path.join(folder, "job.sh")).write_text(self.job_script())
            yield path

    def _set_size(self, cores: Any, memory: Any, processes: Any) -> None:
        if cores is None or memory is None:
            raise ValueError("the size of a job is missing: pass both, as in cores=8, memory='32 GB'")
        if _as_count(cores) < 1:
            raise ValueError(f"cores is {cores!r}: pass an integer of at least 1")
        cores = int(cores)
        if processes is None:
            # With Dask's default, `scale(n)` asks for as many jobs as it does there.
            processes = cores if cores <= 4 else next(n for n in range(cores + 1) if n * n >= cores and cores % n == 0)
        self.worker_cores: int = cores
        self.worker_processes: int = _as_count(processes)
        self.worker_memory: int = parse_bytes(memory) if isinstance(memory, str) else int(memory)
        if self.worker_processes < 1 or self.worker_process_threads < 1:
            raise ValueError(f"processes is {processes!r}: pass an integer from 1 to cores, which is {cores}")
        if 0 != self.worker_memory < 2**20:
            raise ValueError(f"memory is {self.worker_memory} bytes: pass it with a unit, such as '32 GB'")

    def _worker_options(self, interface: str | None) -> list[str]:
        addresses = [str(self.scheduler), *self._job_context.fallback_addresses]
        exact_memory = self.worker_memory // self.worker_processes
        options = {
            "--name": self.name,
            "--nworkers": self.worker_processes if self.worker_processes > 1 else None,
            "--nthreads": self.worker_process_threads,
            "--memory-limit": self.worker_process_memory if self._overrides("worker_process_memory") else exact_memory,
            "--interface": interface,
            "--death-timeout": self._death_timeout,
        }
        return [*(f"--join {shlex.quote(address)}" for address in addresses), *_words(options), *self._own_options()]

    def _own_options(self) -> list[str]:
        """The options that `dask worker` does not have."""
        context = self._job_context
        options = {
            "--secret-file": context.secret_file,
            "--environment-file": context.environment_file,
            "--scheduler-timeout": self._death_timeout,
            "--job-lifetime": context.lifetime,
        }
        return _words(options) + (["--job-pid $$"] if context.lifetime else [])

    def _set_header(self, directives: Sequence[tuple[str, Any]], last: Sequence[str] = ()) -> None:
        """Sets `job_header` from pairs of a template and the value of its `{}`. Those without a value are omitted."""
        prefix = self._system.prefix
        generated = [f"{prefix} {template.format(value)}" for template, value in directives if value is not None]
        lines = [line for line in generated if not any(part in line for part in self.job_directives_skip)]
        lines += [f"{prefix} {directive}" for directive in (*self.job_extra_directives, *last)]
        self.job_header = join_directives(lines)

    def _resolve_walltime(self, walltime: Any) -> Any:
        walltime = self._job_settings.get("walltime", walltime)
        # In the header, only its first word would be checked.
        if " " in str(walltime).strip():
            self._system.parse_walltime(walltime)
        return walltime

    # What the cluster calls.

    @classmethod
    def _create_in(cls: type[_Job], context: JobContext, scheduler: str, name: str, options: dict[str, Any]) -> _Job:
        with setting(_context, context):
            job = cls(scheduler, name=name, **options)
        job._complete_script()
        return job

    def _complete_script(self) -> None:
        """Adapts what a subclass's constructor has left."""
        if LAUNCHER not in self._command_template:

            def launcher(found: re.Match[str]) -> str:
                python = [] if found["module"] else [self._python_command]
                return " ".join([*python, "-m", LAUNCHER, *self._own_options()])

            self._command_template = re.sub(_DASK_WORKER_COMMAND, launcher, self._command_template, count=1)
        if not self._system.name:
            self._system = _systems.detect(self.job_script())

    def _warn_of_command(self) -> None:
        """Warns of a command whose workers the cluster will not recognize."""
        if LAUNCHER not in self.job_script():
            problem = f"does not run {LAUNCHER}, and Dask's workers cannot join: keep its _command_template"
        elif len(re.findall(r"\s--name[=\s]", self._command_template.partition(LAUNCHER)[2])) > 1:
            problem = "renames its workers, so the cluster cannot retire them before it cancels the job: omit --name"
        else:
            return
        warnings.warn(f"the script of {type(self).__name__} {problem}", stacklevel=3)

    def _overrides(self, *names: str) -> bool:
        """True if a class outside this package defines one of these attributes."""
        owners = (next(base for base in type(self).__mro__ if name in vars(base)) for name in names)
        return any(not owner.__module__.startswith("starling.batch.") for owner in owners)

    def _has_exited(self) -> bool:
        """True if the job is known to have ended, without a listing."""
        return False

    # Submission and cancellation.

    async def start(self) -> None:
        """Submits the job, and sets `job_id`. Does not wait until it runs."""
        with self.job_file() as path:
            output = await settle(self._submit_job(path))
        self.job_id = self._job_id_from_submit_output(output)
        self._locate(output)
        await super().start()

    async def close(self) -> None:
        """Cancels the job, which may have ended."""
        self._is_cancel_pending = await settle(self._close_job(self.job_id, self.cancel_command)) is False
        await super().close()

    async def _submit_job(self, script_filename: str) -> str:
        if not self.submit_command:
            raise ValueError(f"the class {type(self).__name__} has no submit_command: set one, or override _submit_job")
        return await self._call([*shlex.split(self.submit_command), script_filename])

    def _job_id_from_submit_output(self, out: str) -> str:
        pattern = None if self._overrides("job_id_regexp") else self._system.job_id_pattern
        if pattern and "job_id_regexp" not in vars(self) and (found := re.search(pattern, out, re.MULTILINE)):
            return found[1]
        if (found := re.search(self.job_id_regexp, out)) is None:
            raise JobIdError(f"could not parse job id: {self.job_id_regexp!r} is not in the output {out!r}")
        if not found.groupdict().get("job_id"):
            raise JobIdError(f"job_id_regexp is {self.job_id_regexp!r}: add a 'job_id' named group")
        return found["job_id"]

    def _locate(self, output: str) -> None:
        """Directs the listing and the cancel command to the Slurm cluster or PBS server that has the job."""
        if type(self._system) is _systems.Pbs:
            # The job's id names the server for `qdel`.
            server = self._system.server_name(self.submit_command or "", self.job_script())
            self._list_operands = [f"@{server}"] if server else []
        if not isinstance(self._system, _systems.Slurm):
            return
        if name := self._system.cluster_name(str(output), self.submit_command or "", self.job_script()):
            self._list_options = [f"--clusters={name}"]
            command = self.cancel_command or ""
            if command and not re.search(r"\s(-M|--cluster)", command):
                # A site's wrapper may take nothing but the id.
                is_scancel = re.search(r"(?<![^\s/])scancel(?!\S)", command)
                value = shlex.quote(name)
                self.cancel_command = (
                    f"{command} --clusters={value}" if is_scancel else f"env SLURM_CLUSTERS={value} {command}"
                )

    @classmethod
    async def _close_job(cls, job_id: Any, cancel_command: Any) -> bool | None:
        if not job_id or not cancel_command:
            return None
        try:
            await cls._call([*shlex.split(cancel_command), str(job_id)])
        except RuntimeError as error:
            # Most systems fail for a job that has ended. If there was another cause, the watchdog tries again.
            logger.debug("job %s was not cancelled: %s", job_id, error)
            return False
        return True

    @staticmethod
    async def _call(cmd: Sequence[str], *, shell: bool = False, **kwargs: Any) -> str:
        return await _commands.run(cmd, shell, **kwargs)


def join_directives(lines: Sequence[str]) -> str:
    """The lines as one text. Raises `ValueError` if one would become several."""
    for line in lines:
        if "\n" in line or "\r" in line:
            raise ValueError(f"the directive {line!r} has a line break: put commands into job_script_prologue")
    return "\n".join(lines)


def make_folder(path: str | os.PathLike[str]) -> str:
    """Creates a folder if necessary, and returns its path with `~` and variables expanded."""
    folder = os.path.expanduser(os.path.expandvars(path))
    os.makedirs(folder, exist_ok=True)
    return folder


def _as_count(value: object) -> int:
    """An integer, also one of NumPy; 0 for anything else."""
    return int(value) if isinstance(value, numbers.Integral) else 0


def _words(options: dict[str, Any]) -> list[str]:
    return [f"{option} {shlex.quote(str(value))}" for option, value in options.items() if value is not None]
