"""The replacements of known functions. `table.py` lists them."""
