"""The names by which Dask's setting `starling.skip-passes` switches off optimizations that are no pass over a graph.

Most of them are patches. A patch stays installed, reads the setting of its own process at each call, and then calls
the original.
"""

from __future__ import annotations

import ast
import base64
import enum
import functools
import json
import os
from typing import Final

from starling._dask_compat.private_members import INHERITED_CONFIG_VARIABLE, loaded_dask_config

SKIP_SETTING: Final = "starling.skip-passes"


class Switch(enum.Enum):
    """The value is the name in the setting. `docs/reference/messages.md` describes each."""

    CACHE_PARQUET_METADATA = "cache_parquet_metadata"
    PREDICT_MERGE_METAS = "predict_merge_metas"
    SHARE_METAS = "share_metas"
    COMPUTE_DIVISIONS = "compute_divisions"
    SHORTEN_HEAD_READS = "shorten_head_reads"
    SHARE_CHUNK_OFFSETS = "share_chunk_offsets"
    USE_EXCHANGES = "use_exchanges"
    CACHE_NUMBA_KERNELS = "cache_numba_kernels"
    MAP_BAGS_DIRECTLY = "map_bags_directly"
    OPEN_NETCDF_LAZILY = "open_netcdf_lazily"
    SHARE_ARRAYS = "share_arrays"
    SHARE_STORES = "share_stores"
    OMIT_SIZE_REQUESTS = "omit_size_requests"
    OVERLAP_IO = "overlap_io"

    def is_off(self) -> bool:
        """True if the setting has this name, or `all`. Invalid names are ignored here: a computation refuses them."""
        # A worker may not have imported Dask, or may be halfway through that import.
        config = loaded_dask_config()
        setting = _read_setting_of_environment() if config is None else config.get(SKIP_SETTING, None)
        if not setting:
            return False
        return any(name in ("all", self.value) for name in split_names(setting))


@functools.cache
def _read_setting_of_environment() -> object:
    """The setting as Dask would find it in its variable, or else in the configuration that the client has passed on."""
    if text := os.environ.get("DASK_STARLING__SKIP_PASSES"):
        try:
            return ast.literal_eval(text)
        except (SyntaxError, ValueError):
            return text
    try:
        section = json.loads(base64.urlsafe_b64decode(os.environ[INHERITED_CONFIG_VARIABLE]))["starling"]
        return section.get("skip-passes") or section.get("skip_passes")
    except (AttributeError, LookupError, TypeError, ValueError):
        return None


def split_names(setting: object) -> list[object]:
    """The items of a value of the setting, which need not be valid names."""
    if isinstance(setting, str):
        # An environment variable has the names in one string.
        return [*setting.replace(",", " ").split()]
    if isinstance(setting, (list, tuple, set, frozenset)):
        return list(setting)
    return [setting]
