"""Templates of the column expressions in random dask.dataframe programs."""

from frame_sources import STRINGS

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
