"""Prints the wall time of each test file, with its fixtures. `.ci/times.py` collects these lines."""

from collections import Counter

seconds_by_file = Counter()


def pytest_runtest_logreport(report):
    seconds_by_file[report.nodeid.partition("::")[0]] += report.duration


def pytest_terminal_summary(terminalreporter):
    for file, seconds in seconds_by_file.most_common():
        terminalreporter.write_line(f"file time: {seconds:.1f} s {file}")
