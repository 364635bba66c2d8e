"""The records of the functions that tasks of arrays call. Each module registers them beside their rules."""

from starling._blocks.rules import (
    elementwise,
    formulas,
    groups,
    histograms,
    interpolation,
    layout,
    least_squares,
    nested_calls,
    partials,
    positions,
    quantiles,
    random_blocks,
    reductions,
    scans,
    storage,
    without_rules,
)

__all__ = [
    "elementwise",
    "formulas",
    "groups",
    "histograms",
    "interpolation",
    "layout",
    "least_squares",
    "nested_calls",
    "partials",
    "positions",
    "quantiles",
    "random_blocks",
    "reductions",
    "scans",
    "storage",
    "without_rules",
]
