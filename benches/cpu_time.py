"""Count the CPU time of all processes that a benchmark starts, including those that outlive their parent."""

from __future__ import annotations

import contextlib
import ctypes
import os
import resource
import sys

# The option of `prctl` that makes this process the parent of its orphaned descendants.
PR_SET_CHILD_SUBREAPER = 36


def adopt_orphans() -> None:
    """Become the parent of orphaned descendants, such as a fork server or a Go test's cluster."""
    if ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0):
        sys.exit("cannot count the CPU time of orphaned processes; run the benchmark on Linux")


def children_cpu_seconds() -> float:
    """Wait for all descendants, and return their total CPU time."""
    with contextlib.suppress(ChildProcessError):
        while True:
            os.wait()
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime
