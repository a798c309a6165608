"""The benchmark harness. Each table is a module with `PROGRAMS` and `run`."""
