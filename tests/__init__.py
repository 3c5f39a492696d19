"""The Python tests run as modules from the top of the repository, as in `python3 -m tests.faults.crash`."""
