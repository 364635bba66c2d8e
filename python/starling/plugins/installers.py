"""Plugins that install packages on workers."""

from __future__ import annotations

import contextlib
import fcntl
import functools
import importlib
import os
import shutil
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
    >>> plugin = InstallPlugin(lambda: subprocess.check_call(["uv", "pip", "install", "polars"]))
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


class CondaInstall(InstallPlugin):
    """Runs `conda install` once on each worker, into the environment of its Python interpreter.

    It uses the first of `$CONDA_EXE`, `$MAMBA_EXE`, `conda`, `mamba` and `micromamba` that the worker has.

    Parameters
    ----------
    packages
        Package specifications, such as `"gdal>=3"`.
    conda_options
        Additional arguments of `conda install`.
    restart_workers
        True to run later tasks in fresh processes, which is necessary when upgrading an imported package.

    Examples
    --------
    >>> plugin = CondaInstall(["gdal"], conda_options=["-c", "conda-forge"])  # for client.register_plugin
    """

    def __init__(
        self, packages: Iterable[str], conda_options: Iterable[str] | None = None, restart_workers: bool = False
    ) -> None:
        if isinstance(packages, str) or isinstance(conda_options, str):
            raise TypeError("packages and conda_options are lists: write CondaInstall(['name'], ['-c', 'channel'])")
        super().__init__(functools.partial(_conda_install, [*(conda_options or ()), *packages]), restart_workers)


def _conda_install(arguments: list[str]) -> None:
    if not os.path.isdir(os.path.join(sys.prefix, "conda-meta")):
        raise RuntimeError(f"{sys.prefix} is not a conda environment: use PipInstall")
    candidates = (os.getenv("CONDA_EXE"), os.getenv("MAMBA_EXE"), "conda", "mamba", "micromamba")
    conda = next((path for name in candidates if name and (path := shutil.which(name))), None)
    if conda is None:
        raise RuntimeError("conda was not found on the worker: add it to PATH, or set CONDA_EXE")
    _run_installer("conda install", [conda, "install", "--yes", "--prefix", sys.prefix, *arguments])


def _pip_install(packages: list[str], options: list[str]) -> None:
    # A URL may contain a token, which all users of the machine could read on a command line.
    with tempfile.NamedTemporaryFile("w", suffix=".txt") as requirements:
        print(*packages, sep="\n", file=requirements, flush=True)
        command = [sys.executable, "-m", "pip", "install", "--disable-pip-version-check", "--no-input", *options]
        _run_installer("pip install", [*command, "-r", requirements.name])


def _run_installer(name: str, command: list[str]) -> None:
    process = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, errors="replace")
    if process.returncode:
        raise RuntimeError(f"{name} has failed: {process.stderr.strip()[-_OUTPUT_CHARACTERS_MAX:]}")
