"""Shows on two small crates which changes `rust_api.py` rejects, and which it accepts."""
# mypy: allow-untyped-decorators

import json
import os
import subprocess
from pathlib import Path

import pytest

from rust_api import ROOT, add_release, breaks, new_exhaustive_types, snapshot
from rustdoc_json import UnusableJsonError, Workspace

OUTER = """
pub use demo_inner::{Client, Closed, Open, Options, Plugin, Sealed, Stats, connect};
pub mod prelude { pub use demo_inner::Client; }
"""
INNER = """
mod private {
    #[derive(Clone)]
    pub struct Client(u8);
    impl Client {
        pub fn submit<T: Send>(&self, task: T) -> Handle { Handle }
        pub const fn id(&self) -> u8 { 0 }
    }
    pub struct Handle;
    impl Handle { pub fn cancel(self) {} }
    pub trait Seal {}
}
pub use private::{Client, Handle};
pub enum Closed { First, Second(u8), Third { code: u8 } }
#[non_exhaustive] pub enum Open { Only }
pub struct Options { pub threads: u8 }
#[non_exhaustive] pub struct Stats { pub tasks: u64 }
pub trait Plugin { fn setup(&self); fn teardown(&self) {} }
pub trait Sealed: private::Seal { fn size(&self); }
pub fn connect(options: Options) -> Option<Client> { None }
pub fn internal() {}
"""
Edits = dict[str, str]
BREAKS: dict[str, tuple[str, Edits]] = {
    "removed export": ("connect", {", connect}": "}"}),
    "removed second path": ("prelude::Client", {"{ pub use demo_inner::Client; }": "{}"}),
    "changed argument": ("connect", {"options: Options": "options: &Options"}),
    "stricter bound": ("Client::submit", {"T: Send": "T: Send + Sync"}),
    "no longer const": ("Client::id", {"const fn": "fn"}),
    "removed method of a type without a path": ("~Handle::cancel", {"pub fn cancel": "fn cancel"}),
    "removed trait impl": ("Client", {"#[derive(Clone)]": ""}),
    "no longer Send": ("Client", {"Client(u8)": "Client(std::rc::Rc<u8>)"}),
    "variant of an exhaustive enum": ("Closed", {"First,": "First, Fourth,"}),
    "hidden variant of an exhaustive enum": ("Closed", {"First,": "First, #[doc(hidden)] Fourth,"}),
    "no longer exhaustive": ("Closed", {"pub enum Closed": "#[non_exhaustive] pub enum Closed"}),
    "field of a variant": ("Closed::Third", {"code: u8": "code: u8, more: u8"}),
    "removed variant": ("Open::Only", {"Only": "Other"}),
    "public field of a literal": ("Options", {"threads: u8": "threads: u8, pub more: u8"}),
    "private field of a literal": ("Options", {"threads: u8": "threads: u8, more: u8"}),
    "changed field": ("Stats.tasks", {"tasks: u64": "tasks: u32"}),
    "required method": ("Plugin", {"fn setup(&self);": "fn setup(&self); fn more(&self);"}),
    "removed default": ("Plugin", {"teardown(&self) {}": "teardown(&self);"}),
    "no longer dyn compatible": ("Plugin", {"fn setup(&self);": "fn setup(&self); fn more<T>(&self) {}"}),
}
COMPATIBLE: dict[str, Edits] = {
    "new export": {", connect}": ", connect, internal}"},
    "new path of a type": {", connect}": ", connect, Handle, Client as Alias}"},
    "renamed private module": {"private": "moved"},
    "renamed type with an alias": {
        "pub struct Options": "pub type Options = Config; pub struct Config",
        "options: Options": "options: Config",
    },
    "renamed argument": {"task: T": "call: T"},
    "bound in a where clause": {"<T: Send>(&self, task: T) -> Handle": "<T>(&self, task: T) -> Handle where T: Send"},
    "hidden item": {"pub fn connect": "#[doc(hidden)] pub fn connect"},
    "now const": {"pub fn cancel": "pub const fn cancel"},
    "new trait impl": {"derive(Clone)": "derive(Clone, Debug)"},
    "variant of a non-exhaustive enum": {"Only": "Only, Other"},
    "field of a non-exhaustive struct": {"tasks: u64": "tasks: u64, pub more: u8"},
    "field beside a private one": {"Client(u8)": "Client(u8, u8)"},
    "provided method": {"fn setup(&self);": "fn setup(&self) {} fn more(&self) {}"},
    "required method of a sealed trait": {"fn size(&self);": "fn size(&self); fn more(&self);"},
    "change that is not exported": {"internal()": "internal(more: u8)"},
}


def document(folder: Path, edits: Edits) -> Workspace:
    """Writes the JSON of both crates in the way of `cargo test --doc` with `.ci/rustdoc`."""
    assert all(old in INNER + OUTER for old in edits)
    for name, source in {"demo_inner": INNER, "demo": OUTER}.items():
        for old, new in edits.items():
            source = source.replace(old, new)
        (folder / f"{name}.rs").write_text(source)
        arguments = [f"{name}.rs", "--edition=2024", "--crate-type=lib"]
        if name == "demo":
            arguments.append("--extern=demo_inner=libdemo_inner.rmeta")
        else:
            subprocess.run(["rustc", *arguments, "--emit=metadata", "-Awarnings"], cwd=folder, check=True)
        environment = os.environ | {"CARGO_TARGET_DIR": str(folder)}
        subprocess.run([ROOT / ".ci/rustdoc", *arguments, "--test"], cwd=folder, env=environment, check=True)
    return Workspace("demo", folder / "api", folder)


@pytest.fixture(scope="module")
def released(tmp_path_factory: pytest.TempPathFactory) -> list[str]:
    return snapshot(document(tmp_path_factory.mktemp("released"), {}))


@pytest.mark.parametrize("change", BREAKS)
def test_a_break_is_reported_for_its_item(change: str, released: list[str], tmp_path: Path) -> None:
    subject, edits = BREAKS[change]
    assert {report.splitlines()[0] for report in breaks(released, document(tmp_path, edits))} == {subject}


@pytest.mark.parametrize("change", COMPATIBLE)
def test_a_compatible_change_passes_also_once_it_is_released(change: str, released: list[str], tmp_path: Path) -> None:
    workspace = document(tmp_path, COMPATIBLE[change])
    assert list(breaks(released, workspace)) == []
    union = add_release(released, workspace)
    assert set(union) >= set(released)
    assert list(breaks(union, workspace)) == []


def test_a_new_type_that_could_not_grow_is_reported(released: list[str], tmp_path: Path) -> None:
    added = """
    pub enum Fixed { Only }
    pub struct Literal { pub size: u8 }
    #[non_exhaustive] pub enum Growing { Only }
    #[non_exhaustive] pub struct Marked { pub size: u8 }
    pub struct Opaque(u8);
    pub enum Unexported { Only }
    """
    exported = ", connect, Fixed, Growing, Literal, Marked, Opaque}"
    workspace = document(tmp_path, {"pub fn internal() {}": added, ", connect}": exported})
    assert {report.splitlines()[0] for report in new_exhaustive_types(released, workspace)} == {"Fixed", "Literal"}


def test_an_unknown_format_version_is_an_error(tmp_path: Path) -> None:
    (tmp_path / "demo.json").write_text(json.dumps({"format_version": 1000}))
    with pytest.raises(UnusableJsonError, match="format version 1000"):
        snapshot(Workspace("demo", tmp_path, tmp_path))


def test_a_missing_crate_is_an_error(tmp_path: Path) -> None:
    workspace = document(tmp_path, {})
    (tmp_path / "api/demo_inner.json").unlink()
    with pytest.raises(UnusableJsonError, match=r"demo_inner\.json is missing"):
        snapshot(workspace)


def test_json_that_is_older_than_its_source_is_an_error(tmp_path: Path) -> None:
    workspace = document(tmp_path, {})
    os.utime(tmp_path / "api/demo_inner.json", (0, 0))
    with pytest.raises(UnusableJsonError, match=r"demo_inner\.rs has changed"):
        snapshot(workspace)


def test_a_warning_in_the_documentation_is_an_error(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(subprocess.CalledProcessError):
        document(tmp_path, {"pub fn connect": "/// See [`Nothing`].\npub fn connect"})
    assert "unresolved link" in capfd.readouterr().err
