"""Only `failure_kinds.classify` depends on the wording of Starling's errors."""

from __future__ import annotations

import ast
from pathlib import Path

import pytest

import starling
from starling._protocol.failure_kinds import ClassifiedFailure, FailureKind, classify

PACKAGE = Path(starling.__file__).parent
ERROR_NAMES = {"error", "exc", "exception", "failure", "cause", "decline", "problem"}
TEXT_TESTS = {"startswith", "endswith", "find", "index", "count", "search", "match", "fullmatch", "findall"}
ALLOWED = {
    "kind.value": "the classifier",
    "'__main__'": "an error of pickle",
    "'scipy backend'": "an error of xarray",
    "os.path.join(os.path.dirname(path), '')": "an error of the user's module",
    "_NETWORK_ERROR": "the output of uv",
    "oom.ADVICE": "avoids repeating the advice",
    "MISSING_MODULE_ADVICE": "avoids repeating the advice",
}
"""The other operands of the remaining matches."""


def is_error_text(node: ast.AST) -> bool:
    if not (isinstance(node, ast.Call) and ast.unparse(node.func) in ("str", "repr") and node.args):
        return False
    return ast.unparse(node.args[0]).replace(".", "_").rpartition("_")[2] in ERROR_NAMES


def matches_in(source: str) -> list[str]:
    """The searches in `str(error)` that are not allowed."""
    found = []
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Compare) and isinstance(node.ops[0], (ast.In, ast.NotIn)):
            operands = [node.left, *node.comparators]
        elif isinstance(node, ast.Call) and isinstance(node.func, ast.Attribute) and node.func.attr in TEXT_TESTS:
            operands = [node.func.value, *node.args]
        else:
            continue
        has_text = any(is_error_text(item) for operand in operands for item in ast.walk(operand))
        if has_text and ALLOWED.keys().isdisjoint(map(ast.unparse, operands)):
            found.append(ast.unparse(node))
    return found


def test_no_module_matches_on_the_text_of_an_error() -> None:
    sources = {str(path.relative_to(PACKAGE)): path.read_text() for path in PACKAGE.rglob("*.py")}
    candidates = {name: text for name, text in sources.items() if "str(" in text or "repr(" in text}
    assert {name: found for name, text in candidates.items() if (found := matches_in(text))} == {}


@pytest.mark.parametrize(
    "source", ["'a' in str(error).lower()", "str(last_error).startswith('a')", "re.search('a', repr(self.failure))"]
)
def test_a_new_match_is_found(source: str) -> None:
    assert matches_in(source) == [source]


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("nobody listens on /ip4/127.0.0.1/tcp/1: start the node there first", (FailureKind.NOBODY_LISTENS,)),
        ("no cluster secret was found (/a): copy it", (FailureKind.NO_SECRET,)),
        ("the ticket has expired", (FailureKind.JOIN_REFUSED,)),
        ("task a raised MetaMismatch: column 'ticket' is float64", (FailureKind.META_MISMATCH,)),
        (
            "RuntimeError: cannot read block 12 of read-a1: ValueError: x",
            (FailureKind.CSV_BLOCK_UNREADABLE, "read-a1", 12),
        ),
        ("the task says that nobody listens", (FailureKind.OTHER,)),
    ],
)
def test_a_failure_has_a_kind_and_fields(text: str, expected: tuple[FailureKind]) -> None:
    assert classify(starling.StarlingError(text)) == ClassifiedFailure(*expected)
