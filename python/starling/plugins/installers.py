"""Plugins that install packages on workers."""

from __future__ import annotations

import contextlib
import fcntl
import functools
import importlib
import os
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterable
from typing import Any, Final

from starling.plugins import _host
from starling.plugins.base import WorkerPlugin

_OUTPUT_CHARACTERS_MAX: Final = 2000


class InstallPlugin(WorkerPlugin):
    """Installs packages once on each worker. Workers that share a Python environment install one at a time.

    Parameters
    ----------
    install_fn
        The function that performs the installation.
    restart_workers
        True to run later tasks in fresh processes, which is necessary when upgrading an imported package.

    Examples
    --------
    >>> import subprocess
    >>> plugin = InstallPlugin(lambda: subprocess.check_call(["conda", "install", "--yes", "gdal"]))
    """

    def __init__(self, install_fn: Callable[[], object], restart_workers: bool = False) -> None:
        self._install_fn, self.restart_workers = install_fn, restart_workers

    def setup(self, worker: Any) -> None:
        _host.once_per_worker(_host.number_step("install"), self._install)
        importlib.invalidate_caches()

    def _install(self) -> None:
        environment = os.open(sys.prefix, os.O_RDONLY)
        try:
            # Some network file systems cannot lock a directory.
            with contextlib.suppress(OSError):
                fcntl.flock(environment, fcntl.LOCK_EX)
            self._install_fn()
        finally:
            os.close(environment)


class PipInstall(InstallPlugin):
    """Runs `pip install` once on each worker.

    Parameters
    ----------
    packages
        Lines of a requirements file. pip replaces `${NAME}` by the worker's environment variable.
    pip_options
        Additional arguments of `pip install`.
    restart_workers
        True to run later tasks in fresh processes, which is necessary when upgrading an imported package.

    Examples
    --------
    >>> plugin = PipInstall(["scikit-learn"], pip_options=["--upgrade"])  # for client.register_plugin
    """

    def __init__(
        self, packages: Iterable[str], pip_options: Iterable[str] | None = None, restart_workers: bool = False
    ) -> None:
        if isinstance(packages, str) or isinstance(pip_options, str):
            raise TypeError("packages and pip_options are lists: write PipInstall(['name'], ['--upgrade'])")
        super().__init__(functools.partial(_pip_install, list(packages), list(pip_options or ())), restart_workers)


def _pip_install(packages: list[str], options: list[str]) -> None:
    # A URL may contain a token, which all users of the machine could read on a command line.
    with tempfile.NamedTemporaryFile("w", suffix=".txt") as requirements:
        print(*packages, sep="\n", file=requirements, flush=True)
        command = [sys.executable, "-m", "pip", "install", "--disable-pip-version-check", "--no-input", *options]
        process = subprocess.run([*command, "-r", requirements.name], capture_output=True, text=True, errors="replace")
    if process.returncode:
        raise RuntimeError(f"pip install has failed: {process.stderr.strip()[-_OUTPUT_CHARACTERS_MAX:]}")
