"""The steps of `./test`, apart from those that `units.py` derives from folders and packages."""

from __future__ import annotations

from typing import NamedTuple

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
    needs: tuple[str, ...] = ()
    """Steps that must have passed before, if they are selected."""
    load: int = BUSY
    locks: tuple[str, ...] = ()
    """Steps with a common lock never run at once."""
    can_yield: bool = False
    """True if it has no timers. It then uses the CPU time that a step with the load ALONE leaves."""
    paths: tuple[str, ...] = ()
    """The inputs of a unit of the queue: folders, files or globs."""
    packages: tuple[str, ...] = ()
    """All that can affect these Rust packages is an input too."""
    own_paths: tuple[str, ...] = ()
    """A change of these inputs moves it to the front of the queue. Without any, a change of each input does."""

    @property
    def is_unit(self) -> bool:
        return bool(self.paths or self.packages)


PYTHON = "../target/python/bin/python"
PYTEST = f"{PYTHON} -m pytest --quiet -p no:cacheprovider -p times_plugin --durations 10"
ON_MINIMAL = "export STARLING_PROGRAM=$PWD/target/quick/starling-minimal STARLING_NO_BUILD_NOTE=1; cd python;"
ON_FULL = "export STARLING_PROGRAM=$PWD/target/debug/node; cd python;"
# Programs of earlier releases may use what is deprecated, so Clippy must not judge them.
AS_USER = "env -u RUSTC_WORKSPACE_WRAPPER"
AS_ROOT = '[ "$(id -u)" = 0 ] || { .ci/skip root "only root can run this"; exit 77; };'

PACKAGES = ("python-packages",)
MINIMAL = ("minimal-build", *PACKAGES)
FULL = ("full-build", *PACKAGES)
PRODUCTS = {
    "minimal-build": "target/quick/starling-minimal",
    "full-build": "target/debug/node",
    "python-packages": "target/python/installed",
}
"""A file that exists once the step has run."""
CARGO = ("cargo",)
SHARDS = (1, 2)
UPGRADE = "upgrade"
VERSION_PATHS = ("python/versions", "python/pyproject.toml", "python/starling/_dask_compat", "python/tests/conftest.py")


def build(name: str, purpose: str, command: str, *needs: str) -> Step:
    return Step(name, purpose, command, needs, COMPILING, CARGO, can_yield=True)


# A plain `./test`.
BASE = [
    build("minimal-build", "the program of ./demo", ". .ci/minimal.sh; build_minimal"),
    Step("python-packages", "what Python's tests need", "python/check --install"),
    build("base-build", "the Rust tests of the base", ".ci/rust-tests base --no-run", "minimal-build"),
    *(
        Step(
            f"python-{shard}",
            "a part of the Python package's quick tests, on real nodes",
            f"{ON_MINIMAL} {PYTEST} --part base --shard {shard}/{len(SHARDS)}",
            MINIMAL,
        )
        for shard in SHARDS
    ),
    # Clusters with timers have the machine to themselves.
    Step("rust-base", "the quick tests of the minimal program's crates", ".ci/rust-tests base", ("base-build",), ALONE),
]

# CI always runs these, whole. A new test belongs in the queue, so that the gate keeps its size.
GATE = [
    *BASE,
    build("full-build", "the full program, and those of earlier releases", ".ci/rust-tests programs", "base-build"),
    Step("demo", "the README's first command", "PIP_CONSTRAINT=.ci/pins/first-hour.txt ./demo", ("base-build",)),
    Step(
        "first-hour",
        "the README and the first steps in Python, as they are written",
        "integration-tests/first-hour/check test_python_pages.py",
        needs=(*PACKAGES, "demo"),
    ),
    Step(
        "lints",
        "format, lints and types of Rust, Python and scripts; licences",
        """cargo fmt --all --check; python/check --lint; bench/check; .ci/lint-python target/python docs/site
        .ci/lint-python target/python .ci/cache .ci/rust-watchdog .ci/venv $(ls .ci/*.py | grep -vE '/(test_|conftest)')
        .ci/lint-python target/python integration-tests/compat/*.py
        .ci/lint-python --no-types target/python .ci crates
        .ci/lint-python --no-types target/python integration-tests/{entities,first-hour,outside,platforms,tests,upgrade}
        .ci/deny; .ci/lint-shell""",
        needs=PACKAGES,
    ),
    Step(
        "runner",
        "./test itself, the check of tools, and the cache",
        "target/python/bin/python -B -m pytest --quiet -p no:cacheprovider .ci; .ci/check-cache",
        needs=PACKAGES,
    ),
    Step("manual", "the site of the manual, with its links", "docs/site/build"),
    build("rust-docs", "Rust's documentation", "RUSTDOC=$PWD/.ci/rustdoc .ci/rust-tests doc", "full-build"),
    Step("promises", "programs of the last release, and data of all releases", "integration-tests/compat/check", FULL),
    Step(
        "maintainer-checks",
        "the maintainers' own checks of earlier releases",
        """checks=${STARLING_MAINTAINER_CHECKS:-}
        [ -n "$checks" ] || { .ci/skip maintainer-checks "STARLING_MAINTAINER_CHECKS is not set"; exit 77; }
        "$checks/check-python" target/debug/node target/python/bin/python
        RELEASED_PROGRAM=target/debug/released-program "$checks/check\"""",
        needs=FULL,
    ),
    Step("counts", "the client's work in ten tiny workloads", "bench/counts/check", FULL),
]

# It joins the gate after a change of Rust. Otherwise it runs before the first unit that needs it.
TEST_BUILD = build(
    "test-build",
    "the Rust tests beyond the base",
    ".ci/rust-tests minimal --no-run; .ci/rust-tests full --no-run",
    "full-build",
)

# Units of the queue. Their inputs are only the paths that they are most likely to find a fault in.
OPTIONAL = [
    Step(
        "first-hour-rust",
        "the README and the first steps in Rust, with unoptimized builds",
        f"{AS_USER} integration-tests/first-hour/check test_rust_pages.py",
        needs=FULL,
        load=COMPILING,
        locks=CARGO,
        paths=(
            "README.md",
            "docs/actors.md",
            "docs/getting-started.md",
            "Cargo.toml",
            "starling/Cargo.toml",
            "crates/cli/src/node/serve.rs",
            "examples",
            "integration-tests/first-hour",
        ),
    ),
    Step(
        "installs",
        "installs from the wheel of an sdist, and from a git URL",
        f"{AS_USER} deploy/wheel/installs",
        needs=FULL,
        load=COMPILING,
        locks=CARGO,
        paths=("deploy/wheel/installs", "python/program", "python/pyproject.toml"),
    ),
    Step(
        "outside",
        "a user's crate with the newest dependencies",
        f"{AS_USER} integration-tests/outside/check",
        needs=FULL,
        load=COMPILING,
        locks=CARGO,
        can_yield=True,
        paths=("integration-tests/outside", "crates/macros"),
    ),
    Step(
        "packages",
        "a user's crate on the packages of Starling's crates",
        f"{AS_USER} integration-tests/outside/packages",
        needs=FULL,
        load=COMPILING,
        locks=CARGO,
        can_yield=True,
        paths=("integration-tests/outside", "*Cargo.toml", "*/build.rs"),
    ),
    Step(
        "chat",
        "the example of a chat service, on a real Redis",
        "examples/chat/check",
        needs=FULL,
        load=COMPILING,
        locks=CARGO,
        paths=("examples/chat", "actors/src/node/threads", "actors/src/testing", "crates/context"),
    ),
    Step(
        "bench",
        "the tests of the benchmarks",
        ".ci/rust-tests bench",
        needs=FULL,
        locks=CARGO,
        paths=(
            "bench/Cargo.toml",
            "bench/*.rs",
            "bench/*.sql",
            "bench/slt",
            "crates/kernels/src",
            "crates/sim/src",
            "starling/src",
        ),
    ),
    Step(
        "rehearsal",
        "the playbooks on three hosts",
        "deploy/rehearsal/run target/debug/node target/debug/examples/stackoverflow",
        needs=FULL,
        locks=("dpkg",),
        paths=("deploy/ansible", "deploy/bootstrap", "deploy/rehearsal", "deploy/systemd"),
    ),
    Step(
        "image",
        "a Dask program in the image, by Compose's services and the pods",
        "deploy/check/image target/debug/node",
        needs=FULL,
        paths=("deploy/check", "deploy/docker", "deploy/kubernetes"),
    ),
    Step(
        "htcondor",
        "jobs on a real HTCondor",
        "deploy/check/htcondor target/debug/node",
        needs=FULL,
        paths=("deploy/check/htcondor", "python/starling/batch", "python/tests/clusters/test_real_htcondor.py"),
    ),
    Step(
        "mpi",
        "dask-mpi under a real mpirun",
        "deploy/check/mpi target/debug/node",
        needs=FULL,
        locks=("dpkg",),
        paths=(
            ".ci/pins/mpi.txt",
            "deploy/check/mpi",
            "python/starling/_clusters/servers",
            "python/tests/clusters/test_real_mpi.py",
        ),
    ),
    Step(
        "takeover",
        "Starling inside real Dask clusters",
        """deploy/check/takeover dask target/quick/starling-minimal
        deploy/check/takeover platform target/quick/starling-minimal
        deploy/check/takeover platform target/debug/node -m full_program""",
        needs=(*FULL, "minimal-build"),
        locks=("dpkg",),
        paths=(
            ".ci/pins/takeover-dask.txt",
            "deploy/check/takeover",
            "python/starling/_clusters/takeover",
            "python/starling/_dask_hooks/dask_clients.py",
            "python/starling/_distributed/platforms.py",
            "python/tests/clusters/takeover",
        ),
    ),
    Step(
        "portable",
        "the code for systems other than Linux",
        "integration-tests/platforms/portable",
        needs=(*FULL, TEST_BUILD.name),
        load=ALONE,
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
        paths=("dashboard",),
    ),
    Step(
        "page-on-nodes",
        "the dashboard in a browser, on real nodes",
        "STARLING_PROGRAM=target/debug/node dashboard/check --nodes",
        needs=(*FULL, "page"),
        load=ALONE,
        paths=(
            "dashboard",
            "crates/observe",
            "crates/page",
            "python/starling/_computations/publishing.py",
            "python/starling/_protocol/public_tracebacks.py",
            "python/starling/_worker/profiler.py",
            "crates/pyhost/src/profile.rs",
            "starling/tests/dashboard",
        ),
    ),
    Step(
        "deploy-lints",
        "playbooks and manifests",
        "deploy/check/lint",
        paths=(
            ".ci/pins/deploy-lints.txt",
            "deploy",
        ),
    ),
]

# Units that any change of the product can break, so `units.py` adds all of it to their inputs. These `paths` only set
# their place in the queue, and say which of them to run after a change.
ON_WHOLE_PRODUCT = [
    Step(
        UPGRADE,
        "rolling upgrades from the previous protocol",
        f"{AS_USER} integration-tests/upgrade/check target/debug/node",
        needs=FULL,
        locks=CARGO,
        paths=(
            "integration-tests/upgrade",
            "crates/core/src/wire.rs",
            "crates/core/src/protocol",
            "crates/testing/golden",
            "python/starling/_blocks/program.py",
            "python/starling/_protocol",
            "python/starling/_stored",
        ),
    ),
    Step(
        "dask-suites",
        "a part of Dask's and xarray's own tests, and ours of Dask, on the full program",
        f"""{ON_FULL} {PYTHON} tests/dask_compat/dask_suites.py --quick
        {PYTHON} tests/dask_compat/dask_suites.py --quick --native
        {PYTEST} -m 'not full_program' tests/graph/test_dask.py tests/client/test_{{datasets,library_calls}}.py""",
        needs=FULL,
        paths=(
            "python/tests/dask_compat/dask_suites.py",
            "python/tests/*_plugin.py",
            "python/starling/_dask_hooks",
            "python/starling/_graph",
            *(f"python/tests/*/test_{name}.py" for name in ("dask", "datasets", "library_calls")),
        ),
    ),
    Step(
        "upstream",
        "cluster tests of Dask, xarray, joblib and distributed",
        "python/upstream/check --quick",
        needs=FULL,
        paths=(".ci/pins/upstream.txt", "python/upstream", "python/tests/resume/test_resume_stores.py"),
    ),
    Step(
        "libraries",
        "programs of libraries that use Dask",
        "python/libraries/check --quick",
        needs=FULL,
        paths=(
            ".ci/pins/libraries-quick.txt",
            "python/libraries",
            "python/starling/_dask_hooks/second_import.py",
            "python/starling/_distributed",
        ),
    ),
    Step(
        "oldest-versions",
        "Python's tests with Python 3.10, Dask 2025.1 and pandas 2.2",
        "python/versions/check oldest",
        needs=FULL,
        locks=("python3.10",),
        paths=(".ci/pins/oldest-versions.txt", *VERSION_PATHS),
    ),
    Step(
        "aged-versions",
        "everyday reads, reductions and writes with zarr-python 2 and libraries of early 2024",
        "python/versions/check aged",
        needs=FULL,
        paths=(".ci/pins/aged-versions.txt", *VERSION_PATHS, "python/starling", "python/tests/blocks"),
    ),
    Step(
        "engine-versions",
        "the SQL engine with Python 3.10, Dask 2025.4 and pandas 2.2",
        "python/versions/check engine",
        needs=FULL,
        locks=("python3.10",),
        paths=(
            ".ci/pins/engine-versions.txt",
            *VERSION_PATHS,
            "python/starling/_frames",
        ),
    ),
    Step(
        "newest-versions",
        "Python's tests with Python 3.14 and the newest Dask, pandas, xarray, Zarr, flox and s3fs",
        "python/versions/check newest",
        needs=FULL,
        paths=(*VERSION_PATHS, "python/starling", "python/tests/blocks"),
    ),
]

# Only `./test --release` and `--only` run these.
RELEASE = [
    Step(
        "first-hour-optimized",
        "the README and the first steps, with the optimized builds of pip and cargo",
        f"{AS_USER} integration-tests/first-hour/check --optimized",
        needs=(*PACKAGES, "demo"),
        load=ALONE,
    ),
    Step(
        "large-data",
        "jobs that are larger than memory",
        ".ci/rust-tests full --run-ignored only -E 'test(/^memory::larger_than_memory::/)'",
        needs=FULL,
        load=ALONE,
    ),
    Step(
        "python-again",
        "Python's tests on the other program: the base on the full one, and the queue on the minimal one",
        f"({ON_FULL} {PYTEST} --part base); ({ON_MINIMAL} {PYTEST} --part queue)",
        needs=(*FULL, "minimal-build"),
    ),
    Step(
        "plain-cargo",
        "cargo build, cargo run and cargo test in a fresh clone, without root",
        f"{AS_USER} integration-tests/plain-cargo",
        load=ALONE,
    ),
    Step(
        "all-packages",
        "a user's crate on the packages of Starling's crates, with all features",
        f"{AS_USER} integration-tests/outside/packages --all-features",
        load=ALONE,
    ),
    Step(
        "python-at-scale",
        "Python's tests with very many files, blocks or cases",
        f"""{ON_FULL} {PYTEST} -o faulthandler_timeout=3600 tests/blocks/test_large_graph_with_kill.py \\
        tests/frames/test_native_at_scale.py tests/shuffle/test_frame_exchange_variants.py \\
        tests/sql/test_many_files_at_scale.py""",
        needs=FULL,
        load=ALONE,
    ),
    Step("python-stores", "resumed jobs in MinIO, and the clouds' own packages", "python/tests/check-stores", FULL),
    Step("hdfs", "SQL on a real HDFS", "python/tests/check-hdfs", FULL),
    Step("advisories", "known vulnerabilities of the crates in the lock file", ".ci/deny --advisories"),
    Step("all-libraries", "the programs of all libraries", "python/libraries/check", needs=FULL),
    Step("slurm", "jobs on a real Slurm", f"{AS_ROOT} deploy/check/slurm target/debug/node", needs=FULL, load=ALONE),
    *(
        Step(f"takeover-{suite}", purpose, f"deploy/check/takeover {suite} target/debug/node", needs=FULL, load=ALONE)
        for suite, purpose in {
            "faults": "Starling inside a Dask cluster, under outages and random kills",
            "rates": "large values through the tunnel into a Dask cluster",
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
