"""The README and the first steps in Python, in each environment that they tell the reader to make."""

import contextlib
import re
import shlex
import sys

import pytest

from machine import Machine, wait_until
from pages import PYTHON_PAGE, README, ROOT, RUST_PAGE, read_page

DASK_SCRIPT = """
from dask.distributed import Client

if __name__ == "__main__":
    print("the answer is", Client().submit(abs, -42).result())
"""
POSTS = """\
Id,PostTypeId,Body,CreationDate,Score,Tags
1,1,Why?,2020-01-02 10:00,7,<rust>
2,2,Because.,2020-01-02 11:00,3,
"""
DEMO, TEST, ACTIVATE_DEMO, *OWN_DEMOS, PIP_INSTALL = README["Try it"].commands()
DEMOS = [DEMO, *OWN_DEMOS]


def pytest_generate_tests(metafunc):
    if "installer" in metafunc.fixturenames:
        metafunc.parametrize("installer", ["demo", "pip"] if metafunc.config.option.optimized else ["demo"])


@pytest.fixture(scope="module")
def activate_pip(clone, tmp_path_factory):
    """The command that activates the environment with pip's build."""
    create, activate = README["Try it"].inline("python3 -m venv").split(" && ")
    with contextlib.closing(Machine(tmp_path_factory.mktemp("home"))) as machine:
        machine.folder = clone
        machine.build("\n".join([create, activate, PIP_INSTALL]))
    return activate


@pytest.fixture
def reader(machine, installer, request):
    """A machine whose terminals have an environment activated."""
    if installer == "pip":
        machine.setup.append(request.getfixturevalue("activate_pip"))
        machine.folder = request.getfixturevalue("clone")
    else:
        machine.setup.append(ACTIVATE_DEMO)
        (machine.folder / "target").symlink_to(ROOT / "target")
    return machine


def open_prompt(machine):
    return machine.start("""python -u -i -c 'import sys; sys.ps1 = sys.ps2 = ""'""")


def enter(prompt, code):
    """Types code at Python's prompt, and returns the lines that it prints."""
    before = prompt.output
    prompt.type(f"{code}\n\nprint('<entered>')")
    prompt.wait_for("<entered>\n", before.count("<entered>\n") + 1)
    printed = prompt.output.removeprefix(before)
    assert not re.search("Error|Warning|Traceback", printed), printed
    return printed.splitlines()[:-1]


def test_no_section_with_commands_is_left_out():
    def headings(page):
        return [heading for heading, section in page.items() if section.blocks("sh") or section.blocks("python")]

    assert headings(README) == ["Try it", "A cluster"]
    assert headings(PYTHON_PAGE) == ["Install", "Run functions", "Use Dask's collections", "Start three nodes"]
    assert headings(RUST_PAGE) == ["An example", "Install", "A first query", "A first cluster", "With your own tasks"]
    assert TEST == "./test", "CI runs the steps of this command"


def test_the_demos(machine):
    # A copy of the tree would build the program again.
    (machine.folder / "demo").write_text(f'exec {shlex.quote(str(ROOT / "demo"))} "$@"')
    (machine.folder / "demo").chmod(0o700)
    (machine.folder / "script.py").write_text(DASK_SCRIPT)
    (machine.folder / "posts.csv").write_text(POSTS)
    generated, own_posts, own_script = DEMOS

    assert generated == "./demo", "the step `demo` runs this command"
    assert "2 posts" in machine.build(own_posts)
    assert "the answer is 42" in machine.build(own_script)


def test_the_readme_s_example(reader):
    (reader.folder / "example.py").write_text(README["Try it"].block("python"))
    printed = reader.run("python example.py")
    assert "http://" in printed
    assert "Name: x, dtype: float64" in printed


def test_the_readme_s_cluster(reader):
    section = README["A cluster"]
    for command in section.commands():
        reader.start_node(command)
    connect = section.inline('Client("')
    code = f"from starling import Client; print({connect}.submit(abs, -42).result(timeout=120))"
    assert "42" in enter(open_prompt(reader), code)


def test_the_first_steps_through_the_loss_of_the_leader(reader, installer):
    *installation, version = PYTHON_PAGE["Install"].commands()
    assert installation == [*DEMOS, ACTIVATE_DEMO]
    assert reader.run(version).splitlines()[-1].startswith("starling ")

    prompt = open_prompt(reader)
    collections, sql = PYTHON_PAGE["Use Dask's collections"].blocks("python")
    examples = [PYTHON_PAGE["Run functions"].block("python"), collections]
    if installer == "pip":
        examples.append(sql)
    for code in examples:
        expected = re.findall(r"# prints (.+)", code)
        assert enter(prompt, code)[-len(expected) :] == expected

    section = PYTHON_PAGE["Start three nodes"]
    leader, *_ = [reader.start_node(command) for command in section.commands()]
    status = section.inline("starling status")
    wait_until(lambda: "survives the loss of any" in reader.run(status), "three voters")
    connect, _, compute = section.block("python").rstrip().rpartition("\n")
    enter(prompt, connect)
    observer = open_prompt(reader)
    enter(observer, "from starling import Client; client = Client('127.0.0.1:8786')")
    before = prompt.output
    prompt.type(compute)
    has_results = "print(all(worker['metrics']['task_counts'].get('memory', 0) > 1 for worker in workers.values()))"
    question = f"workers = client.scheduler_info()['workers']\n{has_results}"
    wait_until(lambda: enter(observer, question) == ["True"], "results on all nodes")
    reader.run(section.inline("pkill"))
    wait_until(lambda: leader.process.poll() is not None, "the end of the leader")
    assert "328350" not in prompt.output.removeprefix(before)
    assert "328350" in prompt.finish().removeprefix(before)


def test_the_first_example_inside_a_dask_cluster(reader):
    section = read_page("docs/dask-clusters.md")["Without a platform"]
    # The further packages stay out of the environment, which other tests use too.
    prefix = shlex.quote(str(reader.home / "packages"))
    reader.setup.append(
        f"export PIP_PREFIX={prefix} PYTHONPATH={prefix}/lib/python3.{sys.version_info.minor}/site-packages"
    )
    reader.setup.append("export PIP_IGNORE_INSTALLED=1")
    reader.build(section.block("sh"))
    (reader.folder / "example.py").write_text(section.block("python"))
    assert "6" in reader.run("python example.py").splitlines()
