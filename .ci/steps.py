"""The steps of `./test`, and their budgets. CONTRIBUTING.md says how to add one."""

from __future__ import annotations

from typing import NamedTuple

BUSY_CORES = 1.9
"""How many of 2 cores a run keeps busy, on average."""
TOTAL_BUDGET = 69 * 60 * BUSY_CORES
"""The limit for the budgets of BASE, REGULAR and any one turn of ROTATING. Lower it when they fall."""
TURNS = (1, 2, 3)

# The loads of steps. Those that run at once add up to at most ALONE, which keeps 2 cores busy.
WAITING = 1
BUSY = 4
COMPILING = 8
ALONE = 18


class Step(NamedTuple):
    name: str
    purpose: str
    command: str
    """Bash, in the root of the repository."""
    budget: int = 0
    """CPU-seconds on a 2 GHz Xeon with cached dependencies. They depend less on other steps than wall time does."""
    needs: tuple[str, ...] = ()
    """Steps that must have passed before, if they are selected."""
    load: int = BUSY
    locks: tuple[str, ...] = ()
    """Steps with a common lock never run at once."""
    can_yield: bool = False
    """True if it has no timers. It then uses the CPU time that a step with the load ALONE leaves."""
    turn: int | None = None
    paths: tuple[str, ...] = ()
    """A change of these makes a rotating step run out of turn."""


PYTHON = "../target/python/bin/python"
PYTEST = f"{PYTHON} -m pytest --quiet -p no:cacheprovider --durations 10"
ON_MINIMAL = "export STARLING_PROGRAM=$PWD/target/quick/starling-minimal STARLING_NO_BUILD_NOTE=1; cd python;"
ON_FULL = "export STARLING_PROGRAM=$PWD/target/debug/node; cd python;"
# Programs of earlier releases may use what is deprecated, so Clippy must not judge them.
AS_USER = "env -u RUSTC_WORKSPACE_WRAPPER"
AS_ROOT = '[ "$(id -u)" = 0 ] || { .ci/skip root "only root can run this"; exit 77; };'

PACKAGES = ("python-packages",)
MINIMAL = ("minimal-build", *PACKAGES)
FULL = ("full-build", *PACKAGES)
CARGO = ("cargo",)
SHARDS = (1, 2, 3, 4)


def build(name: str, purpose: str, command: str, budget: int, *needs: str) -> Step:
    return Step(name, purpose, command, budget, needs, COMPILING, CARGO, can_yield=True)


# A plain `./test`.
BASE = [
    build("minimal-build", "the program of ./demo", ". .ci/minimal.sh; build_minimal", 195),
    Step("python-packages", "what Python's tests need", "python/check --install", 5),
    build("base-build", "the Rust tests of the base", ".ci/rust-tests base --no-run", 425, "minimal-build"),
    *(
        Step(
            f"python-{shard}",
            "a part of the Python package's tests, on real nodes",
            f"{ON_MINIMAL} {PYTEST} --shard {shard}/{len(SHARDS)}",
            budget,
            MINIMAL,
        )
        for shard, budget in zip(SHARDS, (120, 245, 190, 150), strict=True)
    ),
    # Clusters with timers have the machine to themselves.
    Step("rust-base", "the Rust crates of the minimal program", ".ci/rust-tests base", 380, ("base-build",), ALONE),
]

# CI always runs these, too.
REGULAR = [
    build("full-build", "the full program and its tests", ".ci/rust-tests full --no-run", 1615, "base-build"),
    Step("demo", "the README's first command", "./demo", 40, ("base-build",)),
    Step(
        "lints",
        "format, lints and types of Rust, Python and scripts; licences",
        """cargo fmt --all --check; python/check --lint; bench/check; .ci/lint-python target/python docs/site
        .ci/lint-python target/python .ci/cache .ci/{changes,outcomes,pool,runner,steps,times}.py
        .ci/lint-python target/python integration-tests/compat/*.py
        .ci/lint-python --no-types target/python .ci crates integration-tests/{entities,platforms,tests,upgrade}
        .ci/deny; .ci/lint-shell""",
        budget=85,
        needs=PACKAGES,
    ),
    Step(
        "runner",
        "./test itself, its budgets, the check of tools, and the cache",
        "target/python/bin/python -B -m pytest --quiet -p no:cacheprovider .ci; .ci/check-cache",
        budget=20,
        needs=PACKAGES,
    ),
    Step("manual", "the site of the manual, with its links", "docs/site/build", 15),
    Step(
        "python-leaving",
        "Python's tests of workers that retire or get signals",
        f"{ON_FULL} {PYTEST} tests/clusters/test_leaving.py",
        budget=90,
        needs=FULL,
        load=WAITING,
    ),
    Step(
        "rust-docs",
        "Rust's documentation and its examples",
        "RUSTDOC=$PWD/.ci/rustdoc .ci/rust-tests doc",
        budget=285,
        needs=FULL,
        locks=CARGO,
    ),
    *(
        Step(
            f"python-full-{shard}",
            "a part of Python's tests of SQL and of random faults",
            f"{ON_FULL} {PYTEST} --shard {shard}/{len(SHARDS)} -m full_program --ignore tests/clusters/test_leaving.py",
            budget,
            FULL,
        )
        for shard, budget in zip(SHARDS, (405, 320, 345, 410), strict=True)
    ),
    Step(
        "promises",
        "programs, files and the API of earlier releases",
        "integration-tests/compat/check",
        budget=130,
        needs=(*FULL, "rust-docs"),
    ),
    Step(
        "maintainer-checks",
        "the maintainers' own checks of earlier releases, in ../shared",
        """[ -d ../shared/compat ] || { .ci/skip shared-folder "there is no ../shared/compat"; exit 77; }
        ../shared/compat/check-python target/debug/node target/python/bin/python
        RELEASED_PROGRAM=target/debug/released-program ../shared/compat/check""",
        budget=30,
        needs=FULL,
    ),
    Step("counts", "the client's work in ten tiny workloads", "bench/counts/check", 100, FULL),
    Step("rust-full", "SQL, arrays, formats, the simulation, whole clusters", ".ci/rust-tests full", 1120, FULL, ALONE),
]

# CI runs these in their turn; see `changes.py`.
ROTATING = [
    Step(
        "installs",
        "installs from the wheel of an sdist, and from a git URL",
        f"{AS_USER} deploy/wheel/installs",
        budget=760,
        needs=FULL,
        load=COMPILING,
        locks=CARGO,
        turn=2,
        paths=("deploy/wheel/installs", "python/program", "python/pyproject.toml"),
    ),
    Step(
        "outside",
        "a user's crate with the newest dependencies",
        f"{AS_USER} integration-tests/outside/check",
        budget=90,
        needs=FULL,
        load=COMPILING,
        locks=CARGO,
        can_yield=True,
        turn=1,
        paths=("integration-tests/outside", "crates/macros"),
    ),
    Step(
        "upgrade",
        "rolling upgrades from the previous protocol",
        f"{AS_USER} integration-tests/upgrade/check target/debug/node",
        budget=80,
        needs=FULL,
        locks=CARGO,
        turn=1,
        paths=(
            "integration-tests/upgrade",
            "crates/core/src/wire.rs",
            "crates/core/src/protocol",
            "crates/testing/golden",
            "python/starling/_pickle_names.py",
        ),
    ),
    Step(
        "bench",
        "the tests of the benchmarks",
        ".ci/rust-tests bench",
        budget=310,
        needs=FULL,
        locks=CARGO,
        turn=2,
        paths=("bench/Cargo.toml", "bench/*.rs"),
    ),
    Step(
        "rehearsal",
        "the playbooks on three hosts",
        "deploy/rehearsal/run target/debug/node target/debug/examples/stackoverflow",
        budget=295,
        needs=FULL,
        locks=("dpkg",),
        turn=3,
        paths=("deploy/ansible", "deploy/bootstrap", "deploy/rehearsal", "deploy/systemd"),
    ),
    Step(
        "image",
        "a Dask program in the image, by Compose's services and the pods",
        "deploy/check/image target/debug/node",
        budget=215,
        needs=FULL,
        turn=1,
        paths=("deploy/check", "deploy/docker", "deploy/kubernetes"),
    ),
    Step(
        "dask-suites",
        "a part of Dask's and xarray's own tests, and ours of Dask, on the full program",
        f"""{ON_FULL} {PYTHON} tests/dask_compat/dask_suites.py --quick
        {PYTHON} tests/dask_compat/dask_suites.py --quick --native
        {PYTEST} -m 'not full_program' tests/graph/test_dask.py tests/client/test_{{datasets,library_calls}}.py""",
        budget=225,
        needs=FULL,
        turn=1,
        paths=(
            "python/tests/dask_compat/dask_suites.py",
            "python/tests/*_plugin.py",
            *(f"python/tests/*/test_{name}.py" for name in ("dask", "datasets", "library_calls")),
        ),
    ),
    Step(
        "upstream",
        "cluster tests of Dask, xarray, joblib and distributed",
        "python/upstream/check --quick",
        budget=370,
        needs=FULL,
        turn=3,
        paths=("python/upstream", "python/tests/resume/resume_stores.py"),
    ),
    Step(
        "libraries",
        "programs of libraries that use Dask",
        "python/libraries/check --quick",
        budget=110,
        needs=FULL,
        turn=1,
        paths=("python/libraries", "python/starling/_distributed"),
    ),
    Step(
        "oldest-versions",
        "Python's tests with Python 3.10, Dask 2025.1 and pandas 2.2",
        "python/versions/check oldest",
        budget=140,
        needs=FULL,
        locks=("python3.10",),
        turn=3,
        paths=("python/versions", "python/starling/_dask_compat"),
    ),
    Step(
        "engine-versions",
        "the SQL engine with Python 3.10, Dask 2025.4 and pandas 2.2",
        "python/versions/check engine",
        budget=110,
        needs=FULL,
        locks=("python3.10",),
        turn=3,
        paths=("python/versions",),
    ),
    Step(
        "newest-versions",
        "Python's tests with Python 3.14 and the newest Dask, pandas and xarray",
        "python/versions/check newest",
        budget=185,
        needs=FULL,
        turn=1,
        paths=("python/versions",),
    ),
    Step(
        "htcondor",
        "jobs on a real HTCondor",
        "deploy/check/htcondor target/debug/node",
        budget=30,
        needs=FULL,
        turn=3,
        paths=("deploy/check/htcondor", "python/starling/batch", "python/tests/clusters/real_htcondor.py"),
    ),
    Step(
        "mpi",
        "dask-mpi under a real mpirun",
        "deploy/check/mpi target/debug/node",
        budget=90,
        needs=FULL,
        locks=("dpkg",),
        turn=1,
        paths=("deploy/check/mpi", "python/starling/_clusters/servers", "python/tests/clusters/real_mpi.py"),
    ),
    Step(
        "blocks",
        "fast blocks with flox, Numba and Zarr",
        "STARLING_PROGRAM=target/quick/starling-minimal python/tests/blocks/check",
        budget=75,
        needs=MINIMAL,
        turn=2,
        paths=("crates/pyhost/blocks", "python/starling/_blocks", "python/tests/blocks"),
    ),
    Step(
        "takeover",
        "Starling inside real Dask clusters",
        "deploy/check/takeover dask target/quick/starling-minimal",
        budget=90,
        needs=MINIMAL,
        locks=("dpkg",),
        turn=3,
        paths=(
            "deploy/check/takeover",
            "python/starling/_clusters/takeover",
            "python/starling/_distributed/platforms.py",
            "python/tests/clusters/takeover",
        ),
    ),
    Step(
        "portable",
        "the code for systems other than Linux",
        "integration-tests/platforms/portable",
        budget=110,
        needs=FULL,
        load=ALONE,
        turn=1,
        paths=(
            "integration-tests/platforms/portable",
            "runtime/src/os",
            "python/starling/_os.py",
            "crates/pyhost/src/socket.rs",
        ),
    ),
    Step(
        "page",
        "the dashboard in a browser",
        "dashboard/check",
        budget=80,
        turn=3,
        paths=("dashboard",),
    ),
    Step(
        "page-on-nodes",
        "the dashboard in a browser, on real nodes",
        "STARLING_PROGRAM=target/debug/node dashboard/check --nodes",
        budget=20,
        needs=(*FULL, "page"),
        load=ALONE,
        turn=3,
        paths=("dashboard", "crates/observe", "crates/page"),
    ),
    Step(
        "deploy-lints",
        "playbooks and manifests",
        "deploy/check/lint",
        budget=20,
        turn=1,
        paths=("deploy",),
    ),
]

# Only `./test --all` and `--only` run these.
ON_REQUEST = [
    Step(
        "large-data",
        "jobs that are larger than memory",
        ".ci/rust-tests full --run-ignored only -E 'test(/^memory::larger_than_memory::/)'",
        needs=FULL,
        load=ALONE,
    ),
    Step(
        "python-again",
        "the Python tests of the base, on the full program",
        f"{ON_FULL} {PYTEST} -m 'not full_program'",
        needs=FULL,
    ),
    Step("all-libraries", "the programs of all libraries", "python/libraries/check", needs=FULL),
    Step("slurm", "jobs on a real Slurm", f"{AS_ROOT} deploy/check/slurm target/debug/node", needs=FULL, load=ALONE),
    *(
        Step(f"takeover-{suite}", purpose, f"deploy/check/takeover {suite} target/debug/node", needs=FULL, load=ALONE)
        for suite, purpose in {
            "faults": "Starling inside a Dask cluster, under outages and random kills",
            "gateway": "Starling inside clusters of a real dask-gateway",
            "kubernetes": "Starling inside clusters of Dask's operator, on a real API server",
        }.items()
    ),
    Step("helm", "the chart and the manifests on a real API server", "deploy/check/helm", load=ALONE),
    Step(
        "platforms",
        "type checks for macOS and ARM, and an ARM node under QEMU",
        f"{AS_USER} integration-tests/platforms/check; {AS_USER} integration-tests/platforms/arm",
        needs=FULL,
        load=ALONE,
    ),
]

STEPS = BASE + REGULAR + ROTATING + ON_REQUEST
