"""Keeps the code that Numba compiles for numbagg between runs, and compiles no quantile only to infer its dtype.

Numba's own cache is not safe for processes that compile at once: they number its files by a shared index, and save a
kernel apart from its wrapper. So each compilation gets a new folder, which one rename publishes, and nothing changes.
"""

from __future__ import annotations

import contextlib
import functools
import hashlib
import importlib
import os
import shutil
import sys
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, Final

import numpy as np

from starling import _fallbacks

_INTERPRETED_ELEMENTS_MAX: Final = 1
"""Dask infers a dtype from an array with no element, or with one."""
_PACKAGES: Final = ("llvmlite", "numba", "numbagg", "numpy")
_DIGEST_FILE: Final = "sha256"


class _CacheDeclined(Exception):
    """The settings of this process leave no folder for the cache."""


def guvectorize(numba: Any, *args: object, **options: object) -> Callable[[Any], object]:
    """Like Numba's decorator."""

    def decorate(kernel: Any) -> object:
        compile_kernel = functools.cache(functools.partial(_compile, numba, kernel, args, options))
        if kernel.__name__ == "nanquantile":
            return functools.partial(_call_quantile, kernel, compile_kernel)
        return compile_kernel()

    return decorate


def _call_quantile(
    kernel: Callable[..., None], compile_kernel: Callable[[], Any], array: Any, quantiles: Any, **options: object
) -> object:
    """This kernel takes far longer to compile than the others. It has only one signature, of `float64`."""
    are_plain = all(type(operand) is np.ndarray and np.can_cast(operand.dtype, float) for operand in (array, quantiles))
    is_tiny = are_plain and array.ndim and max(array.shape) <= _INTERPRETED_ELEMENTS_MAX
    if not is_tiny or quantiles.ndim != 1 or options != {"axes": [-1, -1, -1]}:
        return compile_kernel()(array, quantiles, **options)
    result = np.empty((*array.shape[:-1], len(quantiles)))
    for index in np.ndindex(array.shape[:-1]):
        kernel(array[index].astype(float), quantiles.astype(float), result[index])
    return result


def _compile(numba: Any, kernel: Any, args: tuple[object, ...], options: dict[str, object]) -> object:
    def compile_in(folder: Path) -> object:
        with _cache_in(numba, folder):
            return numba.guvectorize(*args, **(options | {"cache": True}))(kernel)

    attempt = _fallbacks.Attempt("the cache of numbagg's kernels")
    # A folder that is read-only, full or unsafe is no fault of the cache.
    with attempt, contextlib.suppress(OSError, _CacheDeclined):
        entry = _find_root() / _name_entry(numba, kernel, [args, options])
        if _is_intact(entry):
            return compile_in(entry)
        with tempfile.TemporaryDirectory(dir=entry.parent, prefix="partial-") as name:
            staging = Path(name)
            compiled = compile_in(staging)
            # This fails if another process has published the same entry.
            with contextlib.suppress(OSError):
                (staging / _DIGEST_FILE).write_bytes(_digest_files(staging, "*.nb?"))
                staging.rename(entry)
        return compiled
    compiled = numba.guvectorize(*args, **options)(kernel)
    attempt.report_failure()
    return compiled


@contextlib.contextmanager
def _cache_in(numba: Any, folder: Path) -> Iterator[None]:
    with numba.core.compiler_lock.global_compiler_lock:
        # Otherwise a changed environment would reset the folder in the middle of the compilation.
        numba.config.reload_config()
        if getattr(numba.config, "CACHE_LOCATOR_CLASSES", ""):
            raise _CacheDeclined("the user chooses where Numba caches")
        # Numba would fall back to a shared folder.
        tempfile.TemporaryFile(dir=folder).close()
        previous = numba.config.CACHE_DIR
        numba.config.CACHE_DIR = str(folder)
        try:
            yield
        finally:
            numba.config.CACHE_DIR = previous


def _find_root() -> Path:
    try:
        base = os.environ.get("NUMBA_CACHE_DIR") or os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache"
    except RuntimeError:
        raise _CacheDeclined("the user has no home directory") from None
    root = Path(base, "starling-numba").absolute()
    root.mkdir(0o700, parents=True, exist_ok=True)
    status = root.stat()
    if status.st_uid != os.getuid() or status.st_mode & 0o022:
        raise PermissionError(f"other users could put code into {root}")
    return root


def _name_entry(numba: Any, kernel: Any, arguments: object) -> str:
    """Returns the name of a kernel's cache entry, which depends on everything that affects the compiled code.

    Raises `OSError` for a generated kernel, which Numba cannot cache.
    """
    source = Path(kernel.__code__.co_filename).resolve(strict=True)
    settings = {name: value for name, value in os.environ.items() if name.startswith("NUMBA_")}
    # Only workers have this one, and they share the client's code.
    settings.pop("NUMBA_NUM_THREADS", None)
    facts = (
        sys.version,
        [importlib.import_module(package).__version__ for package in _PACKAGES],
        numba.core.registry.cpu_target.target_context.codegen().magic_tuple(),
        sorted(settings.items()),
        (kernel.__code__.co_filename, kernel.__code__.co_firstlineno, source.stat().st_mtime_ns),
        _digest_files(source.parent, "*.py"),
        arguments,
    )
    return f"{kernel.__name__}-{hashlib.sha256(repr(facts).encode()).hexdigest()[:32]}"


def _is_intact(entry: Path) -> bool:
    """Removes an entry that a crash or a cleanup has damaged."""
    if not entry.exists():
        return False
    with contextlib.suppress(OSError):
        if (entry / _DIGEST_FILE).read_bytes() == _digest_files(entry, "*.nb?"):
            return True
    shutil.rmtree(entry, ignore_errors=True)
    return False


def _digest_files(folder: Path, pattern: str) -> bytes:
    digest = hashlib.sha256()
    for path in sorted(folder.rglob(pattern)):
        digest.update(path.read_bytes())
    return digest.digest()
