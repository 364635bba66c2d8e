"""`to_parquet` on the engine writes the files that Python's tasks write."""

import contextlib
import os
import random

import dask.dataframe as dd
import pandas as pd
import pyarrow.parquet as pq
import pytest
from frame_programs import Generator
from frame_sources import make_sources
from pandas.testing import assert_frame_equal

import starling
from starling._frames.compute import outcomes
from starling._frames.write import writing

pytestmark = [pytest.mark.full_program, pytest.mark.usefixtures("native_frames")]

SEEDS = range(int(os.environ.get("STARLING_SEEDS", "25")))


@pytest.fixture(scope="module")
def sources(tmp_path_factory):
    return make_sources(tmp_path_factory.mktemp("sources"), 0)


@pytest.fixture
def numbers(tmp_path):
    data = pd.DataFrame({"n": range(90_000)}, [f"{'long ' * 20}{at:05}" for at in range(90_000)]).rename_axis("name")
    by_tasks(dd.from_pandas(data, 3), tmp_path / "numbers", row_group_size=4000)
    return dd.read_parquet(tmp_path / "numbers", calculate_divisions=True)


def by_tasks(lazy, folder, **options):
    lazy.to_parquet(folder, compute_kwargs={"scheduler": "sync"}, **options)


def assert_same_dataset(found, expected):
    assert len(os.listdir(found)) == len(os.listdir(expected))
    assert_frame_equal(pd.read_parquet(found), pd.read_parquet(expected), check_exact=True)
    native, reference = (pq.ParquetFile(min(folder.iterdir())) for folder in (found, expected))
    assert native.schema_arrow == reference.schema_arrow
    assert native.schema_arrow.pandas_metadata == reference.schema_arrow.pandas_metadata
    assert list(native.schema) == list(reference.schema)


@pytest.mark.filterwarnings("ignore")
def test_random_programs(sources, tmp_path):
    frames, pandas_frames = sources
    for seed in SEEDS:
        generator = Generator(seed, {name: pandas_frames[name] for name in ("files", "file", "csv")})
        program = generator.apply(generator.rng.choices([generator.assign, generator.filter], k=2))
        options = {"write_index": seed % 2 == 0, "compression": random.Random(seed).choice([None, "zstd", "gzip"])}
        found, expected, lazy = tmp_path / f"{seed} ü%20'", tmp_path / str(seed), None
        # Dask refuses some programs.
        with contextlib.suppress(Exception):
            by_tasks(candidate := program.on_dask(frames).drop(columns="gap"), expected, **options)
            lazy = candidate
        if lazy is not None:
            print(seed, program.lines)
            lazy.to_parquet(found, **options)
            assert_same_dataset(found, expected)
    assert outcomes["native"] >= len(SEEDS) // 3


def test_order_names_and_divisions_are_kept(numbers, tmp_path):
    kept = numbers[numbers.n >= 0].assign(twice=numbers.n[numbers.n >= 0] * 2)
    assert "each of" in starling.explain(kept.to_parquet(tmp_path / "own", compute=False))
    assert kept.to_parquet(tmp_path / "own", name_function="rows-{}.parquet".format) is None
    assert outcomes == {"native": 1}
    by_tasks(kept, tmp_path / "tasks")
    assert_same_dataset(tmp_path / "own", tmp_path / "tasks")
    assert sorted(os.listdir(tmp_path / "own")) == [f"rows-{number}.parquet" for number in range(3)]
    assert dd.read_parquet(tmp_path / "own", calculate_divisions=True).divisions == numbers.divisions


def test_the_engine_and_tasks_append_to_one_dataset(numbers, tmp_path):
    for write in (dd.to_parquet, by_tasks, dd.to_parquet):
        write(numbers, tmp_path / "all", append=True, ignore_divisions=True)
    assert outcomes == {"native": 2}
    assert pd.read_parquet(tmp_path / "all").n.tolist() == list(range(90_000)) * 3


def test_a_reduction_is_not_computed_for_each_file(numbers, tmp_path):
    numbers[numbers.n > numbers.n.mean()].to_parquet(tmp_path / "large")
    assert pd.read_parquet(tmp_path / "large").n.tolist() == list(range(45_000, 90_000))


def read_rows(folder, rows):
    for number, row in enumerate(rows):
        (folder / f"{number:02}.csv").write_text(f"n,word\n{row}\n")
    return dd.read_csv(folder / "*.csv")


@pytest.mark.parametrize(
    ("rows", "by_engine"), [(["0,a", "1", "2,b", "3,007"], [0, 2]), (["0,a", *["1"] * 5, "2,b"], [0])]
)
def test_tasks_write_only_the_files_that_the_engine_refuses(tmp_path, rows, by_engine):
    lazy = read_rows(tmp_path, rows)
    lazy.to_parquet(tmp_path / "out", write_index=False)
    by_tasks(lazy, tmp_path / "tasks", write_index=False)
    assert_same_dataset(tmp_path / "out", tmp_path / "tasks")
    writers = [pq.read_metadata(path).created_by for path in sorted((tmp_path / "out").iterdir())]
    assert [number for number, writer in enumerate(writers) if "parquet-cpp" not in writer] == by_engine
    assert outcomes == {"native": 1}


def test_a_late_query_cannot_replace_the_file_of_a_task(tmp_path, monkeypatch):
    def write_and_truncate(client, write, folder, numbers):
        write_by_tasks(client, write, folder, numbers)
        open(os.path.join(folder, "1"), "w").close()

    write_by_tasks = writing._write_by_tasks
    monkeypatch.setattr(writing, "_write_by_tasks", write_and_truncate)
    read_rows(tmp_path, ["0,a", "1"]).to_parquet(tmp_path / "out", write_index=False)
    assert (pd.read_parquet(tmp_path / "out").n.tolist(), outcomes) == ([0, 1], {"native": 1})


def test_a_failed_write_leaves_no_files(tmp_path):
    with pytest.raises(ValueError, match="Mismatched dtypes"):
        read_rows(tmp_path, ["0,a", "1,b", ",c"]).to_parquet(tmp_path / "out", write_index=False)
    assert os.listdir(tmp_path / "out") == []


def test_fused_and_empty_partitions(tmp_path):
    by_tasks(dd.from_pandas(pd.DataFrame(dict.fromkeys("abcdefgh", range(2400))), 24), tmp_path / "wide")
    wide = dd.read_parquet(tmp_path / "wide")
    narrow = wide[wide.a >= 750][["a"]]
    narrow.to_parquet(tmp_path / "own")
    by_tasks(narrow, tmp_path / "tasks")
    assert outcomes == {"native": 1}
    assert len(os.listdir(tmp_path / "own")) < 24
    assert_same_dataset(tmp_path / "own", tmp_path / "tasks")
    assert sorted(dd.read_parquet(tmp_path / "own", filesystem="arrow").a.compute()) == list(range(750, 2400))


def test_tasks_do_not_repeat_a_write_that_has_replaced_files(numbers, tmp_path):
    (tmp_path / "out" / "part.1.parquet").mkdir(parents=True)
    with pytest.raises(OSError, match="only 1 of 3 files"):
        numbers.to_parquet(tmp_path / "out")
