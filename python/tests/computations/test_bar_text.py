"""The estimates and the words of the bar, from given counts."""

from __future__ import annotations

from xml.etree import ElementTree

import pytest

from starling._computations.counts import Counts
from starling._computations.repeated_reads import ParsedFiles, RepeatedReads, noticeable_read_seconds
from starling._computations.screens.formats import html_lines
from starling._computations.text import ComputationSummary, format_seconds


def counts_of(*rows: tuple[str, int, int, float], span_seconds: float = 1, has_gap: bool = False) -> Counts:
    """Each row has a label, its tasks, the finished ones, and their seconds."""
    functions = [
        {"name": name, "tasks": tasks, "finished": finished, "failed": 0, "assigned": 0, "run_us": seconds * 1e6}
        for name, tasks, finished, seconds in rows
    ]
    return Counts.of_report({"functions": functions, "span_us": span_seconds * 1e6, "has_gap": has_gap})


def test_the_time_left_weighs_each_function_and_the_busy_threads() -> None:
    counts = counts_of(("load", 20, 10, 30), ("sum", 20, 10, 10), span_seconds=10)
    assert counts.estimate_seconds_left() == pytest.approx((30 + 10) / 4)


@pytest.mark.parametrize(
    "counts",
    [
        counts_of(("load", 20, 0, 0)),
        counts_of(("load", 20, 18, 9), ("fit", 20, 0, 0)),
        counts_of(("load", 20, 10, 9), has_gap=True),
    ],
    ids=["nothing measured", "mostly unmeasured", "gap"],
)
def test_the_time_left_is_not_guessed(counts: Counts) -> None:
    assert counts.estimate_seconds_left() is None


def test_a_function_is_named_without_statement_or_suffix() -> None:
    labels = ["SELECT 'a :: 1 b' :: 02 scan posts, sort", "mean (native)", "mean", "starling_frame::python::export"]
    counts = counts_of(*[(label, 1, 1, 1) for label in [*labels, "starling.template"]])
    assert {name: each.tasks for name, each in counts.functions.items()} == {
        "scan posts, sort": 1,
        "mean": 2,
        "export": 1,
    }


@pytest.mark.parametrize(
    ("label", "name"),
    [
        ("WITH step5 AS :: 1 group by col6, col7, sort", "group, sort"),
        ("WITH step5 AS :: 3 group by col15, join on col7 = col28, col8", "group, join"),
        ("SELECT :: 1 group by color, col1x", "group by color, col1x"),
        ("WITH step5 AS :: 1 compute", "select"),
        ("compute", "compute"),
        ("finalize-hlgfinalizecompute", "finalize"),
    ],
)
def test_a_name_has_nothing_internal(label: str, name: str) -> None:
    assert list(counts_of((label, 1, 1, 1)).functions) == [name]


def test_chores_are_not_counted() -> None:
    chores = ["starling_frame::read::csv::fingerprint_file", "starling_files::tasks::find_files", "list files"]
    counts = counts_of(*[(label, 40, 40, 1) for label in chores], ("SELECT :: 1 scan", 10, 1, 1), ("publish", 1, 0, 0))
    assert (list(counts.functions), counts.total.tasks, counts.total.finished) == (["scan", "publish"], 11, 1)


def test_the_line_has_the_three_costliest_functions() -> None:
    counts = counts_of(("a", 1, 1, 0.02), ("b", 1000, 1000, 75), ("c", 1, 1, 3), ("d", 1, 1, 0.001))
    assert (
        ComputationSummary(1, "finished", 40.04, counts).describe()
        == "Done in 40.0 s | 1,003 tasks | b 1 min 15 s, c 3.0 s, a 20 ms"
    )


def test_the_line_says_when_counts_are_missing() -> None:
    counts = counts_of(("load", 9, 4, 2), has_gap=True)
    assert ComputationSummary(1, "finished", 3, counts).describe() == "Done in 3.0 s | 9 tasks | at least load 2.0 s"
    assert (
        ComputationSummary(1, "failed", 3, counts).describe().startswith("Failed after 3.0 s | at least 4 of 9 tasks")
    )


def test_a_name_stays_text_in_a_short_line() -> None:
    counts = counts_of(*[(f"<b>\x1b{letter}" + "&" * 200, 1, 1, 1) for letter in "abc"])
    summary = ComputationSummary(1, "finished", 3, counts)
    markup = html_lines(summary, None)
    line = ElementTree.fromstring(markup)
    assert (len(line), line.text) == (0, summary.describe())
    assert line.text.isprintable()
    assert len((markup + line.text).encode()) < 1024


@pytest.mark.parametrize(("seconds", "text"), [(59.97, "1 min 0 s"), (7300, "2 h 1 min"), (0.0001, "1 ms")])
def test_durations_have_suitable_units(seconds: float, text: str) -> None:
    assert format_seconds(seconds) == text


def test_only_the_third_read_of_the_same_files_gets_advice() -> None:
    reads, posts, users = RepeatedReads(), ParsedFiles(1, "/data/posts.csv", False), ParsedFiles(2, "users", False)
    advice = [reads.add(files, 2) for files in (posts, users, posts, posts, posts, users)]
    assert [each is not None for each in advice] == [False, False, False, True, False, False]
    assert advice[3].startswith("posts.csv was parsed 3 times, in 6.0 s")


def test_a_read_beside_costlier_work_is_not_noticeable() -> None:
    assert noticeable_read_seconds(counts_of(("read-fused-chunk", 1, 1, 2), ("fit", 1, 1, 1))) == 2
    assert noticeable_read_seconds(counts_of(("read_csv", 1, 1, 2), ("fit", 1, 1, 60))) is None
    assert noticeable_read_seconds(counts_of(("spread_csv", 1, 1, 2))) is None
