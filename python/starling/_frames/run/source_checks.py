"""Checks what a plan has assumed about its sources: unknown categories, and the dtypes that users' functions return.

If the data differs from an assumption, the real value is recorded in the `Findings`, and the computation is planned
again. The next plan reuses the partitions, so no function runs twice. A source is read again only if that plan is the
first to need Dask's optimizer.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeAlias

import numpy as np
import pyarrow as pa

from starling._frames.convert import Field, MetaMismatch, schema_of
from starling._frames.dtypes import Dtype, arrow_type, is_provisional, kind_of, same_dtype
from starling._frames.plan.outcomes import PlanOutdated, ReplanReason
from starling._frames.run.step_execution import common_dtype
from starling._frames.tasks import source_tasks, step_tasks
from starling._frames.translate import failures
from starling._frames.translate.categories import (
    CATEGORIES_MAX,
    Agreement,
    Categories,
    CategoryColumn,
    CategoryQuery,
    PartitionCategories,
    combine_categories,
)
from starling._frames.translate.sql import Statement
from starling._frames.translate.translator import Translator, dtype_key
from starling._sql.arrow_exchange import Partitions, TemporaryTable, fetch_rows
from starling.errors import FutureCancelledError, StarlingError

if TYPE_CHECKING:
    from starling.client import Client
    from starling.future import Future

_Report: TypeAlias = dict[str, tuple[Dtype, int, int]]
"""What `source_tasks.read_report` returns for a partition. For each field: the dtype, the number of rows, and the
number of values that are not missing. The dtype is None for a field with too many categories."""
_Conversion: TypeAlias = Callable[[pa.Table], object]

_REPORT_PRIORITY: Final = 2**20
"""The computation waits for the tasks that read reports, so they run ahead of queued ones."""
_SAMPLE_PARTITIONS: Final = 2
"""This many partitions are checked before the others, so that little work is lost if tasks must take over."""
_UNSAMPLED_PARTITIONS_MAX: Final = 4 * _SAMPLE_PARTITIONS
"""A table with no more partitions than this is checked all at once."""


class SourcePartitions(Partitions):
    """The Arrow partitions in which tasks hand some fields of a source to the engine."""

    def __init__(self, futures: Sequence[Future], fields: Sequence[Field]) -> None:
        super().__init__(futures, schema_of(fields))
        self.fields = fields
        self.categories: dict[str, Categories] | None = None
        """The categories of each field, once all partitions have been recoded to them."""
        self._report_futures: list[Future] = []
        self._reports: list[_Report] = []
        """The reports that have been gathered so far, which are those of the first partitions."""

    def has_fields(self, fields: Sequence[Field]) -> bool:
        """Ignores the dtypes, since a later plan has corrected those that an earlier one assumed."""
        wanted = {repr((field.name, field.source, field.key)) for field in fields}
        present = {repr((field.name, field.source, field.key)) for field in self.fields}
        return wanted <= present

    def fetch_reports(self, client: Client, count: int | None = None) -> list[_Report]:
        """Waits for the first `count` partitions, or for all, and returns their reports."""
        if not self._report_futures:
            categories_per_partition_max = CATEGORIES_MAX // len(self.futures)
            read_report = partial(source_tasks.read_report, categories_per_partition_max)
            self._report_futures = client.map(read_report, self.futures, pure=False, priority=_REPORT_PRIORITY)
        if missing := self._report_futures[len(self._reports) : count]:
            try:
                self._reports += client.gather(missing)
            except (StarlingError, FutureCancelledError):
                raise
            except Exception as error:
                # The partition's task has failed. A query that read the partition would raise this kind of error.
                raise StarlingError(f"{type(error).__name__}: {error}") from error
        return self._reports[:count]

    def convert(self, client: Client, conversions: Sequence[_Conversion | None]) -> None:
        """Applies one conversion to each partition, in a task. None leaves a partition as it is."""
        converted = []
        for conversion, future in zip(conversions, self.futures, strict=True):
            if conversion is None:
                converted.append(future)
            else:
                converted.append(client.submit(conversion, future, pure=False))
        self._futures = converted


class ReadyQuery(NamedTuple):
    """A query for categories that can run now, with its SQL."""

    query: CategoryQuery
    statement: Statement


def find_category_queries(translator: Translator, used_names: Collection[str]) -> list[ReadyQuery]:
    """Returns the queries whose results SQL with these generated names needs. A query that itself needs the result of
    another is left to a later plan."""
    pending: dict[str, CategoryQuery] = {}
    for name, check in translator.category_checks.items():
        if name in used_names and isinstance(check, CategoryQuery) and check.select:
            pending[name] = check

    ready = []
    for query in pending.values():
        _, (statement,) = translator.ctes.statements([query.select or ""])
        if pending.keys().isdisjoint(statement.names):
            ready.append(ReadyQuery(query, statement))
    return ready


def check_categories(
    client: Client, translator: Translator, used_names: Collection[str], tables: Mapping[str, Any]
) -> None:
    """Finds the unknown categories that SQL with these generated names needs. Raises `PlanOutdated` if it finds any."""
    _check_category_columns(client, translator, used_names, tables)
    queries = find_category_queries(translator, used_names)
    for query, statement in queries:
        inputs = {name: table for name, table in tables.items() if name in statement.names}
        _run_category_query(client, query, statement, inputs, translator.findings.sources)
    if queries:
        raise PlanOutdated(ReplanReason.CATEGORIES)


def _check_category_columns(
    client: Client, translator: Translator, used_names: Collection[str], tables: Mapping[str, SourcePartitions]
) -> None:
    """Checks the categoricals of sources, whose tasks report the categories of each partition."""
    columns = []
    for name, check in translator.category_checks.items():
        # A field is unused if only a stage that has already run reads it. It was checked before that stage.
        if name in used_names and isinstance(check, CategoryColumn) and check.field in used_names:
            columns.append(check)

    for column in columns:
        table = tables[column.table]
        if len(table.futures) > _UNSAMPLED_PARTITIONS_MAX:
            reports = table.fetch_reports(client, _SAMPLE_PARTITIONS)
            sample = [PartitionCategories(*report[column.field]) for report in reports]
            _check_sample(column.key, column.assumed, sample)

    is_outdated = False
    for column in columns:
        categories = _unify_categories(client, tables[column.table]).get(column.field)
        if is_provisional(column.assumed.dtype):
            _record_categories(translator.findings.sources, column.key, categories)
            is_outdated = True
            if categories and column.cache is not None:
                column.cache[column.key] = categories
        elif categories is None or not same_dtype(categories.dtype, column.assumed.dtype):
            raise MetaMismatch("the categories of a column have changed while it was read")
    if is_outdated:
        raise PlanOutdated(ReplanReason.CATEGORIES)


def _run_category_query(
    client: Client,
    query: CategoryQuery,
    statement: Statement,
    tables: dict[str, TemporaryTable],
    findings: dict[str, Any],
) -> None:
    """Runs the query, and records its result in `findings`."""
    assert query.interpret is not None
    if query.assumed is None:
        # The result is not a list of categories, so there is no assumption that a sample could refute.
        rows = fetch_rows(client, statement.sql, tables)
        findings[query.key] = query.interpret(rows)
        return

    samples: dict[str, TemporaryTable] = {}
    for name, table in tables.items():
        if isinstance(table, Partitions) and len(table.futures) > _UNSAMPLED_PARTITIONS_MAX:
            samples[name] = Partitions(table.futures[:_SAMPLE_PARTITIONS], table.schema)
    if samples:
        rows = fetch_rows(client, statement.sql, tables | samples)
        # The partitions outside the sample appear to be empty.
        sample = [partition for partition in query.interpret(rows) if partition.rows]
        _check_sample(query.key, query.assumed, sample)

    rows = fetch_rows(client, statement.sql, tables)
    categories = combine_categories(query.interpret(rows))
    _record_categories(findings, query.key, categories)


def _check_sample(key: str, assumed: Categories, sample: Sequence[PartitionCategories]) -> None:
    """Raises `PlanOutdated` if even these few partitions agree less on their categories than the plan assumes."""
    if not is_provisional(assumed.dtype) or not any(partition.values for partition in sample):
        return
    categories = combine_categories(sample)
    if categories is None or categories.agreement < assumed.agreement:
        _record_disagreement(key, categories)
        raise PlanOutdated(ReplanReason.CATEGORIES)


def _record_categories(findings: dict[str, Any], key: str, categories: Categories | None) -> None:
    """`categories` is None if the engine cannot use them."""
    if categories is not None:
        findings[key] = categories
    _record_disagreement(key, categories)


def _record_disagreement(key: str, categories: Categories | None) -> None:
    """Records the lowest level of `Agreement` that the partitions do not reach. Later computations then decline a step
    that needs it before they read anything."""
    if categories is None:
        failures.record_disagreement(key, Agreement.NONE)
    elif categories.agreement < Agreement.EQUAL:
        failures.record_disagreement(key, categories.agreement + 1)


def _unify_categories(client: Client, table: SourcePartitions) -> dict[str, Categories]:
    """Recodes the partitions, so that each field has the same categories in all of them, and returns those by field.
    Fields whose categories the engine cannot use are left out."""
    if table.categories is not None:
        return table.categories
    reports = table.fetch_reports(client)
    table.categories = {}
    # For each partition, and each field that it must recode: an array that maps the old codes to the new ones.
    code_maps: list[dict[str, np.ndarray]] = [{} for _ in reports]
    for name in reports[0]:
        categories = combine_categories([PartitionCategories(*report[name]) for report in reports])
        if categories is None:
            continue
        table.categories[name] = categories
        for code_map, partition in zip(code_maps, categories.partitions, strict=True):
            new_codes = categories.dtype.categories.get_indexer(partition.dtype.categories)
            if not np.array_equal(new_codes, np.arange(len(new_codes))):
                code_map[name] = new_codes
    conversions = [partial(source_tasks.recode, code_map) if code_map else None for code_map in code_maps]
    table.convert(client, conversions)
    return table.categories


def check_dtypes(
    client: Client, translator: Translator, name: str, fields: Sequence[Field], table: SourcePartitions, is_strict: bool
) -> bool:
    """Checks that the Python table with this name has the dtypes of these fields, once its partitions are concatenated.

    If it does, casts the partitions that differ, and returns true. Otherwise records the real dtypes, and returns
    false. With `is_strict`, the partitions must not differ from each other, since a later step could observe that.
    """
    reports = table.fetch_reports(client)
    reported_fields = [field for field in fields if field.name in reports[0]]
    corrections = {}
    for field in reported_fields:
        dtype = _find_real_dtype(field, reports, is_strict)
        if not same_dtype(dtype, field.dtype):
            corrections[dtype_key(translator.sources[name], field)] = dtype
    if corrections:
        translator.findings.sources.update(corrections)
        return False

    _cast_partitions(client, table, reported_fields, reports)
    # The table may come from an earlier plan, whose fields had the assumed dtypes.
    current_fields = {field.name: field for field in fields}
    table.schema = schema_of([current_fields.get(field.name, field) for field in table.fields])
    return True


def _find_real_dtype(field: Field, reports: Sequence[_Report], is_strict: bool) -> Dtype:
    """Returns the field's dtype over all partitions. Raises `MetaMismatch` if the engine does not support it."""
    lengths_and_dtypes = []
    for report in reports:
        partition_dtype, length, _ = report[field.name]
        lengths_and_dtypes.append((length, partition_dtype))
    dtype = common_dtype(lengths_and_dtypes, is_strict)
    if kind_of(dtype) is None:
        dtype_names = {str(partition_dtype) for _, partition_dtype in lengths_and_dtypes}
        actual = " and ".join(sorted(dtype_names))
        raise MetaMismatch(f"column {field.key!r} is {actual} in the partitions, but {field.dtype} in meta")
    return dtype


def _cast_partitions(
    client: Client, table: SourcePartitions, fields: Sequence[Field], reports: Sequence[_Report]
) -> None:
    """Gives the dtypes of these fields to each partition that reports others."""
    arrow_types = {field.name: arrow_type(field.dtype) for field in fields}
    cast = partial(step_tasks.cast_columns, arrow_types)
    conversions: list[_Conversion | None] = []
    for report in reports:
        conversions.append(None if _has_dtypes(report, fields) else cast)
    table.convert(client, conversions)


def _has_dtypes(report: _Report, fields: Sequence[Field]) -> bool:
    for field in fields:
        dtype, _, _ = report[field.name]
        if not same_dtype(dtype, field.dtype):
            return False
    return True
