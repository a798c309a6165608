"""The benchmark harness. Each table of results has a module, which lists the `PROGRAMS` it needs and defines `run`."""
