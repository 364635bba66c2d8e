"""What `compare.py` measures the workloads with."""
