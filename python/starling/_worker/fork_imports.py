"""The imports of the fork server, and the decision whether it may fork with them."""

from __future__ import annotations

import collections
import gc
import importlib
import os
import sys
from collections.abc import Collection

from starling._clusters.deploy.shared_imports import IMPORTS_VARIABLE, OPTIONAL_VARIABLE, module_names
from starling._code.outdated_forks import ImportSnapshot
from starling._worker import host_variables
from starling._worker.fork_hazards import ForkHazards


class ForkImports:
    """Imports the modules of `STARLING_IMPORTS`: the required ones at once, and the optional ones on request."""

    def __init__(self) -> None:
        self._setting = os.environ[IMPORTS_VARIABLE]
        names, optional = module_names(self._setting), module_names(os.environ.get(OPTIONAL_VARIABLE, ""))
        self.pending = collections.deque(name for name in names if name in optional)
        """The optional modules that are still to be imported."""
        self.snapshot = ImportSnapshot()
        self._hazards = ForkHazards()
        self._is_checked = self._is_refused = False
        for name in names:
            if name not in optional and not self._is_refused:
                self._import(name)

    def import_next(self) -> None:
        """Imports one of :attr:`pending`."""
        self._import(self.pending.popleft())

    def allow_fork(self, own_descriptors: Collection[int] = ()) -> bool:
        """True if a fork is safe, and equals a new process. `own_descriptors` are those that the server has opened."""
        if not self._is_checked and not self._is_refused:
            self._check(own_descriptors)
        return not (self._is_refused or host_variables.have_changed() or self.snapshot.is_outdated())

    def _import(self, name: str) -> None:
        self._is_checked = False
        # Nearly all that an import allocates stays alive.
        gc.disable()
        try:
            importlib.import_module(name)
        except ModuleNotFoundError:
            pass
        except Exception as error:
            self._refuse(f"raised {error!r}")
        finally:
            gc.freeze()
            gc.enable()

    def _check(self, own_descriptors: Collection[int]) -> None:
        self._is_checked = True
        self.snapshot.add_imported_modules()
        if (hazard := self._hazards.find(own_descriptors)) is not None:
            self._refuse(hazard)
        # The children share these pages until they write to them, as a collection would.
        gc.freeze()
        sys.stdout.flush()

    def _refuse(self, reason: str) -> None:
        self._is_refused = True
        self.pending.clear()
        print(
            f"starling: the processes of tasks are not forked, since the imports of {IMPORTS_VARIABLE}={self._setting} "
            f"have {reason}. For a faster start, list only the modules that do not.",
            file=sys.stderr,
            flush=True,
        )
