"""Support for a process that runs under `keyrum lab explore`, which provides the cluster."""

from __future__ import annotations

import os
import threading
from collections.abc import Mapping
from pathlib import Path

from ._control import ControlApi
from ._process import read_ready_file
from ._program import KeyrumError
from ._scope import Scope
from ._types import Facts

READY_FILE_VARIABLE = "KEYRUM_EXPLORE_READY_FILE"


def explorer_facts() -> Facts | None:
    """Return the addresses of the explorer's cluster, or None if this process does not run under the explorer."""
    path = os.environ.get(READY_FILE_VARIABLE)
    return read_ready_file(Path(path)) if path else None


def require_enforcement(control: ControlApi) -> None:
    """Fail if the explorer's cluster accepts an unknown access key, which shows that it does not enforce IAM."""
    if control.account_of("AKIAUNKNOWNTOKEYRUM2"):
        raise KeyrumError(
            "the test requires IAM enforcement, but the explorer's cluster has none: "
            "pass --enforce-iam to `keyrum lab explore`"
        )


def require_seeds(facts: Mapping[str, object]) -> None:
    """Fail if the explorer's cluster has no seed files, because a missing role would act as the root user."""
    if facts.get("seeded") is False:
        raise KeyrumError(
            "the test requires seed files, but the explorer's cluster has none: "
            "pass --seed-file to `keyrum lab explore`"
        )


class _SetupBlocks:
    """The open set-up blocks of this process. The explorer has one switch for all of them."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._open = 0

    def add(self, control: ControlApi, change: int) -> None:
        with self._lock:
            is_active = self._open + change > 0
            if is_active != (self._open > 0):
                control.request("POST", "explore/setup", {"active": is_active})
            self._open += change


_setup_blocks = _SetupBlocks()


def setup_calls(control: ControlApi) -> Scope:
    """Make the explorer behind `control` inject no faults until the returned scope ends. Scopes may be nested."""
    _setup_blocks.add(control, 1)
    return Scope(lambda _: _setup_blocks.add(control, -1))
