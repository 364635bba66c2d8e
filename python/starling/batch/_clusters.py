"""The cluster managers for Slurm, PBS, Grid Engine and LSF."""

from __future__ import annotations

import os
import time
from collections.abc import Iterable, Sequence
from typing import Any, ClassVar, Final

from starling._core.event_loop import awaitable
from starling._deploy.remote_clusters import SchedulerOptions, refuse_certificates, write_secret
from starling.batch import _systems
from starling.batch._queue import JobQueue, logger
from starling.batch._script import JobScript
from starling.batch._settings import COMMON_DEFAULTS, Settings, resolve
from starling.cluster import Cluster, parse_bytes

_EXAMPLE_JOB: Final = "dummy-name"


class JobQueueCluster(Cluster):
    """A cluster with a local scheduler, whose workers run as batch jobs. Use one of the subclasses.

    A job is replaced shortly before its wall time expires, and its workers hand over their results. Omitted options are
    read from Dask's configuration under `jobqueue.CONFIG_NAME`.

    Parameters
    ----------
    n_workers
        The initial number of workers. :meth:`scale` and :meth:`adapt` change it.
    cores, memory
        The size of a job, such as `8` and `"32 GB"`. Both are required.
    processes
        The number of workers per job. By default about the square root of `cores`, or one per core for up to 4 cores.
    queue, walltime, job_name, log_directory
        The job's queue, its time limit in the batch system's format, its name, and the directory for its output.
    job_extra_directives, job_directives_skip
        Additional directives, without their prefix; and substrings of generated directives to omit.
    shebang, job_script_prologue
        The script's first line, and commands to run before the workers.
    python
        The command that starts Python in the job; by default `sys.executable`.
    worker_extra_args
        Additional options of `dask worker` or `starling`, as shell words.
    local_directory
        The workers' spill directory. It may contain the job's environment variables, such as `$TMPDIR`.
    interface
        The network interface of the workers, and by default of the scheduler.
    scheduler_options
        A dict with `host`, `interface`, `port`, `contact_address`, `dashboard` or `dashboard_address`.
    death_timeout
        How long workers wait for an unresponsive scheduler; 60 s by default.
    shared_temp_directory
        A directory that jobs can read, for the file with the cluster's secret; `~/.cache/starling` by default.
    submit_command, cancel_command
        Commands in place of the batch system's usual ones.
    name, asynchronous
        As for :class:`starling.cluster.Cluster`.
    config_name
        The section of the configuration; by default `slurm`, `pbs`, `sge` or `lsf`.
    loop, nanny, protocol, security, silence_logs
        Accepted for compatibility with Dask, and ignored. Connections are always encrypted, and passing certificates
        raises an error.
    **options
        Most of the above, and the parameters of the subclass.

    Raises
    ------
    TypeError, ValueError
        For an unknown option or an invalid value. If the batch system rejects a job, the error is logged, and raised by
        :meth:`wait_for_workers`.

    Examples
    --------
    >>> cluster = SLURMCluster(cores=8, memory="32 GB", job_script_prologue=["module load python"])
    >>> print(cluster.job_script())
    #!/usr/bin/env bash
    ...
    module load python
    ...
    >>> cluster.close()
    """

    _system: ClassVar[_systems.BatchSystem]

    def __init__(
        self,
        n_workers: int = 0,
        *,
        name: str | None = None,
        asynchronous: bool = False,
        config_name: str | None = None,
        security: object = None,
        **options: Any,
    ) -> None:
        if not hasattr(self, "_system"):
            raise TypeError("JobQueueCluster has no batch system: use a subclass, such as SLURMCluster")
        refuse_certificates(security)
        settings = self._settings_of(options, config_name)
        if settings["log_directory"] is not None:
            settings["log_directory"] = _make_folder(settings["log_directory"])
        scheduler = SchedulerOptions.parse(settings["scheduler_options"])
        interface = scheduler.interface or (None if scheduler.host else settings["interface"])
        self.job_name: str = settings["job_name"]
        self._script = JobScript(self._system, settings)
        self._contact_address = scheduler.contact_address
        self._joined_at: dict[str, float] = {}
        secret_file = write_secret(_make_folder(settings["shared_temp_directory"] or "~/.cache/starling"))
        self._queue = JobQueue(self._system, settings, secret_file)
        try:
            super().__init__(
                workers_per_job=settings["processes"],
                threads_per_worker=settings["cores"] // settings["processes"],
                memory_per_worker=settings["memory"] // settings["processes"],
                name=name,
                host=scheduler.host or (None if interface else "0.0.0.0"),
                interface=interface,
                scheduler_port=scheduler.port,
                dashboard_address=scheduler.dashboard_address,
                secret_file=secret_file,
                asynchronous=asynchronous,
                settings=scheduler.settings,
            )
        except BaseException:
            self._queue.close()
            raise
        if n_workers:
            self.scale(n_workers)

    @classmethod
    def _settings_of(cls, options: Settings, config_name: str | None = None) -> Settings:
        settings = resolve(options, COMMON_DEFAULTS | cls._system.defaults, config_name or cls._system.config_name)
        return settings | _job_size(settings)

    @property
    def job_header(self) -> str:
        """The directives of a job."""
        return self._script.header(_EXAMPLE_JOB)

    def job_script(self) -> str:
        """Returns the job script. Submitted scripts differ from it only in the worker name."""
        return self._script_of(_EXAMPLE_JOB)

    @property
    def job_ids(self) -> dict[str, str]:
        """The batch system's id of each pending or running job, by the job's name."""
        return self._queue.ids.copy()

    @awaitable
    def close(self, timeout: float | None = None) -> None:
        """Cancels all jobs, and shuts down the cluster.

        Parameters
        ----------
        timeout
            Accepted for compatibility with Dask, and ignored.
        """
        try:
            super().close()
        finally:
            self._queue.close()

    def _script_of(self, name: str) -> str:
        return self._script.text(name, self._contact_address or self._join_address, self._secret_file)

    def _start_job(self, name: str) -> None:
        self._queue.submit(name, self._script_of(name))

    def _stop_job(self, name: str) -> None:
        self._joined_at.pop(name, None)
        self._queue.cancel(name)

    def _ended_jobs(self, names: Sequence[str]) -> Iterable[str]:
        now = time.monotonic()
        ended: set[str] = set()
        # The scheduler notices when a job with workers ends. Poll the batch system only while some jobs have not
        # joined.
        if len(self._joined_at) < len(names):
            self._joined_at = {name: now for name, job in self.workers.items() if job.addresses} | self._joined_at
            ended = self._queue.poll_ended() - self._joined_at.keys()
        for name in ended:
            logger.warning("job %s has ended before a worker joined: its log has the reason", self._queue.ids[name])
        # The autoscaler replaces an ended job at once, and retires its workers when others can take over.
        return ended | {name for name, at in self._joined_at.items() if now - at >= self._script.renewal_age}


class SLURMCluster(JobQueueCluster):
    """A cluster of Slurm jobs. It accepts the parameters of :class:`JobQueueCluster`, and the following.

    Parameters
    ----------
    account
        The account to charge.
    job_cpu, job_mem
        The CPUs and memory to request instead of `cores` and `memory`, in the format of `sbatch`.

    Examples
    --------
    >>> with SLURMCluster(cores=8, memory="32 GB", walltime="01:00:00") as cluster:
    ...     cluster.adapt(maximum_jobs=20)
    <Adaptive: 0 to 80 workers>
    """

    _system = _systems.Slurm()


class PBSCluster(JobQueueCluster):
    """A cluster of PBS or Torque jobs. It accepts the parameters of :class:`JobQueueCluster`, and the following.

    Parameters
    ----------
    account
        The account to charge; by default `$PBS_ACCOUNT`.
    resource_spec
        The value of `-l`; by default one chunk with `cores` and `memory`.

    Examples
    --------
    >>> with PBSCluster(cores=8, memory="32 GB", account="climate") as cluster:
    ...     "#PBS -A climate" in cluster.job_header
    True
    """

    _system = _systems.Pbs()


class SGECluster(JobQueueCluster):
    """A cluster of Grid Engine jobs. It accepts the parameters of :class:`JobQueueCluster`, and the following.

    Parameters
    ----------
    project
        The project to charge.
    resource_spec
        The value of `-l`. Resource names are site-specific, so `cores` and `memory` reserve nothing.

    Examples
    --------
    >>> with SGECluster(cores=8, memory="32 GB", resource_spec="h_vmem=32G") as cluster:
    ...     "#$ -l h_vmem=32G" in cluster.job_header
    True
    """

    _system = _systems.GridEngine()


class LSFCluster(JobQueueCluster):
    """A cluster of LSF jobs. It accepts the parameters of :class:`JobQueueCluster`, and the following.

    Parameters
    ----------
    project
        The project to charge.
    ncpus, mem
        The CPUs and bytes to request instead of `cores` and `memory`.
    lsf_units
        The site's unit of memory, such as `"mb"`; by default `LSF_UNIT_FOR_LIMITS` of `lsf.conf`.
    use_stdin
        False to pass the script to `bsub` as a path instead of on standard input.

    Examples
    --------
    >>> with LSFCluster(cores=8, memory="32 GB", lsf_units="mb") as cluster:
    ...     "#BSUB -n 8" in cluster.job_header
    True
    """

    _system = _systems.Lsf()


def _job_size(settings: Settings) -> Settings:
    """`cores`, `processes`, and `memory` in bytes."""
    cores, memory, processes = settings["cores"], settings["memory"], settings["processes"]
    if cores is None or memory is None:
        raise ValueError("the size of a job is missing: give both, as in cores=8, memory='32 GB'")
    if not isinstance(cores, int) or cores < 1:
        raise ValueError(f"cores is {cores!r}: give an integer of at least 1")
    if processes is None:
        # With Dask's default, `scale(n)` asks for as many jobs as it does there.
        processes = cores if cores <= 4 else next(n for n in range(1, cores + 1) if cores % n == 0 and n * n >= cores)
    if not isinstance(processes, int) or not 1 <= processes <= cores:
        raise ValueError(f"processes is {processes!r}: give an integer from 1 to cores, which is {cores}")
    nbytes = parse_bytes(memory) if isinstance(memory, str) else int(memory)
    if nbytes != 0 and nbytes < 2**20:
        raise ValueError(f"memory is {nbytes} bytes: give it with a unit, such as '32 GB'")
    return {"cores": cores, "processes": processes, "memory": nbytes}


def _make_folder(path: str | os.PathLike[str]) -> str:
    folder = os.path.expanduser(os.path.expandvars(path))
    os.makedirs(folder, exist_ok=True)
    return folder
