"""The upstream tests that do not pass, by reason. A name without parameters stands for all of the test's cases."""

REFUSALS: dict[str, tuple[str, ...]] = {
    "expects an error when futures of two clients are gathered, which works": (
        "test_client::test_gather_mismatched_client",
    ),
    "expects an error when a `with` block ends in another thread or task, which works": (
        "test_client::test_context_manager_used_from_different_tasks",
        "test_client::test_context_manager_used_from_different_threads",
    ),
    "expects an error when an asynchronous client is created outside a loop, which works": (
        "test_client::test_client_async_before_loop_starts",
    ),
    "expects an error from `restart_workers` without a nanny, which works": (
        "test_client::test_restart_workers_no_nanny_raises",
    ),
    "expects an error when a client writes its scheduler file twice": ("test_client::test_write_scheduler_file",),
    "expects an error for a key that holds an object, which works": ("test_client::test_tuple_keys",),
    "expects xarray to refuse the engine `scipy`, which works": (
        "xarray.test_distributed::test_dask_distributed_netcdf_roundtrip[False-scipy-NETCDF3_64BIT]",
        "xarray.test_distributed::test_dask_distributed_netcdf_roundtrip[True-scipy-NETCDF3_64BIT]",
    ),
    "expects a warning about large arguments, which are scattered instead": (
        "test_client::test_warn_when_submitting_large_values",
        "test_client::test_warn_when_submitting_large_values_memoryview",
    ),
    "expects scattered values to be lost with their worker, but the client sends them again": (
        "test_client::test_gather_lost",
        "test_client::test_get_foo_lost_keys",
        "test_client::test_scatter_compute_store_lose_processing",
    ),
    "expects the error of Dask for a lost actor, and not `KilledWorker`": (
        "test_actor::test_actor_worker_host_leaves_gracefully",
    ),
    "expects the method `p2p` to refuse columns that `tasks` can shuffle": (
        "dask.dask_expr.test_distributed::test_shuffle_consistency_checks",
    ),
    "expects a result that the client has received to be lost with the scheduler": (
        "test_client::test_client_disconnect_exception_on_cancelled_futures",
    ),
    "expects `scheduler_info` of an asynchronous client to list no workers": (
        "test_client::test_scheduler_info_async",
    ),
    "expects `worker_client(timeout=0)` to fail, but it needs no time to connect": (
        "test_worker_client::test_timeout",
    ),
    "expects joblib to warn that a task cannot start processes, but it can": (
        "joblib.test_dask::test_joblib_warning_inside_dask_daemonic_worker",
    ),
    "expects `serializers` without pickle to refuse values, but it only warns, so that released programs work": (
        "test_client::test_de_serialization",
        "test_client::test_de_serialization_none",
        "test_client::test_turn_off_pickle",
        "test_publish::test_pickle_safe",
    ),
}
"""These expect a refusal, a warning or a loss where Starling does what was asked."""

WORDING: dict[str, tuple[str, ...]] = {
    "compares a whole sentence of Dask's messages": (
        "test_client::test_closed_client_send_message",
        "test_client::test_config_scheduler_address",
        "test_client::test_current",
        "test_client::test_current_nested",
        "test_client::test_current_nested_async",
        "test_client::test_informative_error_on_cluster_type",
        "test_client::test_shutdown_is_quiet_with_cluster",
        "test_publish::test_publish_bad_syntax",
        "test_queues::test_set_cancelled_future",
    ),
    "looks for Dask's file or logger names in stacks and logs": (
        "test_client::test_call_stack",
        "test_client::test_logs",
    ),
    "looks for the name or the plan of the method `p2p`, which `tasks` replaces": (
        "dask.dask_expr.test_distributed::test_shuffle_partition_reduction",
        "test_client::test_default_get",
    ),
    "expects ids that begin with `worker` and `scheduler`": ("test_client::test_identity",),
}
"""These compare Dask's wording or its internal names."""

DIFFERENCES: dict[str, tuple[str, ...]] = {
    "expects two futures of one task to differ, but they are equal": ("test_as_completed::test_as_completed_cancel",),
    "expects equal calls of two clients to share one task": (
        "test_client::test_two_consecutive_clients_share_results",
    ),
    "expects a future to show that its result was lost, but it stays `finished`": (
        "test_client::test_receive_lost_key",
    ),
    "expects the client to close soon after its scheduler, but it waits for a new one": (
        "test_client::test_reconnect_timeout",
    ),
    "expects `nbytes` to be `sizeof`, but it is the pickled size": ("test_client::test_diagnostic_nbytes_sync",),
    "expects a task to get the test's own asynchronous client": ("test_client::test_get_client",),
    "expects two actors to share a thread, so that a call needs no time": (
        "test_actor::test_one_thread_deadlock_timeout",
    ),
    "expects workers to keep the results that an executor has already fetched": ("test_client_executor::test_workers",),
    "counts the pickling of a script's class, which is tried by name first": (
        "test_client::test_count_serialization[False]",
    ),
    "expects a link without a token to a dashboard on all interfaces": ("test_client::test_dashboard_link",),
    "expects `run` to time out on a stopped worker, but that has left the cluster": (
        "test_client::test_run_rpc_error",
    ),
    "expects a waiting `MultiLock` to reserve its free locks, which would let nested ones deadlock": (
        "test_multi_locks::test_timeout_wake_waiter",
    ),
}
"""These show a difference that a program may meet."""

GROUPS = {"refusals": REFUSALS, "wording": WORDING, "differences": DIFFERENCES}
"""The tables by their columns in the summary."""
FAILURES = REFUSALS | WORDING | DIFFERENCES
"""If one of these passes, the run fails."""

FAILURES_OF_DEBIAN_TESTS: dict[str, tuple[str, ...]] = {
    "calls `persist` on the loop of an asynchronous client, which Dask now refuses": (
        "test_client::test_serialize_collections_of_futures",
    ),
}
"""Further failures in Debian's release of the tests of `distributed`, which is older than the installed Dask."""

TIMING_DEPENDENT: dict[str, tuple[str, ...]] = {
    "expects a failure to connect, but the secret is missing first unless an earlier test has created one": (
        "test_client::test_bad_address",
    ),
    "has a time limit of a second or less": (
        "test_actor::test_timeout",
        "test_as_completed::test_as_completed_timeout_async",
        "test_as_completed::test_as_completed_timeout_sync",
        "test_as_completed::test_str",
        "test_client::test_as_completed_next_batch",
        "test_client::test_client_timeout_2",
        "test_client::test_get_stops_work_after_error",
        "test_client::test_run_coroutine_sync",
        "test_client::test_thread",
        "test_client::test_wait_for_workers",
        "test_client::test_wait_sync",
        "test_client::test_wait_timeout",
        "test_client_executor::test_cancellation",
        "test_client_executor::test_cancellation_as_completed",
        "test_client_executor::test_cancellation_wait",
        "test_client_executor::test_shutdown_nowait",
        "test_events::test_event_sync",
        "test_locks::test_timeout",
        "test_queues::test_timeout",
        "test_semaphore::test_semaphore_trivial",
        "test_variable::test_timeout",
        "test_variable::test_timeout_sync",
    ),
    "expects a task's first event to reach the client before its result, which is sent just after it": (
        "test_client::test_forward_logging",
        "test_client::test_print_manual",
        "test_client::test_print_manual_bad_args",
        "test_client::test_print_non_msgpack_serializable",
        "test_client::test_print_remote",
        "test_client::test_warn_manual",
        "test_client::test_warn_remote",
    ),
    "depends on the order in which tasks end, or on where they run": (
        "joblib.test_dask::test_dask_backend_uses_autobatching",
        "joblib.test_dask::test_deadlock_with_generator_and_dask",
        "joblib.test_dask::test_nested_backend_context_manager",
        "joblib.test_dask::test_parallel_unordered_generator_returns_fastest_first_with_dask",
        "test_as_completed::test_as_completed_with_results",
        "test_as_completed::test_as_completed_with_results_no_raise",
        "test_client::test_cancel_sync",
        "test_client::test_wait_first_completed",
        "test_client_executor::test_pure",
        "test_client_executor::test_retries",
        "test_client_executor::test_wait",
        "test_worker_client::test_secede_does_not_claim_worker",
    ),
}
"""These depend on the load of the machine or on earlier tests, so CI leaves them out."""
