"""The rule that excludes a test of Dask's cluster. It reads the test's source, and never its outcome.

A test is excluded if it, its decorators, or a function or class of its module that it names:

- uses an attribute of a scheduler or a worker, other than those that identify, start or stop it;
- uses the tables, connection or timers with which a client or a semaphore keeps in touch with Dask's scheduler;
- reads the log of a scheduler or a worker in the test's process;
- imports a private name or a part of the implementation from `distributed`;
- is a test of `distributed`, and uses a private attribute. In other suites those belong to the package under test.
"""

from __future__ import annotations

import ast
import functools
import re
import sys
from collections.abc import Iterator
from pathlib import Path

_Function = ast.FunctionDef | ast.AsyncFunctionDef

PUBLIC_ATTRIBUTES = {
    *("address", "contact_address", "id", "ip", "listen_address", "name", "port", "worker_address"),
    *("close", "finished", "get_current_task", "local_directory", "log_event", "start", "status", "stop"),
}
"""The attributes of a scheduler or a worker that a test may use."""
_CLIENT_INTERNALS = {"futures", "generation", "refcount", "refresh_callback", "refresh_leases", "scheduler_comm"}
"""Attributes without an underscore that Dask's API reference does not list."""
_SERVER_FACTORIES = {"Nanny", "Scheduler", "Worker", "get_worker"}
_SERVER_PARAMETERS = {"dask_scheduler", "dask_worker"}
_PLUGIN_PARAMETERS = {"nanny", "scheduler", "worker"}
_SERVER_LOG = re.compile(r"distributed\.(core|nanny|scheduler|worker)\b")
_IMPLEMENTATION = re.compile(
    r"distributed\.("
    # The messages and connections between the client, the scheduler and the workers.
    r"(batched|comm|core|protocol)\.(?!CommClosedError|Status|dask_|register_)|utils_test\.BrokenComm"
    # The state of the scheduler and the workers, and the classes that suspend their methods.
    r"|(cluster_dump|shuffle|worker_state_machine)\.|scheduler\.(?!KilledWorker|Scheduler$)"
    r"|utils_test\.(Blocked|TaskStateMetadataPlugin|freeze_|wait_for_state)"
    r")|distributed\.(?!utils_test)(.*\.)?_(?!_)"
)


@functools.cache
def why_excluded(path: Path, name: str, is_of_distributed: bool) -> str | None:
    """The first internal that the test or class of tests with this name uses, or `None` if it uses only public API."""
    definitions, imports = _parse(path)
    pending, seen = [name], {name}
    while pending:
        definition = definitions[pending.pop()]
        internals = _find_internals(definition, imports | _imports_of(ast.walk(definition)), is_of_distributed)
        if internal := next(internals, None):
            return internal
        names = {node.id for node in ast.walk(definition) if isinstance(node, ast.Name)}
        pending += sorted(names & definitions.keys() - seen)
        seen |= names
    return None


@functools.cache
def _parse(path: Path) -> tuple[dict[str, ast.AST], dict[str, str]]:
    """A module's functions and classes, and the dotted names that it imports, both by their local names."""
    body = ast.parse(path.read_text()).body
    return {node.name: node for node in body if isinstance(node, _Function | ast.ClassDef)}, _imports_of(iter(body))


def _imports_of(nodes: Iterator[ast.AST]) -> dict[str, str]:
    statements = [node for node in nodes if isinstance(node, ast.ImportFrom)]
    return {
        alias.asname or alias.name: f"{node.module}.{alias.name}".replace("dask.distributed", "distributed")
        for node in statements
        for alias in node.names
    }


def _find_internals(definition: ast.AST, imports: dict[str, str], is_of_distributed: bool) -> Iterator[str]:
    servers, nodes = _server_names(definition), list(ast.walk(definition))
    # The members of the test's own classes are no internals.
    defined = {node.name for node in nodes if isinstance(node, _Function)}
    defined |= {node.attr for node in nodes if isinstance(node, ast.Attribute) and _is_self(node.value)}
    # From this line on, a name like `b` holds something other than a worker.
    reassigned = {
        target.id: node.lineno
        for node in reversed(nodes)
        if isinstance(node, ast.Assign) and not _is_server(node.value, servers)
        for target in ast.walk(node.targets[0])
        if isinstance(target, ast.Name) and isinstance(target.ctx, ast.Store)
    }
    for node in nodes:
        match node:
            case ast.Attribute(value=owner, attr=attribute) if attribute not in defined:
                current = {name for name in servers if node.lineno <= reassigned.get(name, node.lineno)}
                if _is_server(owner, current) and attribute not in PUBLIC_ATTRIBUTES:
                    yield f"scheduler or worker: {ast.unparse(node)}"
                elif is_of_distributed and attribute in _CLIENT_INTERNALS and ast.unparse(owner) != "concurrent":
                    yield f"client: {ast.unparse(node)}"
                elif is_of_distributed and _is_private(attribute) and ast.unparse(owner) not in sys.stdlib_module_names:
                    yield f"private attribute: {ast.unparse(node)}"
            case ast.Name(id=name) if _IMPLEMENTATION.match(imports.get(name, "")):
                yield f"implementation: {imports[name]}"
            case ast.Call(func=ast.Name(id="captured_logger")) if log := _SERVER_LOG.search(ast.unparse(node)):
                yield f"scheduler or worker: the logger {log[0]}"


def _is_private(attribute: str) -> bool:
    # Names like `_repr_html_` and `__await__` are protocols, and `_meta` and `_name` belong to Dask's collections.
    return attribute.startswith("_") and not attribute.endswith("_") and attribute not in ("_meta", "_name")


def _is_self(node: ast.AST) -> bool:
    return isinstance(node, ast.Name) and node.id == "self"


def _server_names(definition: ast.AST) -> set[str]:
    """The variables that hold a scheduler, a worker, or a list of workers."""
    names = set(_SERVER_PARAMETERS)
    for node in ast.walk(definition):
        if isinstance(node, _Function):
            names |= _server_parameters(node)
        elif isinstance(node, ast.ClassDef) and any("Plugin" in ast.unparse(base) for base in node.bases):
            names |= _PLUGIN_PARAMETERS
    # A variable may be assigned from one that the walk reaches later.
    for node in [*ast.walk(definition)] * 2:
        match node:
            case (
                ast.Assign(targets=[target], value=value)
                | ast.withitem(optional_vars=ast.AST() as target, context_expr=value)
                | ast.For(target=target, iter=value)
                | ast.comprehension(target=target, iter=value)
            ) if _is_server(value, names):
                names |= {name.id for name in ast.walk(target) if isinstance(name, ast.Name)}
    return names


def _server_parameters(function: _Function) -> set[str]:
    """The parameters to which `gen_cluster` passes the scheduler and the workers."""
    calls = [call for call in function.decorator_list if isinstance(call, ast.Call)]
    if not (call := next((call for call in calls if ast.unparse(call.func).endswith("_cluster")), None)):
        return set()
    options = {keyword.arg: keyword.value for keyword in call.keywords}
    first = int("client" in options and ast.unparse(options["client"]) == "True")
    workers = options.get("nthreads", call.args[0] if call.args else None)
    count = 2 if workers is None else len(workers.elts) if isinstance(workers, ast.List) else len(function.args.args)
    parameters = [*function.args.args[first : first + 1 + count], *filter(None, [function.args.vararg])]
    return {parameter.arg for parameter in parameters}


def _is_server(node: ast.AST, names: set[str]) -> bool:
    match node:
        case ast.Name(id=name):
            return name in names
        case ast.Await(value=value) | ast.Starred(value=value) | ast.Subscript(value=value) | ast.IfExp(body=value):
            return _is_server(value, names)
        case ast.List(elts=items) | ast.Tuple(elts=items):
            return any(_is_server(item, names) for item in items)
        case ast.ListComp(elt=item) | ast.GeneratorExp(elt=item):
            return _is_server(item, names)
        case ast.Call(func=ast.Name(id="next"), args=[items, *_]):
            return _is_server(items, names)
        case ast.Call(func=ast.Name(id=name) | ast.Attribute(attr=name)):
            return name in _SERVER_FACTORIES
        case ast.Attribute(value=ast.Name(id="cluster") | ast.Attribute(attr="cluster"), attr=attribute):
            return attribute in ("scheduler", "workers")
    return False
