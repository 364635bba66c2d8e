"""The base class of batch clusters: a local scheduler, and workers in jobs that are renewed before their wall time."""

from __future__ import annotations

import os
import time
import warnings
import weakref
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

from starling._clusters.deploy import job_files
from starling._clusters.deploy.remote_clusters import SchedulerOptions, refuse_certificates, write_secret
from starling._clusters.deploy.scaler import Policy
from starling._clusters.deploy.shared_imports import SharedImports
from starling._core import event_loop
from starling._core.event_loop import awaitable
from starling._settings import export
from starling.batch import _lifetime
from starling.batch._job import Job, JobContext, logger, make_folder
from starling.batch._queue import JobQueue
from starling.batch._settings import Settings, UsageError, refuse_unknown
from starling.cluster import Cluster, _ScaleResult
from starling.cluster import Job as JobState

_EXAMPLE_JOB: Final = "dummy-name"
_EXAMPLE_ADDRESS: Final = "tcp://scheduler:8786"
_FALLBACK_ADDRESSES_MAX: Final = 7


class JobQueueCluster(Cluster):
    """A cluster with a local scheduler, whose workers run as batch jobs. Use a subclass, or give `job_cls`.

    A job is replaced shortly before its wall time expires, and its workers hand over their results. Omitted options are
    read from Dask's configuration under `jobqueue.CONFIG_NAME`.

    Parameters
    ----------
    n_workers
        The initial number of workers. :meth:`scale` and :meth:`adapt` change it.
    job_cls
        The subclass of `Job` that writes, submits and cancels jobs; by default the class attribute of that name.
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
    devices
        The GPUs that a job's workers divide among themselves: `"auto"` for those that the batch system grants, or a
        list of indices or UUIDs. Request them with `job_extra_directives`.
    worker_extra_args
        Additional options of `dask worker` or `starling`, as shell words.
    local_directory
        The workers' spill directory. The job's shell expands it, as in `$TMPDIR/$(whoami)`.
    interface
        The network interface of the workers, and by default of the scheduler.
    scheduler_options
        A dict with `host`, `interface`, `port`, `contact_address`, `dashboard`, `dashboard_address`,
        `allowed_failures` or `idle_timeout`.
    death_timeout
        How long workers wait for an unresponsive scheduler; 60 s by default.
    shared_temp_directory
        A directory that jobs can read, for the file with the cluster's secret; `~/.cache/starling` by default.
    submit_command, cancel_command
        Commands in place of the batch system's usual ones.
    name, asynchronous
        As for :class:`starling.cluster.Cluster`.
    config_name
        The section of the configuration; by default that of `job_cls`, such as `slurm`.
    host, dashboard_address
        Refused, as in dask-jobqueue: they belong into `scheduler_options`.
    loop, nanny, protocol, scheduler_cls, security, silence_logs
        Accepted for compatibility with Dask, and ignored. Connections are always encrypted, and passing certificates
        raises an error. Another class of scheduler gives a warning.
    **options
        The parameters of `job_cls`: most of the above, and those that the subclass describes.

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

    job_cls: type[Job]

    def __init__(
        self,
        n_workers: int = 0,
        job_cls: type[Job] | None = None,
        loop: object = None,
        security: object = None,
        shared_temp_directory: str | os.PathLike[str] | None = None,
        silence_logs: object = "error",
        name: str | None = None,
        asynchronous: bool = False,
        dashboard_address: None = None,
        host: None = None,
        scheduler_options: Mapping[str, Any] | None = None,
        scheduler_cls: type | None = None,
        interface: str | None = None,
        protocol: str | None = None,
        config_name: str | None = None,
        **options: Any,
    ) -> None:
        self.job_cls = job_cls or getattr(self, "job_cls", None) or _refuse_missing_job_class(type(self))
        if host is not None or dashboard_address is not None:
            refuse_unknown(["dashboard_address" if host is None else "host"], self.job_cls)
        refuse_certificates(security)
        if scheduler_cls is not None and not scheduler_cls.__module__.startswith("starling."):
            warnings.warn("scheduler_cls has no effect: extend the scheduler with a SchedulerPlugin", stacklevel=2)
        config_name = config_name or self.job_cls.default_config_name()
        self._job_context = JobContext(sections={})
        settings = Settings(config_name, self.job_cls._system.name, self._job_context.sections)
        interface = settings.get("interface", interface)
        self.shared_temp_directory = settings.get("shared_temp_directory", shared_temp_directory)
        self._job_kwargs = {"config_name": config_name, "interface": interface, "protocol": protocol, "security": None}
        # The program may change its lists for another cluster, before this one writes its last script.
        self._job_kwargs |= {key: item.copy() if type(item) in (dict, list) else item for key, item in options.items()}
        self.new_spec: dict[str, Any] = {"cls": self.job_cls, "options": self._job_kwargs}
        for method in ("new_worker_spec", "_new_worker_name"):
            if hasattr(self, method):
                warnings.warn(f"{method} is not called: vary jobs by their name, in a subclass of Job", stacklevel=2)
        self._unwanted_jobs: set[str] = set()
        """The jobs that :meth:`scale_down` has named."""
        self._scheduler_contact = _EXAMPLE_ADDRESS
        self._joined_at: dict[str, float] = {}
        self._renewal_ages: dict[str, float] = {}
        job = self._dummy_job
        job._warn_of_command()
        self.job_name: str = job.job_name
        scheduler = SchedulerOptions.parse(settings.get("scheduler_options", scheduler_options) or {})
        interface = scheduler.interface or (None if scheduler.host else interface)
        folder = make_folder(self.shared_temp_directory or "~/.cache/starling")

        self._queue = JobQueue()
        self._has_started = False
        try:
            self._queue.delete_on_close(secret_file := write_secret(folder))
            super().__init__(
                workers_per_job=job.worker_processes,
                threads_per_worker=job.worker_process_threads,
                memory_per_worker=job.worker_memory // job.worker_processes,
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
        try:
            self._prepare_jobs(scheduler.contact_address, folder)
            self._run_hook("_start")
            self._has_started = True
            if n_workers:
                self.scale(n_workers)
        except BaseException:
            self.__exit__()
            raise

    def _prepare_jobs(self, contact_address: str | None, folder: str) -> None:
        """Decides how jobs reach the scheduler, and writes the files that they read."""
        address = contact_address or self._join_address
        # Compute nodes may reach only one of this machine's networks.
        endpoints = [] if contact_address else self._companion.session.rpc("scheduler")["endpoints"]
        fallbacks = [endpoint for endpoint in dict.fromkeys(endpoints) if endpoint != address]
        credential = self._secret_file
        if self.job_cls._transfers_files:
            self._queue.delete_on_close(credential := job_files.write_ticket(folder, self._secret_file, address))
        variables = export() | SharedImports.of_this_program().proposal()
        if environment_file := job_files.write_environment(folder, variables):
            self._queue.delete_on_close(environment_file)
        self._scheduler_contact = f"tcp://{address}"
        self._job_context = self._job_context._replace(
            fallback_addresses=fallbacks[:_FALLBACK_ADDRESSES_MAX],
            secret_file=credential,
            environment_file=environment_file,
        )

    @property
    def job_header(self) -> str:
        """The directives of a job."""
        return str(self._dummy_job.job_header or "")

    def job_script(self) -> str:
        """Returns the job script. Submitted scripts differ from it only in the worker name."""
        return self._dummy_job.job_script()

    @property
    def job_ids(self) -> dict[str, str]:
        """The batch system's id of each pending or running job, by the job's name."""
        return {name: str(job.job_id) for name, job in self._queue.jobs.copy().items()}

    @property
    def workers(self) -> Mapping[Any, JobState]:
        """The jobs that are pending or running, by name. Each also has the attributes of its `Job`."""
        jobs = self._queue.jobs.copy()
        return {name: _SubmittedJob.of(state, jobs[name]) for name, state in super().workers.items() if name in jobs}

    # The members that dask-jobqueue's clusters inherit from `SpecCluster`, as a view of the autoscaler's jobs.

    @property
    def worker_spec(self) -> dict[str, dict[str, Any]]:
        """The class and options of each job that is submitted, or is about to be. Changes to it have no effect."""
        scaler, prefix = self._scaler, self._first_jobs()[0]
        count = min(max(scaler.policy.minimum, scaler.size), scaler.policy.maximum)
        submitted = list(scaler.jobs)
        names = [name for name in submitted if name not in self._unwanted_jobs][:count]
        first = max((int(name.rpartition("-")[2]) + 1 for name in submitted), default=0)
        names += [f"{prefix}-{number}" for number in range(first, first + count - len(names))]
        return dict.fromkeys(names, self.new_spec)

    @property
    def plan(self) -> set[str]:
        """The names of the workers in :attr:`worker_spec`."""
        return self._worker_names(self.worker_spec)

    def scale_down(self, workers: Iterable[str]) -> _ScaleResult:
        """Retires the jobs of some workers, and lowers a fixed size accordingly. Does not wait.

        Parameters
        ----------
        workers
            The names of jobs, or of any of their workers.

        Examples
        --------
        >>> with SLURMCluster(cores=8, memory="32 GB") as batch:
        ...     _ = batch.scale_down(batch.requested - batch.observed)  # the pending jobs
        """
        names, policy = set(workers), self._scaler.policy
        jobs = {job for job in list(self._scaler.jobs) if job in names or names & self._worker_names([job])}
        count = max(0, policy.minimum - len(jobs - self._unwanted_jobs))
        self._unwanted_jobs = jobs | self._unwanted_jobs.intersection(self._scaler.jobs)
        self._scaler.set_policy(Policy(count, count) if policy.minimum == policy.maximum else policy)
        return _ScaleResult()

    @awaitable
    def close(self, timeout: float | str | None = None) -> None:
        """Cancels all jobs, and shuts down the cluster.

        Parameters
        ----------
        timeout
            How long to wait for running calls, as in :meth:`starling.Cluster.close`.
        """
        try:
            super().close(timeout)
        finally:
            self._queue.close()
        if self._has_started:
            self._has_started = False
            self._run_hook("_close")

    # Sites' subclasses extend these two.

    async def _start(self) -> None:
        """Runs once the scheduler has started, and before the first job."""

    async def _close(self) -> None:
        """Runs once the cluster has shut down."""

    def _run_hook(self, name: str) -> None:
        if getattr(type(self), name) is not getattr(JobQueueCluster, name):
            event_loop.run_on(self.loop, lambda: event_loop.settle(getattr(self, name)()))

    # Jobs.

    @property
    def _dummy_job(self) -> Job:
        return self._create_job(_EXAMPLE_JOB)[0]

    def _create_job(self, name: str) -> tuple[Job, float]:
        """A job that is not yet submitted, and the age at which it needs a successor."""
        job = self.job_cls._create_in(self._job_context, self._scheduler_contact, name, self._job_kwargs)
        # The wall time is known only from the finished script, whose command needs the lifetime that follows from it.
        if walltime := job._system.walltime(job.job_script()):
            context = self._job_context._replace(lifetime=_lifetime.worker_lifetime(walltime))
            job = self.job_cls._create_in(context, self._scheduler_contact, name, self._job_kwargs)
        job._cluster = weakref.ref(self)
        return job, _lifetime.renewal_age(walltime, job._command_template)

    def _declares_devices(self) -> bool:
        return "--devices" in self.job_script()

    def _start_job(self, name: str) -> None:
        job, renewal_age = self._create_job(name)
        self._queue.submit(name, job)
        self._renewal_ages[name] = renewal_age

    def _stop_job(self, name: str) -> None:
        self._joined_at.pop(name, None)
        self._renewal_ages.pop(name, None)
        self._queue.cancel(name)

    def _ended_jobs(self, names: Sequence[str]) -> Iterable[str]:
        now = time.monotonic()
        ended: dict[str, str] = {}
        # The scheduler notices when a job with workers ends. Poll the batch system only while some jobs have not
        # joined.
        if len(self._joined_at) < len(names):
            self._joined_at = {name: now for name, job in self.workers.items() if job.addresses} | self._joined_at
            ended = {name: reason for name, reason in self._queue.poll_ended().items() if name not in self._joined_at}
        for name, reason in ended.items():
            job_id = self._queue.jobs[name].job_id
            logger.warning("job %s has ended before a worker joined: %s", job_id, reason or "its log has the reason")
        # The autoscaler replaces an ended job at once, and retires its workers when others can take over.
        expiring = {name for name, at in self._joined_at.items() if now - at >= self._renewal_ages[name]}
        return ended.keys() | expiring | self._unwanted_jobs.intersection(names)


class _SubmittedJob(JobState):
    """A job's workers, with the attributes of its `Job`, such as `job_id`."""

    _job: Job

    @classmethod
    def of(cls, state: JobState, job: Job) -> _SubmittedJob:
        entry = cls(*state)
        entry._job = job
        return entry

    def __getattr__(self, name: str) -> Any:
        return getattr(object.__getattribute__(self, "_job"), name)


def _refuse_missing_job_class(cluster_class: type) -> type[Job]:
    raise UsageError(
        f"{cluster_class.__name__} has no batch system: pass 'job_cls', or use a subclass like SLURMCluster"
    )
