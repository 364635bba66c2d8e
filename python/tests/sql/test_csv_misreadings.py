"""A query of CSV files gives the right answer or an error with advice, where it could silently misread them."""

from __future__ import annotations

import datetime
import gzip
import math

import pytest

from starling import StarlingError, Table

pytestmark = [pytest.mark.full_program, pytest.mark.filterwarnings("ignore::starling.QueryWarning")]

pytest.importorskip("pyarrow")


@pytest.fixture
def write(tmp_path):
    """Writes a file, and returns its path."""

    def write_file(content, name="t.csv"):
        path = tmp_path / name
        path.parent.mkdir(exist_ok=True)
        path.write_bytes(content if isinstance(content, bytes) else content.encode())
        return path

    return write_file


@pytest.fixture
def rows(client):
    """Runs a query of the table `t`, and returns tuples."""

    def run(query, path=None, **options):
        tables = {} if path is None else {"t": Table(path, **options)}
        return [tuple(row.values()) for row in client.sql(query, **tables).to_arrow().to_pylist()]

    return run


def with_values(*values):
    """A file with the columns `id` and `v`."""
    return "id,v\n" + "".join(f'{number},"{value}"\n' for number, value in enumerate(values))


@pytest.mark.parametrize("marker", ["NA", "#N/A", "NaN", "None"])
def test_a_null_marker_among_numbers_is_null(rows, write, marker):
    query = "SELECT max(v), count(v) FROM t"
    assert rows(query, write(with_values(9.5, marker, 1000))) == [(1000, 2)]
    assert rows(query, write(with_values(2**62 + 1, marker))) == [(2**62 + 1, 1)]
    assert rows(query, write(with_values(*[0.5] * 1200, marker))) == [(0.5, 1200)]
    assert rows(query, write(with_values(*[marker] * 1200, 9, 10))) == [(10, 2)]


def test_a_file_of_only_markers_does_not_make_a_column_text(rows, write):
    write(with_values("NA", " "), "d/1.csv")
    folder = write(with_values(9, 10), "d/2.csv").parent
    assert rows("SELECT max(v), count(v) FROM t", folder) == [(10, 2)]


def test_markers_keep_their_meaning_in_text_and_in_declared_columns(rows, write):
    assert rows("SELECT v FROM t ORDER BY v", write(with_values("NA", "DE"))) == [("DE",), ("NA",)]
    assert rows("SELECT v FROM t", write(with_values("NA"))) == [("NA",)]
    path = write(with_values("NaN", "NA", 1))
    assert rows("SELECT count(v) FROM t", path, types={"v": "text"}) == [(3,)]
    [(nan,), (null,), _] = rows("SELECT v FROM t ORDER BY id", path, types={"v": "double"})
    assert math.isnan(nan)
    assert null is None


@pytest.mark.parametrize(
    "query",
    [
        "SELECT id FROM t ORDER BY v",
        "SELECT max(v) FROM t",
        "SELECT id FROM t WHERE '2024-01-01' <= v",
        "SELECT id FROM t WHERE v BETWEEN '2024-01-01' AND '2025-01-01'",
        "SELECT rank() OVER (ORDER BY v) FROM t",
        "SELECT array_agg(id ORDER BY v) FROM t",
        "SELECT DISTINCT ON (id) id, v FROM t ORDER BY id, v",
        "SELECT v, count(*) FROM t GROUP BY v ORDER BY 1",
        "WITH c(day) AS (SELECT coalesce(v, '') FROM t) SELECT min(day) FROM c",
        "SELECT 'x' AS w UNION ALL SELECT v FROM t ORDER BY w",
        "SELECT a.id FROM t a JOIN t b ON a.id = b.id AND a.v < b.v",
        "SELECT id FROM t WHERE EXISTS (SELECT 1 FROM (VALUES (1, 'x')) o(n, s) WHERE n = t.id AND s > t.v)",
        "SELECT '2024' < (SELECT v FROM t LIMIT 1)",
    ],
)
def test_dates_in_text_are_not_ordered(rows, write, query):
    with pytest.raises(StarlingError, match=r"comparing v as text.*line 2.*to_date\(v, '%m/%d/%Y'\).*types=v text"):
        rows(query, write(with_values("01/02/2024", "12/31/2023")))


@pytest.mark.parametrize(
    "values",
    [
        ("1,200", "80"),
        ("$5", "$10"),
        ("+1.5", "-2"),
        ("\N{FULLWIDTH DIGIT NINE}", "10"),
        (2**64 - 1, 9),
        ("9", "10", "-"),
        ("9", "10", "#DIV/0!"),
        ("15-Jan-24", "2-Feb-24"),
    ],
)
def test_a_declared_type_lifts_the_refusal(rows, write, values):
    path = write(with_values(*values))
    with pytest.raises(StarlingError, match="comparing v as text"):
        rows("SELECT max(v) FROM t", path)
    assert rows("SELECT max(v) FROM t", path, types={"v": "text"}) == [(max(map(str, values)),)]


def test_a_view_does_not_lift_the_refusal(rows, write):
    rows(f"CREATE OR REPLACE VIEW amounts AS SELECT v AS amount FROM '{write(with_values('1,200', '80'))}'")
    with pytest.raises(StarlingError, match="comparing v as text"):
        rows("SELECT min(amount) FROM amounts")


def test_such_text_can_be_selected_matched_and_converted(rows, write):
    path = write(with_values("01/02/2024", "12/31/2023"))
    assert rows("SELECT * FROM t WHERE v = '12/31/2023' ORDER BY id", path) == [(1, "12/31/2023")]
    days = [(datetime.date(2023, 12, 31),), (datetime.date(2024, 1, 2),)]
    assert rows("SELECT to_date(v, '%m/%d/%Y') AS v FROM t ORDER BY v", path) == days
    assert rows("SELECT max(CAST(v AS text)) FROM t", path) == [("12/31/2023",)]
    assert rows("SELECT count(*) FROM (SELECT DISTINCT v FROM t) a JOIN t USING (v)", path) == [(2,)]


@pytest.mark.parametrize(
    "values",
    [("38", "40", "XL"), ("01067", "80331"), ("192.168.100.200", "172.116.200.100"), ("1.2.10", "3.11.12")],
)
def test_real_text_is_ordered(rows, write, values):
    assert rows("SELECT max(v) FROM t", write(with_values(*values))) == [(max(values),)]


def test_a_late_leading_zero_makes_a_column_text(rows, write):
    assert rows("SELECT min(v) FROM t", write(with_values(*[80331] * 1200, "01067"))) == [("01067",)]


def test_an_amount_with_a_decimal_comma_may_be_padded(rows, write):
    assert rows("SELECT sum(v) FROM t", write("id;v\n1;09,50\n2;10,25\n")) == [(19.75,)]


def test_a_column_without_values_is_ordered_only_if_all_its_records_were_sampled(rows, write):
    blank = with_values(*[""] * 1200)
    assert rows("SELECT max(v) FROM t", write(blank)) == [(None,)]
    # The samples of a large file miss its last records.
    path = write("id,v\n" + f"{'x' * 1000},\n" * 17_000 + "x,9\nx,100\n")
    with pytest.raises(StarlingError, match=r"comparing v as text might.*types=v double"):
        rows("SELECT max(v) FROM t", path)
    assert rows("SELECT max(v) FROM t", path, types={"v": "double"}) == [(100,)]


def test_a_point_that_may_separate_thousands_is_ambiguous(rows, write):
    path = write("page;v\nhome;48.200\nhelp;310\n")
    with pytest.raises(StarlingError, match=r'sum needs numbers, but column v .*"48\.200".*ambiguous'):
        rows("SELECT sum(v) FROM t", path)
    assert rows("SELECT sum(v) FROM t", path, thousands=".") == [(48510,)]
    assert rows("SELECT sum(v) FROM t", path, decimal=".") == [(358.2,)]
    assert rows("SELECT sum(v) FROM t", write("share;v\n0.5;1.250\n0.25;3\n")) == [(4.25,)]
    assert rows("SELECT sum(v) FROM t", write("page|v\nhome|1.250\nhelp|3.500\n")) == [(4.75,)]


@pytest.mark.parametrize("values", [[], [""], [" "], ["NA"], [""] * 1200], ids=["none", "empty", "space", "NA", "many"])
def test_a_column_without_values_has_no_sum_and_no_mean(rows, write, values):
    path = write(with_values(*values))
    assert rows("SELECT sum(v), avg(v), coalesce(sum(DISTINCT v), 0) FROM t", path) == [(None, None, 0)]
    assert rows("SELECT sum(v) OVER () FROM t", path) == [(None,)] * len(values)
    assert rows("SELECT avg(v) FROM t GROUP BY id", path) == [(None,)] * len(values)


def test_other_text_has_no_sum(rows, write):
    with pytest.raises(StarlingError, match=r"avg needs numbers, but t\.v is text"):
        rows("SELECT avg(v) FROM t", write(with_values("01067", "80331")))


MERGED = 'id,part,stock\n1,"pipe,3\n2,nut,4\n3,disk 5",6\n'


@pytest.mark.parametrize("options", [{}, {"on_bad_row": "skip"}])
def test_rows_that_stray_quotes_merge_are_an_error(rows, write, options):
    for path in write(MERGED), write(gzip.compress(MERGED.encode()), "t.csv.gz"):
        with pytest.raises(StarlingError, match=r"line 2: a quote joins lines.*allow_merged_rows=true"):
            rows("SELECT count(*) FROM t", path, **options)
        assert rows("SELECT count(*) FROM t", path, allow_merged_rows=True, **options) == [(1,)]


def test_different_headers_need_an_option(rows, write):
    write("id,amount\n1,10\n", "d/1.csv")
    write("amount,id\n20,2\n", "d/2.csv")
    folder = write("", "d/3.csv").parent
    assert rows("SELECT sum(amount) FROM t", folder) == [(30,)]
    write("id,Amount\n3,40\n", "d/4.csv")
    with pytest.raises(StarlingError, match=r"4\.csv has other columns.*lacks amount.*adds Amount.*union_by_name"):
        rows("SELECT sum(amount) FROM t", folder)
    assert rows('SELECT sum(amount), sum("Amount") FROM t', folder, union_by_name=True) == [(30, 40)]


def test_declared_columns_do_not_hide_different_headers(sql, write):
    write("key,price\n1,10\n", "d/1.csv")
    folder = write("price,key\n20,2\n", "d/2.csv").parent
    assert sql.create(folder, "CSV", "(id INT, amount INT)").row("SELECT sum(amount) FROM t") == (30,)
    write("key,discount\n3,40\n", "d/3.csv")
    with pytest.raises(StarlingError, match=r"3\.csv has other columns.*lacks price.*adds discount"):
        sql.create(folder, "CSV", "(id INT, amount INT)")


@pytest.mark.parametrize(("columns", "name"), [("", "price"), ("(id INT, amount INT)", "amount")])
def test_headers_are_still_compared_after_an_insert(sql, rows, write, columns, name):
    folder = write("key,price\n1,10\n", "d/z.csv").parent
    sql.create(folder, "CSV", columns)
    rows("INSERT INTO t VALUES (2, 20)")
    assert rows(f"SELECT sum({name}) FROM t") == [(30,)]
    write("key,discount\n3,40\n", "d/3.csv")
    with pytest.raises(StarlingError, match=r"3\.csv has other columns.*lacks price.*adds discount"):
        rows(f"SELECT sum({name}) FROM t")


def test_an_encoding_is_not_guessed(rows, write):
    text = with_values("Brno", "Plzeň")
    path = write(text.encode("cp1250"))
    with pytest.raises(StarlingError, match=r"t\.csv, line 3: the text is not UTF-8.*option encoding"):
        rows("SELECT max(v) FROM t", path)
    assert rows("SELECT max(v) FROM t", path, encoding="windows-1250") == [("Plzeň",)]
    assert rows("SELECT max(v) FROM t", write(text.encode("utf-16"))) == [("Plzeň",)]
    with pytest.raises(StarlingError, match="line 1: the text is not UTF-8"):
        rows("SELECT max(v) FROM t", write(with_values("Brno").encode("utf-16le")))


def test_a_wrong_encoding_is_not_skipped_as_a_bad_row(rows, write):
    path = write(with_values(*[5] * 1200, "1\N{NO-BREAK SPACE}000").encode("cp1252"))
    with pytest.raises(StarlingError, match="line 1202: the text is not UTF-8"):
        rows("SELECT sum(v) FROM t", path, on_bad_row="skip")


@pytest.mark.parametrize(("kind", "text"), [("csv", "id\n1\n"), ("json", '{"id": 1}\n')])
def test_a_rotated_file_is_not_left_out_without_an_option(sql, rows, write, kind, text):
    write("Our logs.", "d/README")
    folder = write(text, f"d/app.{kind}").parent
    assert rows("SELECT count(*) FROM t", folder) == [(1,)]
    write(text, f"d/app.{kind}.1")
    refusal = rf"app\.{kind}\.1.*ignore_other_extensions=true"
    with pytest.raises(StarlingError, match=refusal):
        rows("SELECT count(*) FROM t", folder)
    with pytest.raises(StarlingError, match=refusal):
        sql.create(folder, kind)
    assert rows("SELECT count(*) FROM t", folder, ignore_other_extensions=True) == [(1,)]
    assert sql.create(folder, kind, rest="OPTIONS (ignore_other_extensions true)").ids() == [1]
    assert rows("SELECT count(*) FROM t", folder / "app.*", format=kind) == [(2,)]


def test_a_file_that_is_rotated_later_is_noticed(sql, write):
    path = write('{"id": 1}\n', "d/app.json")
    assert sql.open(path.parent).ids() == [1]
    path.rename(path.with_name("app.json.1"))
    with pytest.raises(StarlingError, match=r"app\.json\.1"):
        sql.ids()
