"""Track the files that the runs which share one collection create.

A file's name may have been chosen at import, from the clock for example. A new process would then use another file,
whereas a fork would find the data of an earlier run, which can hide harm. So nothing is forked while such a file
exists. A file that none of these runs has created is the same for a new process.
"""

from __future__ import annotations

import contextlib
import os
import sys
import urllib.parse
from pathlib import Path
from typing import Any

from ._collection import is_harmless

# The audit events that can create a file, each with the position of the argument that names it.
CREATORS = {"open": 0, "os.link": 1, "os.mkdir": 0, "os.rename": 1, "os.symlink": 1, "sqlite3.connect": 0}

# The audit events that announce a name which the run itself has chosen at random.
NEW_NAMES = ("tempfile.mkdtemp", "tempfile.mkstemp")

# Below a directory with this prefix, pytest gives each run its own `tmp_path`.
PYTEST_DIRECTORY = "/pytest-of-"


class Leftovers:
    """A list of the files that this process and its forks create. Each entry is written at once, as a run can crash."""

    def __init__(self) -> None:
        self.descriptor: int = vars(os)["memfd_create"]("keyrum-created-files")
        # The project itself may be in a directory of pytest's.
        self._project = str(Path.cwd())
        self._new_names: list[str] = []
        sys.addaudithook(self._on_event)

    def exist(self) -> bool:
        """Return whether any of the files is still there."""
        paths = os.pread(self.descriptor, os.fstat(self.descriptor).st_size, 0).split(b"\0")
        return any(map(os.path.lexists, paths))

    def _on_event(self, event: str, arguments: tuple[Any, ...]) -> None:
        if event in NEW_NAMES:
            self._new_names.append(os.path.abspath(os.fsdecode(arguments[0])))  # noqa: PTH100
        elif event in CREATORS and (event != "open" or arguments[2] & os.O_CREAT):
            # An error here would fail the application's call, which may have no path at all.
            with contextlib.suppress(OSError, TypeError, ValueError):
                name = os.fsdecode(arguments[CREATORS[event]])
                is_uri = event == "sqlite3.connect" and name.startswith("file:")
                self._add(urllib.parse.unquote(urllib.parse.urlsplit(name).path) if is_uri else name)

    def _add(self, name: str) -> None:
        path = os.path.abspath(name)  # noqa: PTH100
        is_private = PYTEST_DIRECTORY in path.removeprefix(self._project) or path.startswith(tuple(self._new_names))
        if not (is_private or is_harmless(path) or os.path.lexists(path)):
            os.write(self.descriptor, os.fsencode(path) + b"\0")
