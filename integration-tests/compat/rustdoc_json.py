"""Reads rustdoc's JSON of several crates, and follows references from one crate into another."""

import json
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

FORMAT_VERSION = 57
"""The version that Rust 1.95 writes. Rust's crate `rustdoc-json-types` defines the format."""

Json = Any


class UnusableJsonError(Exception):
    """The JSON of a crate is missing, out of date or of an unknown format."""


@dataclass(frozen=True)
class Item:
    """An entry of a crate's index."""

    crate: "Crate"
    id: int

    @property
    def json(self) -> Json:
        return self.crate.index[str(self.id)]

    @property
    def name(self) -> str:
        return str(self.json["name"])

    @property
    def kind(self) -> str:
        return str(next(iter(self.json["inner"])))

    @property
    def inner(self) -> Json:
        return self.json["inner"][self.kind]

    @property
    def is_hidden(self) -> bool:
        return {"other": "#[doc(hidden)]"} in self.json["attrs"]

    @property
    def is_exhaustive(self) -> bool:
        return "non_exhaustive" not in self.json["attrs"]

    def children(self, ids: list[int | None]) -> list["Item"]:
        """The items with these ids. Private fields of a tuple have no id."""
        return [Item(self.crate, item_id) for item_id in ids if item_id is not None]


class Crate:
    """The JSON of one crate."""

    def __init__(self, workspace: "Workspace", file: Path) -> None:
        if not file.exists():
            raise UnusableJsonError(f"{file} is missing: run ./test --only rust-docs")
        content = json.loads(file.read_text())
        if content["format_version"] != FORMAT_VERSION:
            raise UnusableJsonError(
                f"{file} has the format version {content['format_version']}, and only {FORMAT_VERSION} is known: "
                f"use Rust 1.95, or adapt {Path(__file__).name} and its users"
            )
        self.workspace = workspace
        self.index: dict[str, Json] = content["index"]
        self.paths: dict[str, Json] = content["paths"]
        self.root = Item(self, content["root"])
        self.definitions = {
            (*summary["path"], summary["kind"]): Item(self, int(key))
            for key, summary in self.paths.items()
            if summary["crate_id"] == 0 and key in self.index
        }
        # rustdoc gives a derive macro different ids in `paths` and in `index`.
        for item in self.root.children(self.root.inner["items"]):
            if item.kind == "proc_macro":
                self.definitions[self.root.name, item.name, "proc_derive"] = item
        self._reject_if_stale(file)

    def _reject_if_stale(self, file: Path) -> None:
        names = {item["span"]["filename"] for item in self.index.values() if item["span"] and item["crate_id"] == 0}
        for source in (self.workspace.sources / name for name in names if not Path(name).is_absolute()):
            if not source.exists() or source.stat().st_mtime > file.stat().st_mtime:
                raise UnusableJsonError(f"{source} has changed since {file} was written: run ./test --only rust-docs")

    def resolve(self, reference: int) -> Item | None:
        """The definition of an id, or `None` if it is in a dependency. A non-generic alias resolves to its target."""
        summary = self.paths.get(str(reference))
        if summary is None or summary["crate_id"] == 0:
            item = Item(self, reference) if str(reference) in self.index else None
        elif self.workspace.owns(name := summary["path"][0]):
            item = self.workspace.crate(name).definitions.get((*summary["path"], summary["kind"]))
        else:
            return None
        if item and item.kind == "type_alias" and not item.inner["generics"]["params"]:
            target = item.inner["type"].get("resolved_path")
            if target and not target["args"]:
                return item.crate.resolve(target["id"]) or item
        return item

    def references(self, value: Json) -> Iterator[Item]:
        """The workspace's types and traits that a piece of this crate's JSON mentions."""
        if isinstance(value, dict):
            if "path" in value and (item := self.resolve(value["id"])):
                yield item
            value = list(value.values())
        if isinstance(value, list):
            for child in value:
                yield from self.references(child)


class Workspace:
    """The crate `name` and the crates `name_*`, each loaded from `folder` on first use."""

    def __init__(self, name: str, folder: Path, sources: Path) -> None:
        self.name, self.folder, self.sources = name, folder, sources
        self.crates: dict[str, Crate] = {}

    def owns(self, name: str) -> bool:
        return name == self.name or name.startswith(f"{self.name}_")

    def crate(self, name: str) -> Crate:
        if name not in self.crates:
            self.crates[name] = Crate(self, self.folder / f"{name}.json")
        return self.crates[name]
