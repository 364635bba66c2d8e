"""Records skipped tests in the file `STARLING_SKIPS`, as `.ci/skip` does for scripts.

A reason begins with the id of what is missing: `pytest.skip("sshd: openssh-server is not installed")`.
"""

import os
import re

import pytest


def pytest_addoption(parser):
    parser.addoption("--skips-need", default="unnamed", help="the need of skips whose reasons name none")


def pytest_configure(config):
    if path := os.environ.get("STARLING_SKIPS"):
        config.pluginmanager.register(Recorder(path, config.option.skips_need))


class Recorder:
    def __init__(self, path, default_need):
        self.path, self.default_need = path, default_need

    def pytest_collectreport(self, report):
        self.pytest_runtest_logreport(report)

    def pytest_runtest_logreport(self, report: pytest.TestReport):
        if not report.skipped or hasattr(report, "wasxfail"):
            return
        reason = " ".join(report.longrepr[2].removeprefix("Skipped: ").split())
        named = re.fullmatch(r"([a-z-]+): (.+)", reason) if self.default_need == "unnamed" else None
        need, reason = named.groups() if named else (self.default_need, reason)
        with open(self.path, "a") as file:
            file.write(f"{need}\t{' '.join(report.nodeid.split())}\t{reason}\n")
