"""The `distributed.__version__` of the shim. It equals Dask's version, since libraries compare the two."""

import importlib.metadata

try:
    VERSION = importlib.metadata.version("dask")
except importlib.metadata.PackageNotFoundError:
    # The oldest release that Starling supports.
    VERSION = "2026.1.0"
