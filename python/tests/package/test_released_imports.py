"""The imports that worked with a released version of the package still work."""

from __future__ import annotations

import importlib

import pytest

import starling
from starling import errors

RELEASED = {
    "starling": """
        Actor ActorFuture ActorRestartedWarning Adaptive AsyncClient BaseActorFuture Client ClientExecutor Cluster
        ClusterLost Datasets DoneAndNotDoneFutures Environ Event Future FutureCancelledError InstallPlugin KilledWorker
        LocalCluster Lock MultiLock NannyPlugin NativeError PipInstall ProcessEnded Query Queue Scheduler
        SchedulerPlugin Semaphore StarlingError Table TaskError TaskTimeout UploadDirectory UploadFile Variable
        VersionMismatch VersionMismatchWarning Worker WorkerPlugin as_completed as_distributed default_client explain
        fire_and_forget futures_of get_client get_task_stream get_worker performance_report print progress rejoin secede
        wait warn worker_client
    """,
    "starling.actor": """
        Actor ActorFuture ActorInfo ActorRestartedWarning BaseActorFuture EagerActorFuture Future submit_actor
    """,
    "starling.asynchronous": "AsyncClient Client",
    "starling.batch": "JobQueueCluster LSFCluster PBSCluster SGECluster SLURMCluster",
    "starling.client": """
        Client Cluster Datasets Future KilledWorker LocalCluster Query Table VersionMismatch default_client futures_of
        get_client
    """,
    "starling.cluster": "Adaptive Cluster Job parse_bytes",
    "starling.dask": "Client Future LocalCluster VersionMismatch compute follow_futures get persist",
    "starling.datasets": "Datasets Future dump_with_futures load_with_futures",
    "starling.errors": """
        ClusterLost FutureCancelledError KilledWorker NativeError ProcessEnded StarlingError TaskError TaskTimeout
        VersionMismatch VersionMismatchWarning pack unpack
    """,
    "starling.executor": "Client ClientExecutor Future",
    "starling.future": """
        DoneAndNotDoneFutures Future as_completed call_when_done called_back collect deadline futures_of seconds wait
        wait_for
    """,
    "starling.joblib": "Client Future StarlingBackend get_client",
    "starling.launch": "main",
    "starling.local_cluster": "Cluster LocalCluster",
    "starling.lock": "Client Lock Semaphore get_client",
    "starling.multi_lock": "Client Lock MultiLock get_client",
    "starling.native": "explain",
    "starling.plugins": "Environ InstallPlugin Nanny NannyPlugin PipInstall UploadDirectory UploadFile WorkerPlugin",
    "starling.plugins.base": "Callback Environ Nanny NannyPlugin WorkerPlugin is_kind observes_tasks",
    "starling.plugins.installers": "InstallPlugin PipInstall WorkerPlugin",
    "starling.plugins.uploads": "UploadDirectory UploadFile WorkerPlugin",
    "starling.query": "Query Table",
    "starling.scheduler": "Scheduler no_handler no_plugin",
    "starling.scheduler_plugin": "SchedulerPlugin hooks_of name_of",
    "starling.shared": "Client Event Queue Variable get_client",
    "starling.ssh_cluster": "Cluster SSHCluster",
    "starling.worker": "Worker as_distributed get_worker main",
}
"""For each public module of 1affdf4 and c9d0f61: the classes and functions that it defined, and the members of the
public API that it imported."""


@pytest.mark.parametrize("name", RELEASED)
def test_a_public_module_has_its_released_names(name: str) -> None:
    module = importlib.import_module(name)
    members = RELEASED[name].split()
    assert [member for member in members if not callable(getattr(module, member, None))] == []
    # The `Nanny` of the plugins is the argument of `NannyPlugin.setup`.
    for member in set(members) & set(starling.__all__) - {"Nanny"}:
        assert getattr(module, member) is getattr(starling, member)
    assert not hasattr(module, "no_such_name")


def test_errors_packs_and_unpacks_an_exception() -> None:
    error = errors.unpack(errors.RAISED, *errors.pack(KeyError("missing")))
    assert (type(error), error.args) == (KeyError, ("missing",))
