"""The findings of `starling doctor` and `python -m starling --doctor` about this interpreter and its packages."""

from __future__ import annotations

import functools
import importlib.metadata
import importlib.util
import json
import platform
import sys
from collections.abc import Iterator
from typing import Final, Literal, NamedTuple

from starling._dask_compat import patching, releases
from starling._dask_compat.patches import PATCHES, Patch

_PACKAGES: Final = ("cloudpickle", "dask", "numpy", "pandas", "pyarrow", "xarray")
_EXTRAS: Final = {"dask.array": ("numpy",), "dask.dataframe": ("numpy", "pandas", "pyarrow")}
"""The packages without which a part of Dask cannot be imported."""


class Finding(NamedTuple):
    verdict: Literal["ok", "note", "WRONG"]
    subject: Literal["python", "patch", "engine"]
    text: str


def main(is_verbose: bool = False) -> None:
    """Prints the findings, and exits with 1 if one is wrong."""
    findings = list(examine())
    good_patches = [finding for finding in findings if (finding.verdict, finding.subject) == ("ok", "patch")]
    if good_patches and not is_verbose:
        summary = Finding("ok", "patch", f"{len(good_patches)} patches are in order: --verbose lists them")
        findings[findings.index(good_patches[0])] = summary
        findings = [finding for finding in findings if finding not in good_patches]
    for finding in findings:
        print(f"{finding.verdict:<7}{finding.subject:<8}{finding.text}")
    sys.exit(any(finding.verdict == "WRONG" for finding in findings))


def print_json() -> None:
    """Prints the findings for `starling doctor`, as JSON on the last line, since imports may print too."""
    print("\n" + json.dumps([finding._asdict() for finding in examine()]))


def examine() -> Iterator[Finding]:
    """Imports the patched libraries that are installed, and patches nothing."""
    versions = ", ".join(map(_describe_package, _PACKAGES))
    yield Finding("ok", "python", f"{sys.executable} is Python {platform.python_version()} with {versions}")
    if _is_installed("dask") and (problem := _import_problem("dask") or releases.why_unsupported()):
        yield Finding("WRONG", "python", problem)
        return
    broken = {name: _import_problem(name) for name in (*_EXTRAS, "xarray") if _is_usable(name)}
    yield from (Finding("WRONG", "python", problem) for problem in broken.values() if problem)
    yield from _examine_patches({name for name, problem in broken.items() if problem})
    if _is_usable("dask.dataframe") and not broken["dask.dataframe"]:
        yield _examine_engine()


def _examine_patches(broken: set[str]) -> Iterator[Finding]:
    """`broken` has the modules whose failure has been reported."""
    for key, patch in PATCHES.items():
        module = patch.trigger
        if not _is_installed(patch.package) or not _is_usable(module) or not broken.isdisjoint((module, patch.package)):
            continue
        error = _import_error(module)
        missing = error.name if isinstance(error, ModuleNotFoundError) else None
        if error is None or missing == module:
            if not patch.guards or patching.is_needed(key):
                yield _examine_patch(key, patch)
        elif missing is None or module == patch.package:
            # Otherwise it is an optional part of its library, such as fsspec's HTTP without aiohttp.
            broken.add(module)
            yield Finding("note", "patch", f"the patches of {module} are not checked: {_import_problem(module)}")


def _is_installed(package: str) -> bool:
    try:
        return importlib.util.find_spec(package) is not None
    except ModuleNotFoundError:
        # Its namespace is missing too.
        return False


def _is_usable(module: str) -> bool:
    """xarray is patched only for its use of Dask."""
    needed = ("dask", "xarray") if module == "xarray" else (module.partition(".")[0], *_EXTRAS.get(module, ()))
    return all(map(_is_installed, needed))


@functools.cache
def _import_error(module: str) -> Exception | None:
    try:
        importlib.import_module(module)
    except Exception as error:
        return error
    return None


def _import_problem(module: str) -> str | None:
    if (error := _import_error(module)) is None:
        return None
    cause = f"{type(error).__name__}: {error}".splitlines()[0]
    return f"{module} cannot be imported ({cause}): install it and its dependencies again"


def _describe_package(package: str) -> str:
    try:
        return f"{package} {importlib.metadata.version(package)}"
    except importlib.metadata.PackageNotFoundError:
        return f"{package} of an unknown version" if _is_installed(package) else f"no {package}"


def _examine_patch(key: str, patch: Patch) -> Finding:
    if problem := patching.find_problem(key):
        return Finding("WRONG" if patch.is_essential else "note", "patch", patching.describe_problem(key, problem))
    if patching.is_needed(key):
        if patching.has_expected_target(key):
            return Finding("ok", "patch", f"{patch.name}: {patch.reason}")
        release = releases.name_release(patch.package)
        return Finding("ok", "patch", f"{patch.name}: not applied to {release}; {patch.reason} in later releases")
    bounds = (("from", patch.since), ("before", patch.before))
    needed = " and ".join(f"{word} {releases.format_version(version)}" for word, version in bounds if version)
    return Finding("ok", "patch", f"{patch.name}: not needed; {patch.reason} in releases {needed}")


def _examine_engine() -> Finding:
    from starling._frames.settings import engine_status
    from starling._settings.native import Mode, read_settings

    try:
        mode = read_settings().mode
    except ValueError as error:
        return Finding("WRONG", "engine", str(error))
    if mode is Mode.OFF:
        return Finding("note", "engine", "off for DataFrames, since Dask's setting starling.native is off")
    if reason := engine_status():
        return Finding("note", "engine", f"off for DataFrames, since {reason}")
    if key := next(filter(patching.find_problem, ("get_scheduler", "optimize")), None):
        return Finding("note", "engine", f"off for `compute`, since {patching.find_problem(key)}")
    if changed := ", ".join(_find_changed_expressions()):
        advice = "install the newest Starling, Dask and pandas"
        text = f"on for DataFrames, except for steps that rely on what differs in these releases ({changed}): {advice}"
        return Finding("note", "engine", text)
    return Finding("ok", "engine", "on for DataFrames")


def _find_changed_expressions() -> list[str]:
    from starling._dask_compat.expressions_known import SIGNATURES
    from starling._frames.checks import self_checks
    from starling._frames.checks.probes import PROBES

    with self_checks.assuming_wrappers():
        return list(filter(self_checks.find_change, sorted({*SIGNATURES, *PROBES})))
