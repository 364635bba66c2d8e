"""What the tasks of known writers write. Workers stamp these files, and the client of a later run checks them."""

from __future__ import annotations

import hashlib
from collections.abc import Mapping, Sequence
from typing import Any, Final

from starling._dask_compat import partitioned_writes
from starling._resume.dask_io.location import Location, submission


class Files:
    """Files whose names are known in advance. It implements `save_requests.Outputs`, and so do its subclasses."""

    syncs_start = True
    """Whether the record that a file was begun is synced. Only that tells it from another job's of the same name."""
    are_new = False
    """True if the task must not write over a file of another job, which has appended to the data set meanwhile."""

    def __init__(self, folder: Location, names: Sequence[str], is_verifiable: bool = True) -> None:
        self.folder, self.names, self.is_verifiable = folder, list(names), is_verifiable

    @property
    def name(self) -> str:
        return self.folder.join(next(iter(self.names), None)).url

    @property
    def folder_url(self) -> str:
        return self.folder.url

    def before(self) -> Any:
        return None

    def after(self, state: Any) -> Any:
        stamps = self.folder.sync_and_stamp(self.names) if self.is_verifiable else None
        # A missing file was written somewhere else, as by a worker with another working directory.
        return {"files": stamps, "url": self.folder.url} if stamps is not None and all(stamps.values()) else None

    def is_intact(self, stamps: Any, set_aside: Mapping[str, Any]) -> bool:
        for name, saved in stamps["files"].items():
            found = submission.stamps.stamp(self.folder, name)
            if found is None and set_aside:
                found = set_aside.get(self.folder.join(name).url)
            if found != (saved and tuple(saved)):
                return False
        return True


class NumberedFiles(Files):
    """One remote file of a writer that never deletes, such as `to_csv`. Fewer partitions leave some behind."""

    def after(self, state: Any) -> Any:
        return (stamps := super().after(state)) and {**stamps, "folder": dataset_id(self.folder)}


class ZarrChunks(Files):
    """Chunks or shards. Zarr leaves out those that have only fill values, which is recorded as well.

    A write to part of a chunk is not verifiable, since the chunk's stamp also depends on other writes.
    """

    def after(self, state: Any) -> Any:
        return (
            {"files": self.folder.sync_and_stamp(self.names), "array": self.folder.url} if self.is_verifiable else None
        )


class PartitionedFiles(Files):
    """The files of one task of `to_parquet(partition_on=...)`. Their folders depend on the data, so `names` is empty
    until they have been found intact."""

    manifest_folder: str | None = None
    """The hidden folder of the dataset in which the task lists its files before it writes them."""

    def before(self) -> Any:
        partitioned_writes.install()
        writes: list[list[str]] = []
        partitioned_writes.observed_writes.set(writes)
        return writes

    def after(self, state: Any) -> Any:
        partitioned_writes.observed_writes.set(None)
        prefix = f"{self.folder.path}/"
        paths = [Location.of(path, self.folder.fs).path for paths in state for path in paths]
        self.names = [path.removeprefix(prefix) for path in paths]
        if len(state) != 1 or not all(path.startswith(prefix) for path in paths):
            return None
        return (stamps := super().after(None)) and {**stamps, "dataset": dataset_id(self.folder)}

    def is_intact(self, stamps: Any, set_aside: Mapping[str, Any]) -> bool:
        is_intact = super().is_intact(stamps, set_aside)
        self.names = list(stamps["files"]) if is_intact else []
        return is_intact


NO_RECORD: Final = Files(Location("/"), (), is_verifiable=False)
"""For a cheap last step, such as the write of a metadata file, that runs in each run."""


def dataset_id(folder: Location) -> str:
    return hashlib.sha256(folder.url.encode(errors="surrogatepass")).hexdigest()[:16]
