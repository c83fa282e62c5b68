"""Support for a process that runs under `keyrum lab explore`, which provides the cluster."""

from __future__ import annotations

import contextlib
import os
import threading
from collections.abc import Iterator
from pathlib import Path

from ._control import ControlApi
from ._process import read_ready_file
from ._types import Facts

READY_FILE_VARIABLE = "KEYRUM_EXPLORE_READY_FILE"


def explorer_facts() -> Facts | None:
    """Return the addresses of the explorer's cluster, or None if this process does not run under the explorer."""
    path = os.environ.get(READY_FILE_VARIABLE)
    return read_ready_file(Path(path)) if path else None


class _SetupBlocks:
    """The open set-up blocks of this process. The explorer has one switch for all of them."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._open = 0

    def add(self, control: ControlApi, change: int) -> None:
        with self._lock:
            was_active = self._open > 0
            self._open += change
            if was_active != (self._open > 0):
                control.request("POST", "explore/setup", {"active": not was_active})


_setup_blocks = _SetupBlocks()


@contextlib.contextmanager
def setup_calls(control: ControlApi) -> Iterator[None]:
    """Make the explorer behind `control` inject no faults during a `with` block. Blocks may be nested."""
    try:
        _setup_blocks.add(control, 1)
        yield
    finally:
        _setup_blocks.add(control, -1)
