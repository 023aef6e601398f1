"""Turns the results of the benchmark scripts into pages of the manual."""
