"""The parts of `compare`. Each has `run(options)`; `programs`, `load` and `report` are what they share."""
