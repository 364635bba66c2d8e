"""The version that the stand-in reports: that of Dask, as the real package's always is. Libraries compare the two."""

import importlib.metadata

try:
    VERSION = importlib.metadata.version("dask")
except importlib.metadata.PackageNotFoundError:
    # The oldest release that Starling supports.
    VERSION = "2026.1.0"
