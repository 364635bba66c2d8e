"""Generates random tables, and random queries over them that have a deterministic result.

Every table and derived table has the same columns: integers `id`, `k` and `n`, a float `x` and a string `s`.
`k` is skewed. Floats are multiples of 1/4, so that their sums do not depend on the order. The table `edges` has
columns of more types, with values at their limits.
"""

from __future__ import annotations

import itertools
import math
import random
from collections.abc import Callable
from datetime import date, datetime
from decimal import Decimal

import pyarrow as pa

TABLES = ("a", "b", "c")
COLUMNS = ("id", "k", "n", "x", "s")
TIMES = (
    "1700-01-01",
    "1969-12-31 23:59:59",
    "2020-01-01",
    "2020-01-01 00:00:01",
    "2020-01-01 18:00",
    "2020-01-02 06:00",
)
EDGES: dict[str, tuple[pa.DataType, list[object]]] = {
    "small": (pa.int32(), [-(2**31), -1, 0, 1, 5, 2**31 - 1]),
    "large": (pa.int64(), [-(2**63), -(2**31) - 1, 0, 1, 5, 2**31, 2**63 - 1]),
    "price": (
        pa.decimal128(6, 2),
        [Decimal(text) for text in ("-9998.99", "-0.4", "0", "0.96", "1", "1.25", "9999.99")],
    ),
    "x": (pa.float64(), [-math.inf, -0.25, -0.0, 0.0, 1.0, 1.5, 1e300, math.inf, math.nan]),
    "day": (pa.date32(), [date(1, 1, 1), date(1969, 12, 31), date(2020, 1, 1), date(9999, 12, 31)]),
    **{f"time_{unit}": (pa.timestamp(unit), [*map(datetime.fromisoformat, TIMES)]) for unit in ("ms", "us", "ns")},
}


def random_table(rng: random.Random, rows: int) -> pa.Table:
    """A table with a unique `id`. Each other column has its own share of NULLs, which may be none."""

    def column(value: Callable[[], object], kind: pa.DataType) -> pa.Array:
        nulls = rng.choice([0, 0.1, 0.1, 0.5])
        return pa.array([None if rng.random() < nulls else value() for _ in range(rows)], kind)

    keys = max(6, rows // 4)
    special = rng.choice([[math.nan], [math.nan, math.inf], [math.nan, -0.0, 0.0]])
    return pa.table(
        {
            "id": pa.array(sorted(rng.sample(range(2 * rows), rows)), pa.int64()),
            "k": column(lambda: 1 if rng.random() < 0.4 else rng.randrange(keys), pa.int64()),
            "n": column(lambda: rng.randrange(-2, 5), rng.choice([pa.int32(), pa.int64()])),
            "x": column(lambda: rng.choice(special) if rng.random() < 0.15 else rng.randrange(-4, 9) / 4, pa.float64()),
            "s": column(lambda: rng.choice(["", "a", "b", "é", f"a long text {rng.randrange(keys)}"]), pa.string()),
        }
    )


def edge_table(rng: random.Random) -> pa.Table:
    """The table `edges`. Half of its columns are declared non-nullable."""
    rows = 24
    table = pa.table({"id": pa.array(range(rows), pa.int64())})
    for name, (kind, values) in EDGES.items():
        field = pa.field(name, kind, nullable=rng.random() < 0.5)
        table = table.append_column(field, pa.array(rng.choices(values + [None] * field.nullable, k=rows), kind))
    return table


class QueryGenerator:
    """Makes one query. With `is_large` every join has `id` on one side, so that no result is quadratic.

    Afterwards `is_ordered` is true if the order of the query's rows is part of its answer. If there is an
    `overflow_probe`, the query must fail exactly if that one overflows.
    """

    def __init__(self, rng: random.Random, is_large: bool) -> None:
        self.rng = rng
        self.is_large = is_large
        self.aliases = itertools.count()
        self.is_ordered = False
        self.overflow_probe: str | None = None

    def query(self) -> str:
        """The query's text."""
        kinds = [self.filtered, self.join, self.using, self.set_operation, self.grouped, self.window, self.selected]
        ordered = [self.first_rows] + ([] if self.is_large else [self.sorted_rows] * 4)
        kinds += [] if self.is_large else [self.ranked_rows, self.edge_rows, self.edge_rows, self.edge_rows]
        kinds += [] if self.is_large else [self.join_tree, self.correlated, self.arithmetic_rows] * 2
        kinds += [] if self.is_large else [self.lateral, self.repeated]
        kind = self.rng.choice(kinds + ordered)
        self.is_ordered = kind in ordered
        return kind(1 if self.is_large else 2)

    def pick(self, *choices: str) -> str:
        return self.rng.choice(choices)

    def source(self, depth: int) -> tuple[str, str]:
        """An item of FROM, and its alias."""
        alias = f"{self.pick('t', 'u')}{next(self.aliases)}"
        if depth <= 0 or self.rng.random() < 0.7:
            return f"{self.pick(*TABLES)} {alias}", alias
        kinds = [self.filtered, self.first_rows] + (
            [] if self.is_large else [self.join, self.set_of_rows, self.constant_rows]
        )
        return f"({self.rng.choice(kinds)(depth - 1)}) {alias}", alias

    def operator(self) -> str:
        return self.pick("=", "<>", "<", "<=", ">", ">=")

    def integer(self, t: str) -> str:
        plain = [f"{t}.k", f"{t}.n", f"{t}.id"]
        return self.pick(*plain, *plain, f"{t}.k + {t}.n", f"nullif({t}.id, 2)", f"coalesce({t}.n, 0)", f"-{t}.k")

    def comparison(self, t: str) -> str:
        negation = self.pick("", "NOT ")
        return self.pick(
            f"{self.integer(t)} {self.operator()} {self.rng.randrange(5)}",
            f"{self.integer(t)} {self.operator()} {self.integer(t)}",
            f"{t}.x {self.operator()} CAST('{self.pick('0', '1.5', '2', '9', 'NaN')}' AS DOUBLE)",
            f"{t}.x {negation}BETWEEN -1 AND {self.rng.randrange(3)}",
            f"{t}.s {self.operator()} 'a'",
            f"{t}.{self.pick(*COLUMNS)} IS {negation}NULL",
            f"({t}.k IS {negation}DISTINCT FROM {t}.n)",
            f"{t}.n {negation}IN ({', '.join(self.rng.sample(['0', '1', '2', '3', 'NULL'], self.rng.randint(1, 4)))})",
            f"{negation}array_has([{self.pick('1, 2', '1, NULL', f'{t}.n, 3')}], {t}.k)",
            f"CASE WHEN {t}.n <> 0 THEN 7 % {t}.n = 1 ELSE {self.pick('true', 'false', 'NULL')} END",
        )

    def condition(self, t: str, depth: int) -> str:
        draw = self.rng.random()
        if draw < 0.25:
            return f"({self.condition(t, depth)} {self.pick('AND', 'OR')} {self.condition(t, depth - 1)})"
        if draw < 0.37:
            return self.pick("NOT ({})", "NOT ({})", "(({}) IS NULL)", "(({}) IS NOT TRUE)").format(
                self.condition(t, depth)
            )
        return self.subquery(t, depth - 1) if depth > 0 and draw < 0.75 else self.comparison(t)

    def equality(self, t: str, u: str) -> str:
        if self.is_large:
            return self.pick(f"{t}.id = {u}.k", f"{t}.k = {u}.id", f"{t}.id = {u}.id")
        return self.pick(f"{t}.k = {u}.n", f"{t}.id = {u}.k", *(f"{t}.{name} = {u}.{name}" for name in COLUMNS))

    def subquery(self, t: str, depth: int) -> str:
        source, u = self.source(depth)
        terms = [self.condition(u, depth)] if self.rng.random() < 0.6 else ["true"]
        is_correlated = self.rng.random() < 0.5
        terms += [self.equality(t, u)] * is_correlated
        rows = f"FROM {source} WHERE {' AND '.join(terms)}"
        aggregate = self.pick("count(*)", f"max({u}.k)", f"sum({u}.n)")
        if self.rng.random() < 0.2:
            return f"{self.integer(t)} {self.pick(self.operator(), self.operator(), 'IN')} (SELECT {aggregate} {rows})"
        may_loop = is_correlated or not self.is_large
        if may_loop and self.rng.random() < 0.2:
            rows += f" AND {t}.n {self.operator()} {u}.k"
        pairs = [(self.integer(t), self.integer(u))] * 3 + [(f"{t}.x", f"{u}.x"), (f"{t}.s", f"{u}.s"), ("2", f"{u}.n")]
        value, item = self.rng.choice(pairs) if may_loop else (f"{t}.id", f"{u}.k")
        tests = [f"{value} IN", f"{value} NOT IN"] * 2
        tests += ["EXISTS", "NOT EXISTS", f"{value} {self.operator()} {self.pick('ANY', 'ALL')}"] * may_loop
        return f"{self.pick(*tests)} (SELECT {self.pick('', '', 'DISTINCT ')}{item} {rows})"

    def where(self, t: str, depth: int) -> str:
        return f" WHERE {self.condition(t, depth)}" if self.rng.random() < 0.4 else ""

    def order(self, *columns: str) -> str:
        return ", ".join(f"{name} {self.pick('ASC', 'DESC')} NULLS {self.pick('FIRST', 'LAST')}" for name in columns)

    def total_order(self) -> str:
        return self.order(*self.rng.sample(COLUMNS, len(COLUMNS)))

    def filtered(self, depth: int) -> str:
        source, t = self.source(depth)
        return f"SELECT * FROM {source} WHERE {self.condition(t, depth)}"

    def selected(self, depth: int) -> str:
        source, t = self.source(depth - 1)
        return f"SELECT {t}.id, {self.condition(t, depth)} AS v FROM {source}"

    def first_rows(self, depth: int) -> str:
        source, t = self.source(depth)
        limit = f"LIMIT {self.pick('1', '3', '20')} OFFSET {self.pick('0', '0', '2')}"
        return f"SELECT * FROM {source}{self.where(t, depth)} ORDER BY {self.total_order()} {limit}"

    def join_kind(self) -> str:
        return self.pick("JOIN", "LEFT JOIN", "RIGHT JOIN", "FULL JOIN")

    def join(self, depth: int) -> str:
        (left, t), (right, u) = self.source(depth), self.source(depth)
        on = self.equality(t, u)
        if not self.is_large and self.rng.random() < 0.25:
            on = self.pick(f"({t}.k IS NOT DISTINCT FROM {u}.k)", f"{t}.id < {u}.n", f"({on} OR {t}.id = {u}.n)")
            on = self.pick(on, on, on, f"CASE WHEN {t}.n <> 0 AND {u}.k > 0 THEN 7 / {t}.n > {u}.k END")
        on += self.pick("", "", f" AND {self.comparison(self.pick(t, u))}", f" AND {t}.n {self.operator()} {u}.n")
        columns = ", ".join(f"{self.pick(t, u)}.{name}" for name in COLUMNS)
        return f"SELECT {columns} FROM {left} {self.join_kind()} {right} ON {on}{self.where(self.pick(t, u), depth)}"

    def join_condition(self, earlier: list[str], u: str) -> str:
        """A join condition between table `u` and the tables before it."""
        t, other = self.rng.sample(earlier, 2) if len(earlier) > 1 else earlier * 2
        left, right = f"{t}.{self.pick('k', 'n')}", f"{u}.{self.pick('k', 'n')}"
        return self.pick(
            self.equality(t, u),
            f"{left} = {right}",
            f"({left} IS NOT DISTINCT FROM {right})",
            f"({left} IS NOT DISTINCT FROM {right})",
            f"{self.pick(f'{t}.k + {other}.n', f'coalesce({t}.k, {other}.k)')} = {u}.{self.pick('k', 'id')}",
            f"{t}.n {self.operator()} {u}.k",
        )

    def join_tree(self, _: int) -> str:
        """Three tables, which the optimizer may rearrange, drop, or join in another way."""
        joins, first = self.source(0)
        aliases, terms = [first], []
        for _ in range(2):
            source, u = self.source(0)
            grouped = f"(SELECT k, min(id) AS id, max(n) AS n, max(x) AS x, min(s) AS s FROM b GROUP BY k) {u}"
            source = self.pick(source, source, source, grouped)
            on = " AND ".join(self.join_condition(aliases, u) for _ in range(self.rng.choice([1, 1, 2])))
            kind = self.pick("JOIN", "JOIN", "CROSS JOIN", self.join_kind())
            joins += f" {kind} {source}" + f" ON {on}" * (kind != "CROSS JOIN")
            terms += [self.join_condition(aliases, u)] * (self.rng.random() < 0.3)
            aliases.append(u)
        terms += [self.condition(self.pick(*aliases), 0)] * (self.rng.random() < 0.2)
        rows = f"FROM {joins} WHERE {' AND '.join(terms or ['true'])}"
        t, u = self.pick(*aliases), self.pick(*aliases)
        return self.pick(
            f"SELECT count(*) AS v, sum({t}.id) AS w {rows}",
            f"SELECT {self.pick('', 'DISTINCT ')}{t}.k, {u}.n {rows}",
        )

    def correlated_rows(self, t: str) -> tuple[str, str]:
        """FROM and WHERE of a subquery with equalities to the outer row, and an alias in it."""
        (source, u), (second, v) = self.source(0), self.source(0)
        source, v = self.rng.choice([(source, u), (f"{source} JOIN {second} ON {self.equality(u, v)}", v)])
        terms = [
            self.pick(
                self.equality(t, w), f"{w}.k = {t}.k", f"{w}.k + 1 = {t}.id", f"CAST({w}.n > 0 AS BIGINT) = {t}.k"
            )
            for w in self.rng.sample([u, v], self.rng.randint(1, 2))
        ]
        terms += [self.comparison(u)] * (self.rng.random() < 0.3)
        return f"FROM {source} WHERE {' AND '.join(terms)}", self.pick(u, v)

    def aggregate_row(self, t: str) -> str:
        """A subquery with at most one row, in the column `v`. It may have one although no row matches."""
        rows, u = self.correlated_rows(t)
        total = self.pick("count(*)", "count(*)", f"max({u}.k)", f"count(DISTINCT {u}.n)", f"coalesce(sum({u}.id), 7)")
        item = self.pick(total, total, f"{total} + 1", f"{total} * 0 + 1", f"{total} - {t}.id")
        test = self.pick("count(*) < 2", "count(*) > 1", f"count(*) = 0 OR max({u}.n) > 1", f"count(*) > {t}.n")
        return self.pick(
            f"SELECT {item} AS v {rows}",
            f"SELECT {self.pick(item, item, '1')} AS v {rows} HAVING {test}",
            f"SELECT DISTINCT {item} AS v {rows}",
            f"SELECT w + 1 AS v FROM (SELECT {total} AS w {rows}) d WHERE w < 3",
        )

    def correlated(self, depth: int) -> str:
        source, t = self.source(depth - 1)
        rows, u = self.correlated_rows(t)
        negation = self.pick("", "NOT ")
        value = self.pick(
            f"({self.aggregate_row(t)}) {self.operator()} {self.rng.randrange(3)}",
            f"{t}.n {negation}IN ({self.aggregate_row(t)})",
            f"{negation}EXISTS (SELECT {self.pick('1', '*', f'{u}.k')} {rows})",
            f"{negation}EXISTS (SELECT 1 {rows} GROUP BY {u}.n HAVING count(*) > 1)",
            f"{t}.n {negation}IN (SELECT {self.pick(f'{u}.k', f'{u}.n AS k')} {rows})",
        )
        return self.pick(
            f"SELECT {t}.id, ({self.aggregate_row(t)}) AS v FROM {source}",
            f"SELECT {t}.id, {value} AS v FROM {source}",
            f"SELECT {t}.id FROM {source} WHERE {value}",
        )

    def lateral(self, _: int) -> str:
        source, t = self.source(0)
        rows, u = self.correlated_rows(t)
        subquery = self.pick(self.aggregate_row(t), f"SELECT {self.pick('', 'DISTINCT ')}{u}.k AS v {rows}")
        join = self.pick(
            "JOIN LATERAL ({}) l ON true", "JOIN LATERAL ({}) l ON l.v > 0", "LEFT JOIN LATERAL ({}) l ON true"
        )
        return f"SELECT {t}.id, l.v FROM {source} {join.format(subquery)}"

    def repeated(self, depth: int) -> str:
        """A common subexpression that would fail on the rows that its `CASE` guards exclude."""
        source, t = self.source(depth - 1)
        term = self.pick(f"12 / {t}.n", f"{t}.id % {t}.n")
        uses = [
            f"CASE WHEN {t}.n <> 0 THEN {term} END",
            f"CASE WHEN {t}.n = 0 THEN 0 WHEN {term} > 1 THEN {term} + 1 ELSE {t}.k END",
            f"CASE {t}.n WHEN 0 THEN NULL ELSE {term} END",
            f"CASE WHEN {t}.n > 0 THEN coalesce({t}.k, {term}) END",
        ]
        one, other = self.rng.choices(uses, k=2)
        return self.pick(
            f"SELECT id, {one} AS v, {other} AS w FROM {source}",
            f"SELECT id FROM {source} WHERE {one} > 1 OR {other} < 0",
            f"SELECT k, sum({one}) AS v, max({other}) AS w FROM {source} GROUP BY k",
        )

    def using(self, depth: int) -> str:
        keys = ["id"] if self.is_large else self.rng.sample(COLUMNS, self.rng.randint(1, 2))
        names, key, joins = ", ".join(keys), keys[0], ""
        for _ in range(self.rng.randint(2, 3)):
            source, t = self.source(0 if joins else depth - 1)
            side, kind = f"(SELECT {names}, n AS n_{t} FROM {source}) {t}", self.join_kind()
            joins += self.pick(f" {kind} {side} USING ({names})", f" NATURAL {kind} {side}") if joins else side
        return self.pick(
            f"SELECT * FROM {joins}",
            f"SELECT {names}, {t}.{key} AS own FROM {joins} WHERE {key} IS {self.pick('', 'NOT ')}NULL",
            f"SELECT {key}, count(*) AS v FROM {joins} GROUP BY {key}",
        )

    def set_operation(self, depth: int) -> str:
        return self.set_of_rows(depth, ", ".join(self.rng.sample(COLUMNS, self.rng.randint(1, 3))))

    def set_of_rows(self, depth: int, columns: str = "*") -> str:
        query = ""
        for _ in range(self.rng.randint(2, 3)):
            source, t = self.source(depth - 1)
            query += f" {self.pick('UNION', 'EXCEPT', 'INTERSECT')} {self.pick('', 'ALL ', 'ALL ')}" if query else ""
            query += f"SELECT {columns} FROM {source}{self.where(t, depth - 1)}"
        return query

    def aggregate(self) -> str:
        any_type_call = f"{self.pick('min', 'max', 'count')}({self.pick(*COLUMNS, 'x', 'id - k')})"
        return self.pick(
            any_type_call, any_type_call, "count(*)", f"{self.pick('sum', 'avg')}({self.pick('k', 'n', 'x', 'k + 1')})"
        )

    def grouped(self, depth: int) -> str:
        source, t = self.source(depth)
        keys = self.rng.sample(COLUMNS, self.rng.randrange(3))
        items = list(keys)
        for index in range(self.rng.randint(1, 3)):
            call = self.pick(
                self.aggregate(), self.aggregate(), self.aggregate().replace("*", "s").replace("(", "(DISTINCT ")
            )
            items.append(f"{call}{self.pick('', '', '', f' FILTER (WHERE {self.comparison(t)})')} AS v{index}")
        groups = self.pick(" GROUP BY {}", " GROUP BY {} HAVING count(*) > 1", " GROUP BY ROLLUP ({})") if keys else ""
        return f"SELECT {', '.join(items)} FROM {source}{self.where(t, depth)}{groups.format(', '.join(keys))}"

    def window_call(self) -> str:
        partition = self.pick("", *(f"PARTITION BY {name} " for name in "knxs"))
        start = self.pick("UNBOUNDED PRECEDING", "2 PRECEDING", "CURRENT ROW")
        frame = f"BETWEEN {start} AND {self.pick('CURRENT ROW', '1 FOLLOWING', 'UNBOUNDED FOLLOWING')}"
        by_row, by_peers = (
            f"{partition}ORDER BY {self.total_order()}",
            f"{partition}ORDER BY {self.order(self.pick('k', 'n'))}",
        )
        rank = self.pick("rank", "dense_rank", "cume_dist")
        return self.pick(
            f"{self.aggregate()} OVER ({partition})",
            f"{self.aggregate()} OVER ({by_row} ROWS {frame})",
            f"{self.aggregate()} OVER ({by_peers} {self.pick('RANGE', 'GROUPS')} {frame})",
            f"{rank}() OVER ({partition}ORDER BY {self.order(self.pick(*COLUMNS))})",
            f"{self.pick('row_number()', 'lag(x)', 'lead(s, 2)', 'ntile(3)')} OVER ({by_row})",
            f"{self.pick('first_value(n)', 'last_value(x)', 'nth_value(s, 2)')} OVER ({by_row} ROWS {frame})",
        )

    def window(self, depth: int) -> str:
        source, t = self.source(depth)
        # Two windows may order equal rows differently, and only derived tables have equal rows.
        calls = ", ".join(f"{self.window_call()} AS v{index}" for index in range(1 if source[0] == "(" else 2))
        return f"SELECT id, {calls} FROM {source}{self.where(t, depth - 1)}"

    def constant_filter(self, t: str) -> str:
        """A filter that makes a column constant, or appears to."""
        return self.pick(
            f"{t}.k = 1",
            f"{t}.n = {self.rng.randrange(3)}",
            f"{t}.s = 'a'",
            f"{t}.k = coalesce({t}.n, 1)",
            f"{t}.id / 8 = 1",
            f"{t}.x >= 2",
        )

    def constant_rows(self, depth: int) -> str:
        """A subquery in which the optimizer can infer a constant column or a sort order."""
        source, t = self.source(depth - 1)
        return self.pick(
            f"SELECT * FROM {source} WHERE {self.constant_filter(t)}",
            f"SELECT * FROM {source} WHERE {self.constant_filter(t)}",
            f"SELECT id, k, 1 AS n, x, s FROM {source}",
            f"SELECT * FROM {source} ORDER BY {self.total_order()} LIMIT 20",
        )

    def constant_join(self, depth: int) -> str:
        left, right = (self.pick(f"({self.constant_rows(depth)})", self.pick(*TABLES)) for _ in range(2))
        on = self.pick(self.equality("l", "r"), "l.k = r.k", "l.id < r.n")
        on += self.pick("", f" AND {self.constant_filter(self.pick('l', 'r'))}")
        columns = ", ".join(f"{self.pick('l', 'r')}.{name}" for name in COLUMNS)
        return f"SELECT {columns} FROM {left} l {self.join_kind()} {right} r ON {on}"

    def regrouped(self, depth: int) -> str:
        """Groups whose keys were constant or unique before."""
        source, t = self.source(depth - 1)
        totals = f"max({t}.x) AS x, min({t}.s) AS s"
        unique = f"(SELECT {self.pick('DISTINCT k FROM a', 'k FROM b GROUP BY k')}) g {self.join_kind()} {source}"
        groups = f"SELECT count(*) AS id, k, n, {totals} FROM {source}"
        return self.pick(
            f"{groups} WHERE {self.constant_filter(t)} GROUP BY {self.pick('ROLLUP', 'CUBE')} (k, n)",
            f"SELECT count(*) AS id, g.k, {t}.n, {totals} FROM {unique} ON g.k = {t}.k GROUP BY g.k, {t}.n",
        )

    def running_aggregate(self, _: int) -> str:
        """Rows whose `n` is an aggregate over a frame."""
        frame = self.pick("UNBOUNDED PRECEDING", "2 PRECEDING", "BETWEEN CURRENT ROW AND UNBOUNDED FOLLOWING")
        call = self.pick("min(t.n)", "max(t.n)", "max(t.id)", "count(*)")
        window = f"{self.pick('', 'PARTITION BY t.k ')}ORDER BY {self.order('t.id')} ROWS {frame}"
        return f"SELECT id, k, {call} OVER ({window}) AS n, x, s FROM {self.pick(*TABLES)} t"

    def sort_trap(self, depth: int) -> str:
        """An item of FROM that tempts the optimizer to drop a sort or its keys."""
        kinds = [
            self.constant_join,
            self.constant_join,
            self.constant_join,
            self.constant_rows,
            self.regrouped,
            self.running_aggregate,
        ]
        return f"({self.rng.choice(kinds)(depth - 1)}) m"

    def sorted_rows(self, depth: int) -> str:
        keys = self.rng.sample(COLUMNS, self.rng.choice([1, 2, 2, 5]))
        rows = f"{self.pick('', '', '', 'DISTINCT ')}{', '.join(keys)} FROM {self.sort_trap(depth)}"
        return f"SELECT {rows} ORDER BY {self.order(*keys)}{self.pick('', '', ' LIMIT 5')}"

    def ranked_rows(self, depth: int) -> str:
        source, key = self.sort_trap(depth), self.pick(*COLUMNS)
        return self.pick(
            f"SELECT id, {self.window_call()} AS v FROM {source}",
            f"SELECT id, count(*) OVER (ORDER BY {self.order(key)}) AS v FROM {source}",
            f"SELECT {key}, count(*) AS v FROM {source} GROUP BY {key}",
        )

    def edge_test(self) -> str:
        """A condition on `edges` whose constants are at the limits of a type, or between two of its values."""
        time = self.pick("time_ms", "time_us", "time_ns")
        integers = ["-2147483649", "-2147483648", "0", "1", "5", "2147483647", "2147483648", "9223372036854775807"]
        floats = [f"CAST('{text}' AS DOUBLE)" for text in ("-0.0", "0", "1", "1e300", "Infinity", "NaN")] + ["0", "2"]
        instants = ["1969-12-31 23:59:58.9995", "2020-01-01", "2020-01-01 00:00:00.0005", "2020-01-01 00:00:01.0005"]
        years = ["1", "1000", "1677", "1969", "2020", "2262", "3000", "9999"]
        operand, constants = self.rng.choice(
            [
                (self.pick("small", "large", "TRY_CAST(large AS INT)", "CAST(small AS BIGINT)"), integers),
                (self.pick("price", "CAST(price AS DECIMAL(9, 0))", "floor(price)", "price % 1"), ["0", "1", "9999"]),
                (self.pick("x", "x", "floor(x)", "nullif(x, 0)"), floats),
                (time, [f"TIMESTAMP '{text}'" for text in instants]),
                (f"extract(year FROM {self.pick(time, time, 'day')})", years),
                (f"CAST({time} AS DATE)", ["DATE '0001-01-01'", "DATE '2020-01-01'", "DATE '9999-12-31'"]),
                (f"CAST({time} AS TIME)", ["TIME '00:00:00'", "TIME '06:00:00'", "TIME '18:00:00'"]),
            ]
        )
        one, other, *more = self.rng.choices(constants, k=self.rng.randint(2, 6))
        return self.pick(
            f"{operand} {self.operator()} {one}",
            f"{one} {self.operator()} {operand}",
            f"{operand} {self.operator()} {one} AND {other} {self.operator()} {operand}",
            f"{operand} {self.pick('', 'NOT ')}BETWEEN {one} AND {other}",
            f"{operand} {self.pick('', 'NOT ')}IN ({', '.join([one, other, *more])})",
            " OR ".join(f"{operand} = {constant}" for constant in [one, other, *more]),
            f"({operand} IS {self.pick('', 'NOT ')}DISTINCT FROM {one})",
        )

    def edge_rows(self, _: int) -> str:
        return self.pick(
            f"SELECT id FROM edges WHERE {self.edge_test()}",
            f"SELECT id FROM edges WHERE ({self.edge_test()}) {self.pick('AND', 'OR', 'AND NOT')} ({self.edge_test()})",
            f"SELECT id, {self.edge_test()} AS v FROM edges",
        )

    def arithmetic(self, depth: int) -> str:
        """An expression over `edges` that may overflow. Its literals have types, since DuckDB's take the smallest."""
        if depth == 0:
            literals = [f"CAST({number} AS INT)" for number in (-1, 1, 2, 2**31 - 1)]
            literals += [f"CAST({number} AS BIGINT)" for number in (-1, 2, 2**32, 2**63 - 1)]
            return self.pick("e.small", "e.large", "e.id", "CAST(e.id AS TINYINT)", self.pick(*literals))
        left, right = self.arithmetic(depth - 1), self.arithmetic(self.rng.randrange(depth))
        return self.pick(f"({left} + {right})", f"({left} - {right})", f"({left} * {right})", f"(- {left})")

    def arithmetic_rows(self, _: int) -> str:
        """A query that needs an expression's value for all rows of its source."""
        value = self.arithmetic(self.rng.randint(1, 2))
        source = self.pick("edges e", f"(SELECT * FROM edges ORDER BY id LIMIT 3 OFFSET {self.rng.randrange(20)}) e")
        self.overflow_probe = f"SELECT {value} FROM {source}"
        return self.pick(
            f"SELECT id, {value} AS v FROM {source}",
            f"SELECT id FROM {source} WHERE {value} % 7 = e.id % 7",
            f"SELECT {value} AS v, count(*) AS w FROM {source} GROUP BY 1",
            f"SELECT min({value}) AS v, max({value}) AS w FROM {source}",
            f"SELECT id, max({value}) OVER (ORDER BY id ROWS 1 PRECEDING) AS v FROM {source}",
            f"SELECT e.id, f.id AS v FROM {source} FULL JOIN edges f ON {value} = f.large",
        )
