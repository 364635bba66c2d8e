"""Stamps the files of a store of obstore."""

from __future__ import annotations

from typing import Any, Final

from starling._resume.dask_io.location import Location

_PROTOCOLS: Final = {"S3Store": "s3", "GCSStore": "gs", "AzureStore": "abfs"}


def locate(store: Any, is_read_only: bool) -> Location | None:
    """None if the store cannot be listed, or is remote and may be written."""
    kind = type(store).__name__
    if kind == "LocalStore":
        return Location.of(store.prefix or "/")
    if kind not in _PROTOCOLS or not is_read_only:
        return None
    bucket = store.config.get("bucket") or store.config.get("container_name")
    root = f"{bucket}/{store.prefix or ''}".rstrip("/")
    return Location(root, _FileSystem(store, _PROTOCOLS[kind], root))


class _FileSystem:
    """The methods of fsspec by which a `Location` is stamped."""

    def __init__(self, store: Any, protocol: str, root: str) -> None:
        self._store, self.protocol, self._root = store, protocol, f"{root}/"

    def invalidate_cache(self, path: str | None = None) -> None:
        """Nothing is cached."""

    def info(self, path: str) -> dict[str, Any]:
        return _describe(self._store.head(path.removeprefix(self._root)))

    def find(self, path: str, detail: bool) -> dict[str, dict[str, Any]]:
        objects = self._store.list(f"{path}/".removeprefix(self._root) or None).collect()
        return {self._root + it["path"]: _describe(it) for it in objects}


def _describe(metadata: Any) -> dict[str, Any]:
    return {"type": "file", "size": metadata["size"], "etag": metadata["e_tag"], "mtime": metadata["last_modified"]}
