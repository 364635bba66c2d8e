"""The plugin of `Client.forward_logging`, and the client's handler of its events."""

from __future__ import annotations

import logging
import os
import uuid
from typing import Any, Final

from starling._core import thread_context
from starling._protocol import event_format
from starling.plugins.base import WorkerPlugin

_TRUNCATED_CHARACTERS: Final = 2000
"""The length to which attributes are truncated if a record is too large for an event."""
_TOKEN: Final = uuid.uuid4().hex


def _this_process() -> str:
    """Forked processes have the same token."""
    return f"{_TOKEN}-{os.getpid()}"


class ForwardLogging(WorkerPlugin):
    """Logs the records of a logger as events. The topic has the plugin's name."""

    _origin = ""
    """Identifies the client process that requested the records."""

    def __init__(self, logger_name: str | None, level: int | str = logging.NOTSET) -> None:
        self.name = f"forward-logging-{logger_name or '<root>'}"
        self._logger_name, self._level = logger_name, logging.Handler(level).level
        self._origin = _this_process()

    def setup(self, worker: Any) -> None:
        self._handler = _EventHandler(worker, self.name, self._level)
        # The records of threads in the client's own process reach its loggers anyway.
        if self._origin != _this_process():
            logging.getLogger(self._logger_name).addHandler(self._handler)

    def teardown(self, worker: Any) -> None:
        logging.getLogger(self._logger_name).removeHandler(self._handler)


class _EventHandler(logging.Handler):
    def __init__(self, worker: Any, topic: str, level: int) -> None:
        super().__init__(level)
        self._worker, self._topic = worker, topic
        # A threaded worker shares its loggers with the main program, and with other workers.
        owner = thread_context.worker.get()
        self.addFilter(lambda _: thread_context.worker.get() is owner)

    def emit(self, record: logging.LogRecord) -> None:
        try:
            # This fills `message` and `exc_text`.
            self.format(record)
            fields = {**vars(record), "args": None, "exc_info": None}
            fields["msg"] = fields.pop("message")
            fields = {name: _plain_or_repr(value) for name, value in fields.items()}
            try:
                self._worker.log_event(self._topic, fields)
            except ValueError:
                self._worker.log_event(self._topic, {name: _truncate(value) for name, value in fields.items()})
        except Exception:
            self.handleError(record)


def _plain_or_repr(value: Any) -> Any:
    try:
        return event_format.plain(value)
    except TypeError:
        return repr(value)


def _truncate(value: Any) -> Any:
    text = str(value)
    return value if len(text) <= _TRUNCATED_CHARACTERS else event_format.shorten(text, _TRUNCATED_CHARACTERS)


def handle_record(event: tuple[float, dict[str, Any]]) -> None:
    """Passes a forwarded record to the client's logger with the same name."""
    logging.getLogger(event[1]["name"]).handle(logging.makeLogRecord(event[1]))
