"""Combines the summaries of a shuffle's writes into the *plan* that all its reads take. This runs on a worker."""

from __future__ import annotations

import uuid
from types import SimpleNamespace
from typing import Any, TypeAlias

import cloudpickle
import numpy as np
import pandas as pd

from starling._protocol.portable_functions import PortableFunction
from starling._shuffle.frames.sizes import check_sizes

_NewCodes: TypeAlias = dict[int, np.ndarray]
"""For some categorical arrays of a layout, by their numbers: the new code for each old one."""


@PortableFunction
def plan_reads(summaries: list[dict[str, Any]], settings: SimpleNamespace) -> SimpleNamespace:
    # Returns the plan. Raises an error if a partition is too large, so that no read fetches it.
    # `FrameShuffle.plan_task` describes the settings.
    suspects = {}
    if settings.limit is not None:
        suspects = check_sizes([summary["sizes"] for summary in summaries], settings.targets, settings.limit)

    layouts, layout_numbers = _distinct([summary["layout"] for summary in summaries])
    layouts = [SimpleNamespace(**layout) for layout in layouts]
    # For categories that the client knows, a write has sent only their token in place of a template.
    known = {token: pd.Categorical([], dtype=dtype) for token, dtype in settings.known_categories.items()}
    for layout in layouts:
        layout.templates = [known[template] if type(template) is str else template for template in layout.templates]

    new_codes = {}
    if settings.unites_categories:
        # Only the categories of sources with rows are united.
        used_layouts = {}
        for number, summary in zip(layout_numbers, summaries, strict=True):
            if summary["has_rows"]:
                used_layouts[number] = layouts[number]
        codes_by_layout = dict(zip(used_layouts, _unite_categories(list(used_layouts.values())), strict=True))
        for source, number in enumerate(layout_numbers):
            if codes_by_layout.get(number):
                new_codes[source] = codes_by_layout[number]
    if new_codes:
        # Layouts that differed only in their categories are equal now.
        layouts, new_numbers = _distinct(layouts)
        layout_numbers = [new_numbers[number] for number in layout_numbers]

    records, record_numbers = _distinct([summary["record"] for summary in summaries])
    return SimpleNamespace(
        # The distinct layouts, and the position of each source's among them.
        layouts=layouts,
        layout_numbers=layout_numbers,
        # The same for the dtypes of records.
        records=records,
        record_numbers=record_numbers,
        # The `_NewCodes` of each source whose categories have changed.
        new_codes=new_codes,
        # The error message for each target that may not fit, and what identifies this run in their events.
        suspects=suspects,
        token=uuid.uuid4().hex if suspects else None,
        # See `FrameShuffle.label_groups`.
        label_groups=None if settings.label_groups is None else np.array(settings.label_groups, "i4"),
    )


@PortableFunction
def _distinct(values: list[Any]) -> tuple[list[Any], list[int]]:
    # Returns the values that have different pickles, and the position of each given value among them.
    number_by_pickle: dict[bytes, int] = {}
    value_by_number = {}
    numbers = []
    for value in values:
        number = number_by_pickle.setdefault(cloudpickle.dumps(value), len(number_by_pickle))
        value_by_number[number] = value
        numbers.append(number)
    return list(value_by_number.values()), numbers


@PortableFunction
def _unite_categories(layouts: list[SimpleNamespace]) -> list[_NewCodes]:
    # Gives the layouts the union of their categories in each column, in place. Returns the new codes of each layout.
    # Ordered categories are left alone, and so are categories of different dtypes.
    members_by_column: dict[tuple[int, Any], list[tuple[int, int]]] = {}
    for layout_number, layout in enumerate(layouts):
        for array_number, template in enumerate(layout.templates):
            if type(template) is not pd.Categorical or template.ordered:
                continue
            # The number of a column's array may differ between layouts. Index levels count as the columns -1, -2, ...
            level = array_number - len(layout.positions)
            column = -1 - level if level >= 0 else layout.positions[array_number][0]
            members = members_by_column.setdefault((column, template.categories.dtype), [])
            members.append((layout_number, array_number))

    new_codes: list[_NewCodes] = [{} for _ in layouts]
    for members in members_by_column.values():
        if len(members) < 2:
            continue
        templates = [layouts[layout_number].templates[array_number] for layout_number, array_number in members]
        union = pd.api.types.union_categoricals(templates)
        for (layout_number, array_number), template in zip(members, templates, strict=True):
            layouts[layout_number].templates[array_number] = union
            if not template.categories.equals(union.categories):
                # The code of a missing value is -1. As an index, it selects the -1 that is appended here.
                codes = np.append(union.categories.get_indexer(template.categories), -1)
                new_codes[layout_number][array_number] = codes.astype(union.codes.dtype)
    return new_codes
