"""Clusters whose workers are jobs of a batch system, with the arguments and the configuration of dask-jobqueue."""

from starling.batch._cluster import JobQueueCluster
from starling.batch._clusters import (
    HTCondorCluster,
    LocalCluster,
    LSFCluster,
    MoabCluster,
    OARCluster,
    PBSCluster,
    SGECluster,
    SLURMCluster,
)
from starling.batch._htcondor_job import HTCondorJob
from starling.batch._job import Job
from starling.batch._local_job import LocalJob
from starling.batch._script_jobs import LSFJob, MoabJob, OARJob, PBSJob, SGEJob, SLURMJob

__all__ = [
    "HTCondorCluster",
    "HTCondorJob",
    "Job",
    "JobQueueCluster",
    "LSFCluster",
    "LSFJob",
    "LocalCluster",
    "LocalJob",
    "MoabCluster",
    "MoabJob",
    "OARCluster",
    "OARJob",
    "PBSCluster",
    "PBSJob",
    "SGECluster",
    "SGEJob",
    "SLURMCluster",
    "SLURMJob",
]
