"""Only `failure_kinds.classify` depends on the wording of Starling's errors."""

from __future__ import annotations

import ast
import asyncio
import socket
from pathlib import Path

import pytest

import starling
from starling._protocol.failure_kinds import ClassifiedFailure, FailureKind, classify

PACKAGE = Path(starling.__file__).parent
ERROR_NAMES = {"error", "exc", "exception", "failure", "cause", "decline", "problem"}
TEXT_TESTS = {"startswith", "endswith", "find", "index", "count", "search", "match", "fullmatch", "findall"}
ALLOWED = {
    "f'{type(worker).__name__!r} object has no attribute'": "the error of `delattr` has no `obj`",
    "kind.value": "the classifier",
    "'__main__'": "an error of pickle",
    "'scipy backend'": "an error of xarray",
    "os.path.join(os.path.dirname(path), '')": "an error of the user's module",
    "_NETWORK_ERROR": "the output of uv",
    "_REFUSAL_TEXT": "the errors of object stores, whose status some libraries give only as text",
    "str(loaded)": "compares an exception with its unpickled copy",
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
    found, nodes = [], list(ast.walk(ast.parse(source)))
    names = {ast.unparse(it.targets[0]) for it in nodes if isinstance(it, ast.Assign) and is_error_text(it.value)}
    for node in nodes:
        if isinstance(node, ast.Compare) and isinstance(node.ops[0], (ast.In, ast.NotIn, ast.Eq, ast.NotEq)):
            operands = [node.left, *node.comparators]
        elif isinstance(node, ast.Call) and isinstance(node.func, ast.Attribute) and node.func.attr in TEXT_TESTS:
            operands = [node.func.value, *node.args]
        else:
            continue
        items = [item for operand in operands for item in ast.walk(operand)]
        has_text = any(is_error_text(it) or (isinstance(it, ast.Name) and it.id in names) for it in items)
        if has_text and ALLOWED.keys().isdisjoint(map(ast.unparse, operands)):
            found.append(ast.unparse(node))
    return found


@pytest.mark.slow
def test_no_module_matches_on_the_text_of_an_error() -> None:
    sources = {str(path.relative_to(PACKAGE)): path.read_text() for path in PACKAGE.rglob("*.py")}
    candidates = {name: text for name, text in sources.items() if "str(" in text or "repr(" in text}
    assert {name: found for name, text in candidates.items() if (found := matches_in(text))} == {}


@pytest.mark.parametrize(
    "source",
    [
        "'a' in str(error).lower()",
        "str(last_error).startswith('a')",
        "re.search('a', repr(self.failure))",
        "text = str(error); text == 'a'",
    ],
)
def test_a_new_match_is_found(source: str) -> None:
    assert matches_in(source) == [source.rpartition("; ")[2]]


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("task a raised MetaMismatch: column 'ticket' is float64", (FailureKind.META_MISMATCH,)),
        (
            "RuntimeError: cannot read block 12 of read-a1: ValueError: x",
            (FailureKind.CSV_BLOCK_UNREADABLE, "read-a1", 12),
        ),
        ("table t: /a.parquet is not the same file on all nodes: 9 bytes on the client", (FailureKind.COPIES_DIFFER,)),
        ("the task says that a saved result can no longer be read", (FailureKind.OTHER,)),
    ],
)
def test_a_failure_has_a_kind_and_fields(text: str, expected: tuple[FailureKind]) -> None:
    assert classify(starling.StarlingError(text)) == ClassifiedFailure(*expected)


def code_of(function, *args, **options) -> str:
    with pytest.raises(starling.ClusterLost) as caught:
        function(*args, **options)
    return caught.value.code


async def start_worker(address: str, **options) -> None:
    await starling.Worker(address, host="127.0.0.1", **options)


@pytest.mark.slow
def test_a_failure_to_join_has_a_code(tmp_path, monkeypatch) -> None:
    monkeypatch.delenv("STARLING_SECRET", raising=False)
    (other := tmp_path / "secret").write_text("x" * 64)
    other.chmod(0o600)
    with starling.LocalCluster(n_workers=1, threads_per_worker=1) as cluster, socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        nowhere, port = f"127.0.0.1:{closed.getsockname()[1]}", int(cluster.scheduler_address.rpartition(":")[2])
        assert code_of(starling.Client, nowhere, secret_file=other) == "nobody_listens"
        assert code_of(starling.Client, cluster.scheduler_address, secret_file=other) == "refused"
        assert code_of(asyncio.run, start_worker(cluster.scheduler_address, port=port)) == "port_in_use"
        monkeypatch.setenv("HOME", str(tmp_path))
        monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
        assert code_of(starling.Client, nowhere) == "no_secret"
