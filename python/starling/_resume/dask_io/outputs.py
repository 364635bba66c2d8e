"""The outputs of the tasks of known writers. Workers stamp these files, and the client of a later run checks them.

The objects are pickled with save requests, so other releases rely on the names of the classes and their attributes.
"""

from __future__ import annotations

import hashlib
from collections.abc import Mapping, Sequence
from typing import Any, Final

from starling._dask_compat import partitioned_writes
from starling._dask_compat.staged_names import SUFFIX, is_staging_folder
from starling._resume.dask_io.location import Location, submission


class Files:
    """Files whose names are known in advance. `save_requests.Outputs` describes the methods."""

    syncs_start = True
    """True if the record that a file is begun must be synced before the write. After a crash, only that record tells
    the file from another job's file of the same name."""
    are_new = False
    """True if the task must not write over a file of another job, which has appended to the data set meanwhile."""

    def __init__(self, folder: Location, names: Sequence[str], is_verifiable: bool = True) -> None:
        self.folder = folder
        self.names = list(names)
        self.is_verifiable = is_verifiable

    @property
    def name(self) -> str:
        if not self.names:
            return self.folder.url
        return self.folder.join(self.names[0]).url

    @property
    def folder_url(self) -> str:
        return self.folder.url

    def before(self) -> Any:
        return None

    def after(self, state: Any) -> dict[str, Any] | None:
        if not self.is_verifiable:
            return None
        stamps = self.folder.sync_and_stamp(self.names)
        if not all(stamps.values()):
            # A missing file was written somewhere else, as by a worker with another working directory.
            return None
        return {"files": stamps, "url": self.folder.url}

    def is_intact(self, stamps: Any, set_aside: Mapping[str, Any]) -> bool:
        for name, saved in self._stamp_by_name(stamps).items():
            found = submission.stamps.stamp(self.folder, name)
            if found is None and set_aside:
                found = set_aside.get(self.folder.join(name).url)
            # JSON has turned the tuple into a list.
            expected = tuple(saved) if saved else None
            if found != expected:
                return False
        return True

    def _stamp_by_name(self, stamps: Any) -> Mapping[str, Any]:
        """The saved stamps, under the names that the files have after the commit if this task is not staged."""
        files: Mapping[str, Any] = stamps["files"]
        if is_staging_folder(stamps.get("url", "")) and not is_staging_folder(self.folder.path):
            return {name.removesuffix(SUFFIX): stamp for name, stamp in files.items()}
        return files


class NumberedFiles(Files):
    """One remote file of a writer that never deletes, such as `to_csv`.

    A run with fewer partitions leaves some of the files behind. The id of the folder lets it list them.
    """

    def after(self, state: Any) -> dict[str, Any] | None:
        record = super().after(state)
        if record is None:
            return None
        return {**record, "folder": dataset_id(self.folder)}


class ZarrChunks(Files):
    """Chunks or shards. Zarr leaves out those that have only fill values, which is recorded as well.

    A write to part of a chunk is not verifiable, since the chunk's stamp also depends on other writes.
    """

    def after(self, state: Any) -> dict[str, Any] | None:
        if not self.is_verifiable:
            return None
        return {"files": self.folder.sync_and_stamp(self.names), "array": self.folder.url}


class PartitionedFiles(Files):
    """The files of one task of `to_parquet(partition_on=...)`.

    Their folders depend on the data. So in the client, `names` is empty until `is_intact` has found the files.
    """

    manifest_folder: str | None = None
    """The hidden folder of the dataset in which the task lists its files before it writes them."""

    def before(self) -> list[list[str]]:
        """Returns the list to which each partitioned write of the task adds its paths."""
        partitioned_writes.install()
        writes: list[list[str]] = []
        partitioned_writes.observed_writes.set(writes)
        return writes

    def after(self, state: list[list[str]]) -> dict[str, Any] | None:
        partitioned_writes.observed_writes.set(None)
        paths = []
        for paths_of_write in state:
            paths += [Location.of(path, self.folder.fs).path for path in paths_of_write]
        prefix = f"{self.folder.path}/"
        self.names = [path.removeprefix(prefix) for path in paths]
        if len(state) != 1 or not all(path.startswith(prefix) for path in paths):
            return None
        record = super().after(None)
        if record is None:
            return None
        return {**record, "dataset": dataset_id(self.folder)}

    def is_intact(self, stamps: Any, set_aside: Mapping[str, Any]) -> bool:
        # A commit needs the task's manifest, and without any files nothing shows that its folder is still there.
        may_lack_manifest = is_staging_folder(self.folder.path) and not stamps["files"]
        is_intact = super().is_intact(stamps, set_aside) and not may_lack_manifest
        self.names = list(self._stamp_by_name(stamps)) if is_intact else []
        return is_intact


NO_RECORD: Final = Files(Location("/"), (), is_verifiable=False)
"""The outputs of a cheap last step, such as the write of a metadata file. Nothing is recorded, so it always runs."""


def dataset_id(folder: Location) -> str:
    """Returns the short hash by which the records of tasks name a folder."""
    url = folder.url.encode(errors="surrogatepass")
    return hashlib.sha256(url).hexdigest()[:16]
