"""Random programs over awkward values, which pandas and dask.dataframe can both run."""

import csv
import datetime
import random
from dataclasses import dataclass

import dask
import dask.dataframe as dd
import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq

NAN, INF = float("nan"), float("inf")
STRINGS = ["a", "", "ab", " a\t", "Straße", "٣", "it's", "a\nb", "a_b", "a%", "😀x", "\xa0b\x1f", "col1", "{61}", "a\\"]
POOLS = {
    "k": pa.array([0, 1, 2, -7]),
    "n": pa.array(range(-9, 10)),
    "big": pa.array([2**53, 2**53 + 1, -(2**53), 1]),
    "small": pa.array([2**20, 1, -3], pa.int32()),
    "tiny": pa.array([127, -128, 0, 5], pa.int8()),
    "gap": pa.array([0, 1, None, 2]),
    "x": pa.array([NAN, -NAN, None, 0.0, -0.0, 0.5, 1.5, 2.5, -2.5, 0.125, 7.0]),
    "y": pa.array([1.0, 0.0, INF, -INF, NAN, 4.0, 2.0, 0.25]),
    "half": pa.array([0.5, 0.25, NAN, 3.0], pa.float32()),
    'S "1"': pa.array([*STRINGS, None]),
    "s": pa.array(["a", "b", None, "ab"]),
    "flag": pa.array([True, False]),
    "t": pa.array([0, -1, None, 1_700_000_000_000_000], pa.timestamp("us")),
    "when": pa.array([-1, 86_400 * 10**9 * 3, 1_709_210_096_123_456_789], pa.timestamp("ns")),
    "nat": pa.array([-(2**63), 5, 1_709_210_096_123_456_789], pa.timestamp("ns")),
    "wide": pa.array([256, 300, -129, 2**32, 3]),
    "zoned": pa.array([0, None, 1_700_000_000_000], pa.timestamp("ms", "Asia/Tokyo")),
    "day": pa.array([0, None, 19_000], pa.date32()),
}
LATE_FIELDS = ["NA", "null", "1.5", "1e2", " 3", "+4", "007", "inf", "True", "9" * 20, '"5"']
"""For the last rows of CSV, which Dask does not sample."""
FILTERS = [("n", ">", -5), ("k", "in", [0, 1, -7]), ("s", "!=", "a"), ("x", "<=", 1.5), ("t", "!=", pd.Timestamp(0))]
SCOPE = {"pd": pd, "np": np, "datetime": datetime}


def awkward_table(rng, rows):
    chosen = {name: pa.array(rng.choices(range(len(pool)), k=rows), pa.int64()) for name, pool in POOLS.items()}
    return pa.table({name: pool.take(chosen[name]) for name, pool in POOLS.items()})


def make_sources(folder, seed):
    """Dask's frames by name, and the same as pandas reads them."""
    rng = random.Random(seed)
    for name, sizes in {"files": (14, 0, 12, 9), "file": (12,)}.items():
        (folder / name).mkdir()
        for number, rows in enumerate(sizes, 8):
            options = {"row_group_size": 8, "write_statistics": name == "files" or seed % 4 != 3}
            pq.write_table(awkward_table(rng, rows), folder / name / f"part.{number}.parquet", **options)
    data = awkward_table(rng, 30).drop_columns("day").to_pandas()
    data[["k", "n", "x", "gap", "s", 'S "1"', "t"]].to_csv(folder / "rows.csv", index=False)
    write_late_oddities(data[["k", "n", "small", "wide", "y", "s"]], folder / "late.csv", rng)
    data = data.assign(gap=data.gap.astype("Int64"), maybe=data.gap.astype("Int64") > 0)
    data = data.assign(cat=pd.Categorical(data.s, ["b", "unused", "a", "ab"])).rename_axis("row")
    with dask.config.set(scheduler="sync"):
        frames = {name: dd.read_parquet(folder / name) for name in ("files", "file")}
        frames |= {"memory": dd.from_pandas(data, 3), "csv": dd.read_csv(folder / "rows.csv", parse_dates=["t"])}
        frames["memory"].drop(columns="cat").to_parquet(folder / "hive", partition_on="k")
        frames["hive"] = dd.read_parquet(folder / "hive")
        frames["filtered"] = dd.read_parquet(folder / "files", filters=rng.sample(FILTERS, 2))
        whole = {name: frame.compute() for name, frame in frames.items()}
        # Dask's tasks may raise for this one.
        frames["late"] = dd.read_csv(folder / "late.csv")
        return frames, whole | {"late": pd.read_csv(folder / "late.csv", dtype={"s": frames["late"].s.dtype})}


def write_late_oddities(data, path, rng):
    fields = data.astype(object)
    for name, field in zip(rng.sample(list(data), 4), ["", "", "", rng.choice(LATE_FIELDS)], strict=True):
        fields.loc[rng.randrange(20, len(data)), name] = field
    fields.to_csv(path, index=False, quoting=csv.QUOTE_NONE)


PANDAS = {
    "head": lambda data, n: data.head(n),
    "sort": lambda data, *args, **kwargs: data.sort_values(*args, kind="stable", **kwargs),
    "concat": pd.concat,
    "in_python": lambda data: data,
    "split": {},
}
DASK = {
    "head": lambda data, n: data.head(n, compute=False),
    "sort": lambda data, *args, **kwargs: data.sort_values(*args, **kwargs),
    "concat": dd.concat,
    "in_python": lambda data: data.map_partitions(lambda part: part, meta=data._meta),
    "split": {"split_out": 2},
}


@dataclass
class Program:
    lines: list[str]
    """Each is an expression of `f`, the value of the line before."""
    expected: object
    has_order: bool = True
    has_labels: bool = True
    has_column_order: bool = True

    def on_dask(self, frames):
        value = None
        for line in self.lines:
            value = eval(line, {**SCOPE, **DASK, **frames, "f": value})
        return value


def family(dtype):
    if isinstance(dtype, (pd.StringDtype, pd.CategoricalDtype)):
        return "string" if isinstance(dtype, pd.StringDtype) else "category"
    return {"i": "number", "f": "number", "b": "boolean", "M": "time"}.get(dtype.kind)


class Generator:
    """Tries each step on pandas, and drops those for which it raises."""

    def __init__(self, seed, whole):
        self.rng, self.whole = random.Random(seed), whole
        source = self.one(*whole, *(name for name in ("files", "late") if name in whole))
        self.program = Program(
            [source], whole[source], has_order=source not in ("csv", "late"), has_labels=source != "filtered"
        )

    def generate(self):
        steps = [self.assign] * 3 + [self.filter] * 2 + [self.merge, self.group] * 2 + [self.sort, self.other]
        return self.apply([*self.rng.choices(steps, k=self.rng.randint(1, 5)), self.finish])

    def apply(self, steps):
        for step in steps:
            try:
                line, promises = step()
                value = eval(line, {**SCOPE, **PANDAS, **self.whole, "f": self.program.expected})
            except (TypeError, ValueError, IndexError, KeyError, AttributeError, OverflowError, NotImplementedError):
                continue
            if np.size(value) < 20_000:
                vars(self.program).update(lines=[*self.program.lines, line], expected=value, **promises)
        return self.program

    def one(self, *choices):
        return self.rng.choice(choices)

    def names(self, kind=None, most=1):
        """Aggregates whose last digits may differ have a `~`, and are not used again."""
        dtypes = self.program.expected.dtypes
        found = [name for name, dtype in dtypes.items() if kind in (None, family(dtype)) and "~" not in name]
        return self.rng.sample(found, self.rng.randint(1, min(most, len(found))))

    def shuffled(self, items):
        return self.rng.sample(items, len(items))

    def expression(self, kind, depth=2):
        if depth == 0 or kind not in TEMPLATES or (depth == 1 and self.rng.random() < 0.6):
            return f"f[{self.names(kind)[0]!r}]"
        generator = self

        class Parts(dict):
            def __missing__(self, name):
                if name in WORDS:
                    return generator.one(*WORDS[name])
                return generator.expression(None if name == "any" else name, depth - 1)

        return f"({self.one(*TEMPLATES[kind]).format_map(Parts())})"

    def assign(self):
        value = self.expression(self.one("number", "number", "boolean", "string"))
        return f"f.assign(new{len(self.program.lines)}={self.one(*[value] * 12, '1', '0.5', repr('c'))})", {}

    def filter(self):
        return f"f[{self.expression('boolean')}]", {}

    def merge(self):
        other, on = self.one(*self.whole, "f"), self.names(most=self.one(1, 1, 2))
        more = self.rng.sample(list(self.whole.get(other, self.program.expected)), 2)
        rows = other + self.one("", f"[{other}.n > 2]") + str([self.shuffled(list(dict.fromkeys(on + more)))])
        left = f"f[{self.shuffled(list(dict.fromkeys(on + self.names(most=5))))}]"
        keys = self.one(
            f"on={on}", f"left_on={on}, right_on={self.shuffled(on)}", f"left_on={on[0]!r}, right_on={more[0]!r}"
        )
        if self.rng.random() < 0.15:
            rows, keys = f"{other}.groupby({on}).size().to_frame('rows')", f"left_on={on}, right_index=True"
        how = self.one("inner", "left", "right", "outer")
        return f"{left}.merge({rows}, {keys}, how={how!r})", {"has_order": False, "has_labels": False}

    def groups(self, keys=None):
        return f"f.groupby({keys or self.names(most=3)}, dropna={self.one(True, False)})"

    def groups_of_missing_keys(self):
        with_missing = [name for name in self.names(most=9) if self.program.expected[name].isna().any()]
        keys = self.shuffled(list(dict.fromkeys([*with_missing[:1], *self.names(most=2)])))
        return f"f.groupby({keys}, dropna=False).size()"

    def selected_groups(self):
        """The frame, the selection and the argument of `agg` each have the columns in an order of their own."""
        keys = self.names(most=3)
        # Dask leaves a selected key out of some results.
        columns = [name for name in self.names("number", 3) if name not in keys] or ["absent"]
        functions = self.rng.sample(AGGREGATES, 2)
        by_column = {name: self.one(*AGGREGATES) for name in self.shuffled(columns)}
        lists = {name: self.rng.sample(AGGREGATES, 2) for name in self.shuffled(columns)}
        call = self.one(*(f"agg({it!r})" for it in (by_column, lists, functions, functions[0])), f"{functions[0]}()")
        return f"{self.groups(keys)}[{columns}].{call}"

    def by_column(self):
        columns = self.names("number", 3)
        method, values = self.one(("fillna", [0, 1, 7]), ("round", [0, 1, 2]), ("astype", ["f8", "f4", "f8"]))
        return f"f.{method}({dict(zip(columns, values, strict=False))})"

    def group(self):
        named = {f"{it}{'~' * (it in ('mean', 'std', 'var'))}": it for it in self.rng.sample(AGGREGATES, 3)}
        spec = {name: (self.names(None if it in AGGREGATES[:4] else "number")[0], it) for name, it in named.items()}
        line = f"{self.groups()}.agg(**{spec}{self.one('', '', ', **split')}).reset_index()"
        return line, {"has_order": True, "has_labels": True}

    def sort(self):
        by = self.names(most=2)
        line = (
            f"sort(f, {by}, ascending={[self.one(True, False) for _ in by]}, na_position={self.one('first', 'last')!r})"
        )
        return (f"head({line}, 7)" if self.program.has_order and self.one(True, False) else line), {}

    def other(self):
        return self.one(
            (f"f.dropna(subset={self.names(most=2)}, how={self.one('any', 'all')!r})", {}),
            (f"f[{self.names(most=3)}].drop_duplicates()", {"has_order": False, "has_labels": False}),
            ("concat([f, f[f.n > 0]]).reset_index(drop=True)", {"has_labels": False}),
            ("in_python(f)", {}),
            (self.by_column(), {}),
            (f"f[{self.shuffled(list(self.program.expected))}]", {}),
            (f"f.nlargest(5, {self.names('number')})" if self.program.has_order else "f", {}),
        )

    def finish(self):
        column, promised = self.names(self.one("number", None))[0], {"has_order": True, "has_labels": True}
        reduction = self.one("sum", "mean", "min", "max", "count", "var")
        return self.one(
            *[("f", {})] * 3,
            (f"f[{column!r}].{self.one(reduction, reduction, 'nunique', 'std')}()", {}),
            (f"f[{self.names('number', 3)}].{reduction}()", promised),
            (f"{self.groups()}[{column!r}].{self.one(*AGGREGATES, 'nunique')}()", promised),
            (self.groups_of_missing_keys(), promised),
            *[(self.selected_groups(), promised | {"has_column_order": False})] * 2,
            (f"f[{self.names(most=3)}].{self.one('count()', 'isna()', 'dropna()')}", {}),
            *[(f"f[{column!r}].{self.one('count()', 'isna().sum()', 'nunique(dropna=False)')}", {})] * 2,
            (f"f[{column!r}].value_counts(dropna={self.one(True, False)})", {"has_order": False}),
            # pandas makes narrow integers a RangeIndex if they happen to be a range.
            (
                "f" if self.program.expected[column].dtype in ("int8", "int32") else f"f.set_index({column!r})",
                {"has_order": False},
            ),
        )


AGGREGATES = ["min", "max", "count", "size", "sum", "mean", "std", "var", "median"]
WORDS = {
    "compares": ["<", "<=", "==", "!=", ">=", ">"],
    "op": ["+", "-", "*"],
    "logic": ["&", "|", "^"],
    "constant": ["0", "1", "-2", "0.5", "0.0", "np.nan", "np.int64(3)", "np.inf"],
    "extreme": [
        "-0.0",
        "127",
        "128",
        "-129",
        "2**31",
        "2**53 + 1",
        "2**63 - 1",
        "-(2**63)",
        "1e308",
        "5e-324",
        "2.0**63",
    ],
    "year": ["1970", "2024", "0", "1677", "2263", "9999"],
    "text": list(map(repr, STRINGS)),
    "pattern": ["'a.b'", "'^a'", "'a|ß'", "'a.*b'", r"'\\d'", "'b$'", "'a_'", "'.*'", "'^a|b'"],
    "instant": [
        *("'1970-01-01'", "pd.Timestamp(0)", "pd.Timestamp(0, tz='UTC')", "datetime.date(2000, 1, 1)"),
        *("'9999-12-31'", "'0001-01-01'", "pd.Timestamp.min", "pd.Timestamp.max", "pd.NaT", "datetime.date.max"),
    ],
    "part": ["year", "month", "day", "hour", "minute", "dayofweek", "dayofyear", "quarter"],
    "dtype": ["'float64'", "'int64'", "'Int64'", "'int32'", "'int8'", "'float32'"],
    "reduction": ["min", "max", "sum", "count"],
}
TEMPLATES = {
    "number": [
        *("{number} {op} {number}", "{number} {op} {constant}", "{constant} - {number}", "{number} * {boolean}"),
        *("{number} / 4", "{number} / f.y", "{number} // 3", "{number} % 4", "-{number}", "{number} ** 2"),
        *("{number}.abs()", "{number}.round()", "{number}.round(2)", "{number}.clip(0, 2)"),
        *("{number}.where({boolean}, {constant})", "{number}.mask({boolean}, {number})", "{number}.where({boolean})"),
        *("{number}.fillna({constant})", "{number}.astype({dtype})", "{boolean}.astype({dtype})"),
        *("{time}.dt.{part}", "{string}.str.len()", "{number} - {number}.{reduction}()"),
        *("{number}.clip(upper={extreme})", "{number} % {extreme}", "{number} // {extreme}"),
    ],
    "boolean": [
        *("{number} {compares} {number}", "{number} {compares} {constant}", "{number}.between(0, 2)"),
        *("{number} {compares} {number}.{reduction}()", "{string} {compares} {text}", "{string} {compares} {string}"),
        *("{time} {compares} {instant}", "{time} {compares} {time}", "{category} {compares} 'a'"),
        *("{boolean} {logic} {boolean}", "~{boolean}", "{any}.isna()", "{any}.notnull()"),
        *("{number}.isin([0, 1, 5])", "{string}.isin([{text}, 'b'])", "{category}.isin(['a', 'b'])"),
        *("{string}.str.startswith({text})", "{string}.str.endswith({text}, na=True)"),
        *("{string}.str.contains({pattern})", "{string}.str.contains({text}, regex=False, na=False)"),
        *("{string}.str.match({pattern})", "{number} {compares} {extreme}", "{number}.isin([{extreme}, 0])"),
        *("{number}.astype({dtype}) {compares} {constant}", "{time}.dt.year {compares} {year}"),
        *("{number}.between({extreme}, 2)", "{time}.fillna({instant}) {compares} {time}"),
        "(lambda it: (it == 0) | (it == 1) | (it == 2) | (it == {extreme}))({number})",
    ],
    "string": [
        *("{string}.str.strip()", "{string}.str.lstrip('a ')", "{string}.str[:1]", "{string}.str.slice(1, 3)"),
        *("{string}.fillna({text})", "{string}.where({boolean}, {text})", "{string}.str.upper()"),
    ],
}
