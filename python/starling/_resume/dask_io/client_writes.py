"""`ClientWrites`: records what the client itself writes to a data set, such as the metadata of a Zarr store."""

from __future__ import annotations

from starling._resume.dask_io.location import Location
from starling._resume.dask_io.targets import WriteTargets
from starling._resume.dask_io.write_log import WriteLog
from starling._resume.journal.runs import GRACE_SECONDS
from starling._resume.journal.writer import Writer


class ClientWrites:
    """Implements `write_hooks.Listener` for the client. Files outside of the open targets are ignored."""

    def __init__(self, writer: Writer, targets: WriteTargets) -> None:
        self._targets = targets
        self.log = WriteLog(writer)

    def before_open(self, file: Location) -> None:
        targets = [member.target for member in self._targets.containing(file.url)]
        if not targets:
            return
        self._end_write(file.url)
        is_overwritten = any(target.leftovers.is_overwritten for target in targets)
        self.log.begin(file, is_durable=not is_overwritten)

    before_upload = before_open

    def after_upload(self, file: Location) -> None:
        self.log.end(file.url)

    def before_move(self, source: Location, destination: Location) -> None:
        if any(self._targets.containing(destination.url)):
            self.before_open(destination)
            # A rename keeps the stamp, so the write can be ended in advance.
            self.log.end(destination.url, source.stamp())

    def end_all(self) -> None:
        """Stamps the files of all writes that have begun."""
        for url in list(self.log.pending):
            self._end_write(url)

    def _end_write(self, url: str) -> None:
        write = self.log.pending.get(url)
        if write is None:
            return
        # Closing a file is not observed, so the write may have ended long ago. A later change may be somebody else's.
        modified = write.file.modification_time() or 0
        if modified <= write.began + GRACE_SECONDS:
            self.log.end(url)
        else:
            self.log.pending.pop(url, None)
