"""What exists only so that stored data opens: the tasks in a cluster's ledger, and the fingerprints in journals.

Data of every release must open, so nothing here is ever removed. Each module is in its own layer of imports, and this
file imports none of them.
"""
