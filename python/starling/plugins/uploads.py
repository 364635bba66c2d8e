"""Plugins that copy files and directories into each worker's `local_directory`, and import them."""

from __future__ import annotations

import contextlib
import importlib
import importlib.util
import io
import os
import pickle
import pkgutil
import sys
import tempfile
import threading
import time
import types
import weakref
from collections.abc import Callable, Collection, Iterable, Iterator
from pathlib import Path
from typing import Any, Final

from starling._code import worker_copies
from starling._protocol import call_format
from starling.plugins import _host
from starling.plugins.base import WorkerPlugin

_ARCHIVES: Final = (".zip", ".egg", ".pyz")
_IN_USE: Final = ("__main__", "cloudpickle", "starling")
_BYTES_MAX: Final = 512 * 1024 * 1024
"""The cluster's limit on the total size of all plugins."""

_replaced: Final[weakref.WeakKeyDictionary[types.ModuleType, str]] = weakref.WeakKeyDictionary()
"""Superseded module objects that are still referenced, with their names."""
_reloading: Final = threading.RLock()
"""Several workers may have their threads in one process."""


class _Upload(WorkerPlugin):
    """One process of a worker writes the data, and each one imports it."""

    def __init__(self, path: str | os.PathLike[str], data: bytes, load: bool) -> None:
        self.filename = os.path.basename(os.path.abspath(path))
        self.name = f"upload-{self.filename}"
        self.load = load
        # As a buffer, the data is not copied into the pickle and out of it.
        self._data: Any = pickle.PickleBuffer(data)

    def setup(self, worker: Any) -> None:
        target = os.path.join(worker.local_directory, self.filename)
        _host.once_per_worker(self.name, lambda: self._write_into(worker.local_directory))
        self._data = None
        _add_to_path(worker.local_directory)
        worker_copies.note_upload(target)
        importlib.invalidate_caches()
        if self.load:
            with _reloading:
                names = self._modules(target)
                # That may have extended `sys.path`, so that the upload takes the place of sent modules.
                importlib.invalidate_caches()
                _reload(names)

    def _write_into(self, directory: str) -> None:
        with tempfile.TemporaryDirectory(prefix=".upload-", dir=directory) as staging:
            self._write(os.path.join(staging, "new"), os.path.join(directory, self.filename))

    def _write(self, staged: str, target: str) -> None:
        """Writes the data to `staged`, and renames that, so that running tasks never read half of a file."""
        raise NotImplementedError

    def _modules(self, target: str) -> list[str]:
        """Makes the upload importable, and returns the top-level modules to load."""
        raise NotImplementedError


class UploadFile(_Upload):
    """Copies a file to each worker. It replaces an earlier upload with the same file name.

    Parameters
    ----------
    filepath
        The file, which is read at once.
    load
        True to import or reload a `.py` file, or the modules of a `.zip`, `.egg` or `.pyz`.

    Examples
    --------
    >>> _ = Path("stop-words.txt").write_text("a the")
    >>> _ = client.register_plugin(UploadFile("stop-words.txt"))
    >>> client.submit(lambda: Path(get_worker().local_directory, "stop-words.txt").read_text()).result()
    'a the'
    """

    def __init__(self, filepath: str | os.PathLike[str], load: bool = True) -> None:
        with open(os.path.expanduser(filepath), "rb") as file:
            _check_size(filepath, os.fstat(file.fileno()).st_size)
            super().__init__(filepath, file.read(), load)

    def _write(self, staged: str, target: str) -> None:
        Path(staged).write_bytes(self._data)
        # Python considers cached bytecode valid if the source has the same size and mtime in seconds.
        with contextlib.suppress(FileNotFoundError):
            modified = max(time.time(), os.stat(target).st_mtime + 1)
            os.utime(staged, (modified, modified))
        os.replace(staged, target)

    def _modules(self, target: str) -> list[str]:
        import zipfile

        stem, extension = os.path.splitext(self.filename)
        if extension not in _ARCHIVES:
            return [stem] if extension == ".py" else []
        if not zipfile.is_zipfile(target):
            raise ValueError(f"{self.filename} is not a ZIP archive: pass load=False to only copy it")
        _add_to_path(target)
        # A new importer reads the archive's directory, which `iter_modules` expects to be cached.
        sys.path_importer_cache.pop(target, None)
        return [module.name for module in pkgutil.iter_modules([target])]


class UploadDirectory(_Upload):
    """Copies a directory to each worker. It replaces an earlier upload of that name, whose modules are reloaded.

    Parameters
    ----------
    path
        The directory, which is read at once. Links to files are followed, and links to directories are left out.
    restart_workers
        True to run later tasks in fresh processes.
    update_path
        True to put the directory on `sys.path`. It can be imported as a package without that.
    skip_words
        Names of files and subdirectories to exclude.
    skip
        Predicates that receive a file's path, and return true to exclude it. Bytecode is always excluded.
    mode
        Accepted for compatibility with Dask, and ignored: `run_on_scheduler` runs on a worker, too.
    restart
        Dask's deprecated name for `restart_workers`.

    Examples
    --------
    >>> Path("src").mkdir()
    >>> _ = Path("src/units.py").write_text("INCH = 2.54")
    >>> _ = client.register_plugin(UploadDirectory("src", update_path=True))
    >>> def to_cm(inches):
    ...     import units
    ...     return inches * units.INCH
    >>> client.submit(to_cm, 2).result()
    5.08
    """

    def __init__(
        self,
        path: str | os.PathLike[str],
        restart_workers: bool = False,
        update_path: bool = False,
        skip_words: Collection[str] = (".git", ".github", ".pytest_cache", "tests", "docs"),
        skip: Collection[Callable[[str], object]] = (),
        mode: str = "workers",
        restart: bool = False,
    ) -> None:
        import zipfile

        if mode not in ("all", "scheduler", "workers"):
            raise ValueError(f"mode is {mode!r}: pass 'all', 'scheduler' or 'workers'")
        path, data = os.path.expanduser(path), io.BytesIO()
        with zipfile.ZipFile(data, "w", zipfile.ZIP_DEFLATED, compresslevel=1, strict_timestamps=False) as archive:
            for file in _files_in(path, {*skip_words, "__pycache__"}):
                if not any(is_skipped(file) for is_skipped in skip):
                    _check_size(path, data.tell() + os.path.getsize(file))
                    archive.write(file, os.path.relpath(file, path))
        super().__init__(path, data.getvalue(), load=True)
        self.restart_workers, self.update_path = restart_workers or restart, update_path

    def _write(self, staged: str, target: str) -> None:
        import zipfile

        os.mkdir(staged)
        with zipfile.ZipFile(io.BytesIO(self._data)) as archive:
            for member in archive.infolist():
                os.chmod(archive.extract(member, staged), member.external_attr >> 16 & 0o777)
        with contextlib.suppress(FileNotFoundError):
            os.rename(target, f"{staged}-replaced")
        os.rename(staged, target)

    def _modules(self, target: str) -> list[str]:
        names = [self.filename] if os.path.exists(os.path.join(target, "__init__.py")) else []
        if self.update_path:
            _add_to_path(target)
        for name, module in list(sys.modules.items()):
            if _file_of(module).startswith(target + os.sep):
                names.append(name.partition(".")[0])
        return [name for name in dict.fromkeys(names) if name in sys.modules]


def _files_in(folder: str, skipped: set[str]) -> Iterator[str]:
    for entry in sorted(os.scandir(folder), key=lambda entry: entry.name):
        if entry.name in skipped:
            continue
        if entry.is_dir(follow_symlinks=False):
            yield from _files_in(entry.path, skipped)
        elif entry.is_file():
            yield entry.path


def _check_size(path: str | os.PathLike[str], nbytes: int) -> None:
    if nbytes > _BYTES_MAX:
        raise ValueError(f"{path} has more than {_BYTES_MAX >> 20} MiB: put it where workers can read it")


def _add_to_path(entry: str) -> None:
    if entry not in sys.path:
        sys.path.insert(0, entry)


def _can_reload(package: str) -> bool:
    """False for the packages that run this process, and for native extensions, which can be loaded only once."""
    members = (module for name, module in list(sys.modules.items()) if name.partition(".")[0] == package)
    return package not in _IN_USE and not any(_file_of(module).endswith(".so") for module in members)


def _file_of(module: object) -> str:
    # `getattr` on a lazy module would trigger an import.
    return str(getattr(module, "__dict__", {}).get("__file__"))


def _reload(names: Iterable[str]) -> None:
    """Reimports these top-level modules. Old module objects that are still referenced receive the new members."""
    names = list(filter(_can_reload, names))
    call_format.forget_functions()
    # Remove them all first, since they may import from each other.
    old = {name: sys.modules.pop(name) for name in list(sys.modules) if name.partition(".")[0] in names}
    try:
        for name in names:
            if name not in old or importlib.util.find_spec(name) is not None:
                importlib.import_module(name)
    except BaseException:
        sys.modules.update(old)
        raise
    _replaced.update({module: name for name, module in old.items() if isinstance(module, types.ModuleType)})
    for module, name in list(_replaced.items()):
        if name.partition(".")[0] in names and name in sys.modules:
            vars(module).update(vars(sys.modules[name]))
