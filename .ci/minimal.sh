# Shared by ./demo, ./build and ./test: checks the required tools, selects packages, and builds the minimal program.
# Source it from the repository root. It uses only bash 3.2 and POSIX tools, for macOS.
# shellcheck shell=bash

export CARGO_TARGET_DIR=$PWD/target

# Prints all missing or outdated tools, and fails if there are any. The argument is the minimum Python version.
check_tools() {
    local python_min=$1 rust_min found problems=()
    rust_min=$(sed -n 's/^rust-version = "\(.*\)"$/\1/p' Cargo.toml)

    if ! cargo --version >/dev/null 2>&1 || ! found=$(rustc --version 2>/dev/null | cut -d ' ' -f 2); then
        if command -v rustup >/dev/null; then
            problems+=("Rust has no toolchain: run \`rustup default stable\`")
        else
            problems+=("Rust $rust_min or later is missing: install it from https://rustup.rs, and open a new terminal")
        fi
    elif is_older "$found" "$rust_min"; then
        problems+=("Rust $found is older than $rust_min: run \`rustup update stable\`, or install it from https://rustup.rs")
    fi

    if ! can_compile_c; then
        problems+=("a C compiler is missing or cannot link a program: run \`sudo apt install build-essential\`, \
\`sudo dnf install gcc\`, or on macOS \`xcode-select --install\`")
    fi

    if ! found=$(python3 -c 'import platform; print(platform.python_version())' 2>/dev/null); then
        problems+=("Python $python_min or later is missing: run \`sudo apt install python3-venv\` or \`sudo dnf install python3\`")
    elif is_older "$found" "$python_min"; then
        problems+=("python3 is $found, which is older than $python_min: put a later one first in PATH, \
for example by \`conda create -n starling python && conda activate starling\`")
    elif ! python3 -c 'import ensurepip, venv' 2>/dev/null; then
        problems+=("Python cannot create environments: run \`sudo apt install python3-venv\`")
    fi

    [ ${#problems[@]} = 0 ] || { printf 'error: %s\n' "${problems[@]}" >&2; return 1; }
}

# True if the first version is before the second one, by their first two numbers.
is_older() {
    local major minor major_min minor_min
    IFS=. read -r major minor _ <<<"$1"
    IFS=. read -r major_min minor_min _ <<<"$2"
    ((major < major_min || (major == major_min && minor < minor_min)))
}

# Rust links with `cc`, whatever CC is.
can_compile_c() {
    mkdir -p target &&
        printf '#include <stdio.h>\nint main(void) { return 0; }\n' | cc -x c -o "target/cc-check.$$" - 2>/dev/null &&
        rm "target/cc-check.$$"
}

# The base: all crates of the minimal program that have tests.
base_packages=(
    starling starling-actors starling-allocator starling-bag starling-blocks starling-cli starling-client starling-codec
    starling-core starling-files starling-link starling-macros starling-membership starling-minimal starling-observe
    starling-page starling-pyhost starling-quorum starling-remote starling-runtime starling-testing
)
base_selection=("${base_packages[@]/#/--package=}")

# All crates, with all features. The simulation runs the core for hundreds of clusters, so that is optimized a little.
full_selection=(--workspace --config profile.dev.package.starling-core.opt-level=1)
full_selection+=(--features "starling-examples/array starling/formats starling/lake")

# Builds target/quick/starling-minimal. Selecting its test enables the dependency features that the base crates' tests
# need, so ./test does not recompile any dependency.
build_minimal() {
    cargo build --locked --profile quick "${base_selection[@]}" --test minimal "$@"
}
