"""Fails if a test function belongs to no step."""

import ast
import itertools
import re
import runpy
import subprocess
from pathlib import Path

import pytest

from pool import ROOT
from rust_packages import find_owner, read_workspace
from units import PACKAGES_WITHOUT_UNIT, list_steps

TABLE = runpy.run_path(str(ROOT / "python/tests/separate_suites.py"))
STEPS = {step.name: step for step in list_steps()}
STEP_OF_FOLDER = {
    ".ci": "runner",
    "bench/counts": "counts",
    "integration-tests/compat": "promises",
    "integration-tests/first-hour": "first-hour-optimized",
    "python/libraries": "all-libraries",
}
"""These steps give pytest the whole folder."""
CHAT = Path("examples/chat")
"""A workspace of its own, with one test program."""
MOD_ITEM = re.compile(
    r"^(?P<attributes>(?: *#\[.*\n)*)(?P<indent> *)(?:pub\S* )?mod (?:r#)?(?P<name>\w+)(?P<end>;| \{)", re.MULTILINE
)


def search(pattern, files):
    command = ["git", "grep", "--untracked", "-lE", pattern, "--", files]
    return [Path(name) for name in subprocess.check_output(command, cwd=ROOT, text=True).split()]


def read_with_scripts(command):
    """The command, and each script that it calls. In `deploy/check/takeover`, `$2` names the suite."""
    texts = [command]
    words = [*command.split(), ""]
    for word, argument in itertools.pairwise(words):
        if "/" in word and "." not in Path(word).name and not word.startswith("target/") and (ROOT / word).is_file():
            texts.append((ROOT / word).read_text().replace("$2", argument))
    return "\n".join(texts)


def list_marks(module, function):
    assignments = [each for each in module.body if isinstance(each, ast.Assign)]
    of_module = [each.value for each in assignments if ast.unparse(each.targets[0]) == "pytestmark"]
    return set(re.findall(r"mark\.(\w+)", " ".join(map(ast.unparse, [*of_module, *function.decorator_list]))))


def selects_marks(command, marks):
    if "-m full_program" in command and "full_program" not in marks:
        return False
    return ("full_program" if "starling-minimal" in command else "minimal_program") not in marks


def find_problem(file, marks):
    """Why no step runs a test of this file with these marks."""
    if not file.name.startswith("test_"):
        return "pytest collects only test_*.py"
    if {"full_program", "minimal_program"} <= marks:
        return "each program deselects it"
    for suite in TABLE["SUITES"]:
        if ROOT / file in suite.paths:
            step = STEPS[suite.step]
            lines = step.command.replace("\\\n", " ").splitlines()
            commands = [line for line in lines if file.name in read_with_scripts(line)]
            if not commands:
                return f"{step.name} does not name its file"
            is_selected = any(selects_marks(command, marks) for command in commands)
            return None if is_selected else f"the program of {step.name} deselects it"
    if file.parts[:2] == ("python", "tests"):
        folder = file.parts[2]
        is_in_unit = any(f"--part queue tests/{folder} " in step.command for step in STEPS.values())
        return None if is_in_unit else "no unit has its folder"
    return None if STEP_OF_FOLDER.get(str(file.parent)) in STEPS else "no step has its folder"


def test_each_test_in_python_belongs_to_a_step():
    problems = []
    for file in search(r"^\s*(async )?def test_", "*.py"):
        module = ast.parse((ROOT / file).read_bytes())
        for function in TABLE["list_test_functions"](module):
            if problem := find_problem(file, list_marks(module, function)):
                problems.append(f"{file}::{function.name}: {problem}")
    assert problems == []
    assert [path for path in TABLE["SEPARATE_PATHS"] if not path.exists()] == []


@pytest.mark.parametrize(
    ("file", "marks"),
    [
        ("python/tests/graph/joins.py", set()),
        ("python/tests/test_joins.py", set()),
        ("python/tests/graph/test_joins.py", {"full_program", "minimal_program"}),
        ("python/tests/blocks/test_zarr_formats.py", {"full_program"}),
        ("python/tests/clusters/takeover/test_real_dask.py", {"full_program"}),
        ("python/tests/sql/test_hdfs.py", {"minimal_program"}),
        ("deploy/test_image.py", set()),
    ],
)
def test_an_orphan_is_noticed(file, marks):
    assert find_problem(Path(file), marks)


def list_module_files(file, folder):
    """The file, and all that its `mod` items reach. `folder` has its modules. This relies on rustfmt's indentation."""
    files = {file.resolve()}
    inline_modules = []
    for item in MOD_ITEM.finditer(file.read_text()):
        del inline_modules[len(item["indent"]) // 4 :]
        if item["end"] == " {":
            inline_modules.append(item["name"])
            continue
        parent = folder.joinpath(*inline_modules)
        if path := re.search(r'#\[path = "(.+)"', item["attributes"]):
            child = (parent if inline_modules else file.parent) / path[1]
            files |= list_module_files(child, child.parent)
            continue
        for child in (parent / f"{item['name']}.rs", parent / item["name"] / "mod.rs"):
            if child.exists():
                files |= list_module_files(child, parent / item["name"])
    return files


def list_tested_files(packages):
    files = set()
    for package in packages:
        for root in package.test_roots:
            files |= list_module_files(root, root.parent)
    return files


def test_only_modules_that_are_declared_count_as_tested(tmp_path):
    sources = {
        "lib.rs": "pub(crate) mod a;\n// mod b;\nmod c {\n    mod d;\n}\nmod e;\n",
        "a.rs": '#[path = "a_tests.rs"]\n#[cfg(test)]\nmod tests;\nmod f;\n',
        **dict.fromkeys(["a_tests.rs", "a/f.rs", "c/d.rs", "e/mod.rs"], ""),
    }
    for name in [*sources, "b.rs", "d.rs", "f.rs", "a/tests.rs"]:
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(sources.get(name, ""))
    assert list_module_files(tmp_path / "lib.rs", tmp_path) == {tmp_path / name for name in sources}


def test_a_target_without_tests_does_not_count_as_tested():
    assert ROOT / "node/src/lib.rs" not in list_tested_files(read_workspace())


def test_each_test_in_rust_belongs_to_a_step():
    tested_files = list_tested_files(read_workspace())
    chat_files = list_module_files(ROOT / CHAT / "tests/chat/main.rs", ROOT / CHAT / "tests/chat")
    assert STEPS["chat"].command == f"{CHAT}/check"
    for file in search(r"^\s*#\[(\w+::)?test\b", "*.rs"):
        if file.is_relative_to(CHAT):
            assert ROOT / file in chat_files, f"no `mod` names {file}"
            continue
        assert ROOT / file in tested_files, f"no `mod` names {file}, or its target has `test = false`"
        package = find_owner(str(file))
        assert package, f"{file} is outside the workspace"
        assert package.name in PACKAGES_WITHOUT_UNIT or any(
            step.command == f".ci/rust-tests package {package.name}" for step in STEPS.values()
        ), file


def test_an_ignored_test_in_rust_has_a_step_or_a_parent_or_only_measures():
    for file in search(r"^\s*#\[ignore", "*.rs"):
        source = (ROOT / file).read_text()
        for name in re.findall(r"#\[ignore.*?\bfn (\w+)", source, re.DOTALL):
            has_step = f"::{file.stem}::" in STEPS["large-data"].command
            has_parent = re.search(rf'{name}"', source)
            assert has_step or has_parent or name.startswith("measure_"), f"{file}: {name}"
