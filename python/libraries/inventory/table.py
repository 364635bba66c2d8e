"""The support of the entries for which the package's code does not show it, and notes on those that differ from Dask's.

A pattern may have `*`, and alternatives in braces. The first row that matches applies. The advice for what is refused
stands in `starling/_distributed/refused.py`, and the tables of settings and options in `starling/_settings`.
"""

from __future__ import annotations

import functools
import re
from typing import Final

from starling._settings.support import Support, no_effect, warns, works

_AS_IN_DASK: Final = works("")
_LOOP: Final = no_effect("Connections need no event loop, and coroutines run on the caller's or on Starling's own.")
_TRANSFERS: Final = no_effect("A client connects to workers where it can, and else uses a relay.")
_REASON: Final = no_effect("It only labels a line in Dask's log.")
_CLOSING: Final = no_effect("Closing does not wait for tasks, and has a deadline of its own.")
_PLUMBING: Final = no_effect("It is undocumented, and serves Dask's own implementation.")
_LEAK_CHECKS: Final = no_effect("It selects Dask's checks for leaks in its own servers.")
_CONSTRUCTOR: Final = no_effect("Programs get these objects from the client, and do not construct them so.")
_INHERITED_HOOK: Final = no_effect("These plugins run on the workers, and need no hooks in the scheduler.")
_NEVER_CALLED: Final = warns("It is not called: plugins observe only workers, task completions and events.")
_PICKLES: Final = warns("All values are sent as pickles. Dask's own names are accepted if they include `pickle`.")
_NO_NANNIES: Final = warns("Nodes watch their own processes, so `nanny=True` reaches the workers.")

ROWS: Final[dict[str, Support]] = {
    # These work, but differ.
    "Client.{who_has,has_what,nbytes}": works("They know only the keys of this client's futures."),
    "Client.dump_cluster_state": works("It has the tasks of this client's futures, and none of Dask's internal state."),
    "Client.benchmark_hardware": works("`network` is the rate of a task's inputs, for up to 4 pairs of workers."),
    "Worker.stop": works("The worker leaves the cluster."),
    "Client.get_versions": works("The scheduler's versions are `None`, since it runs no Python."),
    "Client.retry": works("It resets only the given futures, and not their failed dependencies or dependents."),
    "Client.{replicate,rebalance}(workers=)": warns("The scheduler chooses the workers: leave it out."),
    "Client.shutdown": works(
        "It leaves a cluster of `--role scheduler` running, and so a `LocalCluster` that was passed in. It needs the "
        "secret, and warns with a ticket."
    ),
    "Client.scheduler_info": works("Names are strings, and `metrics` has only CPU time, memory and counts of tasks."),
    "Client.restart_workers": works("It replaces the Python processes. The worker keeps its address and results."),
    "Client.profile": works("`plot` gives a flame graph in HTML. The samples of a process end with it."),
    "Client.profile({server,scheduler}=)": warns("Nodes run no Python: use `starling profile`."),
    "Client.call_stack": works("It has only the task's own frames, and omits a process that holds the GIL for 3 s."),
    "distributed.Reschedule": works(
        "The task waits on its first worker while others try it. With `resources` or `cores` it runs again there."
    ),
    "distributed.Scheduler": works("`run_on_scheduler` reaches another instance than the one that you have started."),
    "distributed.Nanny": works("It has its worker's address, and `kill` closes it."),
    "distributed.LocalCluster": works("Its `workers` are descriptions, and not `Nanny` objects."),
    "dask_jobqueue.JobQueueCluster.scale": works("Its second positional argument is `memory`: write `jobs=`."),
    "Future.type": works("It runs a task if the result exceeds 16 KiB."),
    "Lock.locked": works("It tells whether this object holds the lock. `get_value` asks the cluster."),
    "progress({multi,complete,group_by}=)": works("There is one bar, for the given futures."),
    "distributed.span": works("It yields an id, but the dashboard groups tasks by function."),
    # Hooks, and parameters that a decorator or `**options` receives.
    "SchedulerPlugin.{add_client,remove_client,restart,update_graph,valid_workers_downscaling}": _NEVER_CALLED,
    "{*Install,InstallPlugin,UploadDirectory}.{add_*,remove_*,before_close,close,log_event,restart,start,update_graph,"
    "valid_workers_downscaling}": _INHERITED_HOOK,
    "{*Plugin,*Install,Environ,Upload*}.*(*=)": _AS_IN_DASK,
    "dask_jobqueue.*Runner.{on_*_start,set_scheduler_address,sync}(*=)": _AS_IN_DASK,
    "{Client,Client.*}(asynchronous=)": _AS_IN_DASK,
    "Client.compute(traverse=)": _AS_IN_DASK,
    "Client.{compute,persist,get}(actors=)": _AS_IN_DASK,
    "Scheduler.retire_workers(names=)": _AS_IN_DASK,
    "*Cluster.adapt(Adaptive=)": _AS_IN_DASK,
    "{Base,Eager}ActorFuture.result(timeout=)": _AS_IN_DASK,
    "{loop,loop_in_thread,cluster_fixture,client,client_no_amm,client_secondary,throws}(*=)": _AS_IN_DASK,
    "{dumps,loads,iscoroutinefunction,raises_with_cause}(*=)": _AS_IN_DASK,
    # These cannot matter.
    "*({loop,io_loop}=)": _LOOP,
    "*.{close,close_gracefully,kill,restart,stop}(reason=)": _REASON,
    "{SpecCluster,Scheduler,Worker,Nanny}.close({timeout,executor_wait,nanny}=)": _CLOSING,
    "{Client,*Cluster}.close(timeout=)": _AS_IN_DASK,
    "Nanny.{kill,restart}(timeout=)": _CLOSING,
    "*Cluster({silence_logs,quiet}=)": no_effect("Nodes log only errors, unless `STARLING_LOG` is set."),
    "*Cluster(scheduler_sync_interval=)": no_effect("A cluster asks its scheduler when it needs an answer."),
    "{LocalCluster,dask_jobqueue.Job}(protocol=)": no_effect("Starling has one transport, encrypted TCP."),
    "LocalCluster(worker_dashboard_address=)": no_effect("The scheduler's dashboard shows all workers."),
    "dask_jobqueue.Job(nanny=)": no_effect("Tasks always run in subprocesses, which the worker replaces itself."),
    "dask_jobqueue.LocalJob({queue,project,resource_spec,walltime}=)": no_effect("dask-jobqueue ignores it too."),
    "{Client,Future}.cancel({reason,msg}=)": no_effect("It only words the message of the cancellation."),
    "Client.cancel(force=)": no_effect("A task belongs to the client that has submitted it."),
    "Scheduler.retire_workers({close_workers,remove,stimulus_id}=)": no_effect("Retired workers always exit."),
    "{serialize,register_generic}({iterate_collection,serializer_name}=)": no_effect(
        "Registered serializers apply at any depth of a value."
    ),
    "{cluster,gen_test,gen_cluster}({active_rpc_timeout,clean_kwargs,allow_unclosed}=)": _LEAK_CHECKS,
    "clean(*=)": _LEAK_CHECKS,
    "cluster(nanny=)": no_effect("The workers of this fixture always run their tasks in processes."),
    "{ProcessInterface(*=),MultiProgressWidget(minimum=),MultiProgressWidget.make_widget}": _PLUMBING,
    "{secede(adjust=),log_errors({pdb,unroll_stack}=)}": _PLUMBING,
    "Client.{submit,map,compute,persist,get}(fifo_timeout=)": no_effect("Earlier calls always come first."),
    "LoopRunner.stop(timeout=)": no_effect("The loop is shared, and keeps running."),
    "All(quiet_exceptions=)": no_effect("No exception after the first is logged."),
    "Client.map(batch_size=)": no_effect("Tasks are always sent in batches."),
    "Client.{scatter,gather,get}(direct=)": _TRANSFERS,
    "Client(direct_to_workers=)": _TRANSFERS,
    "Client(connection_limit=)": no_effect("A client has one connection to each node."),
    "Client(heartbeat_interval=)": no_effect("Heartbeats are sent outside Python, at a fixed interval."),
    "Client.replicate(branching_factor=)": no_effect("Workers fetch their copies from any holder."),
    "Client.restart(wait_for_workers=)": no_effect("Workers stay connected, and only their processes are replaced."),
    "Client.unregister_worker_plugin(nanny=)": no_effect("Both kinds of plugins share one set of names."),
    "{Client.get_task_stream,get_task_stream}({filename,bokeh_resources}=)": no_effect(
        "It belongs to `plot`, which raises an error: `performance_report` draws the tasks."
    ),
    "Variable.set(timeout=)": no_effect("Setting a variable does not wait for anything but the cluster."),
    "worker_client(timeout=)": no_effect("A task uses its worker's connection."),
    "get_client(resolve_address=)": no_effect("Addresses are always compared after resolving them."),
    "futures_of(client=)": no_effect("Each future knows its client."),
    "performance_report({stacklevel,mode}=)": no_effect("The report is one self-contained file without source code."),
    "Adaptive(worker_key=)": no_effect("The workers of a job always leave together."),
    "UploadDirectory(mode=)": no_effect("The scheduler runs no Python, so the files go to the workers."),
    "{Lock,Semaphore}(scheduler_rpc=)": _PLUMBING,
    "{Lock,Semaphore}.{asynchronous,loop,register,scheduler,sync}": _PLUMBING,
    "{Future.bind_client,Future.executor,as_completed.condition,Status.lookup,Adaptive.scheduler}": _PLUMBING,
    "*Cluster.called_from_running_loop": _PLUMBING,
    "{Actor,ActorFuture,Future,KilledWorker,FutureCancelledError,FuturesCancelledError}(*=)": _CONSTRUCTOR,
    # These warn, or raise an error with advice.
    "Client({serializers,deserializers}=)": _PICKLES,
    "Client(extensions=)": warns("The client does not create them."),
    "{Client,*Cluster}(security=)": warns(
        "`True` and `Security.temporary()` are accepted. Give the cluster's secret in place of certificates."
    ),
    "Security.{tls_*,require_encryption,extra_conn_args}": warns("A certificate or key is refused when it is used."),
    "Worker.close_gracefully(restart=)": warns("Start a new worker, or use a `Nanny`."),
    "Client.current(allow_global=)": warns("Outside `as_current`, the default client is returned."),
    "Client.{run,get_worker_logs}(nanny=)": _NO_NANNIES,
}

NOT_IN_MANUAL: Final = (_AS_IN_DASK, _CONSTRUCTOR, _INHERITED_HOOK, _LEAK_CHECKS, _PLUMBING)

RECEIVERS: Final[dict[str, tuple[str, ...]]] = {
    "Client.{compute,persist,get}": ("starling._graph.graph:TASK_OPTIONS",),
    "*Cluster.adapt": ("starling:Adaptive",),
    "LocalCluster": ("starling._settings.keywords:WORKER_KEYWORDS",),
    "Scheduler": (
        "starling._clusters.servers.scheduler:SchedulerNode",
        "starling._clusters.servers.options:SCHEDULER_KEYWORDS",
        "starling._settings.keywords:SCHEDULER_KEYWORDS",
    ),
    "{Worker,Nanny}": (
        "starling._clusters.servers.worker:WorkerNode",
        "starling._clusters.servers.options:WORKER_KEYWORDS",
        "starling._settings.keywords:WORKER_KEYWORDS",
    ),
}
"""Where the `**options` of our callables go: to a function, or to a table of the package."""

NEVER_PASSED: Final = (
    "{Actor,ActorFuture,Future,KilledWorker,FutureCancelledError,FuturesCancelledError}(*=)",
    "{dumps,loads,iscoroutinefunction,raises_with_cause}(*=)",
    "secede(adjust=)",
    # These are fixtures, whose parameters pytest fills.
    "{loop,loop_in_thread,cluster_fixture,client,client_no_amm,client_secondary}(*=)",
)
"""The parameters that we do not accept as keywords, since programs do not pass them so."""


def title_of(path: str) -> str:
    """The name of a class or function in the rows."""
    package, name = path.partition(".")[0], path.rpartition(".")[2]
    return name if package == "distributed" else f"{package}.{name}"


@functools.cache
def expand(pattern: str) -> list[str]:
    """The patterns without braces for which this one stands."""
    if (group := re.search(r"\{([^{}]*)\}", pattern)) is None:
        return [pattern]
    head, tail = pattern[: group.start()], pattern[group.end() :]
    return [each for choice in group[1].split(",") for each in expand(head + choice + tail)]
