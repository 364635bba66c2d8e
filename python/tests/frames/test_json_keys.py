"""`read_json` matches keys by name."""

import dask.dataframe as dd
import pytest


@pytest.mark.parametrize("options", [{}, {"blocksize": 25}, {"include_path_column": True}], ids=str)
def test_keys_may_have_any_order(client, tmp_path, options):
    (tmp_path / "a.jsonl").write_text('{"id": 1, "name": "x"}\n{"name": "y", "id": 2}\n' * 2)
    (tmp_path / "b.jsonl").write_text('{"name": "z", "id": 3}\n')
    rows = client.compute(dd.read_json(f"{tmp_path}/*.jsonl", **options)).result()
    assert rows.iloc[:, :2].to_numpy().tolist() == [[1, "x"], [2, "y"], [1, "x"], [2, "y"], [3, "z"]]


def test_other_keys_are_still_refused(client, tmp_path):
    (tmp_path / "a.jsonl").write_text('{"id": 1, "amount": 2}\n')
    (tmp_path / "b.jsonl").write_text('{"price": 2, "id": 3}\n')
    with pytest.raises(ValueError, match="Metadata mismatch"):
        client.compute(dd.read_json(f"{tmp_path}/*.jsonl")).result()
