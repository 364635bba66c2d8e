"""Copies of a file that differ between machines give no silently wrong answer."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import dask.bag as db
import pandas as pd
import pytest
from machines import WITH_PYTHON, Lab, open_lab

from starling import Client

pytestmark = [pytest.mark.slow, pytest.mark.linux_only]

ROWS = {"short": 500, "long": 1500, "same": 1000}
"""By the name of a file, the rows of the worker's copy. The client's has 1,000."""
READS = {
    "ranges": "dd.read_csv('{}.csv', blocksize=2000).one.sum()",
    "whole": "dd.read_csv('{}-whole.csv', blocksize=None).one.sum()",
    "text ranges": "db.read_text('{}-text.csv', blocksize=2000).filter(lambda line: 'one' not in line).count()",
    "whole text": "db.read_text('{}-lines.csv').filter(lambda line: 'one' not in line).count()",
    "row groups": "dd.read_parquet('{}.parquet', split_row_groups=True).one.sum()",
    "whole Parquet": "dd.read_parquet('{}-whole.parquet', split_row_groups=False).one.sum()",
    "Arrow": "dd.read_parquet(os.path.abspath('{}-arrow.parquet'), filesystem='arrow').one.sum()",
}
PROGRAM = """
import json, os, time, traceback, warnings
import dask, dask.bag as db, dask.dataframe as dd, pandas as pd

dask.config.set({"starling.native": "off"})
shown, outcomes = [], {}
warnings.showwarning = lambda message, *_: shown.append(str(message))

def attempt(name, compute):
    try:
        outcomes[name] = int(compute())
    except OSError as error:
        outcomes[name] = "".join(traceback.format_exception_only(error)) + str(getattr(error, "__notes__", ""))

for name, read in READS.items():
    for file in FILES:
        attempt(f"{name} of {file}", eval(read.format(file)).compute)
attempt("missing", dd.read_csv("here.csv").one.sum().compute)
attempt("missing for a call", client.submit(open, "here.csv").result)
attempt("only there", client.submit(lambda: len(pd.read_csv("there.csv"))).result)
# Warnings arrive in order.
client.submit(starling.warn, "the end").result()
while "the end" not in shown:
    time.sleep(0.05)
print(json.dumps({"outcomes": outcomes, "warnings": shown}))
"""


def write_files(lab: Lab) -> None:
    for machine in lab.machines:
        for name, rows in ROWS.items():
            # A second worker's copies differ from the first one's too.
            extra_rows = 100 if machine.name == "cedar" and name != "same" else 0
            frame = pd.DataFrame({"number": range(1000 if machine.name == "ash" else rows + extra_rows), "one": 1})
            for suffix in ("", "-whole", "-text", "-lines"):
                frame.to_csv(machine.files / f"{name}{suffix}.csv", index=False)
            for suffix in ("", "-whole", "-arrow"):
                frame.to_parquet(machine.files / f"{name}{suffix}.parquet", row_group_size=250)
        machine.write("here.csv" if machine.name == "ash" else "there.csv", "one\n1\n")


@pytest.fixture(scope="module")
def report(program: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, Any]]:
    """What a client on `ash` gets from a worker on `birch`."""
    with open_lab(program, tmp_path_factory.mktemp("copies")) as lab:
        ash, birch = lab.add("ash", "birch")
        write_files(lab)
        ash.starling("--role", "scheduler").ready()
        birch.join("--name", "reader", *WITH_PYTHON).ready()
        client = ash.python(f"READS, FILES = {READS!r}, {list(ROWS)!r}{PROGRAM}")
        client.succeeds()
        yield json.loads(client.line_with('{"outcomes"'))


def warnings_about(report: dict[str, Any], read: str, file: str) -> list[str]:
    name = next(word for word in READS[read].split("'") if "{}" in word).format(file)
    return [warning for warning in report["warnings"] if f"/{name} " in warning]


@pytest.mark.parametrize("read", READS)
def test_a_shorter_copy_fails_with_the_file_and_the_machine(report: dict[str, Any], read: str) -> None:
    error = report["outcomes"][f"{read} of short"]
    assert all(text in error for text in ("/short", "on birch", "on the worker reader")), error


@pytest.mark.parametrize("read", READS)
def test_a_longer_copy_is_read_like_a_file_that_has_grown(report: dict[str, Any], read: str) -> None:
    assert report["outcomes"][f"{read} of long"] >= 1000
    assert warnings_about(report, read, "long") == []


@pytest.mark.parametrize("read", READS)
def test_equal_copies_are_read_without_a_warning(report: dict[str, Any], read: str) -> None:
    assert (report["outcomes"][f"{read} of same"], warnings_about(report, read, "same")) == (1000, [])


def test_the_error_about_a_missing_file_names_the_worker(report: dict[str, Any]) -> None:
    for name in ("missing", "missing for a call"):
        assert "on the worker reader" in report["outcomes"][name]
    assert report["outcomes"]["only there"] == 1


def test_on_one_machine_a_file_may_grow_but_not_shrink(lab: Lab) -> None:
    ash = lab.machine("ash")
    ash.starling("--threads", "1", *WITH_PYTHON).ready()
    ash.write("log.txt", "line\n" * 1000)
    program = """
        import os, warnings, dask.bag as db
        warnings.simplefilter("error")
        whole, parts = db.read_text("log.txt"), db.read_text("log.txt", blocksize=1000)
        with open("log.txt", "a") as file:
            file.write("more\\n")
        print("lines", whole.count().compute())
        os.truncate("log.txt", 4000)
        parts.take(1)
    """
    output = ash.python(program).fails()
    assert "lines 1001" in output
    assert "log.txt has only 4000 bytes on ash" in output


def test_a_local_cluster_reads_all_of_a_file_that_was_replaced(program: str, tmp_path: Path) -> None:
    path = tmp_path / "log.txt"
    path.write_text("line\n" * 10)
    with Client(n_workers=1, threads_per_worker=1, dashboard_address=None):
        lines = db.read_text(str(path))
        path.write_text("line\n" * 3)
        assert lines.count().compute() == 3


@pytest.mark.full_program
@pytest.mark.parametrize("workers", [["birch"], ["birch", "cedar"]], ids=["from the client", "among workers"])
def test_the_engine_leaves_differing_copies_to_python(lab: Lab, workers: list[str]) -> None:
    ash, *others = lab.add("ash", *workers)
    write_files(lab)
    ash.starling("--role", "scheduler").ready()
    for machine in others:
        machine.join(*WITH_PYTHON).ready()
    reads = {name: READS[name] for name in ("ranges", "row groups")}
    for name, read in reads.copy().items():
        own_file = read.replace("{}.csv", "{}-whole.csv").replace("{}.parquet", "{}-whole.parquet")
        reads[f"persisted {name}"] = f"{own_file}.persist()"
    settings = PROGRAM.replace('"starling.native": "off"', '"starling.native-min-size": 0')
    client = ash.python(f"READS, FILES = {reads!r}, {list(ROWS)!r}{settings}")
    client.succeeds()
    report = json.loads(client.line_with('{"outcomes"'))
    for read in reads:
        assert "and its read was planned for" in report["outcomes"][f"{read} of short"]
        assert report["outcomes"][f"{read} of same"] == 1000
