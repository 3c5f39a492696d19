"""Builds the wheel of client/python, installs it, checks its stubs, and runs the tests of this folder at real nodes."""

import argparse
import unittest

from tests.harness.clients import install_wheel
from tests.harness.processes import options, output, run_test


def main(given: argparse.Namespace) -> int:
    install_wheel(given.profile)
    output("stubtest", "--mypy-config-file", ".mypy.ini", "--allowlist", "tests/python/allowlist.txt", "ringkv")
    tests = unittest.defaultTestLoader.loadTestsFromNames([f"tests.python.{name}" for name in given.names])
    return 0 if unittest.TextTestRunner().run(tests).wasSuccessful() else 1


parser = options(__doc__)
parser.add_argument("names", nargs="*", default=["interface", "concurrency", "promises"], help="modules, classes or tests: interface.Keys")
parser.add_argument("--profile", default="dev", help="of cargo (%(default)s)")
run_test(main, parser)
