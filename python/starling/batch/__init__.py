"""Clusters whose workers are jobs of a batch system, with the arguments and the configuration of dask-jobqueue."""

from starling.batch._clusters import JobQueueCluster, LSFCluster, PBSCluster, SGECluster, SLURMCluster

__all__ = ["JobQueueCluster", "LSFCluster", "PBSCluster", "SGECluster", "SLURMCluster"]
