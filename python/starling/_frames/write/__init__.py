"""Plans and runs `to_parquet` on the engine."""
