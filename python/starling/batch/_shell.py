"""The little that job scripts need to know about the shell's syntax."""

from __future__ import annotations

import re
import shlex
from typing import Final

_SUBSTITUTION: Final = r"\$\((?:[^()]|\([^()]*\))*\)|`[^`]*`"
_TOKEN: Final = re.compile(
    rf"""'[^']*'|"(?:\\.|[^"\\])*"|\\.|{_SUBSTITUTION}|[<>]&|&>|(?P<separator>&&|\|\||[;\n])|(?P<operator>[|&()])""",
    re.DOTALL,
)
_KEYWORDS: Final = frozenset(("!", "{", "builtin", "command", "eval", "exec", "time"))


def with_exec(commands: str, marker: str, prologue: str) -> str:
    """Makes the last command replace the shell, if it contains `marker`.

    A shell would die on SIGTERM, and end the job before its workers have retired. It stays if it has a trap to run, or
    if the command is not a plain program.
    """
    start, is_simple = 0, True
    for token in _TOKEN.finditer(commands):
        if token["separator"]:
            start, is_simple = token.end(), True
        elif token["operator"]:
            is_simple = False
    before, last = commands[:start], commands[start:]
    if not is_simple or marker not in last or re.search(r"\btrap\b", prologue + "\n" + before):
        return commands
    program = last.split()[0]
    function = rf"(?:\bfunction\s+{re.escape(program)}\s|(?<![\w-]){re.escape(program)}\s*\(\))"
    if program in _KEYWORDS or re.search(function, prologue + "\n" + before):
        return commands
    # Unlike `exec`, `env` takes assignments before the program.
    return f"{before} exec env {last.lstrip()}".lstrip()


def expandable_word(text: str) -> str:
    """Quotes a path as one word, in which the shell still expands variables and substitutes commands."""
    if text == shlex.quote(text) or re.fullmatch(r"""'[^']*'|"[^"]*\"""", text):
        return text
    return '"' + re.sub(rf'({_SUBSTITUTION})|(["`\\]|\$(?=\())', lambda found: found[1] or "\\" + found[2], text) + '"'
