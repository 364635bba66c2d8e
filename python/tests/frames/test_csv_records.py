"""The blocks of `read_csv` end with a record, although quoted fields have line breaks."""

import csv
import io
import random

import dask
import dask.dataframe as dd
import fsspec
import pandas as pd
import pytest
from dask.bytes.core import read_block_from_file

import starling
from starling._dask_compat.frames import csv_read
from starling._frames import csv_blocks
from starling._frames.csv_blocks import block_arguments
from starling._frames.tasks import csv_records

BODIES = {
    "prose": 'He said "no",\nand left.',
    "a last line break": '<p>Why "nan"?</p>\n\n<pre>\nadd(a, b, c)\n</pre>\n',
    "rows like the table's": "1,2,3\n" * 9,
    "only a line break": "\n",
    "Windows": "one\r\ntwo\r\n",
}


def write_posts(path, body, count=3000):
    posts = pd.DataFrame({"id": range(count), "body": body, "score": 2})
    posts.to_csv(path, index=False)
    return posts


def blocks_of(frame):
    """The bytes that the tasks give to pandas."""
    (source,) = (expr for expr in frame.expr.walk() if not expr.dependencies())
    return [task() for task, _ in block_arguments(csv_read(source))]


def dasks_blocks_of(frame):
    (source,) = (expr for expr in frame.expr.walk() if not expr.dependencies())
    return [block.arguments[0]() for block in csv_read(source).blocks]


def count_rows(blocks, **options):
    options = {"header": None, "names": range(8), "dtype": str, **options}
    return sum(len(pd.read_csv(io.BytesIO(block), **options)) for block in blocks)


@pytest.mark.parametrize("protocol", ["file", "memory"])
@pytest.mark.parametrize("body", BODIES.values(), ids=BODIES)
def test_each_block_has_whole_records(tmp_path, body, protocol):
    url = f"{protocol}://{tmp_path}/posts.csv"
    write_posts(tmp_path / "posts.csv", body, count=20_000)
    text = (tmp_path / "posts.csv").read_bytes()
    fsspec.filesystem(protocol).pipe(url, text)
    blocks = blocks_of(dd.read_csv(url, blocksize=len(text) // 13))
    assert b"".join(blocks) == text
    assert count_rows(blocks) == 20_001


@pytest.mark.parametrize(
    ("row", "options"),
    [
        ("1,plain,2", {}),
        ('1,"quoted, once",2', {}),
        ('1,12" pipe,2', {}),
        ('1,5\'11"",2', {}),
        ('1,"",2', {}),
        ('1,",",2', {}),
        ('1,"big" deal,2', {}),
        ('1,"a \\" b",2', {"escapechar": "\\"}),
        ('1,\\"open,2', {"escapechar": "\\"}),
        ('1,"open,2', {"quoting": csv.QUOTE_NONE}),
        ('1,"open,2', {"quotechar": "'"}),
        ('1,a,2 # see,"this', {"comment": "#"}),
        ('1::"open::2', {"sep": "::", "engine": "python"}),
        ('1 "open 2', {"sep": r"\s+", "engine": "python"}),
        ('1 "open 2', {"sep": r"\s+", "engine": "python", "skipfooter": 1}),
        ("1", {}),
    ],
)
def test_cuts_that_are_right_stay(tmp_path, row, options):
    header = {"::": "a::b::c", r"\s+": "a b c"}.get(options.get("sep"), "a,b,c")
    (tmp_path / "rows.csv").write_text(f"{header}\n" + f"{row}\n" * 30_001)
    frame = dd.read_csv(tmp_path / "rows.csv", blocksize=len(row) * 6000, **options)
    assert blocks_of(frame) == dasks_blocks_of(frame)


@pytest.mark.parametrize(
    "options",
    [
        {},
        {"escapechar": "\\"},
        {"escapechar": "\\", "doublequote": False},
        {"escapechar": "\\", "quoting": csv.QUOTE_NONE},
        {"skipinitialspace": True},
        {"comment": "#"},
        {"lineterminator": "~"},
        {"sep": r"\s+"},
    ],
    ids=str,
)
def test_random_text_is_cut_where_pandas_ends_a_record(tmp_path, options):
    generator = random.Random(0)
    newline = options.get("lineterminator", "\n")
    options = {"names": range(40), "dtype": str, "na_filter": False, **options}
    for number in range(25):
        pieces = generator.choices(["a", "b", ",", '"', '"', " a", "\\", "a#", newline], k=120)
        text = f"a{newline}" * 12 + "".join(pieces) + f"aa{newline}"
        try:
            expected = pd.read_csv(io.StringIO(text), **options).to_numpy().tolist()
        except pd.errors.ParserError:
            text += f'"{newline}'
            expected = pd.read_csv(io.StringIO(text), **options).to_numpy().tolist()
        (path := tmp_path / f"{number}.csv").write_text(text)
        found = []
        for block in blocks_of(dd.read_csv(path, blocksize=30, **options)):
            found += pd.read_csv(io.BytesIO(block), **options).to_numpy().tolist()
        assert found == expected, text


@pytest.mark.parametrize("line", ["some words\n", "add(a, b, c)\n", '{"key": "a,b"}\n'])
def test_a_field_may_span_many_blocks(tmp_path, line):
    write_posts(tmp_path / "posts.csv", ["short"] * 20 + [line * 90_000] + ["short"] * 9, count=30)
    assert count_rows(blocks_of(dd.read_csv(tmp_path / "posts.csv", blocksize=300_000))) == 31


def test_a_field_beyond_the_search_is_an_error(tmp_path, monkeypatch):
    monkeypatch.setattr(csv_blocks, "_TRUST_BYTES_MAX", 2**15)
    write_posts(tmp_path / "posts.csv", ["short"] * 20 + ["1,2,3\n" * 40_000], count=21)
    with pytest.raises(ValueError, match=r"posts\.csv has a quote .* blocksize=None"):
        blocks_of(dd.read_csv(tmp_path / "posts.csv", blocksize=20_000))


OTHER_FIELD_COUNTS = {
    "a surplus name": {"names": [*"abcdefg"], "skiprows": 1, "index_col": False},
    "usecols without a header": {"header": None, "skiprows": 1, "usecols": [0]},
    "usecols with names": {"names": [*"abcdef"], "skiprows": 1, "usecols": ["a", "b"]},
    "omitted fields": {},
}


def write_six_fields(path, body, count):
    """The header has eight."""
    path.write_text("a,b,c,d,e,f,g,h\n" + f"1,{body},3,4,5,6\n" * count)


@pytest.mark.parametrize("options", OTHER_FIELD_COUNTS.values(), ids=OTHER_FIELD_COUNTS)
def test_records_may_have_more_or_fewer_fields_than_there_are_columns(tmp_path, monkeypatch, options):
    monkeypatch.setattr(csv_records, "_WINDOWS", csv_records._WINDOWS[:3])
    monkeypatch.setattr(csv_blocks, "_TRUST_BYTES_MAX", 2**15)
    write_six_fields(tmp_path / "rows.csv", '"Why ""nan""?\nsome words\nmore words\n"', 9000)
    frame = dd.read_csv(tmp_path / "rows.csv", blocksize=30_001, sample=9000, **options)
    assert count_rows(blocks_of(frame)) == 9001


@pytest.mark.parametrize("options", OTHER_FIELD_COUNTS.values(), ids=OTHER_FIELD_COUNTS)
def test_small_blocks_without_quotes_search_one_mebibyte(tmp_path, monkeypatch, options):
    write_six_fields(tmp_path / "rows.csv", "plain", 2**18)
    searched = []

    def has_quote(read, start, stop, quote):
        searched.append(stop - start)
        return quote in read(start, stop)

    monkeypatch.setattr(csv_records, "_has_quote", has_quote)
    blocks = blocks_of(dd.read_csv(tmp_path / "rows.csv", blocksize=2**20, **options))
    boundaries = len(blocks) - 1
    assert 0 < sum(searched) <= 2 * boundaries * 2**20


def test_a_remote_block_takes_one_request_near_its_range(tmp_path, monkeypatch):
    url = f"memory://{tmp_path}/rows.csv"
    fsspec.filesystem("memory").pipe(url, b"a,b\n" + b"12345678,12345678\n" * 2**19)
    lengths = []

    def read(file, offset, length, delimiter):
        lengths.append(length)
        return read_block_from_file(file, offset, length, delimiter)

    monkeypatch.setattr(csv_records, "read_block_from_file", read)
    blocks = blocks_of(dd.read_csv(url, blocksize=2**21))
    assert len(lengths) == len(blocks) == 4
    assert max(lengths) < 2**22


def written_parquet(frame, folder):
    frame.to_parquet(folder / "out", write_index=False)
    return dd.read_parquet(folder / "out").id.compute()


def written_csv(frame, folder):
    return pd.concat(map(pd.read_csv, frame.to_csv(folder / "out-*.csv"))).id


OPERATIONS = {
    "compute": lambda frame, _: frame.compute().id,
    "a column": lambda frame, _: frame.id.compute(),
    "map_partitions": lambda frame, _: frame.map_partitions(lambda rows: rows.id + 0).compute(),
    "persist": lambda frame, _: frame.persist().id.compute(),
    "partitions": lambda frame, _: pd.concat(part.id.compute() for part in frame.partitions),
    "groupby": lambda frame, _: frame.groupby("id").body.count().compute().index,
    "sort": lambda frame, _: frame.sort_values("id").id.compute(),
    "to_parquet": written_parquet,
    "to_csv": written_csv,
    "to_delayed": lambda frame, _: pd.concat(dask.compute(*frame.to_delayed())).id,
    "a delayed call": lambda frame, _: dask.delayed(list)(frame.id).compute(),
    "to_bag": lambda frame, _: frame.to_bag().pluck(0).compute(),
    "to_dask_array": lambda frame, _: (frame.id.to_dask_array(lengths=True) + 0).compute(),
}


@pytest.mark.usefixtures("native_frames")
@pytest.mark.filterwarnings("error::starling.NativeWarning")
@pytest.mark.parametrize("mode", ["off", pytest.param("on", marks=pytest.mark.full_program)])
@pytest.mark.parametrize("operation", OPERATIONS.values(), ids=OPERATIONS)
def test_each_post_arrives_once(tmp_path, operation, mode):
    write_posts(tmp_path / "posts.csv", BODIES["a last line break"])
    frame = dd.read_csv(tmp_path / "posts.csv", blocksize=37_000)
    with dask.config.set({"starling.native": mode}):
        assert list(operation(frame, tmp_path)) == list(range(3000))


@pytest.mark.slow
def test_collections_may_precede_their_client(tmp_path):
    write_posts(tmp_path / "posts.csv", BODIES["prose"])
    frame = dd.read_csv(tmp_path / "posts.csv", blocksize=300)
    lazy = frame.body.to_bag().count(), frame.score.to_dask_array().sum(), frame.score.sum()
    with starling.Client(n_workers=1, threads_per_worker=1) as client:
        assert client.gather(client.compute(lazy)) == [3000, 6000, 6000]


@pytest.mark.parametrize(
    ("text", "options"),
    [
        ('\ufeff"first\nname",b\n' + '"x\ny",1\n' * 40, {}),
        ('A title\n"first\nname",b\n' + '"x\ny",1\n' * 40, {"header": 1}),
        ("a;b\r\n" + "'é\r\ny';1\r\n" * 40, {"sep": ";", "quotechar": "'"}),
        ("a\tb\n" + '"x\ny"\t1\n' * 40, {"dialect": "excel-tab"}),
        ("a,b\n" + ('"' + "line\n" * 50 + '",1\n') * 3, {}),
        (('"' + "line\n" * 50 + '",1\n') * 3, {"names": ["a", "b"]}),
        (('"' + "line\n" * 50 + '",1\n') * 3, {"header": None}),
        ("a,b\n" + ('"' + "line\n" * 50 + '",2024-01-02\n') * 3, {"parse_dates": ["b"]}),
    ],
    ids=["header", "title", "quotechar", "dialect", "empty blocks", "names", "no header", "dates"],
)
def test_options_have_the_effect_that_they_have_in_pandas(client, tmp_path, text, options):
    (path := tmp_path / "rows.csv").write_bytes(text.encode())
    found = client.compute(dd.read_csv(path, blocksize=70, **options)).result()
    assert found.to_dict("list") == pd.read_csv(path, **options).to_dict("list")


def test_the_sample_grows_until_it_has_the_first_rows(client, tmp_path):
    posts = write_posts(tmp_path / "posts.csv", "a line\n" * 9000, count=12)
    found = client.compute(dd.read_csv(tmp_path / "posts.csv", blocksize=200_000)).result()
    assert found.to_dict("list") == posts.to_dict("list")


def test_a_quote_that_is_never_closed_is_an_error(client, tmp_path):
    (tmp_path / "rows.csv").write_text("a,b\n" + "x,1\n" * 50 + '"x,1\n' + "x,1\n" * 50)
    with pytest.raises(ValueError, match="EOF inside string"):
        client.compute(dd.read_csv(tmp_path / "rows.csv", blocksize=60)).result()


@pytest.mark.usefixtures("native_frames")
@pytest.mark.filterwarnings("ignore::starling.NativeWarning")
def test_head_reads_no_later_block(tmp_path):
    posts = write_posts(tmp_path / "posts.csv", BODIES["prose"])
    with (tmp_path / "posts.csv").open("ab") as file:
        file.write(b'1,"\xff' * 20_000)
    assert dd.read_csv(tmp_path / "posts.csv", blocksize=9000, sample=999).head().body.tolist() == [posts.body[0]] * 5
