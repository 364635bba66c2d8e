"""Combines the summaries of a shuffle's writes into the plan that all its reads take. This runs on a worker."""

from __future__ import annotations

import uuid
from types import SimpleNamespace
from typing import Any

import cloudpickle
import numpy as np
import pandas as pd

from starling._protocol.portable_functions import PortableFunction
from starling._shuffle.frames.sizes import check_sizes


@PortableFunction
def plan_reads(summaries: list[dict[str, Any]], settings: SimpleNamespace) -> SimpleNamespace:
    """The distinct layouts and record dtypes, and the numbers of each source's. Raises an error if a partition is
    too large, so that no read fetches it. `Shuffle.plan_task` describes the settings."""
    suspects = {}
    if settings.limit is not None:
        suspects = check_sizes([summary["sizes"] for summary in summaries], settings.targets, settings.limit)
    layouts, numbers = _distinct([summary["layout"] for summary in summaries])
    layouts = [SimpleNamespace(**layout) for layout in layouts]
    known = {token: pd.Categorical([], dtype=dtype) for token, dtype in settings.known_categories.items()}
    for layout in layouts:
        layout.templates = [known[template] if type(template) is str else template for template in layout.templates]
    new_codes = {}
    if settings.unites_categories:
        used = dict.fromkeys(number for number, it in zip(numbers, summaries, strict=True) if it["has_rows"])
        by_layout = dict(zip(used, _unite_categories([layouts[number] for number in used]), strict=True))
        new_codes = {source: by_layout[number] for source, number in enumerate(numbers) if by_layout.get(number)}
    if new_codes:
        layouts, united_numbers = _distinct(layouts)
        numbers = [united_numbers[number] for number in numbers]
    records, record_numbers = _distinct([summary["record"] for summary in summaries])
    return SimpleNamespace(
        layouts=layouts,
        layout_numbers=numbers,
        records=records,
        record_numbers=record_numbers,
        new_codes=new_codes,
        suspects=suspects,
        token=uuid.uuid4().hex if suspects else None,
        label_groups=None if settings.label_groups is None else np.array(settings.label_groups, "i4"),
    )


@PortableFunction
def _distinct(values: list[Any]) -> tuple[list[Any], list[int]]:
    """The values that have different pickles, and the position of each value among them."""
    positions: dict[bytes, int] = {}
    numbers = [positions.setdefault(cloudpickle.dumps(value), len(positions)) for value in values]
    return list(dict(zip(numbers, values, strict=True)).values()), numbers


@PortableFunction
def _unite_categories(layouts: list[SimpleNamespace]) -> list[dict[int, np.ndarray]]:
    """Gives the layouts the union of their categories. Returns the new codes of each, by the number of the array."""
    new_codes: list[dict[int, np.ndarray]] = [{} for _ in layouts]
    by_column: dict[Any, list[tuple[int, int]]] = {}
    for position, layout in enumerate(layouts):
        for number, template in enumerate(layout.templates):
            if type(template) is pd.Categorical and not template.ordered:
                is_level = number >= len(layout.positions)
                column = len(layout.positions) - 1 - number if is_level else layout.positions[number][0]
                by_column.setdefault((column, template.categories.dtype), []).append((position, number))
    for members in (members for members in by_column.values() if len(members) > 1):
        templates = [layouts[position].templates[number] for position, number in members]
        union = pd.api.types.union_categoricals(templates)
        for (position, number), template in zip(members, templates, strict=True):
            layouts[position].templates[number] = union
            if not template.categories.equals(union.categories):
                # The code of a missing value is -1, and selects the last item.
                codes = np.append(union.categories.get_indexer(template.categories), -1)
                new_codes[position][number] = codes.astype(union.codes.dtype)
    return new_codes
