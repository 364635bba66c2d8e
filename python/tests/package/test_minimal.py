"""The minimal build that `./demo` uses, and the demo's report script."""

import collections
import csv
import os
import re
import subprocess
import sys
from pathlib import Path

import dask
import dask.dataframe as dd
import pandas as pd
import pytest

import starling
from starling._frames.compute import outcomes

PACKAGE = Path(__file__).parents[2]
ADVICE = 'pip install "./python[dask,sql]"'
HEADER = "Id,PostTypeId,Body,CreationDate,Score,Tags\n"


def run_python(*arguments):
    environment = {**os.environ, "PYTHONPATH": str(PACKAGE)}
    del environment["STARLING_NO_BUILD_NOTE"]
    command = [sys.executable, *map(str, arguments)]
    return subprocess.run(command, env=environment, stdin=subprocess.DEVNULL, capture_output=True, text=True)


def report_on(*arguments):
    return run_python(PACKAGE / "examples" / "posts_report.py", *arguments)


def rows_of(completed):
    assert completed.returncode == 0, completed.stderr
    rows = (re.split(r" {2,}", line.strip()) for line in completed.stdout.splitlines() if line.startswith("  "))
    return {label: [int(number.replace(",", "")) for number in numbers] for label, *numbers in rows}


@pytest.mark.minimal_program
def test_missing_features_of_the_build_are_reported_once():
    completed = run_python("-c", "import starling\nfor _ in range(2): starling.Client(n_workers=2).close()")
    assert (completed.returncode, completed.stderr.count(ADVICE)) == (0, 1), completed.stderr


@pytest.mark.minimal_program
def test_a_query_error_points_to_the_full_build(client):
    with pytest.raises(starling.StarlingError, match=re.escape(ADVICE)):
        client.sql("SELECT 1").to_arrow()


@pytest.mark.minimal_program
def test_frames_run_as_tasks_without_trying_the_engine(tmp_path):
    pd.DataFrame({"key": [1, 2, 1], "value": [1, 2, 4]}).to_parquet(tmp_path / "rows.parquet")
    sums = dd.read_parquet(tmp_path / "rows.parquet").groupby("key").value.sum()
    failed = outcomes["failed"]
    with starling.Client(n_workers=1), dask.config.set({"starling.native": "on", "starling.native-min-size": 0}):
        assert sums.compute().to_dict() == {1: 5, 2: 2}
        assert outcomes["failed"] == failed
        assert ADVICE in starling.explain(sums)
        with dask.config.set({"starling.native": "require"}), pytest.raises(starling.NativeError, match="without SQL"):
            sums.compute()


@pytest.mark.base
def test_the_report_on_generated_posts_equals_a_count_by_one_reader(tmp_path):
    rows = rows_of(report_on("--generate", tmp_path / "posts.csv"))
    with (tmp_path / "posts.csv").open(newline="") as file:
        posts = list(csv.DictReader(file))
    questions = [post for post in posts if post["PostTypeId"] == "1"]
    tags = collections.Counter(tag for post in questions for tag in re.findall("<(.*?)>", post["Tags"]))
    assert rows["question"] == [len(questions), sum(int(post["Score"]) for post in questions)]
    assert rows["2025-12"] == [sum(post["CreationDate"].startswith("2025-12") for post in questions)]
    assert rows["negative"] == [sum(int(post["Score"]) < 0 for post in posts)]
    assert [rows[tag] for tag, _ in tags.most_common(10)] == [[count] for _, count in tags.most_common(10)]


@pytest.mark.slow
def test_the_report_reads_a_spreadsheets_file_and_prints_no_control_characters(tmp_path):
    posts = '1;1;"a\r\nb";2020-01-02 10:00;7.0;<é\x1b[2J>\r\n  \r\n2;2;5" disk;;;\r\n;;;;;\r\n'
    text = "My posts\r\n" + HEADER.replace(",", ";").upper() + posts
    (tmp_path / "posts.csv").write_bytes(text.encode("utf-8-sig"))
    rows = rows_of(report_on(tmp_path / "posts.csv"))
    assert [rows[label] for label in ("question", "answer", "2020-01", "é?[2J")] == [[1, 7], [1, 0], [1], [1]]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("content", "problem"),
    [
        ("a,b\n1,2\n", "has no header with"),
        (HEADER, "no posts"),
        (HEADER + '1,1,"a\nb",,3,\n2,1,,,1.000,\n', "line 4: Score is '1.000', which is not an integer"),
        (HEADER + "1,1,,,3,\nTotal,1,,,3,\n", "line 3: Id is 'Total', so this row is no post"),
        (HEADER + "1,1,,01/02/2024,3,\n", "line 2: CreationDate is '01/02/2024', which is not a date"),
        (HEADER + "1,1,x,2024-01-02,5,<a>\n2,1\n", "line 3: the row has fewer fields"),
        (HEADER + '1,1,x,2024-01-02,5,<a>\n2,1,"x\na,b,c,d,e",2024-01-0', "line 3: the row has fewer fields"),
    ],
)
def test_the_report_names_what_is_invalid_with_a_file(tmp_path, content, problem):
    (tmp_path / "posts.csv").write_text(content)
    completed = report_on(tmp_path / "posts.csv")
    assert completed.returncode == 1
    assert problem in completed.stderr.splitlines()[-1]
    assert "Traceback" not in completed.stderr
