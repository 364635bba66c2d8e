"""MkDocs hooks that add pages from outside `docs/`, so that the same Markdown serves the repository and the site."""

from __future__ import annotations

import logging
import os
import re
import shutil
from pathlib import Path
from typing import Any

from mkdocs.structure.files import File

ROOT = Path(__file__).resolve().parents[2]
DOCS = ROOT / "docs"
RUSTDOC = ROOT / "target" / "doc"
SOURCES = {
    "index.md": ROOT / "README.md",
    "changelog.md": ROOT / "CHANGELOG.md",
    "contributing.md": ROOT / "CONTRIBUTING.md",
    "security.md": ROOT / "SECURITY.md",
    "benchmarks.md": ROOT / "bench" / "README.md",
    "ansible.md": ROOT / "deploy" / "ansible" / "README.md",
    "posts.ipynb": ROOT / "python" / "examples" / "posts.ipynb",
}
SITE_PATHS = {source: DOCS / name for name, source in SOURCES.items()}
CODE_OR_LINK = re.compile(r"```.*?```|`[^`]*`|\[(?P<text>[^\[\]]*)\]\((?P<path>[\w./-]+)(?P<anchor>#[^)]*)?\)", re.S)

logger = logging.getLogger("mkdocs.outside_pages")


def on_files(files: Any, config: Any) -> None:
    """Adds the outside pages, and a link to the Rust API docs if `cargo doc` has built them."""
    for name, source in SOURCES.items():
        files.append(File.generated(config, name, abs_src_path=str(source)))
    if (RUSTDOC / "starling").is_dir():
        shutil.copytree(RUSTDOC, Path(config.site_dir, "rust"), dirs_exist_ok=True)
        files.append(File.generated(config, "rust/starling/index.html", abs_src_path=f"{RUSTDOC}/starling/index.html"))
        config.nav.append({"Rust API": "rust/starling/index.html"})


def on_page_markdown(markdown: str, page: Any, **_: Any) -> str:
    """Points relative links to the site's pages. A link to source code becomes its path."""
    source = Path(page.file.abs_src_path).resolve()
    if source.parent.name == "internals":
        page.meta["search"] = {"boost": 0.1}

    def rewrite(link: re.Match[str]) -> str:
        if link["path"] is None:
            return link[0]
        target = (source.parent / link["path"]).resolve()
        if not target.exists():
            logger.warning("%s links to %s, which does not exist", source.relative_to(ROOT), link["path"])
        target = SITE_PATHS.get(target, target)
        if not target.is_relative_to(DOCS):
            return f"{link['text']} (`{os.path.relpath(target, ROOT)}`)"
        return (
            f"[{link['text']}]({os.path.relpath(target, SITE_PATHS.get(source, source).parent)}{link['anchor'] or ''})"
        )

    return CODE_OR_LINK.sub(rewrite, markdown)


def on_page_content(html: str, **_: Any) -> str:
    """Unescapes pipes in table cells. GitHub does so in code spans, and Python-Markdown does not."""
    return re.sub(r"<td>.*?</td>", lambda cell: cell[0].replace(r"\|", "|"), html)
