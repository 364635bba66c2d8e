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
_LOOP: Final = no_effect("Connections need no event loop. Coroutines run on the caller's loop or on Starling's.")
_TRANSFERS: Final = no_effect("A client connects to workers directly if it can, and otherwise uses a relay.")
_REASON: Final = no_effect("The reason only labels a line in Dask's log.")
_CLOSING: Final = no_effect("Closing does not wait for tasks, and uses its own timeout.")
_PLUMBING: Final = no_effect("It is undocumented, and serves Dask's own implementation.")
_LEAK_CHECKS: Final = no_effect("It selects Dask's checks for leaks in its own servers.")
_CONSTRUCTOR: Final = no_effect("Programs get these objects from the client, and do not construct them so.")
_INHERITED_HOOK: Final = no_effect("These plugins run on the workers, and need no hooks in the scheduler.")
_NEVER_CALLED: Final = warns("The hook is never called: plugins observe only workers, finished tasks and events.")
_PICKLES: Final = warns("All values are pickled. A list of Dask's own serializers is accepted if it includes `pickle`.")
_NO_NANNIES: Final = warns("There is no nanny, so the call goes to the workers.")

ROWS: Final[dict[str, Support]] = {
    # These work, but differ.
    "Client.{who_has,has_what,nbytes}": works("The result covers only the keys of this client's futures."),
    "Client.dump_cluster_state": works("The dump contains only this client's tasks, and no internal state of Dask."),
    "Client.benchmark_hardware": works("`network` is the transfer rate between up to 4 pairs of workers."),
    "Worker.stop": works("The worker leaves the cluster."),
    "Client.get_versions": works("The scheduler runs no Python, so its versions are `None`."),
    "Client.retry": works("Failed dependencies run again too, but only the given futures change their status."),
    "Client.{replicate,rebalance}(workers=)": warns("The scheduler chooses the workers: omit the argument."),
    "Client.shutdown": works(
        "A cluster started with `--role scheduler` keeps running, as does a `LocalCluster` that you passed in, except "
        "after `as_distributed()`. A client with a ticket instead of the secret only gets a warning."
    ),
    "Client.scheduler_info": works("Worker names are strings. `metrics` holds only CPU time, memory and task counts."),
    "Client.restart_workers": works("Only the Python processes restart. The worker keeps its address and results."),
    "Client.profile": works("`plot` gives a flame graph in HTML. A process's samples are lost when it exits."),
    "Client.profile({server,scheduler}=)": warns("Nodes run no Python: use `starling profile`."),
    "Client.call_stack": works("Stacks show only the task's frames. A process that holds the GIL for 3 s is omitted."),
    "distributed.Reschedule": works(
        "Other workers try the task in turn. A task with `resources` or `cores` stays on its first worker."
    ),
    "distributed.Scheduler": works("`run_on_scheduler` gets a separate object, and not the instance that you started."),
    "distributed.Nanny": works("A nanny shares its worker's address, and `kill` closes the nanny too."),
    "distributed.LocalCluster": works("`workers` holds descriptions, and not `Nanny` objects."),
    "dask_jobqueue.JobQueueCluster.scale": works("The second positional argument is `memory`: write `jobs=`."),
    "Future.type": works("Reading the attribute runs a task if the result exceeds 16 KiB."),
    "Lock.locked": works("The result is true only if this object holds the lock. `get_value` asks the cluster."),
    "progress({multi,complete,group_by}=)": works("There is one bar, for the given futures."),
    "distributed.span": works("A span yields an id, but the dashboard groups tasks by function."),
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
    # These are safe to ignore.
    "*({loop,io_loop}=)": _LOOP,
    "*.{close,close_gracefully,kill,restart,stop}(reason=)": _REASON,
    "{SpecCluster,Scheduler,Worker,Nanny}.close({timeout,executor_wait,nanny}=)": _CLOSING,
    "{Client,*Cluster}.close(timeout=)": _AS_IN_DASK,
    "Nanny.{kill,restart}(timeout=)": _CLOSING,
    "*Cluster({silence_logs,quiet}=)": no_effect("Nodes log only errors, unless `STARLING_LOG` is set."),
    "*Cluster(scheduler_sync_interval=)": no_effect("A cluster queries its scheduler on demand."),
    "{LocalCluster,dask_jobqueue.Job}(protocol=)": no_effect("Starling has one transport, encrypted TCP."),
    "LocalCluster(worker_dashboard_address=)": no_effect("The scheduler's dashboard shows all workers."),
    "dask_jobqueue.Job(nanny=)": no_effect("Tasks always run in subprocesses, which the worker replaces itself."),
    "dask_jobqueue.LocalJob({queue,project,resource_spec,walltime}=)": no_effect("dask-jobqueue ignores these too."),
    "{Client,Future}.cancel({reason,msg}=)": no_effect("These only change the error message."),
    "Client.cancel(force=)": no_effect("Clients do not share tasks."),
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
    "Client.unregister_worker_plugin(nanny=)": no_effect("Worker and nanny plugins share one namespace."),
    "{Client.get_task_stream,get_task_stream}({filename,bokeh_resources}=)": no_effect(
        "These apply only to `plot`, which raises an error: use `performance_report`."
    ),
    "Variable.set(timeout=)": no_effect("Setting a variable waits only for the cluster's reply."),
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
    "Client(extensions=)": warns("The client creates no extensions."),
    "{Client,*Cluster}(security=)": warns(
        "`True` and `Security.temporary()` are accepted. Use the cluster's secret instead of certificates."
    ),
    "Security.{tls_*,require_encryption,extra_conn_args}": warns("Using a certificate or key raises an error."),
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
