"""A file that a query or a copy replaces keeps its permissions, and a link to it stays a link."""

from __future__ import annotations

import stat
import tempfile
from pathlib import Path

import pytest
from nodes import Nodes
from sql_session import Session

from starling import StarlingError

pytestmark = pytest.mark.full_program


def mode_of(path: Path) -> int:
    return stat.S_IMODE(path.stat().st_mode)


@pytest.mark.parametrize("extension", ["csv", "parquet", "arrow"])
@pytest.mark.parametrize("mode", [0o600, 0o664])
def test_copy_keeps_the_mode_and_the_link(sql: Session, tmp_path: Path, extension: str, mode: int) -> None:
    target, link = tmp_path / f"monday.{extension}", tmp_path / f"latest.{extension}"
    link.symlink_to(target.name)
    sql.rows(f"COPY (SELECT 0 AS id) TO '{link}'")
    target.chmod(mode)
    for number, path in enumerate([target, link], 1):
        sql.rows(f"COPY (SELECT {number} AS id) TO '{path}'")
        assert (sql.open(target).ids(), mode_of(target), link.is_symlink()) == ([number], mode, True)
    assert sorted(tmp_path.iterdir()) == [link, target]


def test_a_link_may_lead_to_another_file_system(sql: Session, tmp_path: Path) -> None:
    with tempfile.NamedTemporaryFile(dir="/dev/shm") as file:
        target, link = Path(file.name), tmp_path / "latest.csv"
        link.symlink_to(target)
        sql.rows(f"COPY (SELECT 1 AS id) TO '{link}'")
        assert (target.read_text(), mode_of(target), list(tmp_path.iterdir())) == ("id\n1\n", 0o600, [link])


def test_a_link_into_a_missing_directory_is_named(sql: Session, tmp_path: Path) -> None:
    (tmp_path / "latest.csv").symlink_to("gone/monday.csv")
    with pytest.raises(StarlingError, match=r"gone/monday\.csv, whose directory does not exist"):
        sql.rows(f"COPY (SELECT 1 AS id) TO '{tmp_path}/latest.csv'")


@pytest.mark.slow
def test_put_keeps_the_mode(nodes: Nodes, tmp_path: Path) -> None:
    nodes.start_worker("a")
    with nodes.client() as client:
        client.wait_for_workers(1)
    for mode in 0o400, 0o755:
        original, copy = tmp_path / f"original-{mode}", tmp_path / f"copy-{mode}"
        original.write_text("text")
        original.chmod(mode)
        nodes.run("put", str(original), "--to", "all", "--as", str(copy))
        assert (copy.read_text(), mode_of(copy)) == ("text", mode)

    # The content of the last copy is up to date, but its mode is not.
    original.chmod(0o600)
    nodes.run("put", str(original), "--to", "all", "--as", str(copy))
    assert mode_of(copy) == 0o600
