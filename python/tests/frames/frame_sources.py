"""Small DataFrames with edge-case values in many layouts, as inputs of random dask.dataframe programs."""

import csv
import random
from pathlib import Path

import dask
import dask.dataframe as dd
import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq
from fsspec.implementations.dirfs import DirFileSystem
from fsspec.implementations.local import LocalFileSystem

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
"""Irregular values for the last rows of a CSV file, which Dask does not sample."""
FILTERS = [("n", ">", -5), ("k", "in", [0, 1, -7]), ("s", "!=", "a"), ("x", "<=", 1.5), ("t", "!=", pd.Timestamp(0))]
FILTERS += [("x", "in", [0.0, 0.5, 1.5, 2.5])]
PADDING_BYTES = 9 * 2**20
"""More than the default of `starling.native-min-size`."""

Sources = tuple[dict[str, dd.DataFrame], dict[str, pd.DataFrame]]
"""Dask's frames by name, and the same frames in pandas."""


def edge_case_table(rng: random.Random, rows: int) -> pa.Table:
    chosen = {name: pa.array(rng.choices(range(len(pool)), k=rows), pa.int64()) for name, pool in POOLS.items()}
    return pa.table({name: pool.take(chosen[name]) for name, pool in POOLS.items()})


def make_sources(folder: Path, seed: int) -> Sources:
    rng = random.Random(seed)
    for name, sizes in {"files": (14, 0, 12, 9), "file": (12,)}.items():
        (folder / name).mkdir()
        for number, rows in enumerate(sizes, 8):
            options = {"row_group_size": 8, "write_statistics": name == "files" or seed % 4 != 3}
            pq.write_table(edge_case_table(rng, rows), folder / name / f"part.{number}.parquet", **options)
    data = edge_case_table(rng, 30).drop_columns("day").to_pandas()
    data[["k", "n", "x", "gap", "s", 'S "1"', "t"]].to_csv(folder / "rows.csv", index=False)
    write_csv_with_late_anomalies(data[["k", "n", "small", "wide", "y", "s"]], folder / "late.csv", rng)
    data = data.assign(gap=data.gap.astype("Int64"), maybe=data.gap.astype("Int64") > 0)
    data = data.assign(cat=pd.Categorical(data.s, ["b", "unused", "a", "ab"])).rename_axis("row")
    with dask.config.set(scheduler="sync"):
        frames = {name: dd.read_parquet(folder / name) for name in ("files", "file")}
        frames |= {"memory": dd.from_pandas(data, 3), "csv": dd.read_csv(folder / "rows.csv", parse_dates=["t"])}
        frames["memory"].drop(columns="cat").to_parquet(folder / "hive", partition_on="k")
        frames["hive"] = dd.read_parquet(folder / "hive")
        frames["filtered"] = dd.read_parquet(folder / "files", filters=rng.sample(FILTERS, 2))
        frames |= sources_read_by_tasks(folder, rng)
        pandas_frames = {name: frame.compute() for name, frame in frames.items()}
        # Dask's tasks may raise for this one.
        frames["late"] = dd.read_csv(folder / "late.csv")
        return frames, pandas_frames | {"late": pd.read_csv(folder / "late.csv", dtype={"s": frames["late"].s.dtype})}


def sources_read_by_tasks(folder: Path, rng: random.Random) -> dict[str, dd.DataFrame]:
    """Parquet in a file system, or with options, that the engine leaves to Dask's reader."""
    store = {"filesystem": DirFileSystem(str(folder), LocalFileSystem())}
    return {
        "store": dd.read_parquet("files", **store),
        "store_hive": dd.read_parquet("hive", filters=rng.sample(FILTERS[:4], 1), **store),
        "row_groups": dd.read_parquet(folder / "files", split_row_groups=True),
        "arrow_fs": dd.read_parquet(str(folder / "files"), filesystem="arrow"),
    }


def write_csv_with_late_anomalies(data: pd.DataFrame, path: Path, rng: random.Random) -> None:
    fields = data.astype(object)
    for name, field in zip(rng.sample(list(data), 4), ["", "", "", rng.choice(LATE_FIELDS)], strict=True):
        fields.loc[rng.randrange(20, len(data)), name] = field
    fields.to_csv(path, index=False, quoting=csv.QUOTE_NONE)


def make_layouts(folder: Path, seed: int) -> Sources:
    """More partitions and dtypes than `make_sources` has.

    Dask tunes `split_out` from 11 or 16 partitions on, broadcasts at some ratios, and shuffles in stages above 32.
    """
    rng = random.Random(seed)
    counts = {"pair": 2, "many": rng.randint(16, 19), "staged": rng.randint(33, 36), "padded": 4, "padded_many": 17}
    for name, count in counts.items():
        sizes = [rng.randint(8, 16) if count <= 4 else rng.choice([0, 1, 3, 4, 5, 6]) for _ in range(count)]
        write_files(folder / name, rng, sizes, PADDING_BYTES if name.startswith("padded") else 0)
    data = edge_case_table(rng, 40).to_pandas()[["k", "n", "x", "gap", "s", "t", "tiny", "flag"]]
    data[["k", "n", "x", "s", "flag"]].to_csv(folder / "blocks.csv", index=False)
    typed = data.assign(
        gap=data.gap.astype("Int64"),
        maybe=data.gap.astype("Int64") > 0,
        tiny=data.tiny.astype("uint8"),
        unsigned=data.k.astype("uint64"),
        span=pd.to_timedelta(data.gap, unit="s"),
        nullable=data.gap.astype("Float64") / 2,
    )
    with dask.config.set({"scheduler": "sync", "starling.native": "off"}):
        frames = {name: dd.read_parquet(folder / name)[list(POOLS)] for name in counts}
        frames["blocks"] = dd.read_csv(folder / "blocks.csv", blocksize=rng.choice([150, 250]))
        dd.from_pandas(typed.rename_axis("row"), 4).to_parquet(folder / "typed")
        frames["typed"] = dd.read_parquet(folder / "typed", calculate_divisions=True)
        dd.from_pandas(data.assign(u=data.n.abs().astype("uint16")), 3).to_parquet(folder / "arrow", write_index=False)
        frames["arrow"] = dd.read_parquet(folder / "arrow", dtype_backend="pyarrow").drop(columns="t")
        frames |= {f"options{i}": csv_with_options(data, folder / f"options{i}", rng) for i in range(2)}
        frames |= sources_with_unknown_categories(data, folder, rng)
        return frames, {name: frame.compute() for name, frame in frames.items()}


def sources_with_unknown_categories(data: pd.DataFrame, folder: Path, rng: random.Random) -> dict[str, dd.DataFrame]:
    """The partitions agree on the categories of `same`, and usually not on those of `s` and `word`."""
    data = data[["k", "n", "x", "s", "flag"]].assign(same=["q", "p"] * 20, word=rng.choices("fedcba", k=40))
    names = ["s", "same", "word"]
    (folder := folder / "categories").mkdir()
    for number in range(5):
        rows = data[number * 8 :][:8]
        if rows.s.isna().all():
            # Dask cannot concatenate its categories with strings.
            rows = rows.assign(s=rows.s.fillna("a", limit=1))
        rows.to_csv(folder / f"{number}.csv", index=False)
        rows = rows.astype(dict.fromkeys(["s", "word"], "category") | {"same": pd.CategoricalDtype([*"qrp"])})
        rows.to_parquet(folder / f"{number}.parquet", index=False)
    dtypes = dict.fromkeys(names, "category")
    return {
        "csv_categories": dd.read_csv(folder / "*.csv", dtype=dtypes | {"x": float}),
        "parquet_categories": dd.read_parquet(sorted(map(str, folder.glob("*.parquet")))),
        "converted_categories": dd.read_csv(folder / "*.csv", dtype={"x": float}).astype(dtypes | {"k": "category"}),
    }


def csv_with_options(data: pd.DataFrame, folder: Path, rng: random.Random) -> dd.DataFrame:
    """Two files in a random dialect, with narrow and nullable dtypes, and dates that may not be in ISO 8601."""
    has_header, is_compressed, missing = rng.random() < 0.6, rng.random() < 0.25, rng.choice(["", "?"])
    dialect = {"sep": rng.choice(",;\t"), "encoding": rng.choice(["utf-8", "utf-8", "latin1"])}
    data = data.assign(s=data.s.replace("ab", "é"), t=data.t.dt.floor("D"), gap=data.gap.astype("Int64"))
    spelling = {"header": has_header, "na_rep": missing, "date_format": rng.choice(["%Y-%m-%d", "%m/%d/%Y"])}
    folder.mkdir()
    for number, rows in enumerate((data[:25], data[25:])):
        rows.to_csv(folder / f"{number}.csv{'.gz' * is_compressed}", index=False, **dialect, **spelling)
    dtypes = {"n": "int16", "x": float, "gap": "Int32", "tiny": "int8", "flag": bool, "s": rng.choice([str, object])}
    options = {"dtype": dtypes, "parse_dates": ["t"], "na_values": missing} | (
        {} if has_header else {"names": list(data)}
    )
    return dd.read_csv(folder / "*", None if is_compressed else rng.choice([400, None]), **dialect, **options)


def write_files(folder: Path, rng: random.Random, sizes: list[int], padding_bytes: int) -> None:
    folder.mkdir()
    for number, rows in enumerate(sizes):
        table = edge_case_table(rng, rows)
        if padding_bytes:
            padding = [rng.randbytes(padding_bytes // sum(sizes) // 2).hex() for _ in range(rows)]
            table = table.append_column("padding", pa.array(padding, pa.string()))
        options = {"compression": None, "use_dictionary": list(POOLS), "write_statistics": list(POOLS)}
        pq.write_table(table, folder / f"part.{number}.parquet", **options)
