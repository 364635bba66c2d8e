"""The cluster manager of each batch system."""

from __future__ import annotations

from starling.batch._cluster import JobQueueCluster
from starling.batch._htcondor_job import HTCondorJob
from starling.batch._job import Job
from starling.batch._local_job import LocalJob
from starling.batch._script_jobs import LSFJob, MoabJob, OARJob, PBSJob, SGEJob, SLURMJob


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

    job_cls = SLURMJob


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

    job_cls: type[Job] = PBSJob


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

    job_cls = SGEJob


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

    job_cls = LSFJob


class MoabCluster(PBSCluster):
    """A cluster of Moab jobs. It accepts the parameters of :class:`PBSCluster`.

    Examples
    --------
    >>> with MoabCluster(cores=8, memory="32 GB", queue="batch") as cluster:
    ...     "#PBS -q batch" in cluster.job_header
    True
    """

    job_cls = MoabJob


class OARCluster(JobQueueCluster):
    """A cluster of OAR jobs. It accepts the parameters of :class:`JobQueueCluster`, and the following.

    Parameters
    ----------
    project
        The project to charge.
    resource_spec
        The value of `-l`, without the wall time; by default one node with `cores`.
    memory_per_core_property_name
        The site's property for the memory of a core, such as `"memcore"`. Without one, `memory` reserves nothing, and
        the cluster warns unless this is `"not_applicable"`.

    Examples
    --------
    >>> with OARCluster(cores=8, memory="32 GiB", memory_per_core_property_name="memcore") as cluster:
    ...     "#OAR -p memcore>=4096" in cluster.job_header
    True
    """

    job_cls = OARJob


class HTCondorCluster(JobQueueCluster):
    """A cluster of HTCondor jobs, which need no shared file system. It accepts the parameters of
    :class:`JobQueueCluster`, except for `queue` and `walltime`, and the following.

    Parameters
    ----------
    disk
        The disk space of a job, such as `"10 GB"`. It is required.
    job_extra_directives, job_directives_skip
        Additional submit commands, as a dict; and the names of generated ones to omit.
    submit_command_extra, cancel_command_extra
        Additional arguments of `condor_submit` and `condor_rm`, as lists.

    Examples
    --------
    >>> with HTCondorCluster(cores=8, memory="32 GB", disk="1 GB", job_extra_directives={"request_gpus": 1}) as cluster:
    ...     "request_gpus = 1" in cluster.job_script()
    True
    """

    job_cls = HTCondorJob


class LocalCluster(JobQueueCluster):
    """A cluster whose jobs are processes of this machine, to try a program without a batch system. It accepts the
    parameters of :class:`JobQueueCluster`. For other local work, use :class:`starling.LocalCluster`."""

    job_cls = LocalJob
