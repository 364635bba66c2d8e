"""Refuses `suppress(Exception)` without a reason, for which ruff has no rule. `python/check --lint` runs it:

    python lint_suppress.py FOLDER...

The reason is a comment on the line directly above the statement. It says why any error may be ignored there. An
optimization has no such reason: it reports its failures through `starling/_fallbacks.py`.
"""

from __future__ import annotations

import ast
import sys
from pathlib import Path

BROAD_CLASSES = {"Exception", "BaseException"}
ADVICE = (
    "suppress(Exception) has no reason: name the expected errors, use starling._fallbacks for an optimization, "
    "or say in a comment directly above why any error may be ignored"
)


def name_of(node: ast.AST) -> str | None:
    """`suppress` for both `suppress` and `contextlib.suppress`."""
    if isinstance(node, ast.Attribute):
        return node.attr
    return node.id if isinstance(node, ast.Name) else None


def suppresses_all_errors(node: ast.AST) -> bool:
    if not isinstance(node, ast.Call) or name_of(node.func) != "suppress":
        return False
    return any(name_of(inner) in BROAD_CLASSES for inner in ast.walk(node))


def find_unexplained(source: str) -> list[int]:
    """The numbers of the lines that begin a statement with an unexplained `suppress(Exception)`."""
    lines = source.splitlines()
    unexplained = set()
    # Each node comes with the first line of the innermost statement around it.
    pending: list[tuple[ast.AST, int]] = [(ast.parse(source), 1)]
    while pending:
        node, line_number = pending.pop()
        if isinstance(node, ast.stmt):
            line_number = node.lineno
        if suppresses_all_errors(node):
            line_above = lines[line_number - 2].strip() if line_number > 1 else ""
            if not line_above.startswith("# "):
                unexplained.add(line_number)
        pending += [(child, line_number) for child in ast.iter_child_nodes(node)]
    return sorted(unexplained)


def main(folders: list[str]) -> int:
    exit_status = 0
    for folder in folders:
        for path in sorted(Path(folder).rglob("*.py")):
            source = path.read_text(encoding="utf-8")
            # Most files need not be parsed.
            if "suppress" not in source:
                continue
            for line_number in find_unexplained(source):
                print(f"{path}:{line_number}: {ADVICE}")
                exit_status = 1
    return exit_status


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
