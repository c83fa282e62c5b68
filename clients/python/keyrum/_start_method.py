"""Give the children of `multiprocessing` the current environment, whatever their start method is.

With `forkserver`, the default on Linux from Python 3.14, a child has the environment that the fork server started with,
and the clients of its preloaded modules. So while this package has variables set, such a child starts by `spawn`, which
passes it the same pickled data. A fork server then neither hides those variables nor keeps them for later children.
"""

from __future__ import annotations

import functools
from typing import Any

# The objects whose variables are in the environment.
_owners: set[object] = set()


def avoid_fork_server(owner: object) -> None:
    """Start children without the fork server until `allow_fork_server` is called for every owner."""
    _patch_fork_server()
    _owners.add(owner)


def allow_fork_server(owner: object) -> None:
    """End an owner's `avoid_fork_server`, if there was one."""
    _owners.discard(owner)


@functools.cache
def _patch_fork_server() -> None:
    from multiprocessing import context

    forking: Any = context.ForkServerProcess
    spawning: Any = context.SpawnProcess
    fork = forking._Popen
    forking._Popen = staticmethod(lambda process: spawning._Popen(process) if _owners else fork(process))
