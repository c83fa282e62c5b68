"""Run `keyrum` as a child process that cannot outlive this process."""

from __future__ import annotations

import json
import os
import subprocess
import tempfile
import time
import uuid
import weakref
from collections.abc import Sequence
from pathlib import Path
from typing import cast

from . import _flags
from ._program import KeyrumError
from ._types import Facts

# How many lines of the cluster's output to show after a failure.
LINES_SHOWN = 40

# The polling interval, in seconds.
POLL_INTERVAL = 0.005

# How long a process may take to shut down gracefully, in seconds.
STOP_TIMEOUT = 10

_clusters: weakref.WeakSet[subprocess.Popen[bytes]] = weakref.WeakSet()


def _close_inherited_pipes() -> None:
    """Keep a forked child, such as an orphaned worker of a pool, from holding its parent's clusters open."""
    for process in _clusters:
        if process.stdin:
            process.stdin.close()


os.register_at_fork(after_in_child=_close_inherited_pipes)


def read_ready_file(path: Path) -> Facts:
    """Return the addresses in a ready file."""
    try:
        return cast("Facts", json.loads(path.read_text()))
    except (OSError, ValueError) as error:
        raise KeyrumError(f"cannot read the ready file {path}: {error}") from error


def stop(process: subprocess.Popen[bytes]) -> None:
    """Shut a process down gracefully, and kill it if that takes too long."""
    process.terminate()
    try:
        process.wait(timeout=STOP_TIMEOUT)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()
    if process.stdin:
        process.stdin.close()


class DevProcess:
    """A `keyrum dev` process on a free port."""

    def __init__(self, program: str, flags: Sequence[str]) -> None:
        # Keyrum removes the ready file when it stops.
        self._ready_file = Path(tempfile.gettempdir(), f"keyrum-{uuid.uuid4()}.json")
        command = [program, "dev", "--port", "0", "--ready-file", str(self._ready_file), "--until-stdin-closes"]
        storage = [] if _flags.extract(flags, "--data")[0] else ["--ephemeral"]
        # An unlinked temporary file, so that nothing is left behind if this process is killed.
        self._output = tempfile.TemporaryFile()  # noqa: SIM115
        # Keyrum stops when its standard input closes, which happens when this process exits. Its own session hides it
        # from the terminal's Ctrl-C, after which a teardown still needs it.
        self._process = subprocess.Popen(
            [*command, *storage, *flags],
            stdin=subprocess.PIPE,
            stdout=self._output,
            stderr=self._output,
            start_new_session=True,
        )
        _clusters.add(self._process)

    @property
    def is_running(self) -> bool:
        """Whether the process is running."""
        return self._process.poll() is None

    def wait_until_ready(self, timeout: float) -> Facts:
        """Return the cluster's addresses once it accepts requests."""
        deadline = time.monotonic() + timeout
        while not self._ready_file.exists():
            exited = not self.is_running
            if exited or time.monotonic() > deadline:
                why = "failed to start" if exited else f"was not ready within {timeout} s (start_limit)"
                raise KeyrumError(f"the Keyrum cluster {why}. Its output ends with:\n{self.output()}")
            time.sleep(POLL_INTERVAL)
        return read_ready_file(self._ready_file)

    def output(self) -> str:
        """Return the last lines of the process's output."""
        # A positional read leaves the file offset, at which Keyrum writes, unchanged.
        file = self._output.fileno()
        output = os.pread(file, os.fstat(file).st_size, 0)
        return "\n".join(output.decode(errors="replace").splitlines()[-LINES_SHOWN:])

    def stop(self) -> None:
        """Stop the process and discard its output."""
        stop(self._process)
        self._output.close()
