"""Checks that SQL grows no faster than the expression that it translates.

A translation that repeats an operand doubles its text, and the engine's work, each time that it is nested. So the
measure is how often a statement names the same column. Unlike the length, that does not depend on constants.
"""

import contextlib
import re
from collections import Counter
from unittest import mock

from frame_templates import TEMPLATES

from starling._frames.expressions import walk
from starling._frames.translate.sql import Statement

DEPTHS = (4, 8)
"""At the greater depth, some translations that repeat their operand are declined for their length."""


@contextlib.contextmanager
def recorded_statements():
    """Yields a list that collects the text of each statement that is run or explained."""
    texts, text_of = [], Statement.sql.fget

    def record(statement):
        texts.append(text_of(statement))
        return texts[-1]

    with mock.patch.object(Statement, "sql", property(record)):
        yield texts


def excess_growth(lazy, texts):
    """Describes the statement that repeats a column too often for the size of this collection. None if none does."""
    repeats = max((count for text in texts for count in Counter(re.findall(r"\bcol\d+\b", text)).values()), default=0)
    steps = len(list(walk([lazy.expr])))
    return f"{steps} steps give SQL that names a column {repeats} times" if repeats > 16 + 4 * steps else None


def nestable_templates():
    """Each template that takes an operand of its own kind, with that kind."""
    return [(kind, it) for kind, templates in TEMPLATES.items() for it in templates if f"{{{kind}}}" in it]


def nest(generator, kind, template, depth):
    """An expression that applies a template to its own result. All other operands are columns and constants."""
    step, text = generator.fill(template.replace(f"{{{kind}}}", "OPERAND", 1), 0), generator.expression(kind, 0)
    for _ in range(depth):
        text = step.replace("OPERAND", text)
    return text


def nested_step(generator):
    """A step for `frame_programs.Generator`."""
    return f"f.assign(nested={nest(generator, *generator.pick(*nestable_templates()), generator.pick(*DEPTHS))})", {}
