"""Joins the task of an unknown function with the known steps before and after it."""
