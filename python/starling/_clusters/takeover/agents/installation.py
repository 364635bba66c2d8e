"""Provides the client's release of Starling beside a process of Dask: the installed one, or else a copy."""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import importlib.machinery
import json
import os
import platform
import shutil
import subprocess
import sys
import tarfile
import zlib
from collections.abc import Awaitable, Callable, Iterable
from pathlib import Path
from typing import Any, Final, NamedTuple

from starling._clusters.takeover.agents.comms import TakeoverError, ask

PROGRAM: Final = "program"
PACKAGE: Final = "package.tar.gz"
_CHUNK_BYTES: Final = 4 << 20
_CHECK_SECONDS: Final = 120.0
_DESCRIBE: Final = """
import json, sys
sys.path[:] = json.loads(sys.argv[1])
import starling.launch
print("\\n" + json.dumps([starling.__version__, starling.launch.find_binary(), starling.__path__[0]]))
"""


class Release(NamedTuple):
    """The Starling of the client that has begun the takeover."""

    version: str
    platform: str
    digest: str
    """The SHA-256 of its program."""
    program: str
    """The path of that program on the client's machine."""


class Installation(NamedTuple):
    program: str
    package_parent: str
    """The folder from which `starling` is imported."""


def this_platform() -> str:
    return f"{platform.system()} {platform.machine()}"


def digest_of(path: str) -> str:
    digest = hashlib.sha256()
    with open(path, "rb") as file:
        while chunk := file.read(_CHUNK_BYTES):
            digest.update(chunk)
    return digest.hexdigest()


async def install(release: Release, folder: str, fetch: Callable[[str, str], Awaitable[None]]) -> Installation:
    """Finds the release, or puts it into the folder. `fetch(name, path)` creates one of the two files."""
    installation, found = await asyncio.to_thread(_find_installed, release.version)
    if installation is not None:
        return installation
    advice = f"install Starling {release.version} in the cluster's environment, which has {found}"
    if release.platform != this_platform():
        raise TakeoverError(
            f"the client's binary is for {release.platform}, and the cluster runs on {this_platform()}: {advice}"
        )
    if os.statvfs(folder).f_flag & getattr(os, "ST_NOEXEC", 0):
        mount = next(parent for parent in Path(folder).resolve().parents if parent.is_mount())
        raise TakeoverError(
            f"the client's binary cannot run from {mount}, which is mounted noexec: set DASK_TEMPORARY_DIRECTORY in "
            f"the cluster to a writable folder that allows programs, or {advice}"
        )
    program, archive = os.path.join(folder, "starling"), os.path.join(folder, PACKAGE)
    await fetch(PROGRAM, program)
    if problem := await asyncio.to_thread(_why_not_runnable, program):
        raise TakeoverError(f"the client's binary does not run in the cluster ({problem}): {advice}")
    await fetch(PACKAGE, archive)
    await asyncio.to_thread(_extract, archive, os.path.join(folder, "python"))
    return Installation(program, os.path.join(folder, "python"))


def _find_installed(version: str) -> tuple[Installation | None, str]:
    """The installation of this version, if there is one, and a description of what there is."""
    path = [os.path.abspath(entry) for entry in sys.path if isinstance(entry, str)]
    if importlib.machinery.PathFinder.find_spec("starling", path) is None:
        return None, "none"
    try:
        described = _run([sys.executable, "-c", _DESCRIBE, json.dumps(path)]).stdout
        found, program, package = json.loads(described.splitlines()[-1])
    except (OSError, LookupError, ValueError, subprocess.TimeoutExpired):
        return None, "none that works"
    if found != version or _why_not_runnable(program):
        return None, found if found != version else "none that works"
    return Installation(program, os.path.dirname(package)), found


def _run(command: list[str]) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        command, stdin=subprocess.DEVNULL, capture_output=True, text=True, errors="replace", timeout=_CHECK_SECONDS
    )


def _why_not_runnable(program: str) -> str | None:
    try:
        result = _run([program, "--version"])
    except (OSError, subprocess.TimeoutExpired) as error:
        return str(error)
    return (result.stderr.strip()[-300:] or f"exit code {result.returncode}") if result.returncode else None


def _extract(archive: str, folder: str) -> None:
    with tarfile.open(archive) as tar:
        for member in tar:
            path = os.path.join(folder, member.name)
            os.makedirs(os.path.dirname(path), exist_ok=True)
            with open(path, "wb") as file:
                shutil.copyfileobj(tar.extractfile(member), file)  # type: ignore[arg-type]
            # Cached bytecode is valid only for a source of the same time.
            os.utime(path, (member.mtime, member.mtime))


def copy_local(candidates: Iterable[str], digest: str, path: str) -> bool:
    """Takes the program from the first of these paths that has it on this machine. False if none has."""
    for candidate in dict.fromkeys(candidates):
        with contextlib.suppress(OSError):
            if not os.path.isfile(candidate):
                continue
            Path(path).unlink(missing_ok=True)
            if not _link_private(candidate, path):
                shutil.copyfile(candidate, path)
                os.chmod(path, 0o700)
            if digest_of(path) == digest:
                return True
    Path(path).unlink(missing_ok=True)
    return False


def _link_private(source: str, path: str) -> bool:
    """Makes a hard link to a program, unless another user could change it after its digest was checked."""
    with contextlib.suppress(OSError):
        os.link(source, path)
        status = os.lstat(path)
        is_private = status.st_uid in (0, os.getuid()) and not status.st_mode & 0o022 and not os.path.islink(path)
        if is_private and os.access(path, os.X_OK):
            return True
    Path(path).unlink(missing_ok=True)
    return False


async def send_file(comm: Any, file: Any, compresses: bool) -> None:
    """Sends an open file to :func:`receive_file`, one chunk at a time."""

    def read() -> list[Any]:
        chunk = file.read(_CHUNK_BYTES)
        return [zlib.compress(chunk, 1) if compresses else chunk, compresses] if chunk else []

    while message := await asyncio.to_thread(read):
        # A chunk takes minutes on a slow link, and TCP notices a dead one.
        await ask(comm, message, timeout=None)
    await ask(comm, None)


async def receive_file(comm: Any, path: str, on_chunk: Callable[[], None] = lambda: None) -> None:
    """Receives a file from :func:`send_file`. It appears under its path when it is complete."""

    def write(chunk: bytes, is_compressed: bool) -> None:
        try:
            data = memoryview(zlib.decompress(chunk) if is_compressed else chunk)
            while data:
                data = data[file.write(data) :]
        except OSError as error:
            raise TakeoverError(
                f"{path} cannot be written: {error}: configure a larger local directory for Dask"
            ) from error

    with open(f"{path}.part", "wb", buffering=0) as file:
        while message := await comm.read():
            await asyncio.to_thread(write, *message)
            await comm.write(None)
            on_chunk()
    os.chmod(file.name, 0o700)
    os.replace(file.name, path)
    await comm.write(None)
