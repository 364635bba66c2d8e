"""GDAL takes a remote file for missing once a request for its size has failed, until its cache is cleared."""

from __future__ import annotations

import ctypes
import re
import sys
from typing import Final

from starling import _fallbacks

_ROOT: Final = re.compile(r"(?P<scheme>https?|s3|gs|az)://(?P<name>[^/]+)|/vsicurl/https?://[^/]+|/vsi\w+/[^/]+")


def forget_host(path: object) -> None:
    """Clears what GDAL has cached of the host or the bucket of a file, since one read may open several files."""
    root = _ROOT.match(str(path))
    if root is None:
        return
    if root["scheme"] is None:
        prefix = root[0]
    elif root["scheme"].startswith("http"):
        prefix = f"/vsicurl/{root[0]}"
    else:
        prefix = f"/vsi{root['scheme']}/{root['name']}"
    with _fallbacks.optional("the clearing of GDAL's cache"):
        # rasterio 1.4 has no function for it. Its extension modules lead to the copy of GDAL that it uses.
        gdal = ctypes.CDLL(sys.modules["rasterio._base"].__file__)
        gdal.VSICurlPartialClearCache(f"{prefix}/".encode())
