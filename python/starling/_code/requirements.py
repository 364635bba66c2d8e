"""Describes the client's environment for uv: from its installed versions, or from a lock file."""

from __future__ import annotations

import json
import os
import pathlib
import re
import warnings
from collections.abc import Iterable
from typing import Any, Final

from starling._protocol.bundle_format import Environment

INSTALLED: Final = "installed"
DISTRIBUTION: Final = "starling-cluster"
"""Each environment gets the worker's own copy of it, which matches the node."""
_BYTES_MAX: Final = 8 * 1024 * 1024
_SYSTEM_INSTALLERS: Final = ("", "conda", "debian", "rpm")
_LOCAL_REQUIREMENT: Final = re.compile(
    r"-e|--editable|[./~]|file:|[^;]*@\s*(\w+\+)?file:|[^\s:=]+(/|\.whl$|\.tar\.gz$)"
)
_CREDENTIALS: Final = re.compile(r"(?<=://)[^/\s]+(?=@)|(?<=\?)[\w%.-]+=[^\s`'\")]*")
_USER_INFO: Final = re.compile(r"(?<!ssh)://([^/\s\"']+)@")


def describe(source: str | os.PathLike[str]) -> Environment:
    """Reads `"installed"` or the path of a lock file. Warns of the packages that workers cannot get."""
    if source == INSTALLED:
        files, local = _installed_versions()
    else:
        path = pathlib.Path(source).expanduser()
        if path.name == "uv.lock":
            files, local = _uv_lock(path)
        elif re.fullmatch(r"pylock(\..+)?\.toml", path.name):
            files, local = _pylock(_read(path))
        elif path.suffix in (".txt", ".in"):
            files, local = _requirements(_read(path))
        else:
            raise ValueError(
                f"the environment is {str(source)!r}: pass 'installed', or the path of a uv.lock, pylock.toml or "
                "requirements.txt"
            )
    if local:
        warnings.warn(
            f"workers do not install these local or editable packages: {redact(', '.join(sorted(local)))}. They get "
            "only those of their modules that lie below the folder of the script or notebook",
            stacklevel=4,
        )
    if any("${" not in user for text in files.values() for user in _USER_INFO.findall(text)):
        warnings.warn(
            "the environment has credentials in a URL, which the cluster stores with tasks and datasets: write "
            "${TOKEN} in requirements.txt, or configure the index on the workers",
            stacklevel=4,
        )
    return Environment(tuple(sorted(files.items())))


def redact(text: str) -> str:
    """Hides the user names, passwords and queries of URLs."""
    return _CREDENTIALS.sub("****", text)


def _read(path: pathlib.Path) -> str:
    try:
        if path.stat().st_size > _BYTES_MAX:
            raise ValueError(f"it has more than {_BYTES_MAX >> 20} MiB")
        return path.read_text(encoding="utf-8-sig")
    except (OSError, ValueError) as error:
        raise ValueError(f"the environment needs the file {path}, which cannot be read: {error}") from error


def _normalize(name: str) -> str:
    return re.sub(r"[-_.]+", "-", name).lower()


def _installed_versions() -> tuple[dict[str, str], list[str]]:
    """`optional.txt` has what conda or the system has installed, which an index may lack."""
    from importlib import metadata

    required: list[str] = []
    optional: list[str] = []
    local: list[str] = []
    variants: list[str] = []
    seen = {DISTRIBUTION, ""}
    for distribution in metadata.distributions():
        # The first one on `sys.path` is the one that gets imported.
        if (name := _normalize(distribution.metadata["Name"] or "")) in seen:
            continue
        seen.add(name)
        installer = (distribution.read_text("INSTALLER") or "").strip().lower()
        origin = json.loads(distribution.read_text("direct_url.json") or "{}")
        if installer in _SYSTEM_INSTALLERS and (installer or not origin):
            # The metadata that a build leaves in a source tree has a list of sources.
            is_source_tree = distribution.read_text("SOURCES.txt") is not None and not installer
            (local if is_source_tree else optional).append(
                name if is_source_tree else f"{name}=={distribution.version}"
            )
        elif not origin:
            # A build such as 2.5.1+cpu is only in its maker's index. There, the public version selects it too.
            version, _, label = distribution.version.partition("+")
            required.append(f"{name}=={version}")
            variants += [f"{name} {distribution.version}"] if label else []
        elif origin["url"].startswith("file:"):
            local.append(name)
        else:
            required.append(f"{name} @ {_direct_url(origin)}")
    if variants:
        warnings.warn(
            f"workers may get other builds of {', '.join(sorted(variants))}, since the index of these is unknown: to "
            "get the same, pass a lock file as the environment",
            stacklevel=5,
        )
    return {"installed.txt": _lines(sorted(required)), "optional.txt": _lines(sorted(optional))}, local


def _direct_url(origin: dict[str, Any]) -> str:
    vcs = origin.get("vcs_info")
    url = f"{vcs['vcs']}+{origin['url']}@{vcs['commit_id']}" if vcs else str(origin["url"])
    return f"{url}#subdirectory={origin['subdirectory']}" if "subdirectory" in origin else url


def _lines(lines: Iterable[str]) -> str:
    return "".join(f"{line}\n" for line in lines)


def _uv_lock(path: pathlib.Path) -> tuple[dict[str, str], list[str]]:
    lock = _read(path)
    # The project itself has the source ".", and is the user's code.
    is_local = re.compile(r'^source = \{ (editable|directory|path) = "(?!\.")', re.MULTILINE)
    local = [_name_in(table) for table in lock.split("[[package]]")[1:] if is_local.search(table)]
    files = {"uv.lock": lock, "pyproject.toml": _read(path.with_name("pyproject.toml"))}
    return files, [name for name in local if name != DISTRIBUTION]


def _pylock(text: str) -> tuple[dict[str, str], list[str]]:
    kept, *tables = re.split(r"(?m)^(?=\[\[packages\]\])", text)
    local = []
    for table in tables:
        if _name_in(table) == DISTRIBUTION:
            continue
        if re.search(r"""(?<![\w-])path\s*=|url\s*=\s*["']file:""", table):
            local.append(_name_in(table))
        else:
            kept += table
    return {"pylock.toml": kept if "[[packages]]" in kept else ""}, local


def _name_in(table: str) -> str:
    """The name in the TOML table of a package."""
    found = re.search(r"""(?m)^name\s*=\s*["']([^"']+)""", table)
    return _normalize(found[1]) if found else "?"


def _requirements(text: str) -> tuple[dict[str, str], list[str]]:
    kept, local = [], []
    for line in re.sub(r"\\\n", " ", text).splitlines():
        if not (line := re.sub(r"(^|\s)#.*", "", line).strip()):
            continue
        if re.match(r"-[rc]|--requirement|--constraint", line):
            raise ValueError(
                f"the requirements include another file ({redact(line)}): merge them with `uv pip compile`"
            )
        if _normalize(re.split(r"[^\w.-]", line)[0]) == DISTRIBUTION:
            if "[" in line:
                raise ValueError(f"the requirements have extras of {DISTRIBUTION}: expand them with `uv pip compile`")
        elif _LOCAL_REQUIREMENT.match(line) and not re.match(r"-(?!e|-editable)", line):
            local.append(line)
        else:
            kept.append(line)
    return {"requirements.txt": _lines(kept)}, local
