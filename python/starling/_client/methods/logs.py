"""`Client` methods for events, logs and the task stream."""

from __future__ import annotations

import inspect
import logging
import math
import time
import warnings
from collections.abc import Iterable
from typing import Any

from starling._client.methods.plugins import PluginMethods
from starling._core import event_loop
from starling._core.durations import seconds
from starling._core.event_loop import awaitable
from starling._diagnostics import events, node_logs
from starling._diagnostics.task_stream import TaskStreamReader, refuse_plot
from starling._protocol import event_format


class LogMethods(PluginMethods):
    """The event and log methods of :class:`starling.Client`. Log forwarding uses a worker plugin."""

    @awaitable
    def log_event(self, topic: str | Iterable[str], msg: Any) -> None:
        """Logs an event under a topic. From a task, call `get_worker().log_event`.

        Parameters
        ----------
        topic
            A topic name, or a list of names.
        msg
            Up to 48 KB of numbers, strings, bytes, `None`, and lists, tuples, sets and dicts of these.

        Examples
        --------
        >>> client.log_event("loaded", {"rows": 100})
        >>> client.get_events("loaded")
        ((..., {'rows': 100}),)
        """
        message = event_format.encode(msg)
        for name in event_format.topics_of(topic):
            self._session.rpc("topic", request={"log": {"topic": name, "message": message}})

    @awaitable
    def get_events(self, topic: str | None = None) -> Any:
        """Returns the last 1,000 events of a topic, as `(time, message)` pairs.

        Parameters
        ----------
        topic
            The topic name. If omitted, the result is a dict of all topics.

        Examples
        --------
        >>> client.log_event("stages", "cleaned")
        >>> [message for time, message in client.get_events("stages")]
        ['cleaned']
        """
        if topic is None:
            return {name: events.read(self._session, name) for name in events.topics(self._session)}
        return events.read(self._session, topic)

    def subscribe_topic(self, topic: str, handler: events.Handler) -> None:
        """Calls `handler((time, message))` for each new event of a topic, in order, on a background thread.

        Parameters
        ----------
        topic
            The topic name. Any handler that this client already has for the topic is replaced.
        handler
            A function, or a coroutine function, which runs on :attr:`loop`. Its exceptions are logged.

        Examples
        --------
        >>> import queue
        >>> alerts = queue.Queue()
        >>> client.subscribe_topic("alerts", alerts.put)
        >>> client.log_event("alerts", "the disk is full")
        >>> alerts.get()
        (..., 'the disk is full')
        """
        if not callable(handler):
            raise TypeError(f"the handler is {handler!r}: pass a function that takes an event")

        def handle(event: events.Event) -> None:
            if inspect.isawaitable(result := handler(event)):
                event_loop.run_on(self.loop, lambda: result)

        self._subscriptions.add(topic, handle)

    def unsubscribe_topic(self, topic: str) -> None:
        """Removes this client's handler for a topic. Raises `ValueError` if there is none.

        Parameters
        ----------
        topic
            The name. `"print"` and `"warn"` silence :func:`starling.print` and :func:`starling.warn`.

        Examples
        --------
        >>> client.unsubscribe_topic("warn")
        """
        if not self._subscriptions.remove(topic):
            raise ValueError(f"this client has not subscribed to the topic {topic!r}")

    @awaitable
    def forward_logging(self, logger_name: str | None = None, level: int | str = logging.NOTSET) -> Any:
        """Forwards log records from the workers to the client's loggers with the same names.

        Parameters
        ----------
        logger_name
            The logger to forward, with its children. The default is the root logger.
        level
            The lowest level to forward. The level of the logger on the workers applies, too.

        Examples
        --------
        >>> import logging
        >>> _ = client.forward_logging("etl", level="WARNING")
        >>> client.submit(lambda: logging.getLogger("etl").warning("Monday has gaps")).result()
        """
        from starling.plugins._log_forwarding import ForwardLogging, handle_record

        plugin = ForwardLogging(logger_name, level)
        self._subscriptions.add(plugin.name, handle_record, is_output=True)
        return self.register_plugin(plugin)

    @awaitable
    def unforward_logging(self, logger_name: str | None = None) -> dict[str, Any]:
        """Stops :meth:`forward_logging`, for all clients.

        Parameters
        ----------
        logger_name
            The logger that was forwarded. The default is the root logger.

        Examples
        --------
        >>> _ = client.forward_logging("etl")
        >>> client.unforward_logging("etl")
        {'tcp://...': {'status': 'OK'}, ...}
        """
        from starling.plugins._log_forwarding import ForwardLogging

        name = ForwardLogging(logger_name).name
        try:
            return self.unregister_worker_plugin(name)
        finally:
            self._subscriptions.remove(name)

    @awaitable
    def get_worker_logs(
        self, n: int | None = None, workers: Iterable[str] | None = None, nanny: bool = False
    ) -> dict[str, tuple[tuple[str, str], ...]]:
        """Returns the worker logs keyed by address, as `(level, message)` pairs, newest first.

        A log contains the node's warnings, task and plugin failures, and the records of the `distributed.worker`
        logger.

        Parameters
        ----------
        n
            The maximum number of lines per worker.
        workers
            Worker names, hosts or addresses. The default is all workers.
        nanny
            Workers have no nannies, so true returns the same logs, with a warning.

        Examples
        --------
        >>> client.get_worker_logs(n=10)
        {'tcp://...': (...), 'tcp://...': (...)}
        """
        if nanny:
            warnings.warn("workers have no nannies: these are the logs of the workers", stacklevel=3)
        return node_logs.of_workers(self._session, workers, n)

    @awaitable
    def get_scheduler_logs(self, n: int | None = None) -> tuple[tuple[str, str], ...]:
        """Returns the recent warnings and errors of the scheduler's node, as `(level, message)` pairs, newest first.

        Parameters
        ----------
        n
            The maximum number of lines.

        Examples
        --------
        >>> errors = [text for level, text in client.get_scheduler_logs(n=10) if level == "ERROR"]
        """
        return node_logs.of_scheduler(self._session, n)

    @awaitable
    def get_task_stream(
        self,
        start: float | str | None = None,
        stop: float | str | None = None,
        count: int | None = None,
        plot: bool | str = False,
        filename: str | None = None,
        bokeh_resources: object = None,
    ) -> list[dict[str, Any]]:
        """Returns the recently completed tasks of all clients, oldest first.

        Parameters
        ----------
        start, stop
            Bounds on the completion time: a Unix timestamp, or a duration before now such as `"10s"`.
        count
            The maximum number of tasks: the earliest if only `start` is given, and otherwise the latest.
        plot
            Must be false. Use :class:`starling.performance_report` for a plot.
        filename, bokeh_resources
            Accepted for compatibility with Dask, and ignored.

        Returns
        -------
        list
            A dict for each attempt of a task, with `key`, `worker`, `status`, `nbytes` and `startstops`.

        Examples
        --------
        >>> _ = wait(client.submit(abs, -1, key="distance"))
        >>> [task["status"] for task in client.get_task_stream(start="1h") if task["key"] == "distance"]
        ['OK']
        """
        refuse_plot(plot)
        earliest, latest = _timestamp(start, -math.inf), _timestamp(stop, math.inf)
        records = TaskStreamReader(self._session, with_history=True).read()
        records = [record for record in records if earliest <= record["startstops"][0]["stop"] <= latest]
        if count is None or (start is not None and stop is None):
            return records[:count]
        return records[max(len(records) - count, 0) :]


def _timestamp(given: float | str | None, default: float) -> float:
    if isinstance(given, str):
        return time.time() - (seconds(given) or 0)
    return default if given is None else given
