"""Removes the credentials of URLs from text that others will read."""

from __future__ import annotations

import re
from typing import Final

_USER: Final = re.compile(r"(?<=://)[^/\s]+@")
_USER_WITH_SLASH: Final = re.compile(r"(?<=://)[^/\s:@\[]*:(?!\d+/|/)[^\s@]*@")
"""A secret key may have a slash that nobody has escaped. Only a port tells a host from a user."""
_URL_WITH_QUERY: Final = re.compile(r"(://[^\s?]{0,2048})\?[^\s'\"`]+")
_QUERY_OF_PATH: Final = re.compile(r"\?[\w%.-]+=[^\s'\"`]*")
"""HTTP clients often quote only the path of a request."""


def without_credentials(text: str) -> str:
    """Drops the user, the password and the query of each URL. Call it before shortening the text."""
    text = _USER_WITH_SLASH.sub("", _USER.sub("", text))
    return _QUERY_OF_PATH.sub("", _URL_WITH_QUERY.sub(r"\1", text))


def public_part_of_url(url: str, delimiters: str = "?") -> str:
    """For a string that is one URL, or a chain of fsspec's. It ends before the first of the `delimiters`, whatever
    quotes or spaces follow, and has no user or password."""
    end = min((url.index(delimiter) for delimiter in delimiters if delimiter in url), default=len(url))
    # The delimiter may be within a password, or the `@` within a query.
    if "@" in url[end:]:
        return f"{url[:end].partition(':')[0]}://..."
    return without_credentials(url[:end])
