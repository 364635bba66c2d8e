"""The translation of each class of Dask's expressions. Importing a module registers its rules."""

from starling._frames.rules import aggregates, csv, joins, ordering, parquet, parquet_tasks, persisted, rowwise

__all__ = ["aggregates", "csv", "joins", "ordering", "parquet", "parquet_tasks", "persisted", "rowwise"]
