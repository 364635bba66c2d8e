"""The SQL of nested column expressions grows no faster than they do."""

import random

import dask
import dask.dataframe as dd
import pytest
from frame_growth import DEPTHS, excess_growth, nest, nestable_templates, recorded_statements
from frame_programs import Generator, evaluate
from frame_sources import edge_case_table

import starling


@pytest.fixture(scope="module")
def rows(tmp_path_factory):
    path = tmp_path_factory.mktemp("rows") / "rows.parquet"
    data = edge_case_table(random.Random(0), 5).select(["n", "x", "y", "s", "flag", "t"]).to_pandas()
    data.to_parquet(path)
    return dd.read_parquet(path)


@pytest.mark.slow
def test_no_template_repeats_its_operand(rows):
    generator, problems, translated = Generator(0, {"rows": rows._meta}), {}, 0
    for kind, template in nestable_templates():
        try:
            lazy = evaluate(nest(generator, kind, template, max(DEPTHS)), rows, {}).count()
        except Exception:
            # The template does not fit its random operands.
            continue
        with dask.config.set({"starling.native-min-size": 0}), recorded_statements() as statements:
            plan = starling.explain(lazy)
        problems[template] = excess_growth(lazy, statements) or "of this length" in plan
        translated += "engine:" in plan
    assert {template: problem for template, problem in problems.items() if problem} == {}
    assert translated > len(nestable_templates()) // 2


def test_the_measure_finds_a_repeated_operand(rows):
    lazy = rows.x.abs().sum()
    assert excess_growth(lazy, ["SELECT abs(col1)"]) is None
    assert "64 times" in excess_growth(lazy, ["SELECT " + " + ".join(["col1"] * 64)])
