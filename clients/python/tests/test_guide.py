"""The tests in the guide to consistency failures, extracted from the page."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

GUIDE = "docs/guides/consistency-failures.md"

NO_SLEEP = """
import time

real_sleep = time.sleep

def sleep(seconds):
    assert seconds < 1, "a test in the guide sleeps"
    real_sleep(seconds)

time.sleep = sleep
"""


def test_the_tests_in_the_guide_pass(pytester: pytest.Pytester) -> None:
    # clients/test.sh runs a copy of this package, at another depth below the repository.
    guide = next((parent / GUIDE for parent in Path(__file__).parents if (parent / GUIDE).exists()), None)
    if guide is None:
        pytest.skip(f"no parent directory contains {GUIDE}")
    blocks = re.findall(r"^```python pytest\n(.*?)^```$", guide.read_text(), re.DOTALL | re.MULTILINE)
    pytester.makeconftest(NO_SLEEP)
    pytester.makepyfile(test_consistency="\n\n".join(blocks))
    pytester.runpytest_subprocess().assert_outcomes(passed=6)
