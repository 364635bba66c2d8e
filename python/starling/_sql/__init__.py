"""The tables, parameters and results of SQL queries."""
