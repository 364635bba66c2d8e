"""Parses sizes that are given as strings like `"4 GB"`.

The parser is Starling's own, so that the client works without Dask.
"""

from __future__ import annotations

import re


def parse_bytes(size: str) -> int:
    """The number of bytes in a size such as `"4 GB"` or `"512MiB"`."""
    found = re.fullmatch(r"((?:\d+\.?\d*|\.\d+)(?:e\+?\d+)?) *(?:([kmgtp])(i?))?b?", size.strip().lower())
    if found is None:
        raise ValueError(f"{size!r} is not a size: use bytes, or a string like '4 GB'")
    return int(float(found[1]) * (1024 if found[3] else 1000) ** " kmgtp".index(found[2] or " "))
