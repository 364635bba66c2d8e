"""Gives the real `distributed` to the packages that start Dask clusters, while the program keeps the shim.

When the first of them is imported, the real package takes the shim's place in `sys.modules`, because its pickles and
entry points name its modules. From then on, an `import` statement gives the shim unless it is in one of these packages.
"""

from __future__ import annotations

import importlib
import importlib.machinery
import sys
import types
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

from starling._core import event_loop, open_clients
from starling._dask_compat import patching
from starling._distributed.module_names import claim_modules

PLATFORMS: Final = ("coiled", "dask_cloudprovider", "dask_gateway", "dask_kubernetes")
_IMPORTERS_OF_REAL: Final = {"distributed", *PLATFORMS}

shim: Final[dict[str, types.ModuleType]] = {}
"""The shim's modules by name, once they have left `sys.modules`."""


class PlatformFinder:
    """Finds no module, and notices the import of a platform's package."""

    @staticmethod
    def find_spec(name: str, path: object = None, target: object = None) -> None:
        # A probe by `importlib.util.find_spec` changes nothing.
        if name in PLATFORMS and sys._getframe(2).f_code.co_name == "_find_and_load_unlocked":
            is_installed = all(map(importlib.machinery.PathFinder.find_spec, (name, "distributed")))
            if is_installed and not shim and hasattr(sys.modules.get("distributed"), "__starling__"):
                _load_real()


def _load_real() -> None:
    claim_modules(False)
    shim.update({name: sys.modules.pop(name) for name in list(sys.modules) if f"{name}.".startswith("distributed.")})
    patching.replace("platform_imports", _choosing_by_importer)
    importlib.import_module("distributed")
    for key in ("cluster_client", "gateway_client", "coiled_client"):
        patching.replace(key, lambda _: get_client)


def _choosing_by_importer(original: Callable[..., types.ModuleType]) -> Callable[..., types.ModuleType]:
    def import_by_importer(
        name: str,
        globals: Mapping[str, Any] | None = None,
        locals: Mapping[str, Any] | None = None,
        fromlist: Sequence[str] | None = (),
        level: int = 0,
    ) -> types.ModuleType:
        # Pickle and C extensions import without globals, or with a list, and then read `sys.modules`.
        if not level and globals and not isinstance(fromlist, list) and "distributed" in name:
            module = name.removeprefix("dask.") if fromlist else name
            if f"{module}.".startswith("distributed."):
                if str(globals.get("__name__")).partition(".")[0] in _IMPORTERS_OF_REAL:
                    name = module
                elif not fromlist:
                    return shim["distributed"]
                elif name in shim or (name != "dask.distributed" and module in shim):
                    return shim[module]
        return original(name, globals, locals, fromlist or (), level)

    return import_by_importer


def get_client(self: Any, set_as_default: bool = True) -> Any:
    """Returns a client of Starling, which runs inside this cluster."""
    current = open_clients.default()
    if current is not None and current.cluster == self:
        return current
    client = open_clients.client_class(self, set_as_default=set_as_default, asynchronous=self.asynchronous)
    # dask-gateway closes the clients in this weak set with their cluster.
    if not self.asynchronous and (clients := vars(self).get("_clients")) is not None:
        clients.add(vars(client).setdefault("_gateway_client", _GatewayClient(client)))
    return client


class _GatewayClient:
    def __init__(self, client: Any) -> None:
        self._client = client

    async def _close(self) -> None:
        self._client._expect_end_of_cluster()
        with event_loop.blocking():
            self._client.close()
