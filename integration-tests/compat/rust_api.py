#!/usr/bin/env python3
"""Compares the public API of the crate `starling` with the snapshot `released-rust-api.txt`.

It reads the JSON that `.ci/rustdoc` writes. README.md describes the lines of a snapshot.
"""

import argparse
import os
import re
import sys
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

from rust_syntax import Printer, enclose
from rustdoc_json import Item, UnusableJsonError, Workspace

HERE = Path(__file__).resolve().parent
ROOT = HERE.parent.parent
RELEASED = HERE / "released-rust-api.txt"
"""The union of the snapshots of all releases."""
IGNORED_TRAITS = {"Freeze", "RefUnwindSafe", "StructuralPartialEq", "TrivialClone", "UnsafeUnpin", "UnwindSafe"}
"""Traits that the compiler implements by itself, and that are unstable or only advisory."""


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--json", type=Path, default=Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target"), "api"))
    parser.add_argument("--print", action="store_true", help="print the snapshot of this tree instead")
    parser.add_argument("--add", action="store_true", help="at a release: add this tree's lines, if the check passes")
    options = parser.parse_args()
    workspace = Workspace("starling", options.json, ROOT)
    released = RELEASED.read_text().splitlines()
    try:
        if options.print:
            print(*snapshot(workspace), sep="\n")
            return
        problems = [*breaks(released, workspace), *new_exhaustive_types(released, workspace)]
    except UnusableJsonError as error:
        sys.exit(f"error: {error}")
    if not released:
        sys.exit(f"error: {RELEASED} is empty")
    if problems:
        sys.exit("\n".join([*problems, f"error: {len(problems)} changes of the Rust API may break programs"]))
    print(f"the Rust API keeps all {len(released)} released lines")
    if options.add:
        RELEASED.write_text("".join(f"{line}\n" for line in add_release(released, workspace)))


def add_release(released: list[str], workspace: Workspace) -> list[str]:
    """The union with this tree's snapshot. A renamed item keeps its released name, since each has only one."""
    return sorted({*released, *snapshot(workspace, find_names(released))})


def snapshot(workspace: Workspace, released_names: set[str] | None = None) -> list[str]:
    """The sorted lines of the documented API. The traits of one `impl` header share a line."""
    groups = defaultdict(list)
    for line in sorted(set(Api(workspace, released_names).lines())):
        head, _, trait = line.partition(" => ")
        groups[head].append(trait)
    return sorted(f"{head} => {' | '.join(traits)}" if any(traits) else head for head, traits in groups.items())


def find_names(released: list[str]) -> set[str]:
    """The names under which a snapshot describes its items."""
    names = {line.partition(": ")[0] for line in released if ": same as " not in line}
    return names.union(re.findall(r"~\w+", "\n".join(released)))


def breaks(released: list[str], workspace: Workspace) -> Iterator[str]:
    """Describes each line of a snapshot that no longer holds."""
    present = defaultdict(set)
    for line in Api(workspace, find_names(released), is_comparing=True).lines():
        subject, _, fact = line.partition(": ")
        present[subject].add(fact)
    for line in released:
        subject, _, text = line.partition(": ")
        head, arrow, traits = text.partition(" => ")
        for fact in (head + arrow + trait for trait in traits.split(" | ")):
            if not any(implies(candidate, fact) for candidate in present[subject]):
                similar = sorted(candidate for candidate in present[subject] if not arrow and " => " not in candidate)
                yield f"{subject}\n    was: {fact}" + "".join(
                    f"\n    now: {candidate}" for candidate in similar or ["gone"]
                )


def new_exhaustive_types(released: list[str], workspace: Workspace) -> Iterator[str]:
    """Reports each unreleased type that is exhaustive, and so could never gain a variant or field."""
    names = {line.partition(": ")[0] for line in released}
    api = Api(workspace)
    for item, paths in api.paths.items():
        if item.kind not in ("enum", "struct") or not paths or names.intersection([*paths, f"~{item.name}"]):
            continue
        if item.is_exhaustive if item.kind == "enum" else fields(item)[1] not in ("", "unit"):
            yield f"{api.name_of(item)}\n    is new, and needs #[non_exhaustive]"


def implies(present: str, released: str) -> bool:
    if present.startswith("requires ") and released.startswith("requires "):
        return set(re.findall(r"\w+", present)) <= set(re.findall(r"\w+", released))
    return present == released


class Api:
    """The items that a user of the workspace's main crate can reach.

    Items keep their `released_names`. With `is_comparing`, hidden items are included, and so are weaker forms of a
    line, such as `fn` for a `const fn`.
    """

    def __init__(
        self, workspace: Workspace, released_names: set[str] | None = None, is_comparing: bool = False
    ) -> None:
        self.workspace = workspace
        self.is_comparing = is_comparing
        self.released_names = released_names or set()
        self.paths: dict[Item, list[str]] = {}
        self.foreign_exports: list[str] = []
        root = workspace.crate(workspace.name).root
        self.add_exports(root, "", [root])
        self.add_mentioned_items()

    def visible(self, items: list[Item]) -> list[Item]:
        return [item for item in items if self.is_comparing or not item.is_hidden]

    def add_exports(self, module: Item, prefix: str, ancestors: list[Item]) -> None:
        for entry in self.visible(module.children(module.inner["variants" if module.kind == "enum" else "items"])):
            is_use = entry.kind == "use"
            is_glob = is_use and entry.inner["is_glob"]
            name = "*" if is_glob else entry.inner["name"] if is_use else entry.name
            reference = entry.inner["id"] if is_use else entry.id
            item = module.crate.resolve(reference)
            if item is None:
                target = self.printer(module).name(reference)
                if target.startswith("~"):
                    raise UnusableJsonError(f"the definition of {prefix}{name} is in no crate's JSON")
                self.foreign_exports.append(f"{prefix}{name}: same as {target}")
            elif self.visible([item]):
                if not is_glob:
                    self.paths.setdefault(item, []).append(prefix + name)
                if (is_glob or item.kind == "module") and item not in ancestors:
                    self.add_exports(item, prefix if is_glob else f"{prefix}{name}::", [*ancestors, item])

    def add_mentioned_items(self) -> None:
        """Adds the types and traits that have no public path, but are part of a signature."""
        pending = list(self.paths)
        while pending:
            item = pending.pop()
            for part in self.parts(item):
                for mentioned in self.visible(list(item.crate.references(part.inner))):
                    if mentioned not in self.paths:
                        self.paths[mentioned] = []
                        pending.append(mentioned)

    def parts(self, item: Item) -> Iterator[Item]:
        """An item and, recursively, its fields, variants, inherent `impl` blocks and members."""
        yield item
        if item.kind in ("struct", "enum", "variant", "trait", "impl"):
            ids = item.inner.get("variants", []) + item.inner.get("items", []) if self.is_nameable(item) else []
            for part in self.visible(item.children(ids) + inherent_impls(item) + fields(item)[0]):
                yield from self.parts(part)

    def is_nameable(self, item: Item) -> bool:
        """Without a public path, users can write no variant, literal or trait item. They can still call methods."""
        return self.is_comparing or self.paths.get(item) != []

    def name_of(self, item: Item) -> str:
        """The released name, or else the shortest public path, or else `~Name`."""
        names = [*self.paths.get(item, []), f"~{item.name}"]
        return min(names, key=lambda name: (name not in self.released_names, name[0] == "~", name.count("::"), name))

    def printer(self, item: Item) -> Printer:
        return Printer(item.crate, self.name_of)

    def lines(self) -> Iterator[str]:
        yield from self.foreign_exports
        for item, paths in self.paths.items():
            name = self.name_of(item)
            yield from (f"{path}: same as {name}" for path in paths if path != name)
            yield from self.item_lines(name, item)
        for crate in list(self.workspace.crates.values()):
            for item in self.visible([Item(crate, int(key)) for key in crate.index]):
                if item.kind == "impl" and item.inner["trait"]:
                    yield from self.trait_impl_lines(item)

    def item_lines(self, name: str, item: Item, context: str = "") -> Iterator[str]:
        printer = self.printer(item)
        declaration = printer.declaration(item)
        forms = [declaration]
        if item.kind == "function" and item.inner["header"]["is_const"]:
            forms.append(f"const {declaration}")
        elif item.kind == "enum" and self.is_nameable(item):
            variants = item.children(item.inner["variants"])
            if item.is_exhaustive:
                forms.append(f"{declaration} {{{', '.join(sorted(variant.name for variant in variants))}}}")
            for variant in self.visible(variants):
                yield from self.item_lines(f"{name}::{variant.name}", variant)
        elif item.kind in ("struct", "variant"):
            public, literal = fields(item)
            literal = literal if self.is_nameable(item) else ""
            types = {field.name: printer.type(field.inner) for field in public}
            if literal:
                listed = types.values() if "0" in types else sorted(f"{key}: {types[key]}" for key in types)
                forms.append(f"{declaration} {literal.replace('..', ', '.join(listed))}")
            if self.is_comparing or not literal:
                yield from (f"{name}.{field.name}: {types[field.name]}" for field in self.visible(public))
        elif item.kind == "trait" and self.is_nameable(item):
            yield from self.trait_lines(name, item)
        yield from (f"{name}: {form}{context}" for form in (forms if self.is_comparing else forms[-1:]))
        for block in self.visible(inherent_impls(item)):
            header = self.impl_header(block, name)
            for member in self.visible(block.children(block.inner["items"])):
                yield from self.item_lines(f"{name}::{member.name}", member, f" in impl{header}" if header else "")

    def trait_lines(self, name: str, trait: Item) -> Iterator[str]:
        members = trait.children(trait.inner["items"])
        for member in self.visible(members):
            yield from self.item_lines(f"{name}::{member.name}", member)
        if trait.inner["is_dyn_compatible"]:
            yield f"{name}: dyn compatible"
        if self.is_comparing or not self.is_sealed(trait):
            yield f"{name}: requires {{{', '.join(sorted(member.name for member in members if is_required(member)))}}}"

    def is_sealed(self, trait: Item) -> bool:
        """Whether users cannot implement a trait, since it or a supertrait has no public path."""
        bounds = [bound["trait_bound"]["trait"]["id"] for bound in trait.inner["bounds"] if "trait_bound" in bound]
        return not self.paths.get(trait) or any(map(self.is_sealed, filter(None, map(trait.crate.resolve, bounds))))

    def trait_impl_lines(self, block: Item) -> Iterator[str]:
        inner, printer = block.inner, self.printer(block)
        if inner["blanket_impl"] or inner["is_negative"] or inner["trait"]["path"].split("::")[-1] in IGNORED_TRAITS:
            return
        mentioned = list(block.crate.references([inner["for"], inner["trait"]]))
        if not mentioned or not all(item in self.paths for item in mentioned):
            return
        name = self.name_of(mentioned[0])
        members = self.visible(block.children(inner["items"]))
        types = [
            f"{member.name} = {printer.type(member.inner['type'])}" for member in members if member.kind == "assoc_type"
        ]
        trait = printer.path(inner["trait"]) + enclose(" {", sorted(types), "}")
        yield f"{name}: impl{self.impl_header(block, name)} => {trait}"

    def impl_header(self, block: Item, name: str) -> str:
        """The type and the bounds of an `impl` block, or nothing if that is just `name`."""
        printer = self.printer(block)
        header = printer.type(block.inner["for"]) + printer.generics(block.inner["generics"])[1]
        return "" if header == name else f" {header}"


def inherent_impls(item: Item) -> list[Item]:
    blocks = item.children(item.inner["impls"]) if item.kind in ("struct", "enum") else []
    return [block for block in blocks if not block.inner["trait"]]


def fields(item: Item) -> tuple[list[Item], str]:
    """The public fields of a struct or variant, and the form of its literal if users can write one."""
    match item.inner.get("kind"):
        case {"tuple": ids}:
            literal = "" if None in ids else "(..)"
        case {"plain": named} | {"struct": named}:
            ids, literal = named["fields"], "" if named["has_stripped_fields"] else "{..}"
        case _:
            ids, literal = [], "unit"
    return item.children(ids), literal if item.is_exhaustive else ""


def is_required(member: Item) -> bool:
    return not member.inner[{"function": "has_body", "assoc_const": "value", "assoc_type": "type"}[member.kind]]


if __name__ == "__main__":
    main()
