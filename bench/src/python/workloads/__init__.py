"""Typical Dask user workloads, and their data. They are independent of the system that runs them.

A workload is a function from a :class:`Context` to its answer. One that writes files returns a function that reads the
answer from them, which is not timed. Sizes in docstrings are those at size 1.

This module only lists the workloads, so that a cluster imports no more libraries than its group needs.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

# The size of the samples on which the groups with `has_archive` run first.
SAMPLE_SIZE = 0.002


@dataclass(frozen=True)
class Context:
    """The input of a workload. `client` is also the default scheduler of Dask's collections."""

    client: Any
    as_completed: Callable[[Iterable[Any]], Iterator[Any]]
    # The processes that run tasks.
    pids: list[int]
    size: float
    data: Path
    # A path at which the workload may create a directory.
    output: Path

    def scale(self, count: int, minimum: int = 2, dimensions: int = 1) -> int:
        """A count at this size, for work that grows with `count ** dimensions`."""
        return max(minimum, round(count * float(self.size ** (1 / dimensions))))


@dataclass(frozen=True)
class Group:
    """Workloads that share a cluster."""

    name: str
    # The module of this package that has the functions.
    module: str
    functions: tuple[str, ...]
    has_frames: bool = False
    # True if it reads the data of `archive.py`. Each workload then runs on a sample first, which pays for its imports.
    has_archive: bool = False
    # Each worker's memory limit in bytes, if it is part of the workload.
    memory_limit: int | None = None

    def name_case(self, function: str) -> str:
        return f"{self.name}-{function.replace('_', '-')}"


GROUPS = (
    Group("tpch", "tpch", tuple(f"q{number:02}" for number in range(1, 23)), has_frames=True),
    Group(
        "frames", "frames", ("groupby_many", "groupby_csv", "parquet_etl", "align", "shuffle", "join"), has_frames=True
    ),
    Group(
        "everyday",
        "everyday",
        (
            "first_look",
            "narrow_types",
            "compressed_export",
            "query_strings",
            "cleaning",
            "monthly",
            "lookup_join",
            "notebook",
            "convert",
        ),
        has_frames=True,
    ),
    Group("mixed", "mixed", ("join_function", "persisted", "generated"), has_frames=True),
    Group(
        "arrays",
        "arrays",
        ("quadratic_mean", "anom_mean", "double_diff", "basic_sum", "dot", "map_overlap", "columns_to_rows", "climate"),
    ),
    Group("earth", "earth", ("covariances", "global_mean", "seasons", "basins", "hot_days", "trends", "cold_spells")),
    Group(
        "notebooks",
        "notebooks",
        (
            "el_nino",
            "ensemble_warming",
            "wind_power",
            "eddies",
            "heavy_rain",
            "leading_modes",
            "slopes",
            "cell_activity",
            "ship_track",
            "flight_delays",
        ),
        has_archive=True,
    ),
    Group(
        "tutorials",
        "tutorials",
        (
            "heat_stress",
            "seasonal_means",
            "coral_bleaching",
            "mixed_layer",
            "drought",
            "spectra",
            "land_cover",
            "publish",
            "flat_field",
            "baskets",
        ),
        has_archive=True,
    ),
    Group(
        "analyses",
        "analyses",
        (
            "taxi_tips",
            "fill_gaps",
            "fleet_usage",
            "air_quality",
            "segments",
            "growing_season",
            "heat_content",
            "bias_correction",
            "marine_heatwaves",
            "flood_extent",
        ),
        has_archive=True,
    ),
    Group(
        "classics",
        "classics",
        (
            "dot_product",
            "overlap_sample",
            "swap_axes",
            "anom_mean",
            "monthly_means",
            "column_chain",
            "join_big",
            "hive_first",
            "csv_basic",
            "frame_in_memory",
        ),
        has_archive=True,
    ),
    Group("classics", "classics", ("vorticity", "spilling"), has_archive=True, memory_limit=500_000_000),
    Group("futures", "futures", ("roundtrip", "noops", "shared_inputs", "pipeline", "uneven", "straggler")),
    Group("low-memory", "arrays", ("large_anom_mean",), memory_limit=400_000_000),
)
