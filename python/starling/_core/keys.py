"""Distinguishes task keys that contain a hash from keys that the user has chosen.

Equal keys with a hash mean the same computation, so a result can be reused. A key such as `"x"` may mean something
different in each graph.
"""

from __future__ import annotations

import re
from typing import Any, Final

_TOKEN: Final = re.compile("(?![0-9]{12})[0-9a-f]{12}|[0-9]{15}")
"""Matches part of a hash, UUID or object id, but not a timestamp."""


def has_token(key: Any) -> bool:
    """True if the key contains a hash or UUID, so that equal keys imply the same computation."""
    return _TOKEN.search(str(key)) is not None


def with_suffix(key: Any, suffix: str) -> Any:
    """Appends a suffix to the key's name. The keys of one collection still share a name."""
    return (with_suffix(key[0], suffix), *key[1:]) if type(key) is tuple and key else f"{key}-{suffix}"
