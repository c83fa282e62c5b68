"""Helpers for the tests that start and wait for processes."""

from __future__ import annotations

import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path


def start_exploration(directory: Path) -> subprocess.Popen[bytes]:
    """Start `pytest --keyrum-explore` in a process that SIGINT interrupts."""
    # A shell starts background jobs with SIGINT ignored, and child processes inherit that.
    main = "import pytest, signal; signal.signal(signal.SIGINT, signal.default_int_handler); pytest.console_main()"
    return subprocess.Popen([sys.executable, "-c", main, "--keyrum-explore"], cwd=directory)


def wait_until(condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline, "the condition was not met"
        time.sleep(0.02)


def is_running(pid: str) -> bool:
    """Return whether a process is alive. An orphan can remain a zombie in a container without an init process."""
    state = subprocess.run(["ps", "-o", "stat=", "-p", pid], capture_output=True, text=True, check=False).stdout.strip()
    return bool(state) and not state.startswith("Z")
