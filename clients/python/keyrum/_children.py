"""Change the environment of each child process, however the code that starts it has imported the function.

A patch of a class reaches every caller, but one of `os` misses a module that has run `from os import system`. So an
audit hook watches the functions of `os`. CPython calls it just before the system call, when it has already copied a
given environment, and tells it nothing afterwards.
"""

from __future__ import annotations

import contextlib
import functools
import multiprocessing
import multiprocessing.process
import os
import subprocess
import sys
import threading
from collections.abc import Iterator, Mapping
from os import execve
from typing import Any, Callable

from ._environment import Override
from ._patches import patched
from ._program import ExactEnvironment, KeyrumError

# Takes a child's environment and whether the child is a fork. Returns the variables to set, or None for those to unset.
Changes = Callable[[Mapping[str, str], bool], Mapping[str, "str | None"]]

# The starters that the audit hook cannot serve, each with the position of its `env` argument if it has one. asyncio and
# `os.popen` use the first.
PATCHED_STARTERS = (
    (subprocess.Popen, "__init__", 11),
    (multiprocessing.process.BaseProcess, "start", None),
    (os, "posix_spawn", 2),
    (os, "posix_spawnp", 2),
)

# `os.spawn*`, `pty` and pexpect end in `os.exec`.
AUDIT_EVENTS = frozenset(["os.system", "os.exec", "os.posix_spawn"])

# The changes that apply now. The latest comes first.
_active: list[Changes] = []

# The threads whose child already has its changes, since Popen may call `os.posix_spawn`. A fork has another process ID.
_starting: set[tuple[int, int]] = set()

# The variables that the audit hook has changed in the C library's environment, but not in `os.environ`.
_lent: set[str] = set()


@contextlib.contextmanager
def change_children(changes: Changes) -> Iterator[None]:
    """Apply `changes` to the environment of each child process."""
    _add_audit_hook()
    with contextlib.ExitStack() as cleanup:
        for owner, name, position in PATCHED_STARTERS:
            if start := vars(owner).get(name):
                cleanup.enter_context(patched(owner, name, _with_changes(start, position)))
        _active.insert(0, changes)
        cleanup.callback(_active.remove, changes)
        cleanup.callback(_lend, {})
        yield


def with_variables(environment: Mapping[str, str], variables: Mapping[str, str | None]) -> dict[str, str]:
    """Return a copy of an environment with these variables. A value of None unsets the variable."""
    return {name: value for name, value in {**environment, **variables}.items() if value is not None}


def _with_changes(start: Callable[..., Any], position: int | None) -> Callable[..., Any]:
    def start_child(*arguments: Any, **keywords: Any) -> Any:
        index = position if position and position < len(arguments) else None
        given = arguments[index] if index else keywords.get("env")
        if not _needs_changes(given):
            return start(*arguments, **keywords)

        with contextlib.ExitStack() as cleanup:
            if given is None:
                is_fork = bool(arguments) and _is_fork(arguments[0])
                cleanup.callback(Override(_changes(os.environ, is_fork=is_fork)).undo)
                _lend({})
            elif index:
                arguments = (*arguments[:index], _completed(given), *arguments[index + 1 :])
            else:
                keywords["env"] = _completed(given)
            cleanup.enter_context(_as_starting())
            return start(*arguments, **keywords)

    return functools.wraps(start)(start_child)


@functools.cache
def _add_audit_hook() -> None:
    # A hook cannot be removed, so a process gets it only once a test uses Keyrum.
    sys.addaudithook(_audit)


def _audit(event: str, arguments: tuple[Any, ...]) -> None:
    if event not in AUDIT_EVENTS:
        return
    given = None if event == "os.system" else arguments[2]
    if not _needs_changes(given):
        return

    if event == "os.posix_spawn":
        # CPython already holds the inherited environment too, and a change could move it.
        _require_complete(arguments[0], os.environ if given is None else given)
    elif given is None:
        _lend(_changes(os.environ))
    else:
        # This call replaces the process or raises, so the audited one never runs.
        with _as_starting():
            execve(arguments[0], arguments[1], _completed(given))  # noqa: S606


def _require_complete(program: Any, environment: Mapping[Any, Any]) -> None:
    if _completed(environment) != _decoded(environment):
        raise KeyrumError(
            f"{os.fsdecode(program)} was not started, because its environment would let it call AWS, and Keyrum "
            "cannot change that of a function from `from os import ...`. Call it as `os.posix_spawn` or "
            "`os.posix_spawnp`, or use `subprocess`"
        )


def _lend(variables: Mapping[str, str | None]) -> None:
    """Put these variables into the environment that a child inherits, in place of those that were lent before."""
    for name in {*_lent, *variables}:
        if (value := variables.get(name, os.environ.get(name))) is None:
            os.unsetenv(name)
        else:
            os.putenv(name, value)
        (_lent.add if name in variables else _lent.discard)(name)


def _needs_changes(given: object) -> bool:
    return bool(_active) and not isinstance(given, ExactEnvironment) and _thread() not in _starting


@contextlib.contextmanager
def _as_starting() -> Iterator[None]:
    _starting.add(thread := _thread())
    try:
        yield
    finally:
        _starting.discard(thread)


def _thread() -> tuple[int, int]:
    return os.getpid(), threading.get_ident()


def _changes(environment: Mapping[str, str], *, is_fork: bool = False) -> dict[str, str | None]:
    """Return the combined result of the active changes."""
    variables: dict[str, str | None] = {}
    for changes in _active.copy():
        variables |= changes(with_variables(environment, variables), is_fork)
    return variables


def _completed(given: Mapping[Any, Any]) -> dict[str, str]:
    environment = _decoded(given)
    return with_variables(environment, _changes(environment))


def _decoded(given: Mapping[Any, Any]) -> dict[str, str]:
    """Return a given environment, which may hold bytes and paths, as text."""
    return {os.fsdecode(name): os.fsdecode(value) for name, value in given.items()}


def _is_fork(starter: object) -> bool:
    """Return whether a child will be a copy of this process, with its mocks and its guard against AWS."""
    if not isinstance(starter, multiprocessing.process.BaseProcess):
        return False
    return (getattr(starter, "_start_method", None) or multiprocessing.get_start_method()) == "fork"
