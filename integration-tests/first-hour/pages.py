"""Reads the code of a page of the manual."""

import re
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
BLOCK = re.compile(r"^```(\w+)\n(.*?)^```$", re.MULTILINE | re.DOTALL)


class Section:
    def __init__(self, text):
        self.text = text

    def blocks(self, language):
        return [code for name, code in BLOCK.findall(self.text) if name == language]

    def block(self, language):
        (code,) = self.blocks(language)
        return code

    def commands(self):
        """The lines of its shell blocks, without comments."""
        return [line.partition("  #")[0].strip() for line in "".join(self.blocks("sh")).splitlines()]

    def inline(self, start):
        """The only code in its prose that begins like this."""
        (code,) = {code for code in re.findall("`(.+?)`", BLOCK.sub("", self.text)) if code.startswith(start)}
        return code


def read_page(path):
    """The sections by their headings. That of the introduction is empty."""
    introduction, *parts = re.split(r"^##+ (.*)\n", (ROOT / path).read_text(), flags=re.MULTILINE)
    return {"": Section(introduction)} | dict(zip(parts[::2], map(Section, parts[1::2]), strict=True))


README = read_page("README.md")
PYTHON_PAGE = read_page("docs/getting-started-python.md")
RUST_PAGE = read_page("docs/getting-started.md")
