"""Finds what a plan has had to assume about its sources: unknown categories, and the dtypes of users' functions.

A finding that the plan lacks is recorded, and raises `PlanOutdated`. The next plan takes over the partitions, so no
function runs twice. A source is read again only if that plan is the first to need Dask's optimizer.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import numpy as np

from starling._frames.convert import Field, MetaMismatch, schema_of
from starling._frames.dtypes import arrow_type, is_provisional, kind_of, same_dtype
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
from starling._sql.arrow_exchange import Partitions, fetch_rows
from starling.errors import FutureCancelledError, StarlingError

if TYPE_CHECKING:
    from starling.client import Client
    from starling.future import Future

_PRIORITY: Final = 2**20
"""The computation waits for these tasks, so they run ahead of queued ones."""
_SAMPLE_PARTITIONS: Final = 2
"""They are checked first, so that little is lost if tasks must take over."""


class SourcePartitions(Partitions):
    """The partitions that tasks have made of these fields of a source."""

    def __init__(self, futures: Sequence[Future], fields: Sequence[Field]) -> None:
        super().__init__(futures, schema_of(fields))
        self.fields = fields
        self.categories: dict[str, Categories] | None = None
        """By field, once the codes of all partitions refer to them."""
        self._report_futures: list[Future] = []
        self._reports: list[dict[str, tuple[Any, int, int]]] = []

    def has_fields(self, fields: Sequence[Field]) -> bool:
        return {repr(field[:3]) for field in fields} <= {repr(field[:3]) for field in self.fields}

    def reports(self, client: Client, count: int | None = None) -> list[dict[str, tuple[Any, int, int]]]:
        """`source_tasks.read_report` of the first partitions, or of all."""
        if not self._report_futures:
            read = partial(source_tasks.read_report, CATEGORIES_MAX // len(self.futures))
            self._report_futures = client.map(read, self.futures, pure=False, priority=_PRIORITY)
        if pending := self._report_futures[len(self._reports) : count]:
            try:
                self._reports += client.gather(pending)
            except (StarlingError, FutureCancelledError):
                raise
            except Exception as error:
                # As if a query had read the partition.
                raise StarlingError(f"{type(error).__name__}: {error}") from error
        return self._reports[:count]

    def convert(self, client: Client, functions: Sequence[Any]) -> None:
        """Replaces each partition for which there is a function."""
        pairs = zip(functions, self.futures, strict=True)
        self._futures = [client.submit(function, it, pure=False) if function else it for function, it in pairs]


def category_queries(translator: Translator, names: Collection[str]) -> list[tuple[CategoryQuery, Statement]]:
    """The queries that a plan with these names waits for, and that wait for no other."""
    checks = translator.category_checks.items()
    pending = {name: it for name, it in checks if name in names and isinstance(it, CategoryQuery) and it.select}
    statements = ((query, translator.ctes.statements([query.select or ""])[1][0]) for query in pending.values())
    return [(query, statement) for query, statement in statements if pending.keys().isdisjoint(statement.names)]


def check_categories(client: Client, translator: Translator, names: Collection[str], tables: Mapping[str, Any]) -> None:
    found, checks = translator.findings.sources, translator.category_checks.items()
    columns = [item for name, item in checks if name in names and isinstance(item, CategoryColumn)]
    # A field that only a finished stage has read was checked before that, and is not read again.
    columns = [column for column in columns if column.field in names]
    for column in columns:
        if len(tables[column.table].futures) > 4 * _SAMPLE_PARTITIONS:
            sample = tables[column.table].reports(client, _SAMPLE_PARTITIONS)
            _check_sample(column.key, column.assumed, [PartitionCategories(*it[column.field]) for it in sample])
    is_outdated = False
    for column in columns:
        categories = _unite_partitions(client, tables[column.table]).get(column.field)
        if is_provisional(column.assumed.dtype):
            _record(found, column.key, categories)
            is_outdated = True
            if categories and column.cache is not None:
                column.cache[column.key] = categories
        elif categories is None or not same_dtype(categories.dtype, column.assumed.dtype):
            raise MetaMismatch("the categories of a column have changed while it was read")
    if is_outdated:
        raise PlanOutdated(ReplanReason.CATEGORIES)
    queries = category_queries(translator, names)
    for query, statement in queries:
        _run_query(
            client, query, statement, {name: it for name, it in tables.items() if name in statement.names}, found
        )
    if queries:
        raise PlanOutdated(ReplanReason.CATEGORIES)


def _run_query(
    client: Client, query: CategoryQuery, statement: Statement, tables: dict[str, Any], found: dict[str, Any]
) -> None:
    assert query.interpret is not None
    if query.assumed is None:
        found[query.key] = query.interpret(fetch_rows(client, statement.sql, tables))
        return
    sample = {
        name: Partitions(table.futures[:_SAMPLE_PARTITIONS], table.schema)
        for name, table in tables.items()
        if isinstance(table, Partitions) and len(table.futures) > 4 * _SAMPLE_PARTITIONS
    }
    if sample:
        partitions = query.interpret(fetch_rows(client, statement.sql, tables | sample))
        _check_sample(query.key, query.assumed, [item for item in partitions if item.rows])
    _record(found, query.key, combine_categories(query.interpret(fetch_rows(client, statement.sql, tables))))


def _check_sample(key: str, assumed: Categories, partitions: Sequence[PartitionCategories]) -> None:
    if is_provisional(assumed.dtype) and any(item.values for item in partitions):
        categories = combine_categories(partitions)
        if categories is None or categories.agreement < assumed.agreement:
            _record({}, key, categories)
            raise PlanOutdated(ReplanReason.CATEGORIES)


def _record(found: dict[str, Any], key: str, categories: Categories | None) -> None:
    """Later computations then decline what these categories rule out before they read anything."""
    if categories is None:
        failures.record_disagreement(key, Agreement.NONE)
        return
    found[key] = categories
    if categories.agreement < Agreement.EQUAL:
        failures.record_disagreement(key, categories.agreement + 1)


def _unite_partitions(client: Client, table: SourcePartitions) -> dict[str, Categories]:
    """Gives all partitions the same codes. The result lacks the fields whose categories the engine cannot use."""
    if table.categories is None:
        reports, table.categories = table.reports(client), {}
        new_codes: list[dict[str, np.ndarray]] = [{} for _ in reports]
        for name in reports[0]:
            if categories := combine_categories([PartitionCategories(*report[name]) for report in reports]):
                table.categories[name] = categories
                for changes, partition in zip(new_codes, categories.partitions, strict=True):
                    codes = categories.dtype.categories.get_indexer(partition.dtype.categories)
                    changes |= {} if np.array_equal(codes, np.arange(len(codes))) else {name: codes}
        table.convert(client, [changes and partial(source_tasks.recode, changes) for changes in new_codes])
    return table.categories


def check_dtypes(
    client: Client, translator: Translator, name: str, fields: Sequence[Field], table: SourcePartitions, is_strict: bool
) -> bool:
    """Returns false if a Python table has other dtypes than these fields. Otherwise all its partitions get them. With
    `is_strict`, a later step could tell if they had differed."""
    reports, changes = table.reports(client), {}
    reported = [field for field in fields if field.name in reports[0]]
    for field in reported:
        dtypes = [(report[field.name][1], report[field.name][0]) for report in reports]
        if kind_of(dtype := common_dtype(dtypes, is_strict)) is None:
            actual = " and ".join(sorted({str(item) for _, item in dtypes}))
            raise MetaMismatch(f"column {field.key!r} is {actual} in the partitions, but {field.dtype} in meta")
        if not same_dtype(dtype, field.dtype):
            changes[dtype_key(translator.sources[name], field)] = dtype
    if changes:
        translator.findings.sources.update(changes)
        return False
    cast = partial(step_tasks.cast_columns, {field.name: arrow_type(field.dtype) for field in reported})
    is_same = (all(same_dtype(report[it.name][0], it.dtype) for it in reported) for report in reports)
    table.convert(client, [None if item else cast for item in is_same])
    by_name = {field.name: field for field in fields}
    table.schema = schema_of([by_name.get(field.name, field) for field in table.fields])
    return True
