"""The steps of random programs that aggregate in less common ways. Each takes a `frame_programs.Generator`, and returns
a line with the changes to the flags of its program."""

ONLY_TASKS = {"has_values": False}
"""For results that pandas does not determine."""
CATEGORIES = "pd.CategoricalDtype(['b', 'unused', 'a', 'ab'])"
SORTED_CATEGORIES = "pd.CategoricalDtype(['a', 'ab', 'b', 'unused'])"
"""`pivot_table` runs on the engine only for sorted categories."""


def first_or_last(generator):
    column, name = generator.names()[0], generator.pick("first", "last")
    call = generator.pick(f"{name}({generator.splits()[2:]})", f"agg([{name!r}, 'count'])")
    return f"{generator.groups()}[{column!r}].{call}", generator.if_ordered()


def label_of_extreme(generator):
    column, name = generator.names("number")[0], generator.pick("idxmin", "idxmax")
    return generator.pick(
        (f"f[{column!r}].{name}()", ONLY_TASKS),
        (f"f.groupby({generator.keys()})[{column!r}].max().{name}()", ONLY_TASKS),
        (f"repartition(f, 1).groupby({generator.keys()})[{column!r}].{name}()", ONLY_TASKS),
    )


def after_reduction(generator):
    columns = [*generator.names("number", 3), *(["flag"] if "flag" in generator.program.model else [])]
    reduction = generator.pick("sum()", "mean()", "count()", "isna().sum()", "max()", "std()", "var(ddof=0)")
    step = generator.pick("* 2", "/ f.index.size", "> 0", ".isna()", ".to_frame('value').reset_index()", ".count()")
    return f"f[{columns}].{reduction}{step}", {}


def by_series(generator):
    key = generator.pick(f"f[{generator.names('time')[0]!r}].dt.month", generator.expression("boolean", 1), "f.n % 3")
    name = generator.pick("sum()", "mean()", "count()", "nunique()", "std(ddof=0)", "agg([np.sum, np.max])")
    return f"f[{generator.names('number')[0]!r}].groupby({key}).{name}", {}


def part_of_times(generator):
    """It is a float only in the partitions with NaT."""
    rows = f"f.assign(part=f[{generator.names('time')[0]!r}].dt.{generator.pick('year', 'hour')})"
    rows = generator.pick(rows, f"(lambda f: f[f.n > {generator.pick(0, 6)}])({rows})")
    return rows + generator.pick(".part", ".groupby('part').n.count()", ".part.max()"), ONLY_TASKS


def counts_by_group(generator):
    return f"f.groupby({generator.keys(2)})[{generator.names()[0]!r}].value_counts()", {}


def most_frequent(generator):
    step = generator.pick(".nlargest(2)", ".nsmallest(2)", ".idxmax()", " * 100 / 7", " - 2", ".max()")
    return generator.value_counts() + step, ONLY_TASKS


def resample(generator):
    """The sources have so few distinct times that Dask raises for their divisions, so these come from `n`."""
    rule = generator.pick("h", "90min", "D", "W", "W-WED", "ME", "MS", "QE", "QS", "YE", "YS", "5D")
    hours = {"W": 55, "M": 235, "Q": 700, "Y": 2_800}.get(rule[0], 7)
    times = f"to_datetime(f.n * {hours}, unit='h').astype('datetime64[{generator.pick('s', 'us', 'ns')}]')"
    name = generator.pick(*generator.aggregates(), "sum", "nunique", "first", "last")
    columns = generator.names("number", 2)
    rows = f"f[{columns}]{generator.pick('', *['.astype(float)'] * 2)}.assign(time={times})"
    flags = generator.if_ordered() if name in ("first", "last") else {}
    return f"{rows}.set_index('time').resample({rule!r}).{name}()", flags


def categories(generator):
    rows, value = f"f.astype({{'s': {CATEGORIES}}})", generator.names("number")[0]
    complete_rows = f"f.astype({{'s': {SORTED_CATEGORIES}}}).dropna(subset=['s'])"
    pivot = f"index={generator.keys()[0]!r}, columns='s', values={value!r}"
    return generator.pick(
        (f"{rows}.s.cat.codes.sum()", {}),
        (f"{rows}.s.value_counts({generator.options(dropna=[False], sort=[False], normalize=[True])[2:]})", {}),
        (f"{rows}.groupby('s', observed=True)[{value!r}].max()", {}),
        (
            f"{complete_rows}.pivot_table({pivot}, aggfunc={generator.pick('sum', 'mean', 'count')!r})",
            ONLY_TASKS,
        ),
    )


def unknown_categories(generator):
    """Converts a column, unless the rows have categoricals."""
    has_categories = "category" in map(str, generator.program.model.dtypes)
    key = generator.names("category" if has_categories else generator.pick("string", "string", "number"))[0]
    rows = "f" if has_categories else f"f.astype({{{key!r}: 'category'}})"
    test = generator.pick(
        f"f.n > {generator.pick(-5, 4, 7)}", f"f[{key!r}] != 'a'", f"f[{key!r}].isin(['b', 'p', 'z'])"
    )
    rows = generator.pick(rows, f"(lambda f: f[{test}])({rows})")
    groups = generator.groups(list(dict.fromkeys([key, *generator.keys()][: generator.pick(1, 1, 2)])))
    step = generator.pick(
        *[f"{groups[1:]}.n.{generator.pick('sum', 'mean', 'count', 'max', 'first')}()"] * 3,
        f"[{key!r}].value_counts({generator.options(dropna=[False], sort=[False, True], normalize=[True])[2:]})",
        f"[{key!r}].value_counts(**only_dask(split_out={generator.pick(1, 1, 2)}))",
        f"[{[key, 'n']}]",
    )
    return rows + step, ONLY_TASKS


AGGREGATIONS = [
    *(first_or_last, label_of_extreme, after_reduction, by_series, counts_by_group, most_frequent, resample),
    *(categories, unknown_categories, part_of_times),
]
