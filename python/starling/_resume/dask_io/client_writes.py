"""`ClientWrites`: records what the client itself writes to a data set, such as the metadata of a Zarr store."""

from __future__ import annotations

from starling._resume.dask_io.location import Location
from starling._resume.dask_io.targets import WriteTargets
from starling._resume.dask_io.write_log import WriteLog
from starling._resume.journal.runs import GRACE_SECONDS
from starling._resume.journal.writer import Writer


class ClientWrites:
    """It implements `write_hooks.Listener`."""

    def __init__(self, writer: Writer, targets: WriteTargets) -> None:
        self._targets = targets
        self.log = WriteLog(writer)

    def before_open(self, file: Location) -> None:
        targets = [target for target, _ in self._targets.containing(file.url)]
        if targets:
            self._end(file.url)
            self.log.begin(file, is_durable=not any(target.leftovers.is_overwritten for target in targets))

    before_upload = before_open

    def after_upload(self, file: Location) -> None:
        self.log.end(file.url)

    def before_move(self, source: Location, destination: Location) -> None:
        if any(self._targets.containing(destination.url)):
            self.before_open(destination)
            self.log.end(destination.url, source.stamp())

    def end_all(self) -> None:
        for url in list(self.log.pending):
            self._end(url)

    def _end(self, url: str) -> None:
        write = self.log.pending.get(url)
        if write is None:
            return
        # Closing is not observed, so much time may have passed, in which others may have written.
        if (write.file.modification_time() or 0) <= write.time + GRACE_SECONDS:
            self.log.end(url)
        else:
            self.log.pending.pop(url, None)
