"""Runs the methods of test_*.py whose names start with `soak_`. They are too slow for CI."""

import copy
import unittest
from pathlib import Path


def load_tests(loader: unittest.TestLoader, *_: object) -> unittest.TestSuite:
    soak_loader = copy.copy(loader)
    soak_loader.testMethodPrefix = "soak_"
    return soak_loader.loadTestsFromNames(sorted(file.stem for file in Path(__file__).parent.glob("test_*.py")))
