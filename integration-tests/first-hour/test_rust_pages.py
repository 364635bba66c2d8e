"""The README, the first steps in Rust, and the programs of the guides to actors and entities."""

import shutil

import pytest

from pages import README, ROOT, RUST_PAGE, read_page


@pytest.fixture
def in_profile(pytestconfig):
    """Adapts a command to the profile of this run."""
    if pytestconfig.option.optimized:
        return lambda command: command
    return lambda command: command.replace(" --release", "").replace("target/release", "target/debug")


def test_the_example(machine, clone):
    (command,) = RUST_PAGE["An example"].commands()
    machine.folder = clone
    assert "mean score" in machine.build(command)


def test_the_web_shop_survives_a_kill(machine, clone):
    build, script = read_page("docs/entities.md")["An example"].block("sh").split(" && ", 1)
    start, requests = script.split('# Wait until all three log "the node is ready".')
    machine.folder = clone
    machine.build(build)
    shell = machine.start("bash -e")
    shell.type(start)
    shell.wait_for("the node is ready", count=3)
    add, kill_and_read = requests.strip().splitlines()
    shell.type(f"{add}\necho '<added>'\n{kill_and_read}")
    assert '["tea"]' in shell.finish().partition("<added>")[2]


def test_the_first_programs_and_then_their_cluster(machine, clone, in_profile):
    section = RUST_PAGE["A first program"]
    machine.folder = clone.parent
    machine.build(section.inline("cargo new"))
    project = machine.folder = clone.parent / "squares"
    (project / "target").symlink_to(clone / "target")
    # The step `outside` tries the newest dependencies.
    shutil.copy(clone / "Cargo.lock", project)
    manifest = project / "Cargo.toml"
    manifest.write_text(manifest.read_text().replace("[dependencies]\n", section.block("toml")))
    for source in (section.block("rust"), README["In Rust"].block("rust")):
        (project / "src/main.rs").write_text(source)
        assert "328350" in machine.build(in_profile(section.inline("cargo run"))).splitlines()

    section = RUST_PAGE["A first actor"]
    manifest.write_text(manifest.read_text().replace("[dependencies]\n", f"[dependencies]\n{section.block('toml')}"))
    for source in (section.block("rust"), read_page("docs/actors.md")[""].block("rust")):
        (project / "src/main.rs").write_text(source)
        # The guide's nodes create the default secret, so they must run with the machine's home folder.
        machine.build(in_profile(section.inline("cargo run")).replace("cargo run", "cargo build"))
        assert "42" in machine.run(in_profile("target/release/squares")).splitlines()

    section = RUST_PAGE["With your own tasks"]
    (project / "src/main.rs").write_text(section.block("rust"))
    machine.build(in_profile(section.inline("cargo build")))
    *nodes, compute = map(in_profile, section.commands())
    for command in nodes:
        machine.start_node(command)
    assert "328350" in machine.run(compute).splitlines()


def test_a_first_query_and_a_first_cluster(machine, clone, in_profile, pytestconfig):
    build, install = RUST_PAGE["Install"].commands()
    if pytestconfig.option.optimized:
        machine.folder = clone
        machine.build(build)
    else:
        machine.folder = ROOT
    machine.run(in_profile(install))

    machine.folder = machine.home
    section = RUST_PAGE["A first query"]
    rows, answer = section.blocks("text")
    (machine.folder / section.inline("sales")).write_text(rows)
    (query,) = section.commands()
    assert answer in machine.run(query)

    section = RUST_PAGE["A first cluster"]
    *nodes, status = section.commands()
    for command in nodes:
        machine.start_node(command)
    assert "second" in machine.run(status)
    assert answer in machine.run(f"{query} {section.inline('--join')}")
