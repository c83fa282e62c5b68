"""The tests in the guides, extracted from their pages."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

NO_SLEEP = """
import time

real_sleep = time.sleep

def sleep(seconds):
    assert seconds < 1, "a test in the guide sleeps"
    real_sleep(seconds)

time.sleep = sleep
"""


@pytest.mark.parametrize(
    ("page", "tests"),
    [("docs/guides/consistency-failures.md", 6), ("docs/guides/migrate-moto.md", 3)],
)
def test_the_tests_in_the_guide_pass(pytester: pytest.Pytester, page: str, tests: int) -> None:
    """Catches an example that fails with the configuration that its page shows, or whose fault affects nothing."""
    # clients/test.sh runs a copy of this package, at another depth below the repository.
    guide = next((parent / page for parent in Path(__file__).parents if (parent / "docs/guides").exists()), None)
    if guide is None:
        pytest.skip(f"no parent directory contains {page}")
    blocks = re.findall(r"^```python pytest\n(.*?)^```$", guide.read_text(), re.DOTALL | re.MULTILINE)
    pytester.makeini("".join(re.findall(r"^```ini\n(.*?)^```$", guide.read_text(), re.DOTALL | re.MULTILINE)))
    pytester.makeconftest(NO_SLEEP)
    pytester.makepyfile(test_page="\n\n".join(blocks))
    pytester.runpytest_subprocess("-okeyrum_strict=true").assert_outcomes(passed=tests)
