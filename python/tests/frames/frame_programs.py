"""Generates random programs over edge-case values, which both pandas and dask.dataframe can run."""

import datetime
import random
from dataclasses import dataclass, field

import dask.dataframe as dd
import numpy as np
import pandas as pd
from frame_aggregations import AGGREGATIONS, unknown_categories
from frame_growth import nested_step
from frame_templates import LOOKUPS, TEMPLATES, WORDS

AGGREGATES = ["min", "max", "count", "size", "sum", "mean", "std", "var", "median"]
SCOPE = {"pd": pd, "np": np, "datetime": datetime}
PANDAS = {
    "head": lambda data, n: data.head(n),
    "sort": lambda data, *args, **kwargs: data.sort_values(*args, kind="stable", **kwargs),
    "concat": pd.concat,
    "to_numeric": pd.to_numeric,
    "to_datetime": pd.to_datetime,
    "unique": lambda data: data.drop_duplicates(),
    "leftsemi": lambda left, right, on: left.merge(right[on].drop_duplicates(), on=on),
    "only_dask": lambda **options: {},
    **dict.fromkeys(
        ["in_python", "with_wrong_meta", "persist", "write_and_read", "repartition"], lambda data, *_: data
    ),
}
DASK = {
    "head": lambda data, n: data.head(n, compute=False),
    "sort": lambda data, *args, **kwargs: data.sort_values(*args, **kwargs),
    "concat": dd.concat,
    "to_numeric": dd.to_numeric,
    "to_datetime": dd.to_datetime,
    "unique": lambda data, **options: data.unique(**options),
    "leftsemi": lambda left, right, on, **options: left.merge(right, on=on, how="leftsemi", **options),
    "only_dask": dict,
    "in_python": lambda data: data.map_partitions(lambda part: part, meta=data._meta),
    "with_wrong_meta": lambda data: data.map_partitions(lambda part: part, meta=data._meta.astype({"n": "float32"})),
    "repartition": lambda data, count: data.repartition(npartitions=count),
}
"""`persist` and `write_and_read` trigger computations, so the caller provides them."""
UNORDERED = {"has_order": False}
PARTITION_DEPENDENT = {"has_values": False}


@dataclass
class Program:
    lines: list[str]
    """Each is a Python expression in `f`, the value of the previous line."""
    model: object
    """pandas' result for the last line."""
    expected: list[object] = field(default_factory=list)
    """pandas' values of the lines, for as long as `has_values` held."""
    has_values: bool = True
    """False once the values depend on Dask's partitioning, so that pandas determines only the columns."""
    has_order: bool = True
    """True while Dask has the rows in pandas' order."""
    has_column_order: bool = True

    def on_dask(self, frames):
        value = None
        for line in self.lines:
            value = evaluate(line, value, frames)
        return value


def evaluate(line, previous, frames, library=DASK):
    return eval(line, {**SCOPE, **library, **frames, "f": previous})


def family(dtype):
    if isinstance(dtype, (pd.StringDtype, pd.CategoricalDtype)):
        return "string" if isinstance(dtype, pd.StringDtype) else "category"
    return {"i": "number", "f": "number", "u": "number", "b": "boolean", "M": "time", "U": "string"}.get(dtype.kind)


def has_two_encodings(column):
    """Dask hashes the bits of a float, so -0.0 and 0.0, or two NaNs, may end in different partitions."""
    if column.dtype not in ("float32", "float64"):
        return False
    return bool((np.signbit(column) & (column.isna() | (column == 0))).any())


class Generator:
    """Generates a random program. Each candidate step is tried on pandas, and dropped if it raises."""

    def __init__(self, seed, pandas_frames, sources=None):
        """A program starts with one of `sources`, and merges with any of them."""
        self.seed, self.rng, self.pandas_frames = seed, random.Random(seed), pandas_frames
        self.sources = sources or [*pandas_frames, *(name for name in ("files", "late") if name in pandas_frames)]
        source = self.pick(*self.sources)
        self.program = Program([source], pandas_frames[source], [pandas_frames[source]])
        # Unknown categories depend on the partitions that have rows.
        self.program.has_values = not source.endswith("_categories")
        self.shuffle_keys = []

    def generate(self):
        if self.program.lines == ["late"] and self.chance(0.6):
            # Dask's tasks raise for most programs over this file, so its blanks are only compared with pandas.
            return self.apply([lambda: (self.missing_values(), {})])
        if random.Random(f"numbered {self.seed}").random() < 0.1:
            return self.numbered_program()
        if self.chance(0.2):
            # These programs are cheap, and no aggregation can mask a wrong expression.
            return self.apply([self.assign, self.assign, self.filter], attempts=3)
        if self.program.lines[0].endswith("_categories") and self.chance(0.6):
            before = self.rng.choices([self.filter, self.assign, self.other], k=self.pick(0, 1, 1))
            return self.apply([*before, lambda: unknown_categories(self)], attempts=3)
        if random.Random(f"written join {self.seed}").random() < 0.1:
            return self.written_join()
        if random.Random(f"nested {self.seed}").random() < 0.04:
            return self.apply([lambda: nested_step(self), self.finish], attempts=3)
        if random.Random(f"aggregation {self.seed}").random() < 0.15:
            before = self.rng.choices([self.assign, self.filter, self.merge, self.sort], k=self.pick(0, 0, 1))
            return self.apply([*before, lambda: self.pick(*AGGREGATIONS)(self)], attempts=5)
        steps = [self.assign, self.filter, self.merge, self.group] * 3 + [self.other, self.distinct, self.sort] * 2
        steps += [self.materialize] * 2 + [self.repartition, self.number_rows, self.use_index, self.concat]
        first = [self.narrow] if self.chance(0.8) else []
        return self.apply([*first, *self.rng.choices(steps, k=self.pick(1, 1, 2, 2, 3, 4)), self.finish], attempts=3)

    def fed_program(self):
        """A short program, of which the engine may read, filter or group the rows for a step in Python."""
        steps = [step for step in (self.equality_filter, self.narrow, self.look_up) if self.chance(0.6)]
        if self.look_up in steps and self.chance(0.7):
            steps.append(lambda: (f"f.groupby(['found', 'n']).size({self.splits()[2:]})", UNORDERED))
        elif self.chance(0.2):
            steps.append(self.group)
        return self.apply(steps, attempts=3)

    def equality_filter(self):
        return f"f[{self.pick('f.k == 1', 'f.n.isin([-3, 0, 2, 5])', 'f.s == ' + repr('a'), 'f.n == 99')}]", {}

    def look_up(self):
        return f"f.assign(found={self.fill(self.pick(*LOOKUPS), 0)})", {}

    def written_join(self):
        """A program that writes a join, with row-wise steps around it."""
        before, after = (self.rng.choices([self.assign, self.filter], k=self.pick(0, 0, 1)) for _ in range(2))
        steps = [self.narrow, *before, *[self.merge] * self.pick(1, 1, 1, 2), *after]
        return self.apply([*steps, lambda: ("write_and_read(f)", PARTITION_DEPENDENT)], attempts=3)

    def numbered_program(self):
        """A program over columns whose labels are numbers, as in a CSV file without a header."""
        first = self.pick(self.numbered_merge, self.numbered_merge, self.number_columns)
        steps = [self.assign, self.filter, self.merge, self.group, self.group, self.distinct, self.sort, self.other]
        steps += [self.number_columns, self.use_index, lambda: self.pick(*AGGREGATIONS)(self)]
        return self.apply([first, *self.rng.choices(steps, k=self.pick(0, 1, 1, 2)), self.finish], attempts=3)

    def number_columns(self):
        columns = self.names(max_count=5)
        return f"f[{columns}].rename(columns={dict(zip(columns, self.shuffled(range(5)), strict=False))})", {}

    def numbered_merge(self):
        """Each side's columns get numbers, which may collide. A key may keep its name."""
        other, on = self.pick(*self.sources, "file", "pair"), self.keys(self.pick(1, 1, 2))
        more = self.rng.sample(list(self.pandas_frames[other]), 2)
        sides, keys = [], []
        for name, columns, start in (("f", self.names(max_count=3), 0), (other, more, self.pick(0, 1, 5, 5, 5))):
            columns = list(dict.fromkeys(on + columns))
            labels = {it: it if self.chance(0.15) else number for number, it in enumerate(columns, start)}
            rows = name + self.pick("", f"[{name}.n {self.pick('> 2', '< 0')}]")
            sides.append(f"{rows}[{self.shuffled(columns)}].rename(columns={labels})")
            keys.append([labels[key] for key in on])
        left_on, right_on = (it[0] for it in keys) if len(on) == 1 and self.chance(0.5) else keys
        how, options = self.pick(self.join_type(), "right", "outer"), self.dask_options(broadcast=[True, False])
        return f"{sides[0]}.merge({sides[1]}, {how=}, {left_on=}, {right_on=}{options})", UNORDERED

    def apply(self, steps, attempts=1):
        for step in steps:
            any(self.try_step(step) for _ in range(attempts))
        return self.program

    def try_step(self, step):
        program = self.program
        try:
            line, step_flags = step()
            value = eval(line, {**SCOPE, **PANDAS, **self.pandas_frames, "f": program.model})
        except (TypeError, ValueError, IndexError, KeyError, AttributeError, OverflowError, NotImplementedError):
            return False
        except pd.errors.UndefinedVariableError:
            return False
        if np.size(value) >= 8_000:
            return False
        vars(program).update(lines=[*program.lines, line], model=value, **step_flags)
        if program.has_values:
            program.expected.append(value)
        return True

    def pick(self, *choices):
        return self.rng.choice(choices)

    def chance(self, probability):
        return self.rng.random() < probability

    def options(self, **choices):
        """A random subset of the keyword arguments, each with a random value, as source text with a leading comma."""
        return "".join(f", {name}={self.pick(*values)!r}" for name, values in choices.items() if self.chance(0.3))

    def dask_options(self, **choices):
        return f", **only_dask({chosen[2:]})" if (chosen := self.options(**choices)) else ""

    def splits(self):
        return self.dask_options(split_out=[1, 2, 3, 5, True], split_every=[2, 3])

    def if_ordered(self):
        """The `Program` flags after a step that selects rows by position."""
        return {} if self.program.has_order else PARTITION_DEPENDENT

    def names(self, kind=None, max_count=1):
        """Random column names. Those with a `~` are float aggregates whose last digits may differ, and are not
        reused."""
        dtypes = self.program.model.dtypes
        found = [name for name, dtype in dtypes.items() if kind in (None, family(dtype)) and "~" not in str(name)]
        return self.rng.sample(found, self.rng.randint(1, min(max_count, len(found))))

    def keys(self, max_count=1):
        """Random key columns. Often those of the last shuffle, whose partitioning Dask may reuse."""
        model = self.program.model
        is_reused = self.shuffle_keys and set(self.shuffle_keys) <= set(model) and self.chance(0.4)
        keys = self.shuffle_keys if is_reused else self.names(max_count=max_count)
        if not self.program.has_values and any(has_two_encodings(model[key]) for key in keys):
            raise ValueError("Dask may be wrong, and pandas cannot tell")
        self.shuffle_keys = keys
        return keys

    def aggregates(self):
        """The usable aggregates. Dask's variance loses precision for large numbers, so it is used only if pandas can
        check it."""
        return [it for it in AGGREGATES if self.program.has_values or it not in ("std", "var")]

    def shuffled(self, items):
        return self.rng.sample(items, len(items))

    def expression(self, kind, depth=2):
        if depth == 0 or kind not in TEMPLATES or (depth == 1 and self.rng.random() < 0.6):
            return f"f[{self.names(kind)[0]!r}]"
        return self.fill(self.pick(*TEMPLATES[kind]), depth - 1)

    def fill(self, template, depth):
        """A template with random words, and operands of this depth."""
        generator = self

        class Parts(dict):
            def __missing__(self, name):
                if name in WORDS:
                    return generator.pick(*WORDS[name])
                return generator.expression(None if name == "any" else name, depth)

        return f"({template.format_map(Parts())})"

    def assign(self):
        value = self.expression(self.pick("number", "number", "boolean", "string"))
        return f"f.assign(new{len(self.program.lines)}={self.pick(*[value] * 12, '1', '0.5', repr('c'))})", {}

    def filter(self):
        if self.chance(0.1):
            test = f"`{self.names('number')[0]}` {self.pick(*WORDS['compares'])} 1"
            return f"f.query({test + self.pick('', ' | s == ' + repr('a'), ' and n % 2 != 0')!r})", {}
        return f"f[{self.expression('boolean')}]", {}

    def narrow(self):
        """Dask fuses Parquet files if it reads few of their columns."""
        return f"f[{self.shuffled(list(dict.fromkeys(['n', 's', *self.names(max_count=6)])))}]", {}

    def merge(self):
        other, on = self.pick(*self.sources, "f", "f", "file", "pair"), self.keys(self.pick(1, 1, 2))
        columns = list(self.program.model if other == "f" else self.pandas_frames[other])
        more = self.rng.sample([name for name in columns if "~" not in str(name)], 2)
        rows = other + self.pick("", f"[{other}.n > 2]") + str([self.shuffled(list(dict.fromkeys(on + more)))])
        left = f"f[{self.shuffled(list(dict.fromkeys(on + self.names(max_count=5))))}]"
        options = self.dask_options(broadcast=[True, False, 0.9], npartitions=[1, 2, 3, 7])
        keys = self.pick(
            *[f"on={on}"] * 2,
            f"left_on={on}, right_on={self.shuffled(on)}",
            f"left_on={on[0]!r}, right_on={more[0]!r}",
        )
        if self.chance(0.1):
            return f"leftsemi({left}, {rows}, {on}{options})", UNORDERED
        if self.chance(0.15):
            rows, keys = f"{other}.groupby({on}).size().to_frame('rows')", f"left_on={on}, right_index=True"
        return f"{left}.merge({rows}, {keys}, how={self.join_type()!r}{options})", UNORDERED

    def join_type(self):
        return self.pick("inner", "inner", "left", "left", "right", "outer")

    def groups(self, keys=None):
        return f"f.groupby({keys or self.keys(3)}{self.options(dropna=[True, False, False], sort=[True, False])})"

    def groups_of_missing_keys(self):
        with_missing = [name for name in self.names(max_count=9) if self.program.model[name].isna().any()]
        keys = self.shuffled(list(dict.fromkeys([*with_missing[:1], *self.names(max_count=2)])))
        return f"f.groupby({keys}, dropna=False).size()" if self.program.has_values else "f"

    def selected_groups(self):
        """A groupby in which the frame, the selection and the `agg` argument each order the columns differently."""
        keys, aggregates = self.keys(3), self.aggregates()
        # Dask leaves a selected key out of some results.
        columns = [name for name in self.names("number", 3) if name not in keys] or ["absent"]
        functions = self.rng.sample(aggregates, 2)
        by_column = {name: self.pick(*aggregates) for name in self.shuffled(columns)}
        lists = {name: self.rng.sample(aggregates, 2) for name in self.shuffled(columns)}
        splits = self.splits()
        calls = [f"agg({it!r}{splits})" for it in (by_column, lists, functions, functions[0])]
        calls.append(f"{calls[1]}[{columns[0]!r}]")
        return f"{self.groups(keys)}[{columns}].{self.pick(*calls, f'{functions[0]}({splits[2:]})')}"

    def by_column(self):
        columns = self.names("number", 3)
        method, values = self.pick(("fillna", [0, 1, 7]), ("round", [0, 1, 2]), ("astype", ["f8", "f4", "f8"]))
        return f"f.{method}({dict(zip(columns, values, strict=False))})"

    def group(self):
        keys, spec = self.keys(3), {}
        for function in self.rng.sample(self.aggregates(), self.pick(1, 2, 3)):
            column = self.names(None if function in AGGREGATES[:4] else "number")[0]
            if function == "median" and column in keys:
                raise ValueError("Dask has no median of a key")
            is_float_sum = function == "sum" and self.program.model[column].dtype.kind == "f"
            spec[function + "~" * (is_float_sum or function in ("mean", "std", "var"))] = (column, function)
        return f"{self.groups(keys)}.agg(**{spec}{self.splits()}).reset_index()", UNORDERED

    def value_counts(self):
        flags = [True, False]
        options = self.options(dropna=flags, sort=flags, ascending=flags, normalize=[True]) + self.splits()
        return f"f[{self.keys()[0]!r}].value_counts({options[2:]})"

    def distinct(self):
        keys, splits = self.keys(2), self.splits()
        options = self.options(keep=["first", "last"], ignore_index=[True]) + splits
        # Which of the duplicates stays decides the label, and with a subset also the other columns.
        has_labels = self.program.model.index.names != [None]
        return self.pick(
            (f"f[{keys}].drop_duplicates({options[2:]})", UNORDERED | (self.if_ordered() if has_labels else {})),
            (f"f.drop_duplicates(subset={keys}{options})", UNORDERED | PARTITION_DEPENDENT),
            (f"unique(f[{keys[0]!r}]{splits}).to_frame().reset_index(drop=True)", UNORDERED),
            (f"{self.value_counts()}.rename('share~').reset_index()", UNORDERED),
        )

    def sort(self):
        by = self.names(max_count=2)
        order = f"{by}, ascending={[self.pick(True, False) for _ in by]}, na_position={self.pick('first', 'last')!r}"
        top = f"f.{self.pick('nlargest', 'nsmallest')}({self.pick(1, 5, 20)}, {self.names('number', 2)})"
        options = self.options(ignore_index=[True]) + self.dask_options(npartitions=[1, 2, 5])
        return self.pick(
            *[(f"sort(f, {order}{options})", UNORDERED)] * 2,
            (f"head(sort(f, {order}), 7)", self.if_ordered()),
            (top, self.if_ordered()),
        )

    def materialize(self):
        # Dask reads all files with the dtypes of the first one, and Parquet does not keep every dtype.
        return self.pick(("persist(f)", {}), ("write_and_read(f)", PARTITION_DEPENDENT))

    def repartition(self):
        return f"repartition(f, {self.pick(1, 1, 2, 3, 7, 20)})", {}

    def number_rows(self):
        """The labels become ids, which start at 0 in each partition."""
        ids = f"{self.pick('f', 'f.reset_index(drop=True)')}.rename_axis('id').reset_index()"
        return self.pick(
            ("f.reset_index(drop=True)", {}),
            ("f.reset_index()", PARTITION_DEPENDENT if self.program.model.index.names == [None] else {}),
            (f"(lambda f: f[f.id % 3 != 1])({ids})", PARTITION_DEPENDENT),
            (f"{ids}.merge(pair[['n', 'k']], left_on='id', right_on='n')", UNORDERED | PARTITION_DEPENDENT),
        )

    def set_index(self):
        key = self.keys()[0]
        # pandas makes narrow integers a RangeIndex if they happen to be a range.
        if self.program.model[key].dtype in ("int8", "int32"):
            raise ValueError("the dtype of the index is an accident")
        return f"f.set_index({key!r}{self.options(drop=[False])}{self.dask_options(npartitions=[1, 3])})"

    def use_index(self):
        indexed, other = self.set_index(), self.pick("files", "pair", "file")
        key, how = self.shuffle_keys[0], self.join_type()
        right = self.pick(f"{other}[[{key!r}, 'wide']].set_index({key!r})", f"{other}.groupby({key!r})[['wide']].max()")
        on_indexes = f"left_index=True, right_index=True, how={how!r}"
        return self.pick(
            (indexed, UNORDERED),
            (f"{indexed}.reset_index()", UNORDERED),
            (f"{indexed}.merge({right}, {on_indexes})", UNORDERED),
            (f"f.merge(typed[['tiny']], {on_indexes})", UNORDERED | PARTITION_DEPENDENT),
        )

    def concat(self):
        columns = self.names(max_count=4)
        other = self.pick("f[f.n > 0]", "f", *self.sources)
        return f"concat([f[{columns}], {other}[{columns}]]){self.pick('', '.reset_index(drop=True)')}", {}

    def other(self):
        return self.pick(
            (f"f.dropna(subset={self.names(max_count=2)}, how={self.pick('any', 'all')!r})", {}),
            ("in_python(f)", {}),
            ("with_wrong_meta(f)", {}),
            (self.by_column(), {}),
            (f"f[{self.shuffled(list(self.program.model))}]", {}),
        )

    def missing_values(self):
        column = max(self.names(max_count=4), key=lambda name: self.program.model[name].hasnans)
        columns = self.shuffled(list(dict.fromkeys([column, *self.names(max_count=2)])))
        return self.pick(
            f"f[{columns}].{self.pick('count()', 'isna()', 'isna().sum()', 'dropna()', 'dropna().count()')}",
            f"f[{column!r}].{self.pick('count()', 'isna().sum()', 'notnull().sum()', 'nunique(dropna=False)')}",
        )

    def finish(self):
        if self.chance(0.35):
            return "f", {}
        column, aggregates = self.names(self.pick("number", None))[0], self.aggregates()
        reduction = self.pick(*(it for it in aggregates if it not in ("size", "median")))
        endings = [
            lambda: f"f[{column!r}].{self.pick(reduction, reduction, 'nunique')}()",
            lambda: f"f[{self.names('number', 3)}].{reduction}()",
            *[lambda: f"{self.groups()}[{column!r}].{self.pick(*aggregates, 'nunique')}({self.splits()[2:]})"] * 3,
            self.groups_of_missing_keys,
            *[self.selected_groups] * 3,
            *[self.missing_values] * 2,
            *[self.value_counts] * 2,
            self.set_index,
        ]
        ending = self.pick(*endings)
        return ending(), {"has_column_order": ending != self.selected_groups}
