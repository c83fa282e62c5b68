"""Watch pytest's collection for effects that would make a forked run of a test differ from a run in a new process.

A new process repeats the collection, which imports conftest.py, the test module and the application. A forked process
does not. That is the same only if the collection has changed nothing outside its own memory, has drawn no random value,
and would still read the same files.
"""

from __future__ import annotations

import functools
import os
import random
import stat
import sys
import sysconfig
import threading
import traceback
from collections.abc import Callable
from pathlib import Path
from typing import Any

STARTS_THREAD = "starts a thread"
STARTS_PROCESS = "starts a process"
USES_NETWORK = "calls KMS or uses the network"
WRITES_FILE = "creates or changes a file"
DRAWS_RANDOM = "draws a random value, which all forks would share"

# The effect that each of Python's audit events has. `open` and `sqlite3.connect` depend on their arguments.
EFFECTS = {
    "_thread.start_joinable_thread": STARTS_THREAD,
    "_thread.start_new_thread": STARTS_THREAD,
    "os.fork": STARTS_PROCESS,
    "os.forkpty": STARTS_PROCESS,
    "os.posix_spawn": STARTS_PROCESS,
    "os.system": STARTS_PROCESS,
    "subprocess.Popen": STARTS_PROCESS,
    "socket.connect": USES_NETWORK,
    "socket.getaddrinfo": USES_NETWORK,
    "socket.sendto": USES_NETWORK,
    "mmap.__new__": "maps a file or shared memory",
    "os.chmod": WRITES_FILE,
    "os.link": WRITES_FILE,
    "os.mkdir": WRITES_FILE,
    "os.remove": WRITES_FILE,
    "os.rename": WRITES_FILE,
    "os.rmdir": WRITES_FILE,
    "os.symlink": WRITES_FILE,
    "os.truncate": WRITES_FILE,
    "shutil.rmtree": WRITES_FILE,
}

# The flags with which `open` can change a file.
WRITE_FLAGS = os.O_WRONLY | os.O_RDWR | os.O_CREAT

# The packages that list directories only to find modules and tests.
MODULE_FINDERS = ("_pytest", "_frozen_importlib_external", "importlib", "importlib_metadata")

# A function that describes a path as the collection saw it.
Probe = Callable[[str], object]


class _Spy:
    """Replaces a module's function until `remove`, and passes the arguments of each call to a listener.

    This is no function, because a class that stores it during the collection must not turn it into a method.
    """

    def __init__(self, module: object, name: str, listener: Callable[..., None]) -> None:
        self._module, self._name = module, name
        self._original = getattr(module, name)
        self._listener: Callable[..., None] | None = listener
        functools.update_wrapper(self, self._original)
        setattr(module, name, self)

    def __call__(self, *arguments: object, **keywords: object) -> object:
        if self._listener:
            self._listener(*arguments, **keywords)
        return self._original(*arguments, **keywords)

    def remove(self) -> None:
        """Stop listening. Code that has imported the function by name keeps calling this object."""
        self._listener = None
        if getattr(self._module, self._name) is self:
            setattr(self._module, self._name, self._original)


class CollectionWatcher:
    """Records what this process does between its creation and `stop`."""

    def __init__(self) -> None:
        # The first effect that rules out forking, such as `WRITES_FILE`.
        self.effect: str | None = None
        self.has_seeded_random = False
        self._is_watching = True
        self._random_state = random.getstate()
        self._inputs: dict[tuple[Probe, str], object] = {}

        # An audit hook cannot be removed, and these functions raise no audit event.
        sys.addaudithook(self._on_event)
        self._spies = [
            _Spy(os, "stat", lambda path=None, *_, **__: self._add_input(_exists, path)),
            _Spy(os, "urandom", self._on_urandom),
            _Spy(random, "_urandom", self._on_urandom),
            _Spy(random, "seed", self._on_seed),
            _Spy(random, "setstate", self._on_seed),
        ]
        # Not every Python before 3.13 raises its audit event for a new thread.
        if hasattr(threading, "_start_new_thread"):
            self._spies.append(_Spy(threading, "_start_new_thread", self._on_thread))

    def stop(self) -> None:
        """Stop watching, and remember the state of the files that the collection has looked at."""
        self._is_watching = False
        for spy in self._spies:
            spy.remove()
        self._inputs = {(probe, path): probe(path) for probe, path in self._inputs}
        if not self.has_seeded_random and random.getstate() != self._random_state:
            self.effect = self.effect or DRAWS_RANDOM
        # A native library can start a thread without an audit event.
        if len(list(Path("/proc/self/task").iterdir())) > 1:
            self.effect = self.effect or STARTS_THREAD

    def has_changed_inputs(self) -> bool:
        """Return whether a new collection would find other files, such as one that an earlier run has left behind."""
        return any(probe(path) != state for (probe, path), state in self._inputs.items())

    def _on_seed(self, a: object = None, *_: object, **__: object) -> None:
        """Record a fixed seed. `a` is the name of the parameter of `random.seed`."""
        self.has_seeded_random = a is not None

    def _on_urandom(self, *_: object) -> None:
        """Record a value such as a UUID, unless a library draws it for its own import, as `multiprocessing` does."""
        codes = (frame.f_code for frame, _ in traceback.walk_stack(sys._getframe()))
        module = next((code.co_filename for code in codes if code.co_name == "<module>"), "")
        if "site-packages" not in module and not module.startswith(sysconfig.get_path("stdlib")):
            self.effect = self.effect or DRAWS_RANDOM

    def _on_thread(self, *_: object) -> None:
        self.effect = self.effect or STARTS_THREAD

    def _on_event(self, event: str, arguments: tuple[Any, ...]) -> None:
        if not self._is_watching or self.effect:
            return
        if event == "open":
            path, _, flags = arguments
            if not flags & WRITE_FLAGS:
                self._add_input(_version, path)
            elif not isinstance(path, int) and not is_harmless(path):
                self.effect = WRITES_FILE
        elif event in ("os.listdir", "os.scandir"):
            caller = str(sys._getframe(1).f_globals.get("__name__"))
            if caller.partition(".")[0] not in MODULE_FINDERS:
                self._add_input(_entries, arguments[0] or ".")
        elif event == "sqlite3.connect":
            self.effect = None if arguments[0] == ":memory:" else WRITES_FILE
        elif (effect := EFFECTS.get(event)) and not (effect == WRITES_FILE and is_harmless(arguments[0])):
            self.effect = effect

    def _add_input(self, probe: Probe, path: object) -> None:
        if isinstance(path, (str, bytes, os.PathLike)) and not is_harmless(path):
            # `Path.absolute` would be slower, and this runs for every imported file.
            self._inputs[probe, os.path.abspath(os.fsdecode(path))] = None  # noqa: PTH100


def is_harmless(path: object) -> bool:
    """Return whether a path is the null device, or belongs to Python's cache of bytecode."""
    name = os.fsdecode(path) if isinstance(path, (str, bytes, os.PathLike)) else ""
    return name == os.devnull or "__pycache__" in name or bool(sys.pycache_prefix and sys.pycache_prefix in name)


def _exists(path: str) -> bool:
    return os.path.exists(path)  # noqa: PTH110


def _version(path: str) -> object:
    """Return a value that changes with a file's contents."""
    try:
        status = os.stat(path)  # noqa: PTH116
    except (OSError, ValueError):
        return None
    # The files in /proc and /dev have no meaningful time.
    is_stored = stat.S_ISREG(status.st_mode) and status.st_size > 0
    return (status.st_mtime_ns, status.st_size) if is_stored else "empty"


def _entries(path: str) -> object:
    """Return the names in a directory."""
    try:
        return {entry.name for entry in Path(path).iterdir()} - {"__pycache__"}
    except (OSError, ValueError):
        return None
