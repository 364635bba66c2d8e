"""The names of the folders and files of `staged_overwrites.py`. Importing them needs neither Dask nor PyArrow."""

from __future__ import annotations

import posixpath
from typing import Final

FOLDER_PREFIX: Final = ".starling-overwrite-"
SUFFIX: Final = ".staged"


def is_staging_folder(path: str) -> bool:
    return posixpath.basename(path).startswith(FOLDER_PREFIX)


def table_folder(path: str) -> str:
    """The folder in which the files of a write to this path end up."""
    return posixpath.dirname(path) if is_staging_folder(path) else path
