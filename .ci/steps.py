"""The steps of `./test`. Stages run one after the other, and the lanes of a stage side by side."""

from __future__ import annotations

from typing import NamedTuple


class Step(NamedTuple):
    name: str
    purpose: str
    command: str
    """Bash, in the root of the repository."""
    paths: tuple[str, ...] | None = None
    """For a slow step: CI runs it only if one of these paths has changed. With none, only `--all` runs it."""
    is_prerequisite: bool = False
    """True if later steps cannot run after it has failed."""


Stage = list[list[Step]]

# The tests start hundreds of processes, each of which would otherwise compile the packages.
PYTHON = "env -u PYTHONDONTWRITEBYTECODE ../target/python/bin/python"
ON_MINIMAL = "export STARLING_PROGRAM=$PWD/target/quick/starling-minimal STARLING_NO_BUILD_NOTE=1; cd python;"
ON_FULL = "export STARLING_PROGRAM=$PWD/target/debug/node; cd python;"
# Programs of earlier releases may use what is deprecated, so Clippy must not judge them.
AS_USER = "env -u RUSTC_WORKSPACE_WRAPPER"
AS_ROOT = '[ "$(id -u)" = 0 ] || { .ci/skip root "only root can run this"; exit 77; };'

minimal_build = Step("minimal-build", "the program of ./demo", ". .ci/minimal.sh; build_minimal", is_prerequisite=True)
python_packages = Step("python-packages", "what Python's tests need", "python/check --install", is_prerequisite=True)
base_build = Step("base-build", "the Rust tests of the base", ".ci/rust-tests base --no-run", is_prerequisite=True)
rust_base = Step("rust-base", "the Rust crates of the minimal program", ".ci/rust-tests base")
# The two parts give both lanes about the same work.
python_first, python_second = (
    Step(name, "a part of the Python package's tests, on real nodes", f"{ON_MINIMAL} {PYTHON} -m pytest -q {files}")
    for name, files in (("python-1", "tests/test_[!s-z]*.py"), ("python-2", "tests/test_[s-z]*.py"))
)
dask_suites = Step(
    "dask-suites", "a part of Dask's and xarray's own tests", f"{ON_MINIMAL} {PYTHON} tests/dask_suites.py --quick"
)

BASE: list[Stage] = [
    [[minimal_build], [python_packages]],
    [[base_build, python_second, dask_suites], [python_first]],
    # Clusters with timers have the machine to themselves.
    [[rust_base]],
]

full_build = Step(
    "full-build",
    "the full program and its tests, unoptimized",
    "nice .ci/rust-tests full --no-run",
    is_prerequisite=True,
)
lints = Step(
    "lints",
    "format, lints and types of Rust, Python and scripts; licences",
    """cargo fmt --all --check; python/check --lint; bench/check; .ci/lint-python target/python docs/site
    .ci/lint-python target/python .ci/{cache,changes.py,outcomes.py,runner.py,steps.py}
    .ci/lint-python target/python integration-tests/compat/*.py
    .ci/lint-python --no-types target/python .ci crates integration-tests/{platforms,tests,upgrade}
    .ci/deny; .ci/lint-shell""",
)
runner = Step(
    "runner",
    "./test itself, the check of tools, and the cache",
    "target/python/bin/python -B -m pytest --quiet -p no:cacheprovider .ci; .ci/check-cache",
)
manual = Step("manual", "the site of the manual, with its links", "docs/site/build")
rust_full = Step("rust-full", "SQL, arrays, file formats, the simulation, whole clusters", ".ci/rust-tests full")
rust_docs = Step(
    "rust-docs", "Rust's documentation and its examples", "RUSTDOC=$PWD/.ci/rustdoc nice .ci/rust-tests doc"
)
python_full = Step(
    "python-full",
    "Python's tests of SQL and of random faults, and Dask's tests on the engine",
    f"""{ON_FULL} {PYTHON} -m pytest --quiet -m full_program --ignore tests/test_leaving.py
    {PYTHON} tests/dask_suites.py --quick --native
    {PYTHON} -m pytest --quiet -m 'not full_program' tests/test_{{dask,datasets,library_calls,native_shuffle}}.py""",
)
python_leaving = Step(
    "python-leaving",
    "Python's tests of workers that retire or get signals",
    f"{ON_FULL} {PYTHON} -m pytest --quiet -p no:cacheprovider tests/test_leaving.py",
)
promises = Step("promises", "programs, files and the API of earlier releases", "integration-tests/compat/check")
maintainer_checks = Step(
    "maintainer-checks",
    "the maintainers' own checks of earlier releases, in ../shared",
    f"""[ -d ../shared/compat ] || {{ .ci/skip shared-folder "there is no ../shared/compat"; exit 77; }}
    ../shared/compat/check-python target/debug/node target/python/bin/python
    {AS_USER} CARGO_TARGET_DIR="$PWD/target/released" ../shared/compat/check""",
)
upstream = Step("upstream", "cluster tests of Dask, xarray, joblib and distributed", "python/upstream/check --quick")
libraries = Step("libraries", "programs of libraries that use Dask", "python/libraries/check --quick")
oldest_versions, engine_versions, newest_versions = (
    Step(f"{name}-versions", f"Python's tests with {versions}", f"python/versions/check {name}")
    for name, versions in (
        ("oldest", "Python 3.10, Dask 2025.1 and pandas 2.2"),
        ("engine", "the SQL engine on Python 3.10, Dask 2025.4 and pandas 2.2"),
        ("newest", "Python 3.14 and the newest Dask, pandas and xarray"),
    )
)

page = Step("page", "the dashboard in a browser", "dashboard/check", ("dashboard",))
page_on_nodes = Step(
    "page-on-nodes",
    "the dashboard in a browser, on real nodes",
    "STARLING_PROGRAM=target/debug/node dashboard/check --nodes",
    ("dashboard", "crates/observe", "crates/page"),
)
deploy_lints = Step("deploy-lints", "playbooks and manifests", "deploy/check/lint", ("deploy",))
bench = Step(
    "bench",
    "the tests of the benchmarks",
    ".ci/rust-tests bench",
    ("bench", "Cargo.lock", "actors/src", "crates", "runtime/src", "starling/src"),
)
portable = Step(
    "portable",
    "the code for systems other than Linux",
    "integration-tests/platforms/portable",
    ("integration-tests/platforms", "runtime/src/os", "python/starling/_os.py", "crates/pyhost/src/socket.rs"),
)
large_data = Step(
    "large-data",
    "jobs that are larger than memory",
    ".ci/rust-tests full --run-ignored only -E 'test(/^memory::larger_than_memory::/)'",
    (),
)
outside = Step(
    "outside",
    "a user's crate with the newest dependencies",
    f"{AS_USER} integration-tests/outside/check",
    ("integration-tests/outside", "crates/macros", "Cargo.toml"),
)
upgrade = Step(
    "upgrade",
    "rolling upgrades from the previous protocol",
    f"{AS_USER} integration-tests/upgrade/check target/debug/node",
    (
        "integration-tests/upgrade",
        "crates/core/src/wire.rs",
        "crates/testing/golden",
        "crates/link",
        "crates/quorum",
        "python/starling",
    ),
)
rehearsal = Step(
    "rehearsal",
    "the playbooks on three hosts",
    "deploy/rehearsal/run target/debug/node target/debug/examples/stackoverflow",
    ("deploy/ansible", "deploy/bootstrap", "deploy/rehearsal", "deploy/systemd"),
)
image = Step(
    "image",
    "a Dask program in the image, by Compose's services and the pods",
    "deploy/check/image target/debug/node",
    ("deploy/check", "deploy/docker", "deploy/kubernetes", "python/pyproject.toml"),
)
installs = Step(
    "installs",
    "installs from an sdist, a wheel and a git URL",
    f"{AS_USER} deploy/wheel/installs",
    (
        "deploy/wheel/installs",
        "Cargo.toml",
        "crates/page/dist",
        "crates/pyhost/allocator",
        "node/Cargo.toml",
        "python/pyproject.toml",
        "python/program",
    ),
)
python_again = Step(
    "python-again",
    "the Python tests of the base, on the full program",
    f"{ON_FULL} {PYTHON} -m pytest --quiet -m 'not full_program'; {PYTHON} tests/dask_suites.py --quick",
    (),
)
all_libraries = Step("all-libraries", "the programs of all libraries", "python/libraries/check", ())
platforms = Step(
    "platforms",
    "type checks for macOS and ARM, and an ARM node under QEMU",
    f"{AS_USER} integration-tests/platforms/check; {AS_USER} integration-tests/platforms/arm",
    (),
)
htcondor = Step(
    "htcondor",
    "jobs on a real HTCondor",
    "deploy/check/htcondor target/debug/node",
    ("deploy/check/htcondor", "python/starling/batch"),
)
mpi = Step(
    "mpi",
    "dask-mpi under a real mpirun",
    "deploy/check/mpi target/debug/node",
    ("deploy/check/mpi", "python/starling/_servers"),
)
slurm = Step("slurm", "jobs on a real Slurm", f"{AS_ROOT} deploy/check/slurm target/debug/node", ())

REST: list[Stage] = [
    # The build often has work for one core only.
    [[full_build], [lints, runner, manual, page, deploy_lints]],
    [[rust_full, portable, page_on_nodes]],
    # The third lane mostly waits for the workers' timeouts.
    [[rust_docs, promises, maintainer_checks, libraries], [python_full], [python_leaving]],
    [[bench, large_data], [oldest_versions, engine_versions, newest_versions]],
    # The hosts of the rehearsal often wait, and leave a core free.
    [[outside, upgrade, installs], [upstream, htcondor, mpi, rehearsal, image]],
    [[python_again, all_libraries, slurm, platforms]],
]
