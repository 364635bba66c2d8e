"""The records of the functions that tasks of arrays call. Each module registers them beside their rules."""

from starling._blocks.rules import elementwise, groups, layout, least_squares, partials, quantiles, reductions, storage

__all__ = ["elementwise", "groups", "layout", "least_squares", "partials", "quantiles", "reductions", "storage"]
