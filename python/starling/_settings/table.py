"""Every setting of Dask's `distributed`, with its default and its effect in Starling. This is plain data."""

from __future__ import annotations

import math
from typing import Any, Final, NamedTuple

from starling._settings.support import Support, no_effect, warns, works


class Setting(NamedTuple):
    """A key of Dask's configuration."""

    default: Any
    support: Support


# Options and keyword arguments share these.
CERTIFICATES: Final = warns("Starling uses no certificates: the cluster's secret authenticates all connections.")
HANDLERS: Final = warns("There are no handlers to block: use a ticket to limit what a client may do.")
NANNY_PRELOAD: Final = warns("There is no nanny: use a worker preload, or `distributed.nanny.environ`.")
SCHEDULER_PRELOAD: Final = warns(
    "The scheduler runs no Python: pass the `dask_setup` function to `Client.run_on_scheduler`."
)
HEARTBEATS: Final = no_effect(
    "Heartbeats are sent outside Python, so the GIL cannot delay them. A node that timed out may rejoin."
)
PROTOCOL: Final = warns("Starling has one transport, encrypted TCP: select a fast network with `interface`.")
VALIDATION: Final = no_effect("Only Dask's own state machines have these assertions.")
ALLOWED_FAILURES: Final = works("The number of workers or processes that may die while running a task before it fails.")
IDLE_TIMEOUT: Final = works("The cluster shuts down after this time without tasks.")
LIFETIME: Final = works("The worker finishes its tasks, hands over its results and leaves after this time.")
LIFETIME_STAGGER: Final = works("Each worker's lifetime varies at random, by up to this time.")
LIFETIME_RESTART: Final = works("A new worker replaces the one whose lifetime is over.")
PRELOAD: Final = works("Each process of a worker runs these scripts, with these arguments, before its first task.")
PROFILER: Final = no_effect("The profiler chooses its own interval, and counts in units of 10 ms.")

_ADAPTIVE: Final = works("Each key is the default for the same argument of `adapt`.")
_BOKEH: Final = no_effect("Starling's dashboard does not use Bokeh.")
_CLIENT_PRELOAD: Final = works("Each new client runs these scripts, with these arguments.")
_COMPRESSION: Final = warns("Transfers and spill files are not compressed: compress large results in the task.")
_COMPUTATIONS: Final = no_effect("Starling's scheduler stores no source code of computations.")
_DASHBOARD_TLS: Final = warns("The dashboard has a token but no TLS: reach it through an SSH tunnel or a proxy.")
_DURATIONS: Final = warns(
    "The scheduler measures the run time of each function: pass `minimum` to `adapt` to start workers earlier."
)
_ENVIRON: Final = works(
    "Each process of a worker starts with these variables, unless the worker's environment sets them. `null` removes a "
    "default."
)
_ESTIMATES: Final = no_effect("Starling's scheduler does not use these heuristics.")
_EVENT_LOOP: Final = no_effect("Nodes run no Python event loop.")
_FRAMES: Final = no_effect("Nodes stream data outside Python, without Dask's transport.")
_GPU_METRICS: Final = no_effect("Starling collects no GPU metrics.")
_HISTORY: Final = no_effect("Starling's buffers have fixed bounds.")
_LOGGING: Final = works("Python's `logging` is configured in the client and in the worker processes.")
_MONITOR: Final = no_effect("Starling measures its workers on demand.")
_P2P: Final = no_effect("Shuffles and rechunks use Starling's own algorithm, under the worker's memory limit.")
_REBALANCE: Final = warns(
    "`rebalance` evens out the bytes of results, without thresholds: use `replicate` for more copies."
)
_REPLICAS: Final = no_effect("The scheduler manages replicas without an active memory manager.")
_RETRIES: Final = no_effect("A failed transfer is always retried, and a lost result is recomputed.")
_ROUTES: Final = warns("The HTTP routes are fixed: serve your own from a plugin, or turn the dashboard off.")
_TRANSFERS: Final = no_effect("Workers limit their own transfers.")

_IGNORED_MODULES: Final = [
    *("asyncio", "functools", "threading", "datashader", "dask", "debugpy", "distributed", "ipykernel", "coiled"),
    *("cudf", "cuml", "matplotlib", "pluggy", "prefect", "rechunker", "xarray", "xgboost", "xdist", "__channelexec__"),
    "execnet",
]
_IGNORED_FILES: Final = ["runpy", r".*py\.?test.*", "pycharm", "get_output_via_markers"]
_SCHEDULER_ROUTES: Final = ["scheduler.prometheus", "scheduler.info", "scheduler.json", "health", "proxy", "statics"]
_WORKER_ROUTES: Final = ["worker.prometheus", "health", "statics"]

_SCHEDULER: Final[dict[str, tuple[Any, Support]]] = {
    "allowed-failures": (3, ALLOWED_FAILURES),
    "bandwidth": (100_000_000, _ESTIMATES),
    "blocked-handlers": ([], HANDLERS),
    "contact-address": (None, works("The workers of batch and SSH clusters join the scheduler at this address.")),
    "default-data-size": (
        "1kiB",
        no_effect("Results are stored serialized, so their sizes are known."),
    ),
    "reuse-broadcast-comm": (True, _FRAMES),
    "events-cleanup-delay": ("1h", _HISTORY),
    "idle-timeout": (None, IDLE_TIMEOUT),
    "no-workers-timeout": (
        None,
        warns("A task that no worker can run waits, and the client warns: pass `timeout` to `result` or `wait`."),
    ),
    "work-stealing": (True, works("`false` keeps each task on the worker to which it was first assigned.")),
    "work-stealing-interval": ("1s", _ESTIMATES),
    "worker-saturation": (
        1.1,
        works("Each thread gets work in advance: 1 ms of tasks at 1.0, 10 ms at 1.1, and 60 s at `inf`."),
    ),
    "rootish-taskgroup": (5, _ESTIMATES),
    "rootish-taskgroup-dependencies": (5, _ESTIMATES),
    "worker-ttl": ("5 minutes", HEARTBEATS),
    "preload": ([], SCHEDULER_PRELOAD),
    "preload-argv": ([], SCHEDULER_PRELOAD),
    "unknown-task-duration": ("500ms", _DURATIONS),
    "default-task-durations.rechunk-split": ("1us", _DURATIONS),
    "default-task-durations.split-shuffle": ("1us", _DURATIONS),
    "default-task-durations.split-taskshuffle": ("1us", _DURATIONS),
    "default-task-durations.split-stage": ("1us", _DURATIONS),
    "validate": (False, VALIDATION),
    "dashboard.status.task-stream-length": (1000, _BOKEH),
    "dashboard.tasks.task-stream-length": (100_000, _BOKEH),
    "dashboard.tls.ca-file": (None, _DASHBOARD_TLS),
    "dashboard.tls.key": (None, _DASHBOARD_TLS),
    "dashboard.tls.cert": (None, _DASHBOARD_TLS),
    "dashboard.bokeh-application.allow_websocket_origin": (["*"], _BOKEH),
    "dashboard.bokeh-application.keep_alive_milliseconds": (500, _BOKEH),
    "dashboard.bokeh-application.check_unused_sessions_milliseconds": (500, _BOKEH),
    "locks.lease-validation-interval": ("10s", no_effect("A lease expires by its own timer.")),
    "locks.lease-timeout": (
        "30s",
        works("A crashed holder's lock or semaphore is released after this time, from 1 s to 10 minutes."),
    ),
    "http.routes": ([f"distributed.http.{name}" for name in _SCHEDULER_ROUTES], _ROUTES),
    "allowed-imports": (["dask", "distributed"], no_effect("The scheduler imports no modules, and loads no pickles.")),
    "active-memory-manager.start": (True, _REPLICAS),
    "active-memory-manager.interval": ("2s", _REPLICAS),
    "active-memory-manager.measure": ("optimistic", _REPLICAS),
    "active-memory-manager.policies": (
        [{"class": "distributed.active_memory_manager.ReduceReplicas"}],
        warns("The scheduler runs no policies: use `replicate` and `rebalance`."),
    ),
}

_WORKER: Final[dict[str, tuple[Any, Support]]] = {
    "blocked-handlers": ([], HANDLERS),
    "multiprocessing-method": (
        "spawn",
        warns("Processes are never forked from your program: set them up with a preload, or use `processes=False`."),
    ),
    "use-file-locking": (True, no_effect("Only Dask's own work directories use these locks.")),
    "transfer.message-bytes-limit": ("50MB", _TRANSFERS),
    "connections.outgoing": (50, _TRANSFERS),
    "connections.incoming": (10, _TRANSFERS),
    "preload": ([], PRELOAD),
    "preload-argv": ([], PRELOAD),
    "daemon": (True, no_effect("Tasks may always start subprocesses.")),
    "validate": (False, VALIDATION),
    "resources": ({}, works("Each worker offers these resources, unless it is given others.")),
    "lifetime.duration": (None, LIFETIME),
    "lifetime.stagger": ("0 seconds", LIFETIME_STAGGER),
    "lifetime.restart": (False, LIFETIME_RESTART),
    "profile.enabled": (True, works("`false` stops sampling for `Client.profile`, in processes that import Dask.")),
    "profile.interval": ("10ms", PROFILER),
    "profile.cycle": ("1000ms", PROFILER),
    "profile.low-level": (False, warns("Profiles of Python tasks have only Python frames: use `py-spy --native`.")),
    "memory.recent-to-old-time": ("30s", _REPLICAS),
    "memory.rebalance.measure": ("optimistic", _REBALANCE),
    "memory.rebalance.sender-min": (0.3, _REBALANCE),
    "memory.rebalance.recipient-max": (0.6, _REBALANCE),
    "memory.rebalance.sender-recipient-gap": (0.1, _REBALANCE),
    "memory.transfer": (0.1, _TRANSFERS),
    "memory.target": (0.6, works("Results spill once they take this fraction of the memory limit.")),
    "memory.spill": (
        0.7,
        works("Results spill once the worker uses this fraction. If `target` is `false` too, nothing spills."),
    ),
    "memory.pause": (0.8, works("Above this fraction, the worker starts no tasks as long as waiting frees memory.")),
    "memory.terminate": (
        0.95,
        works("Above this fraction, the largest process is killed, but not its worker. `false` turns that off."),
    ),
    "memory.max-spill": (False, works("A worker spills at most this many bytes.")),
    "memory.spill-compression": ("auto", _COMPRESSION),
    "memory.monitor-interval": ("100ms", no_effect("Memory is sampled more often as a worker nears its limit.")),
    "http.routes": ([f"distributed.http.{name}" for name in _WORKER_ROUTES], _ROUTES),
}

_COMM: Final[dict[str, tuple[Any, Support]]] = {
    "retry.count": (0, _RETRIES),
    "retry.delay.min": ("1s", _RETRIES),
    "retry.delay.max": ("20s", _RETRIES),
    "compression": (False, _COMPRESSION),
    "shard": ("64MiB", _FRAMES),
    "offload": ("10MiB", _FRAMES),
    "default-scheme": ("tcp", PROTOCOL),
    "socket-backlog": (2048, _FRAMES),
    "zstd.level": (3, _COMPRESSION),
    "zstd.threads": (0, _COMPRESSION),
    "timeouts.connect": ("30s", works("This is the default `timeout` of `Client`.")),
    "timeouts.tcp": ("30s", HEARTBEATS),
    "require-encryption": (None, no_effect("Connections between machines are always encrypted.")),
    "tls.ciphers": (None, CERTIFICATES),
    "tls.min-version": (1.2, CERTIFICATES),
    "tls.max-version": (None, CERTIFICATES),
    "tls.ca-file": (None, CERTIFICATES),
    "tls.scheduler.cert": (None, CERTIFICATES),
    "tls.scheduler.key": (None, CERTIFICATES),
    "tls.worker.key": (None, CERTIFICATES),
    "tls.worker.cert": (None, CERTIFICATES),
    "tls.client.key": (None, CERTIFICATES),
    "tls.client.cert": (None, CERTIFICATES),
    "websockets.shard": ("8MiB", _FRAMES),
}

_OTHERS: Final[dict[str, tuple[Any, Support]]] = {
    "version": (2, no_effect("The key only identifies the format of Dask's file.")),
    "nanny.preload": ([], NANNY_PRELOAD),
    "nanny.preload-argv": ([], NANNY_PRELOAD),
    "nanny.environ": ({}, _ENVIRON),
    "nanny.pre-spawn-environ.MALLOC_TRIM_THRESHOLD_": (
        65536,
        works("Dask's default is not applied, since it makes large arrays slow. Any other value is."),
    ),
    "nanny.pre-spawn-environ.OMP_NUM_THREADS": (1, _ENVIRON),
    "nanny.pre-spawn-environ.MKL_NUM_THREADS": (1, _ENVIRON),
    "nanny.pre-spawn-environ.OPENBLAS_NUM_THREADS": (1, _ENVIRON),
    "client.direct-to-workers": (
        None,
        no_effect("A client connects to workers directly if it can, and otherwise uses a relay."),
    ),
    "client.heartbeat": ("5s", HEARTBEATS),
    "client.scheduler-info-interval": ("2s", no_effect("`scheduler_info` asks the scheduler at each call.")),
    "client.security-loader": (None, CERTIFICATES),
    "client.preload": ([], _CLIENT_PRELOAD),
    "client.preload-argv": ([], _CLIENT_PRELOAD),
    "deploy.lost-worker-timeout": (
        "15s",
        no_effect("A cluster learns from the batch system or the process itself that a job has ended."),
    ),
    "deploy.cluster-repr-interval": ("500ms", no_effect("A cluster's display in a notebook does not poll.")),
    "adaptive.interval": ("1s", _ADAPTIVE),
    "adaptive.target-duration": ("5s", _ADAPTIVE),
    "adaptive.minimum": (0, _ADAPTIVE),
    "adaptive.maximum": (math.inf, _ADAPTIVE),
    "adaptive.wait-count": (3, _ADAPTIVE),
    "diagnostics.nvml": (True, _GPU_METRICS),
    "diagnostics.cudf": (False, _GPU_METRICS),
    "diagnostics.computations.max-history": (100, _COMPUTATIONS),
    "diagnostics.computations.nframes": (0, _COMPUTATIONS),
    "diagnostics.computations.ignore-modules": (_IGNORED_MODULES, _COMPUTATIONS),
    "diagnostics.computations.ignore-files": (_IGNORED_FILES, _COMPUTATIONS),
    "diagnostics.erred-tasks.max-history": (100, _HISTORY),
    "p2p.comm.buffer": ("1 GiB", _P2P),
    "p2p.comm.concurrency": (10, _P2P),
    "p2p.comm.message-bytes-limit": ("2 MiB", _P2P),
    "p2p.comm.retry.count": (10, _P2P),
    "p2p.comm.retry.delay.min": ("1s", _P2P),
    "p2p.comm.retry.delay.max": ("30s", _P2P),
    "p2p.storage.buffer": ("100 MiB", _P2P),
    "p2p.storage.disk": (True, _P2P),
    "p2p.threads": (None, _P2P),
    "dashboard.link": ("{scheme}://{host}:{port}/status", works("This is the template of `dashboard_link`.")),
    "dashboard.export-tool": (False, _BOKEH),
    "dashboard.graph-max-items": (5000, _BOKEH),
    "dashboard.prometheus.namespace": (
        "dask",
        warns("The names of the metrics always begin with `starling_`: relabel them in Prometheus."),
    ),
    "admin.large-graph-warning-threshold": ("10MB", no_effect("There is no such warning: large values are scattered.")),
    "admin.tick.interval": ("20ms", _EVENT_LOOP),
    "admin.tick.limit": ("3s", _EVENT_LOOP),
    "admin.tick.cycle": ("1s", _EVENT_LOOP),
    "admin.max-error-length": (10_000, no_effect("Starling truncates only exceptions above 256 KiB.")),
    "admin.log-length": (10_000, warns("A node keeps a fixed number of lines: use `forward_logging` to get them all.")),
    "admin.log-format": (
        "%(asctime)s - %(name)s - %(levelname)s - %(message)s",
        works("The format applies to the loggers `distributed` and `starling`, and to the loggers in `logging`."),
    ),
    "admin.low-level-log-length": (1000, _HISTORY),
    "admin.pdb-on-err": (False, no_effect("Dask applies the key only to its own errors, not to those of tasks.")),
    "admin.system-monitor.interval": ("500ms", _MONITOR),
    "admin.system-monitor.log-length": (7200, _MONITOR),
    "admin.system-monitor.disk": (True, _MONITOR),
    "admin.system-monitor.host-cpu": (False, _MONITOR),
    "admin.system-monitor.gil.enabled": (True, _MONITOR),
    "admin.system-monitor.gil.interval": ("1ms", _MONITOR),
    "admin.event-loop": ("tornado", _EVENT_LOOP),
    "rmm.pool-size": (None, warns("Starling does not set up RMM: call `rmm.reinitialize` in a preload.")),
}

SETTINGS: Final[dict[str, Setting]] = {
    f"distributed.{section}{name}": Setting(*row)
    for section, rows in {"scheduler.": _SCHEDULER, "worker.": _WORKER, "comm.": _COMM, "": _OTHERS}.items()
    for name, row in rows.items()
}
"""The keys for which `distributed` has a default."""

FURTHER_SETTINGS: Final[dict[str, Support]] = {
    "temporary-directory": works("This directory holds spilled results, and each worker's `local_directory`."),
    "scheduler-address": works(
        "`starling worker` joins this scheduler, and so does `Client()` under `python -m starling`."
    ),
    "client-name": works("This is the default `name` of a client that joins a running cluster."),
    "logging": _LOGGING,
    "logging-file-config": _LOGGING,
    "distributed.logging": _LOGGING,
    "distributed.logging-file-config": _LOGGING,
    "distributed.nanny.pre-spawn-environ": _ENVIRON,
    "distributed.scheduler.default-task-durations": _DURATIONS,
    "distributed.comm.ucx": PROTOCOL,
}
"""The other keys that concern a cluster, and the mappings to which users add keys of their own."""

RENAMED: Final[dict[str, str]] = {
    former: f"distributed.{key}"
    for key, former_names in {
        "scheduler.allowed-failures": "allowed-failures",
        "scheduler.bandwidth": "bandwidth",
        "scheduler.default-data-size": "default-data-size",
        "scheduler.work-stealing": "work-stealing",
        "scheduler.worker-ttl": "worker-ttl",
        "worker.multiprocessing-method": "multiprocessing-method",
        "worker.use-file-locking": "use-file-locking",
        "worker.profile.interval": "profile-interval",
        "worker.profile.cycle": "profile-cycle-interval",
        "worker.memory.target": "worker-memory-target",
        "worker.memory.spill": "worker-memory-spill",
        "worker.memory.pause": "worker-memory-pause",
        "worker.memory.terminate": "worker-memory-terminate",
        "client.heartbeat": "heartbeat-interval",
        "comm.compression": "compression",
        "comm.timeouts.connect": "connect-timeout",
        "comm.timeouts.tcp": "tcp-timeout",
        "comm.default-scheme": "default-scheme",
        "comm.socket-backlog": "socket-backlog",
        "comm.ucx": "ucx",
        "dashboard.link": "diagnostics-link",
        "dashboard.export-tool": "bokeh-export-tool",
        "admin.tick.interval": "tick-time",
        "admin.tick.limit": "tick-maximum-delay",
        "admin.log-length": "log-length",
        "admin.log-format": "log-format",
        "admin.pdb-on-err": "pdb-on-err",
        "admin.low-level-log-length": "transition-log-length recent-messages-log-length "
        "distributed.scheduler.transition-log-length distributed.scheduler.events-log-length "
        "distributed.comm.recent-messages-log-length",
        "rmm": "rmm",
        "p2p.storage.disk": "distributed.p2p.disk",
    }.items()
    for former in former_names.split()
}
"""Deprecated keys, each with the key that has replaced it."""
