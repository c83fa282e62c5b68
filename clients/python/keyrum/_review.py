"""The *notices* of a cluster: lines about what may have let a test pass without testing anything.

The cluster decides what deserves a notice, such as a fault that affected nothing, and returns each line once.
"""

from __future__ import annotations

import contextlib
import sys
from collections.abc import Callable

from ._control import ControlApi
from ._program import KeyrumError

STRICT_VARIABLE = "KEYRUM_STRICT"

# The test runners that hide standard error, and so repeat what `print_notices` prints.
listeners: list[Callable[[list[str]], None]] = []


def ask_for_notices(control: ControlApi, *, ended_only: bool) -> list[str]:
    """Return the notices of a review. A dead cluster has none."""
    with contextlib.suppress(KeyrumError):
        return list(control.request("POST", "review", {"ended_only": ended_only})["notices"])
    return []


def print_notices(notices: list[str]) -> None:
    """Print the notices of a cluster that has stopped."""
    for notice in notices:
        print(f"keyrum: {notice}", file=sys.stderr)
    for listener in listeners:
        listener(notices)


def strict_failure(notices: list[str], opt_out: str) -> str:
    """Return the message of the failure that notices cause in strict mode."""
    return "\n".join(
        [
            *notices,
            f"Keyrum is strict, so this is a failure. Correct the test, or use {opt_out} or {STRICT_VARIABLE}=0.",
        ]
    )
