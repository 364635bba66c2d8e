"""Checks that unpacked crates have their licences, and each file that their sources include, under any feature."""

from __future__ import annotations

import re
import sys
from collections.abc import Iterator
from pathlib import Path

INCLUDE = re.compile(r'(?:\binclude(?:_str|_bytes)?!\(\s*|#\[path = )"([^"]+)"')
LICENCES = ("LICENSE-APACHE", "LICENSE-MIT")


def find_problems(crate: Path) -> Iterator[str]:
    for licence in LICENCES:
        if not (crate / licence).is_file():
            yield f"{crate.name} lacks {licence}: add a symlink to that of the repository"
    for source in [*crate.glob("*.rs"), *crate.glob("src/**/*.rs")]:
        for name in INCLUDE.findall(source.read_text()):
            included = (source.parent / name).resolve()
            if not (included.is_file() and included.is_relative_to(crate)):
                place = source.relative_to(crate.parent)
                yield f"{place} includes {name}, which its package lacks: add a symlink in the crate's folder"


def main() -> int:
    problems: list[str] = []
    for folder in sys.argv[1:]:
        problems.extend(find_problems(Path(folder).resolve()))
    for problem in problems:
        print(f"error: {problem}", file=sys.stderr)
    return 1 if problems else 0


if __name__ == "__main__":
    sys.exit(main())
