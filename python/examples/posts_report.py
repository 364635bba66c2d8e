"""A report on Stack Overflow posts by a Dask data frame, array and bag, on a local cluster. `./demo` runs it."""

from __future__ import annotations

import argparse
import contextlib
import re
import sys
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import dask.array as da
from posts_csv import PostsError, generate_posts, locating_errors, read_posts

from starling import Client, progress

POST_TYPES = {1: "question", 2: "answer", 4: "tag excerpt", 5: "tag wiki"}


def build_report(posts: Any) -> dict[str, Any]:
    """The parts of the report, as lazy collections."""
    questions = posts[posts.PostTypeId == 1]
    scores = posts.Score.dropna().astype("float64").to_dask_array()
    tags = questions.Tags.dropna().to_bag().map(lambda text: re.findall(r"[^<>|]+", text)).flatten()
    return {
        "types": posts.groupby("PostTypeId").Score.agg(["size", "sum"]),
        "months": questions.Month.fillna("no date").value_counts(),
        "scores": da.histogram(scores, bins=[-float("inf"), 0, 1, 5, 20, float("inf")])[0],
        "tags": tags.frequencies().topk(10, key=lambda pair: (pair[1], pair[0])),
    }


def compute_report(client: Client, path: Path) -> dict[str, Any]:
    """Computes all parts together, with a progress bar."""
    with locating_errors(path):
        lazy = build_report(read_posts(path))
        persisted = client.persist(list(lazy.values()))
        progress(persisted)
        return dict(zip(lazy, client.gather(client.compute(persisted)), strict=True))


def print_table(title: str, rows: Iterable[tuple[object, ...]]) -> None:
    """Prints a label and numbers in each row."""
    print(f"\n{title}")
    for label, *numbers in rows:
        # The file's text must not control the terminal.
        text = "".join(character if character.isprintable() else "?" for character in str(label))
        print(f"  {text:28}", *(f"{number:>10,}" for number in numbers))


def print_report(report: dict[str, Any]) -> None:
    """Prints the computed parts."""
    types = report["types"].sort_index()
    print(f"\n{types['size'].sum():,} posts")
    by_type = [(POST_TYPES.get(kind, f"type {kind}"), count, total) for kind, count, total in types.itertuples()]
    print_table("Posts and their total score, by type (data frame)", by_type)
    print_table("Questions in the last 12 months (data frame)", report["months"].sort_index().tail(12).items())
    ranges = ["negative", "0", "1 to 4", "5 to 19", "20 or more"]
    print_table("Posts by score (array)", zip(ranges, report["scores"], strict=True))
    print_table("Most frequent tags (bag)", report["tags"])


def main() -> None:
    """Reports on the file that the command line names."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("file", type=Path, help="CSV with the columns PostTypeId, CreationDate, Score and Tags")
    parser.add_argument("--generate", action="store_true", help="generate the file if it does not exist")
    options = parser.parse_args()
    if options.generate and not options.file.exists():
        print(f"Generating posts in {options.file}", flush=True)
        generate_posts(options.file, count=200_000)

    with Client(n_workers=3, threads_per_worker=1) as client:
        print(f"A cluster of {len(client.nthreads())} workers has its dashboard at {client.dashboard_link}", flush=True)
        print_report(compute_report(client, options.file))
        if sys.stdin.isatty() and sys.stdout.isatty():
            with contextlib.suppress(EOFError, KeyboardInterrupt):
                input("\nThe dashboard is still open. Press Enter to stop the cluster. ")


if __name__ == "__main__":
    try:
        main()
    except (PostsError, OSError) as error:
        sys.exit(f"error: {error}")
