"""Decides which modules a node imports once, in its fork server, for all processes of its tasks.

A client proposes those that its program needs, and the node's own environment overrides that. The agents of a takeover
load this file from its source, so it imports only the standard library.
"""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

IMPORTS_VARIABLE: Final = "STARLING_IMPORTS"
"""The environment variable with the modules that a node imports once for all its processes, separated by commas."""
OPTIONAL_VARIABLE: Final = "STARLING_OPTIONAL_IMPORTS"
"""The environment variable with those of them for which no fork waits."""
_PROPOSAL_VARIABLE: Final = "STARLING_PROPOSED_IMPORTS"
"""Carries :class:`SharedImports` to the launcher on another machine, as JSON. An earlier release ignores it."""
_FORK_SAFE: Final = ("pandas", "dask.dataframe", "xarray", "scipy.ndimage", "sklearn", "numbagg")
"""The modules whose imports start no thread and open no data file."""
_USED_BY_XARRAY: Final = ("zarr", "flox.xarray", "flox.dask")
"""xarray imports these only once it opens a store, or groups."""
_USED_BY_WAITING_CALLS: Final = ("numpy", "pyarrow", "dask.bag", "requests", "httpx", "boto3", "sqlalchemy")
"""Further modules that are safe to fork. Tasks that wait for a server are the usual reason for a worker with many
slots."""
_THREAD_VARIABLES: Final = ("OMP_NUM_THREADS", "MKL_NUM_THREADS", "OPENBLAS_NUM_THREADS")
_MANY_SLOTS: Final = 8
"""With so many, repeating an import in each process costs more than the wait for it, even if no task needs it."""


class SharedImports(NamedTuple):
    """The modules that a client proposes to its nodes."""

    required: Sequence[str] = ()
    """The modules that the program has imported."""
    optional: Sequence[str] = ()
    """The modules that the program's tasks may need as well."""

    @classmethod
    def of_this_program(cls, slots: int = 1) -> SharedImports:
        """What this program's tasks need, unless its environment has a list. A node with few `slots` shares only the
        packages of arrays."""
        if IMPORTS_VARIABLE in os.environ:
            return cls(module_names(os.environ[IMPORTS_VARIABLE]))
        of_arrays = cls._of_arrays()
        if slots < _MANY_SLOTS:
            return of_arrays
        imported = [name for name in (*_FORK_SAFE, *_USED_BY_WAITING_CALLS) if name in sys.modules]
        # Even without any of these, a fork saves the start of Python and of this package.
        return cls(list(dict.fromkeys(["starling.worker", *of_arrays.required, *imported])), of_arrays.optional)

    @classmethod
    def _of_arrays(cls) -> SharedImports:
        if not {"xarray", "dask.array"} & sys.modules.keys():
            return cls()
        expected = _USED_BY_XARRAY if "xarray" in sys.modules else ()
        imported = [name for name in (*_FORK_SAFE, *expected) if name in sys.modules]
        optional = [name for name in expected if name not in sys.modules]
        return cls(["dask.array", *imported, "starling._blocks.interpreter"], optional)

    def proposal(self) -> dict[str, str]:
        """The environment variables for the launcher on another machine."""
        return {_PROPOSAL_VARIABLE: json.dumps(self._asdict())} if self.required else {}

    @classmethod
    def take_proposal(cls) -> SharedImports:
        """The inverse of :meth:`proposal`, which also removes the variable."""
        fields = json.loads(os.environ.pop(_PROPOSAL_VARIABLE, "{}"))
        return cls(fields.get("required", ()), fields.get("optional", ()))

    def node_variables(self, environment: Mapping[str, str], slots: int) -> dict[str, str]:
        """The variables to add to the environment of a node with this number of slots."""
        # A library with several threads starts them when it is imported, and a fork would lack them.
        has_threads = any(environment.get(name, "") not in ("", "1") for name in _THREAD_VARIABLES)
        if IMPORTS_VARIABLE in environment or has_threads or not self.required:
            return {}
        return {
            IMPORTS_VARIABLE: ",".join([*self.required, *self.optional]),
            OPTIONAL_VARIABLE: ",".join(self.optional) if slots < _MANY_SLOTS else "",
        }


def module_names(text: str) -> list[str]:
    """The modules in the value of a variable."""
    return text.replace(",", " ").split()
