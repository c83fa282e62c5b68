"""Let `keyrum lab explore` run a test again without starting Python and importing everything.

The explorer offers this to one of its runs without faults. Once that run has collected the test, it leaves a copy of
its process behind, the *fork server*, and carries on. The server forks one child for each run that the explorer
requests. A child returns into pytest, runs the test, and exits as a new process would.

The explorer's `fork_server.rs` describes the messages.
"""

from __future__ import annotations

import atexit
import contextlib
import gc
import inspect
import io
import json
import os
import random
import socket
import stat
import sys
import tempfile
import threading
from collections.abc import Generator
from pathlib import Path
from typing import Any

import pytest

from ._collection import CollectionWatcher
from ._leftovers import Leftovers

# Holds the file descriptor of the socket to the explorer, a comma, and the process group for the server.
OFFER_VARIABLE = "KEYRUM_EXPLORE_FORK"


def accept_offer(config: pytest.Config) -> None:
    """Prepare to leave a fork server, if the explorer offers that. Call this before conftest.py is imported."""
    # The test must see the same variables as in any other run.
    if offer := os.environ.pop(OFFER_VARIABLE, None):
        descriptor, group = map(int, offer.split(","))
        # A script that launches Python may have closed the socket.
        with contextlib.suppress(OSError):
            channel = Channel(socket.socket(fileno=descriptor))
            if sys.platform == "linux":
                config.pluginmanager.register(ForkServer(channel, group), "keyrum-fork-server")
            else:
                channel.send({"declined": "forking is safe only on Linux"})
                channel.close()


class Channel:
    """The socket to the explorer. It has no buffer, because the server and its child take turns reading."""

    def __init__(self, connection: socket.socket) -> None:
        connection.set_inheritable(False)
        self._connection = connection

    def send(self, message: object) -> None:
        """Send a message."""
        self._connection.sendall(json.dumps(message).encode() + b"\n")

    def receive(self) -> Any:
        """Return the next message, or None if the explorer has closed the socket."""
        with self._connection.makefile("rb", buffering=0) as stream:
            return json.loads(stream.readline() or "null")

    def close(self) -> None:
        """Close this process's end."""
        self._connection.close()


class ForkServer:
    """A plugin that watches the collection, and then leaves a fork server unless the collection rules that out."""

    def __init__(self, channel: Channel, group: int) -> None:
        self._channel = channel
        self._group = group
        # These are the channel, and the files with which pytest captures and prints output.
        self._initial_files = set(_open_files().values())
        self._watcher = CollectionWatcher()
        self._may_skip_teardown = False

    @pytest.hookimpl(hookwrapper=True, tryfirst=True)
    def pytest_runtestloop(self) -> Generator[None, object, None]:
        """Leave a fork server behind. Both this process and each child of the server then run the test."""
        self._watcher.stop()
        if effect := self._watcher.effect or self._shared_file():
            self._channel.send({"declined": f"collecting the test {effect}"})
        else:
            self._start_server()
        self._channel.close()
        yield

    @pytest.hookimpl(hookwrapper=True, tryfirst=True)
    def pytest_cmdline_main(self) -> Generator[None, Any, None]:
        """End a child as soon as pytest has finished."""
        outcome = yield
        if self._may_skip_teardown and not outcome.excinfo:
            _exit_without_teardown(outcome.get_result())

    def _shared_file(self) -> str | None:
        """Describe a file that the collection has left open. All children would share its position or its peer."""
        for descriptor, identity in _open_files().items():
            if identity not in self._initial_files and not stat.S_ISCHR(os.fstat(descriptor).st_mode):
                return "leaves a file or a socket open"
        return None

    def _start_server(self) -> None:
        """Fork the server. This returns in the calling process and in each of the server's children."""
        # Python gives a forked process a new seed, which is right unless the collection has chosen one.
        random_state = random.getstate()
        for stream in (sys.stdout, sys.stderr, sys.__stdout__, sys.__stderr__):
            if stream:
                stream.flush()

        leftovers = Leftovers()
        if server := os.fork():
            # The explorer kills this process's own group when the run ends.
            os.setpgid(server, self._group)
            self._channel.send("ready")
            return

        is_child = False
        try:
            is_child = self._serve(leftovers)
        finally:
            # The server must never reach the test, or the exit handlers of the collected modules.
            if not is_child:
                os._exit(0)
        if self._watcher.has_seeded_random:
            random.setstate(random_state)

    def _serve(self, leftovers: Leftovers) -> bool:
        """Fork a child for each request. Return True in a child that may run, and False once the explorer is gone."""
        # The explorer reads the output of the run without faults until every copy of its pipes is closed.
        outputs, captures = _output_descriptors()
        captures.remove([leftovers.descriptor])
        _redirect(outputs, os.devnull)
        self._may_skip_teardown = not _has_finalizers(gc.get_objects())
        # Keep the garbage collector from visiting the imported modules, which would copy their memory in each child.
        gc.freeze()

        while request := self._channel.receive():
            if self._watcher.has_changed_inputs() or leftovers.exist():
                self._channel.send("stale")
            elif child := os.fork():
                self._channel.send({"exited": os.waitpid(child, 0)[1]})
            else:
                os.setpgid(0, request["fork"]["group"])
                _redirect(outputs, request["fork"]["output"])
                _renew(captures)
                self._channel.send({"started": os.getpid()})
                return bool(self._channel.receive() == "go")
        return False


def _exit_without_teardown(status: int) -> None:
    """Exit as Python does, but without freeing every module, which would copy most of the server's memory.

    This returns if an object has a `__del__` method, which only the ordinary exit calls.
    """
    # These are Python's own first steps. `multiprocessing` takes them too before it ends a forked process.
    vars(threading)["_shutdown"]()
    atexit._run_exitfuncs()

    # The list omits the objects that the server has frozen.
    objects = gc.get_objects()
    if _has_finalizers(objects):
        return
    files = [candidate for candidate in objects if issubclass(type(candidate), io.IOBase)]
    for file in (*files, sys.stdout, sys.stderr):
        with contextlib.suppress(Exception):
            file.flush()
    os._exit(status)


def _has_finalizers(objects: list[object]) -> bool:
    """Return whether any of the objects has a `__del__` method that is written in Python."""
    classes = {id(kind): kind for kind in map(type, objects)}.values()
    return any(inspect.isfunction(vars(base).get("__del__")) for kind in classes for base in kind.__mro__)


def _open_files() -> dict[int, tuple[int, int]]:
    """Return the device and the inode of each open file descriptor."""
    files = {}
    for entry in Path("/proc/self/fd").iterdir():
        # The descriptor that has listed the directory is closed by now.
        with contextlib.suppress(OSError):
            status = os.fstat(int(entry.name))
            files[int(entry.name)] = (status.st_dev, status.st_ino)
    return files


def _output_descriptors() -> tuple[list[int], list[list[int]]]:
    """Return the descriptors that lead to the explorer's pipes, and those of each file in which pytest captures output.

    pytest and `faulthandler` duplicate standard output and standard error, so each file has several descriptors.
    """
    outputs: list[int] = []
    captures: dict[tuple[int, int], list[int]] = {}
    for descriptor, identity in _open_files().items():
        status = os.fstat(descriptor)
        # The mode of the link shows whether the descriptor is open for writing.
        is_writable = Path(f"/proc/self/fd/{descriptor}").lstat().st_mode & stat.S_IWUSR
        if stat.S_ISFIFO(status.st_mode) and is_writable:
            outputs.append(descriptor)
        elif stat.S_ISREG(status.st_mode) and status.st_nlink == 0:
            captures.setdefault(identity, []).append(descriptor)
    return outputs, list(captures.values())


def _redirect(descriptors: list[int], path: str) -> None:
    """Make the descriptors append to a file."""
    with Path(path).open("ab") as file:
        _replace(descriptors, file.fileno())


def _renew(captures: list[list[int]]) -> None:
    """Give this process its own capture files, without the output that a killed run has left in the shared ones."""
    for descriptors in captures:
        with tempfile.TemporaryFile() as file:
            _replace(descriptors, file.fileno())


def _replace(descriptors: list[int], replacement: int) -> None:
    for descriptor in descriptors:
        os.dup2(replacement, descriptor, inheritable=os.get_inheritable(descriptor))
