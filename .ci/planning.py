"""Plans a run of CI: its gate, the units that are due, their order, and the deadline."""

from __future__ import annotations

import hashlib
import os
import time
from collections.abc import Sequence
from typing import NamedTuple

import changes
from changes import Tree
from inputs import digest_inputs, is_own, select_inputs
from records import Records
from rust_packages import find_affected
from steps import ALONE, GATE, TEST_BUILD, UPGRADE, Step


class DeadlineMinute(NamedTuple):
    minute: int
    reason: str


WITHOUT_RUST = DeadlineMinute(45, "the change has no Rust")
WITH_RUST = DeadlineMinute(70, "the change has Rust")
WITHOUT_CACHE = DeadlineMinute(75, "the cache has no compiled dependencies")


class DueUnit(NamedTuple):
    step: Step
    has_own_change: bool
    due_since: float
    """A Unix time."""
    is_affected: bool
    """True if the present change touches its inputs."""
    has_passed_before: bool

    @property
    def reason(self) -> str:
        if self.has_own_change:
            return "its own files have changed"
        if self.is_affected or self.has_passed_before:
            return "its inputs have changed"
        return "no pass is recorded"


class Plan(NamedTuple):
    gate: list[Step]
    due: list[DueUnit]
    """In the order in which they start."""
    deadline: DeadlineMinute


def make_plan(units: Sequence[Step], tree: Tree, records: Records) -> Plan:
    base = changes.find_base(records)
    changed = changes.changed_files(base) if base else list(tree)
    has_rust = any(find_affected(file) for file in changed)
    if not records.has_dependencies():
        deadline = WITHOUT_CACHE
    elif has_rust:
        deadline = WITH_RUST
    else:
        deadline = WITHOUT_RUST
    # Clippy lints the Rust tests while they are compiled.
    gate = [*GATE, TEST_BUILD] if has_rust else GATE
    due = find_due(units, tree, changed, records)
    return Plan(gate, sort_due(due, seed=changes.resolve("HEAD") or ""), deadline)


def find_due(units: Sequence[Step], tree: Tree, changed: Sequence[str], records: Records) -> list[DueUnit]:
    """The units that have not passed on their present inputs."""
    now = time.time()
    due = []
    for unit in units:
        record = records.read_unit(unit.name)
        can_test_more = record.lacked_posts and os.environ.get("STARLING_REAL_POSTS")
        if tree and record.passed_digest == digest_inputs(unit, tree) and not can_test_more:
            continue
        changed_inputs = select_inputs(unit, changed)
        due.append(
            DueUnit(
                step=unit,
                has_own_change=record.has_own_change or any(is_own(unit, file) for file in changed_inputs),
                due_since=record.due_since or now,
                is_affected=bool(changed_inputs),
                has_passed_before=record.passed_digest is not None,
            )
        )
    return due


class Rank(NamedTuple):
    """A lower rank starts first."""

    urgency: int
    due_since: float
    is_unaffected: bool


def rank_unit(unit: DueUnit) -> Rank:
    if not unit.has_own_change:
        urgency = 2
    elif unit.step.name == UPGRADE:
        # Its own files are those of the protocol, and a fault there breaks running clusters.
        urgency = 0
    else:
        urgency = 1
    return Rank(urgency, unit.due_since, not unit.is_affected)


def sort_due(due: Sequence[DueUnit], seed: str) -> list[DueUnit]:
    """The seed orders units of equal rank, so that runs without records do not all leave out the same ones."""

    def shuffle(text: str) -> bytes:
        return hashlib.sha256(f"{seed} {text}".encode()).digest()

    def key(unit: DueUnit) -> tuple[Rank, bytes, bytes]:
        # Units that run alone stay together, since the machine has to drain before them.
        return rank_unit(unit), shuffle(str(unit.step.load == ALONE)), shuffle(unit.step.name)

    return sorted(due, key=key)


def remember_waiting(due: Sequence[DueUnit], records: Records) -> None:
    """Call this before a run. A unit that does not pass then keeps its rank, even if the base moves on."""
    for unit in due:
        record = records.read_unit(unit.step.name)
        records.write_unit(
            unit.step.name, record._replace(due_since=unit.due_since, has_own_change=unit.has_own_change)
        )


def add_needs(selected: Sequence[Step], known: Sequence[Step]) -> list[Step]:
    """The selected steps, each after all that it needs."""
    by_name = {step.name: step for step in known}
    ordered: list[Step] = []

    def add(step: Step) -> None:
        if step not in ordered:
            for name in step.needs:
                add(by_name[name])
            ordered.append(step)

    for step in selected:
        add(step)
    return ordered
