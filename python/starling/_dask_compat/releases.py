"""The releases of Dask and of other libraries that Starling supports."""

from __future__ import annotations

import importlib
import re
import sys
from typing import Final

Version = tuple[int, ...]

DASK_OLDEST: Final = (2025, 1)
NEWEST_TESTED: Final = {"dask": (2027, 1), "xarray": (2026, 12)}
"""Later releases work as long as they have what Starling needs."""
OLDEST_KNOWN: Final[dict[str, Version]] = {
    "aiohttp": (3, 9),
    "coiled": (1,),
    "dask": DASK_OLDEST,
    "dask_array": (0, 7),
    "dask_gateway": (2024,),
    "dask_mpi": (2022, 4),
    "distributed": DASK_OLDEST,
    "duckdb": (1,),
    "fsspec": (2024, 2),
    "h5py": (3, 10),
    "icechunk": (1, 1),
    "joblib": (1, 4),
    "netCDF4": (1, 6, 5),
    "numbagg": (0, 8),
    "numpy": (1, 26),
    "obstore": (0, 8),
    "odc.loader": (0, 6),
    "polars": (1,),
    "pyarrow": (15,),
    "rasterio": (1, 4),
    "s3fs": (2024, 2),
    "tables": (3, 9),
    "xarray": (2024, 7),
    "zarr": (2, 18),
}
"""For each patched library, the first release of which a changed target is reported."""
_COMMON_NAMES: Final = ("tables",)
"""A program may have a module of its own with such a name. The library always has a `__version__`."""

_TASK_CLASSES: Final = {
    "dask._task_spec": ("Alias", "DataNode", "GraphNode", "List", "Task", "TaskRef", "convert_legacy_graph")
}
_EXPRESSIONS: Final = {
    "dask.base": ("collections_to_expr",),
    "dask._expr": ("FinalizeCompute", "HLGExpr", "_ExprSequence"),
}


def version_of(package: str) -> Version:
    """Imports the package. A build that does not know its version counts as newer than all releases. The standard
    library has the version of Python. A program's own module of that name counts as older than all."""
    if package in sys.stdlib_module_names:
        return tuple(sys.version_info[:3])
    version = getattr(importlib.import_module(package), "__version__", "")
    if not version and package in _COMMON_NAMES:
        return ()
    found = re.match(r"(?!0\.0)\d+(\.\d+)+", version)
    return tuple(map(int, found[0].split("."))) if found else (9999,)


def format_version(version: Version) -> str:
    return ".".join(map(str, version))


def name_release(package: str) -> str:
    """The name and the version of an installed package, such as `Dask 2025.1.0`."""
    if package in sys.stdlib_module_names:
        return f"Python {format_version(version_of(package))}"
    version = getattr(importlib.import_module(package), "__version__", "without a version")
    return f"{'Dask' if package == 'dask' else package} {version}"


def schedules_expressions() -> bool:
    """True from Dask 2025.4 on, which gives a scheduler an expression. Earlier releases give it a graph."""
    return not hasattr(importlib.import_module("dask.base"), "collections_to_dsk")


def why_unsupported() -> str | None:
    """A sentence for the user if collections of the installed Dask cannot run on a cluster."""
    if version_of("dask") < DASK_OLDEST:
        problem, advice = "is too old for Starling", f"Dask {format_version(DASK_OLDEST)} or later"
    elif missing := _find_missing(_TASK_CLASSES | (_EXPRESSIONS if schedules_expressions() else {})):
        problem = f"has no {missing}, which Starling needs"
        advice = f"a later Starling or Dask {format_version(NEWEST_TESTED['dask'])}"
    else:
        return None
    return (
        f"{name_release('dask')} {problem}, so its collections use Dask's own schedulers: "
        f"install {advice} to compute them on the cluster"
    )


def _find_missing(members_by_module: dict[str, tuple[str, ...]]) -> str | None:
    for name, members in members_by_module.items():
        try:
            module = importlib.import_module(name)
        except ImportError:
            return name
        for member in members:
            if not hasattr(module, member):
                return f"{name}.{member}"
    return None
