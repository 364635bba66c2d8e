"""Every public function describes its parameters and has an example, and the examples print what they show."""

from __future__ import annotations

import doctest
import inspect
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import dask
import pytest

import starling
import starling.joblib
from starling.batch import JobQueueCluster

PACKAGE = Path(__file__).parents[2]
EXPORTED = {name: getattr(starling, name) for name in starling.__all__}
PUBLIC = {**EXPORTED, "print": starling.print, "JobQueueCluster": JobQueueCluster}
NOT_CONSTRUCTED_BY_USERS = {"Actor", "ActorFuture", "Query", "Scheduler", "Worker"}
BATCH_SYSTEMS = ("slurm", "pbs", "sge", "lsf", "htcondor", "oar", "moab")
LOCAL_SSH = '#!/bin/sh\n[ "$1" != -G ] || exit\nfor command; do :; done\nexec sh -c "$command"\n'


def methods_of(kind: type) -> Iterator[tuple[str, Any]]:
    """The public methods of a class, without aliases and those that a public base class documents."""
    bases = [base for base in kind.__mro__[1:] if base in PUBLIC.values()]
    for name, method in inspect.getmembers(kind, inspect.isroutine):
        is_ours = (getattr(method, "__module__", None) or "").startswith("starling")
        if is_ours and not name.startswith("_") and getattr(method, "__name__", None) == name:
            inherited = [getattr(base, name).__doc__ for base in bases if hasattr(base, name)]
            if not inherited or method.__doc__ not in (None, *inherited):
                yield name, method


def public_callables() -> Iterator[tuple[str, Any]]:
    for name, value in PUBLIC.items():
        if not inspect.isclass(value):
            yield name, value
        elif not issubclass(value, BaseException):
            yield name, value
            yield from ((f"{name}.{method_name}", method) for method_name, method in methods_of(value))


CALLABLES = dict(public_callables())
EXAMPLES = {
    name: value.__doc__
    for name, value in {"starling": starling, "starling.joblib": starling.joblib, **CALLABLES}.items()
    if ">>>" in (value.__doc__ or "")
}


def parameters_of(value: Any) -> list[inspect.Parameter]:
    has_init = inspect.isclass(value) and inspect.isfunction(value.__init__)
    parameters = inspect.signature(value.__init__ if has_init else value).parameters
    return [parameter for name, parameter in parameters.items() if name != "self"]


def described_in(value: Any) -> set[str]:
    """The names that have a description in the section `Parameters`."""
    section = (inspect.getdoc(value) or "").partition("Parameters\n----------\n")[2].partition("\n\n")[0]
    return {name.lstrip("*") for names in re.findall(r"^(\S.*)\n +\S", section, re.M) for name in names.split(", ")}


def test_all_parameters_are_described() -> None:
    wrong = {}
    for name in CALLABLES.keys() - NOT_CONSTRUCTED_BY_USERS:
        value = CALLABLES[name]
        names, described = {parameter.name for parameter in parameters_of(value)}, described_in(value)
        # Batch clusters share one constructor, and describe each of its `**options`.
        if inspect.isclass(value) and issubclass(value, JobQueueCluster):
            described = names & described_in(JobQueueCluster)
        if names != described or not value.__doc__:
            wrong[name] = names ^ described
    assert wrong == {}
    assert {"wait", "Client.nthreads", "Client.current", "Lock.release"} <= CALLABLES.keys()


def test_each_function_has_an_example_or_is_in_that_of_its_class() -> None:
    def is_shown_by_class(name: str) -> bool:
        kind, _, method = name.rpartition(".")
        examples = doctest.DocTestParser().get_examples(EXAMPLES.get(kind, ""))
        return any(re.search(rf"(\.|def ){method}\(", example.source) for example in examples)

    assert [name for name in CALLABLES if name not in EXAMPLES and not is_shown_by_class(name)] == []
    assert [name for name, text in EXAMPLES.items() if "+SKIP" in text] == []


def test_the_reference_has_every_public_name() -> None:
    pages = "".join(page.read_text() for page in (PACKAGE.parent / "docs" / "api").glob("*.md"))
    assert sorted(re.findall(r"^::: starling\S*\.(\w+)$", pages, re.M)) == sorted(PUBLIC)


@pytest.fixture(scope="module")
def client(tmp_path_factory: pytest.TempPathFactory) -> Iterator[starling.Client]:
    """The default client of all examples. Batch clusters and `ssh` stay on this machine."""
    folder = tmp_path_factory.mktemp("examples")
    (folder / "ssh").write_text(LOCAL_SSH)
    (folder / "ssh").chmod(0o700)
    batch = {"scheduler-options": {"host": "127.0.0.1"}, "shared-temp-directory": str(folder)}
    with pytest.MonkeyPatch.context() as patch:
        patch.chdir(folder)
        patch.setenv("PATH", str(folder), prepend=os.pathsep)
        patch.setenv("PYTHONPATH", str(PACKAGE))
        with (
            dask.config.set(jobqueue={name: dict(batch) for name in BATCH_SYSTEMS}),
            starling.Client(n_workers=2, threads_per_worker=1) as client,
        ):
            yield client


@pytest.mark.slow
@pytest.mark.parametrize(
    "name",
    [
        pytest.param(name, marks=[pytest.mark.full_program] if ".sql(" in text else [])
        for name, text in EXAMPLES.items()
        if name != "as_distributed"
    ],
)
def test_example(name: str, client: starling.Client) -> None:
    # Functions of `__main__` are sent with their code, as they are from a prompt.
    names = {**EXPORTED, "__name__": "__main__", "Path": Path, "client": client, "cluster": client.cluster}
    example = doctest.DocTestParser().get_doctest(EXAMPLES[name], names, name, None, 0)
    report: list[str] = []
    outcome = doctest.DocTestRunner(verbose=False, optionflags=doctest.ELLIPSIS).run(example, out=report.append)
    client.datasets.clear()
    # The example of `restart_workers` may restart that process, whose old handle would fail the next example.
    client._scheduler_process = None
    assert outcome.failed == 0, "".join(report)


@pytest.mark.slow
def test_the_example_of_as_distributed_in_a_process_of_its_own() -> None:
    script = "import doctest, starling; doctest.run_docstring_examples(starling.as_distributed, vars(starling))"
    assert subprocess.check_output([sys.executable, "-c", script], cwd=PACKAGE, text=True) == ""
