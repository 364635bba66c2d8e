"""File-backed SQL tables: their locations and reader options."""

from __future__ import annotations

import datetime
import glob
import numbers
import os
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, TypeAlias

from starling._sql.storage_options import encode_storage_options

Files: TypeAlias = "str | os.PathLike[str] | Iterable[str | os.PathLike[str]]"
"""A path, a glob or a URL, or several of them."""


class Table:
    """The files of a table with options for reading them, for :meth:`Client.sql`.

    Parameters
    ----------
    files
        A path, a glob or a URL, or a list of these.
    storage_options
        The options of s3fs, gcsfs or adlfs for this table's URLs, such as credentials and an endpoint.
    **options
        The options of `starling sql --option`, and `format` if the file extension does not imply it. Values are
        strings, numbers, booleans, dates or datetimes; a list for `nulls`; a dict for `types`. `None` keeps the
        default. An unknown option fails the query, with a list of the valid ones.

    Raises
    ------
    TypeError
        An option value has an unsupported type.

    Examples
    --------
    >>> Table("prices.txt", format="csv", has_header=False, nulls=["N/A", "-"])
    Table('prices.txt', format='csv', has_header='false', nulls='N/A,-')
    """

    def __init__(self, files: Files, /, *, storage_options: Mapping[str, Any] | None = None, **options: object) -> None:
        # An iterator would be exhausted by the first query.
        self.files = list(files) if isinstance(files, Iterator) else files
        self.options = {name: _format_option(name, value) for name, value in options.items() if value is not None}
        self._storage_options = {} if storage_options is None else encode_storage_options(storage_options)

    def __repr__(self) -> str:
        options = "".join(f", {name}={value!r}" for name, value in self.options.items())
        # The storage options may hold credentials.
        storage = ", storage_options=..." if self._storage_options else ""
        return f"Table({self.files!r}{storage}{options})"


def _format_option(name: str, value: object) -> str:
    """Writes an option's value as `starling sql --option` takes it."""
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, (str, numbers.Real)):
        return str(value)
    if isinstance(value, datetime.date):
        return value.isoformat()
    if isinstance(value, Mapping):
        return ",".join(f"{key}:{_format_option(name, item)}" for key, item in value.items())
    if isinstance(value, (list, tuple)):
        return ",".join(_format_option(name, item) for item in value)
    raise TypeError(f"option {name} is a {type(value).__qualname__}: pass a string, as for `starling sql --option`")


def locations_of(name: str, table: object) -> list[str]:
    """Returns the absolute paths, globs and URLs of a table that is given as a `Table` or as `Files`.

    Raises `TypeError` for any other value.
    """
    files = table.files if isinstance(table, Table) else table
    if isinstance(files, (str, os.PathLike)):
        files = [files]
    if not isinstance(files, Iterable):
        raise TypeError(f"table {name} is a {type(files).__qualname__}: pass a DataFrame, a path, or a list of paths")
    paths = list(files)
    # In `sql(query, params={"limit": 1})` the keyword names a table, and the keys of the dict would pass for paths.
    looks_like_parameters = name in ("params", "parameters") and isinstance(files, Mapping)
    if looks_like_parameters or not all(isinstance(path, (str, os.PathLike)) for path in paths):
        raise TypeError(f"table {name} needs paths: pass parameters without a keyword, as in sql(query, [1, 2])")
    return [_make_absolute(os.fspath(path)) for path in paths]


def _make_absolute(location: str) -> str:
    """Resolves a relative path or glob, since the `starling client` subprocess does not follow this process's working
    directory."""
    if not location:
        return location
    is_url = "://" in location or location.startswith("file:")
    if is_url or os.path.isabs(location):
        return location
    has_wildcards = glob.escape(location) != location
    # The name of an existing file is taken literally, even if it has wildcards.
    is_glob = has_wildcards and not os.path.exists(location)
    directory = os.getcwd()
    if is_glob:
        directory = glob.escape(directory)
    return os.path.join(directory, location)
