"""Patches the writers of Dask and xarray that delete or append, so that a resumed job can repeat them.

Without a journal, the wrappers only call the writers. Every client imports this module, so the launcher
(`python -m starling --resume`) also stores its job here, where the clients find it.
"""

from __future__ import annotations

import dataclasses
import functools
import time
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final

from starling._core import journal_hooks
from starling._dask_compat import partitioned_writes, patching

if TYPE_CHECKING:
    from starling._resume.journal_run import JournalRun

_WRAPPERS: Final = {
    "array_to_zarr": "zarr_writer.write_array",
    "xarray_to_zarr": "zarr_writer.write_dataset",
    "xarray_api_to_zarr": "zarr_writer.write_dataset",
    "to_parquet": "parquet_writer.write_parquet",
    "to_csv": "appenders.write_csv",
    "to_hdf": "appenders.write_hdf",
    "to_sql": "appenders.write_sql",
}
"""The wrapper for each patch, as a module of `_resume/dask_io/` and a function in it."""


@dataclasses.dataclass
class _Launcher:
    job: JournalRun | None = None
    """The job of `python -m starling --resume`, which all clients of the program share."""
    open_job: Callable[[], JournalRun | None] = lambda: None
    """Opens the journal and sets `job`. Under MPI or Slurm, the launcher leaves this call to the first client."""
    imported_at: float = dataclasses.field(default_factory=time.time)
    """An approximation of the program's start time."""


launcher: Final = _Launcher()


@functools.cache
def install() -> None:
    """Wraps the writers, now or when their packages are imported."""
    patching.attach_all({key: functools.partial(_call_writer, wrapper) for key, wrapper in _WRAPPERS.items()})
    partitioned_writes.install()


def _call_writer(wrapper: str, write: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    return journal_hooks.of_program().call_writer(wrapper, write, args, kwargs)
