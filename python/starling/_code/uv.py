"""Builds environments with uv on a worker, in a cache that processes and workers may share.

An entry is complete once it has its record. A file lock lets one process build it while the others wait. A shared lock
on the record keeps it from being evicted.
"""

from __future__ import annotations

import contextlib
import fcntl
import hashlib
import json
import os
import platform
import re
import shutil
import subprocess
import sys
import sysconfig
import tempfile
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import BinaryIO, Final, NamedTuple

import cloudpickle

from starling._code.requirements import DISTRIBUTION, redact
from starling._protocol.bundle_format import Environment

_CACHE_VARIABLE: Final = "STARLING_ENVIRONMENTS"
_PACKAGES: Final = (Path(__file__).parent.parent, Path(cloudpickle.__file__).parent)
"""The worker's `starling`, and its one dependency."""
_FILE_NAMES: Final = ("installed.txt", "optional.txt", "requirements.txt", "pylock.toml", "uv.lock", "pyproject.toml")
_RECORD: Final = "starling.json"
_COMMAND_SECONDS_MAX: Final = 3600
_RETRY_SECONDS: Final = 60
"""For this long, a client's further tasks get the error of its failed build, instead of repeating the build."""
_OUTPUT_CHARACTERS_MAX: Final = 2000
_ENTRIES_KEPT: Final = 16
_KEPT_SECONDS: Final = 24 * 3600
"""An entry stays for this long after a process has started in it, since locks may not reach other machines."""
_NETWORK_ERROR: Final = re.compile(r"error sending request|HTTP status server error")
_UV_VARIABLES: Final = {"NO_COLOR": "1", "UV_NO_PROGRESS": "1", "UV_PYTHON_DOWNLOADS": "never"}


class BuildError(Exception):
    """The message has no credentials."""


class UvInstallation(NamedTuple):
    """A complete environment."""

    folder: Path
    unavailable: list[str]
    """The optional requirements that could not be installed."""
    record: BinaryIO
    """The entry is not evicted while this is open."""


def install(environment: Environment, sender: str) -> UvInstallation:
    """Builds an environment, unless the cache has it."""
    interpreter = [os.path.realpath(sys.executable), sys.version, platform.machine(), *map(str, _PACKAGES)]
    name = hashlib.blake2b(json.dumps([environment, interpreter]).encode(), digest_size=16).hexdigest()
    try:
        folder = Path(os.environ.get(_CACHE_VARIABLE) or _default_cache(name)).absolute() / name
        while (record := _lock_record(folder)) is None:
            _build_once(environment, folder, sender)
            _evict(folder.parent)
        return UvInstallation(folder, json.load(record), record)
    except OSError as error:
        raise BuildError(f"{error}: name a writable folder that supports locks in {_CACHE_VARIABLE}") from None


def _default_cache(name: str) -> Path:
    """The cache in the home folder, unless that is read-only and lacks this entry."""
    cache = _home_cache() / "starling" / "environments"
    return cache if _is_writable(cache) or (cache / name / _RECORD).exists() else _temporary_cache() / "environments"


def _home_cache() -> Path:
    return Path(os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache"))


def _is_writable(folder: Path) -> bool:
    """True if files can be created in this folder, once it has been made."""
    return os.access(next(it for it in (folder, *folder.absolute().parents) if os.path.exists(it)), os.W_OK)


def _temporary_cache() -> Path:
    """A folder of this user's among the temporary files. Tasks run its content, so nobody else may write to it."""
    folder = Path(tempfile.gettempdir(), f"starling-cache-{os.getuid()}")
    folder.mkdir(mode=0o700, exist_ok=True)
    status = folder.lstat()
    if folder.is_symlink() or status.st_uid != os.getuid() or status.st_mode & 0o022:
        raise PermissionError(f"another user can write to {folder}")
    return folder


def _lock_record(folder: Path) -> BinaryIO | None:
    """Marks an entry as used. `None` if it is incomplete."""
    try:
        record = (folder / _RECORD).open("rb")
    except FileNotFoundError:
        return None
    # The cache may be read-only.
    with contextlib.suppress(OSError):
        fcntl.flock(record, fcntl.LOCK_SH)
        os.utime(folder / _RECORD)
    if (folder / _RECORD).exists():
        return record
    record.close()
    return None


def _evict(cache: Path) -> None:
    """Deletes the least recently used entries beyond the limit, unless they are in use."""
    used_at: dict[Path, float] = {}
    for path in cache.glob(f"{'[0-9a-f]' * 32}/{_RECORD}"):
        with contextlib.suppress(OSError):
            used_at[path] = path.stat().st_mtime
    for path in sorted(used_at, key=used_at.__getitem__)[:-_ENTRIES_KEPT]:
        with (
            contextlib.suppress(OSError),
            open(path.parent.with_suffix(".lock"), "a") as lock,
            open(path, "r+") as record,
        ):
            for file in (lock, record):
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            if time.time() - path.stat().st_mtime > _KEPT_SECONDS:
                path.unlink()
                shutil.rmtree(path.parent, ignore_errors=True)


def _build_once(environment: Environment, folder: Path, sender: str) -> None:
    folder.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    # The lock file also holds the last failure.
    with open(folder.with_suffix(".lock"), "a+") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if (folder / _RECORD).exists():
            return
        lock.seek(0)
        with contextlib.suppress(ValueError):
            failed_for, failed_at, message = json.load(lock)
            if failed_for == sender and time.time() - failed_at < _RETRY_SECONDS:
                raise BuildError(message)
        lock.truncate(0)
        shutil.rmtree(folder, ignore_errors=True)
        try:
            unavailable = _build(dict(environment.files), folder)
        except BuildError as error:
            shutil.rmtree(folder, ignore_errors=True)
            json.dump([sender, time.time(), str(error)], lock)
            raise
        (folder / "record.partial").write_text(json.dumps(unavailable))
        (folder / "record.partial").replace(folder / _RECORD)


def _build(files: dict[str, str], folder: Path) -> list[str]:
    search_path = [os.path.dirname(sys.executable), sysconfig.get_path("scripts"), os.environ.get("PATH", os.defpath)]
    if (program := shutil.which("uv", path=os.pathsep.join(search_path))) is None:
        raise BuildError(
            "uv is not installed there: run `pip install uv` for the worker's Python, or put uv in its PATH"
        )
    # The files may hold credentials, so they stay out of the cache and of command lines.
    with tempfile.TemporaryDirectory(prefix="starling-uv-") as project:

        def uv(*arguments: str) -> None:
            _run([program, *arguments], project, folder)

        def install_lines(lines: Sequence[str]) -> None:
            Path(project, "selection.txt").write_text("\n".join(lines), encoding="utf-8")
            uv("pip", "install", "--python", str(folder), "--no-deps", "-r", "selection.txt")

        for name in files.keys() & _FILE_NAMES:
            Path(project, name).write_text(files[name], encoding="utf-8")
        uv("venv", "--no-project", "--python", sys.executable, str(folder))
        if "uv.lock" in files:
            uv(
                "sync",
                "--frozen",
                "--python",
                sys.executable,
                "--no-install-local",
                "--no-install-package",
                DISTRIBUTION,
            )
        for name in ("requirements.txt", "pylock.toml"):
            if files.get(name):
                uv("pip", "install", "--python", str(folder), "-r", name)
        if files.get("installed.txt"):
            install_lines(files["installed.txt"].splitlines())
        unavailable = _install_available(files.get("optional.txt", "").splitlines(), install_lines)
    _link_packages(folder)
    return unavailable


def _install_available(lines: list[str], install_lines: Callable[[Sequence[str]], None]) -> list[str]:
    """Installs as many requirements as possible, by bisection. Returns the others."""
    try:
        if lines:
            install_lines(lines)
    except BuildError as error:
        # The cache must not keep the result of an outage.
        if _NETWORK_ERROR.search(str(error)):
            raise
        if len(lines) == 1:
            return lines
        halves = lines[: len(lines) // 2], lines[len(lines) // 2 :]
        return [line for half in halves for line in _install_available(half, install_lines)]
    return []


def _run(command: list[str], project: str, folder: Path) -> None:
    variables = {name: value for name, value in os.environ.items() if name not in ("VIRTUAL_ENV", "PYTHONPATH")}
    variables |= {**_UV_VARIABLES, "UV_PROJECT_ENVIRONMENT": str(folder)}
    if "UV_CACHE_DIR" not in variables and not _is_writable(_home_cache() / "uv"):
        variables["UV_CACHE_DIR"] = str(_temporary_cache() / "uv")
    try:
        process = subprocess.run(
            command, cwd=project, env=variables, capture_output=True, timeout=_COMMAND_SECONDS_MAX, check=False
        )
    except subprocess.TimeoutExpired:
        raise BuildError(f"uv has not finished after {_COMMAND_SECONDS_MAX} s") from None
    if process.returncode:
        output = redact(process.stderr.decode(errors="replace")).strip()
        raise BuildError(f"uv has failed:\n{output[-_OUTPUT_CHARACTERS_MAX:]}")


def _link_packages(folder: Path) -> None:
    """Adds the worker's `starling`, and its cloudpickle unless the environment has one."""
    site_packages = next(folder.glob("lib/*/site-packages"))
    shutil.rmtree(site_packages / "starling", ignore_errors=True)
    for package in _PACKAGES:
        if not (site_packages / package.name).exists():
            for path in (package, *package.parent.glob(f"{package.name}-*.dist-info")):
                (site_packages / path.name).symlink_to(path)
