"""Lets the tasks of a process share the immutable stores of obstore and Icechunk, as fsspec does with its file systems.

Each task unpickles its store. A new one loads the root certificates and opens its own connections, and that of Icechunk
downloads the snapshot and the manifests again.
"""

from __future__ import annotations

import contextlib
import datetime
import functools
import os
import sys
import threading
from collections.abc import Callable, Hashable
from typing import Any, Final

from starling._dask_compat import patching
from starling._dask_compat.switches import Switch

_OBSTORE_CLASSES: Final = {
    "shared_azure_store": "AzureStore",
    "shared_gcs_store": "GCSStore",
    "shared_http_store": "HTTPStore",
    "shared_s3_store": "S3Store",
}
"""By the keys of their patches."""
_PLAIN_TYPES: Final = (bool, bytes, datetime.timedelta, float, int, str, type(None))
_UNPICKLING_MODULES: Final = ("starling._protocol.", "zarr.storage._obstore")
_STORES_MAX: Final = 16
_LIFETIME_SECONDS: Final = 10.0
"""A store reads files with credentials only when it is created, and a platform may renew those."""

_stores: Final[dict[Hashable, object]] = {}


def install() -> None:
    for key, name in _OBSTORE_CLASSES.items():
        patching.replace(key, functools.partial(_sharing_constructor, name))
    patching.replace("shared_icechunk_store", _sharing_icechunk_stores)


def _sharing_constructor(class_name: str, original: Callable[..., object]) -> Callable[..., object]:
    store_class = getattr(sys.modules["obstore.store"], class_name)
    # In early releases these are native classes, whose instances have no attributes.
    if "__new__" in vars(store_class):
        return original

    def construct(cls: type, /, *args: object, **kwargs: object) -> object:
        is_unpickled = str(sys._getframe(1).f_globals.get("__name__")).startswith(_UNPICKLING_MODULES)
        # A subclass or a provider of credentials may have state.
        if not is_unpickled or cls is not store_class or not _is_plain((args, kwargs)) or Switch.SHARE_STORES.is_off():
            return original(cls, *args, **kwargs)
        key = _key_of((cls, repr(args), repr(kwargs)))
        store = _stores.get(key)
        if store is None or vars(store):
            store = original(cls, *args, **kwargs)
            _keep(key, store)
        return store

    return construct


def _is_plain(option: object) -> bool:
    if type(option) is dict:
        return all(map(_is_plain, option.items()))
    if type(option) is tuple:
        return all(map(_is_plain, option))
    return type(option) in _PLAIN_TYPES


def _sharing_icechunk_stores(original: Callable[..., None]) -> Callable[..., None]:
    @functools.wraps(original)
    def set_state(store: Any, state: dict[str, object]) -> None:
        encoded = state.get("_store") if type(state) is dict else None
        # Such credentials come from a function of the user, which may give each task others.
        if type(encoded) is not bytes or b"refreshable" in encoded.lower() or Switch.SHARE_STORES.is_off():
            original(store, state)
            return
        key = _key_of(encoded)
        shared = _stores.get(key)
        if shared is not None:
            vars(store).update(state, _store=shared)
            return
        original(store, state)
        # Such a session stays at its snapshot. Any other collects the changes of its task.
        with contextlib.suppress(AttributeError):
            if store._store.session.read_only:
                _keep(key, store._store)

    return set_state


def _key_of(definition: Hashable) -> Hashable:
    """Stores take settings from the environment, and a forked process cannot use its parent's connections."""
    return definition, os.getpid(), frozenset(os.environ.copy().items())


def _keep(key: Hashable, store: object) -> None:
    if key not in _stores and len(_stores) < _STORES_MAX:
        expiry = threading.Timer(_LIFETIME_SECONDS, _stores.pop, (key, None))
        expiry.daemon = True
        expiry.start()
        _stores[key] = store
