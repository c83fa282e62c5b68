"""Record the KMS calls that fail in a test, with the functions that were waiting for them."""

from __future__ import annotations

import contextlib
import functools
import importlib.util
import inspect
import itertools
import sys
import threading
import time
import traceback
import urllib.error
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from subprocess import Popen
from types import CodeType, FrameType
from typing import Any
from unittest import mock

# The error codes of the faults under which a test may fail. KMS's codes have the suffix `Exception`, unlike STS's.
INJECTED_CODES = ("Throttling", "ServiceUnavailable", "DisabledException", "ExpiredToken", "KMSInternalException")

# The packages whose own handlers say nothing about the code under test.
CLIENT_PACKAGES = ("aiobotocore", "botocore", "urllib")


@dataclass
class FailedCall:
    """A call that raised an error.

    `frames` lie between the client and the test. `is_in_test_thread` is false if the test was not on the stack.
    `test_line` is the line that the test was executing, unless it was suspended. `lines` has that of every frame.
    `has_ended_subtest` is true if the error has safely failed a subtest, after which the test goes on by design.
    """

    error: BaseException
    test_line: int | None
    lines: dict[FrameType, int]
    is_in_test_thread: bool = False
    has_reached_test: bool = False
    has_ended_subtest: bool = False
    frames: list[FrameType] = field(default_factory=list)
    plaintexts: list[bytes] = field(default_factory=list)

    @property
    def is_retried(self) -> bool:
        """Whether the client has handled the error itself."""
        trace = self.error.__traceback__
        return trace is None or package(trace.tb_frame) in CLIENT_PACKAGES

    def has_raised(self, error: BaseException, test: CodeType | None) -> bool:
        """Return whether an error is this call's, or came out of a function below the test that had made the call."""
        # An error from another thread or task passes through further frames.
        callers = {*self.frames, *frames_of(self.error)}
        # The members of an exception group have no frame of the test.
        frames = frames_from(test, error)[1:] or frames_of(error)[-1:]
        below_test = itertools.takewhile(lambda frame: not self._is_test_code(frame, test), reversed(frames))
        return error is self.error or any(frame in callers for frame in below_test)

    def is_direct(self, failures: list[BaseException], test: CodeType | None) -> bool:
        """Return whether the call was in the same thread and task as the test code that has failed."""
        for frame in self.frames:
            if package(frame) == "asyncio":
                return False
            if self._is_test_code(frame, test) and any(frame in frames_of(failure) for failure in failures):
                break
        return self.is_in_test_thread

    def _is_test_code(self, frame: FrameType, test: CodeType | None) -> bool:
        """Return whether a frame is the test's, or that of a helper which the call's error has not reached."""
        code, reached = frame.f_code, frames_of(self.error)
        if test is None or code is test or frame in reached or code.co_filename != test.co_filename:
            return code is test
        # If the application shares the test's file, only a function inside the test is known to be a helper.
        handler = (reached[0].f_code if reached else test).co_filename
        return contains(test, code) or (handler != test.co_filename and "site-packages" not in handler)


@contextlib.contextmanager
def record_failed_calls(calls: list[FailedCall], test: CodeType | None) -> Iterator[None]:
    """Record each error when a client creates it, because the code under test may catch it."""
    thread = threading.current_thread()

    def trace(frame: FrameType, event: str, argument: Any) -> Any:
        if event == "exception":
            # This cannot wait, because `assertRaises` removes the traceback.
            error = argument[1].with_traceback(argument[2])
            for call in calls:
                call.has_reached_test |= call.has_raised(error, test)
        return trace if frame.f_code is test else None

    def watch_test(call: FailedCall) -> None:
        # Only tracing sees the exceptions that the test catches. It is slow, so it starts at the first failure.
        if threading.current_thread() is thread and test and sys.gettrace() is None:
            sys.settrace(trace)
            for frame in call.lines:
                if frame.f_code is test:
                    frame.f_trace = trace

    def recording(create: Callable[..., None]) -> Callable[..., None]:
        # botocore's errors take arbitrary keywords, so `error` must be positional-only.
        @functools.wraps(create)
        def record(error: BaseException, /, *arguments: object, **more: object) -> None:
            create(error, *arguments, **more)
            if (code := error_code(error)) is None or code.startswith(INJECTED_CODES):
                calls.append(call := _describe(error, test))
                watch_test(call)

        return record

    with contextlib.ExitStack() as patches:
        patches.callback(lambda: sys.settrace(None) if sys.gettrace() is trace else None)
        for kind in _error_types():
            patches.enter_context(mock.patch.object(kind, "__init__", recording(kind.__init__)))
        yield


@contextlib.contextmanager
def record_child_starts(starts_ms: list[int]) -> Iterator[None]:
    """Record when each child process starts, from the beginning of the block. Only the explorer sees its calls."""
    # The fixture patches the constructor, for a period that can overlap this one.
    began, execute = time.monotonic(), vars(Popen)["_execute_child"]

    def record(*arguments: object, **more: object) -> None:
        starts_ms.append(int((time.monotonic() - began) * 1000))
        execute(*arguments, **more)

    with mock.patch.object(Popen, "_execute_child", record):
        yield


def package(frame: FrameType) -> str:
    """Return the top-level package of a frame's code."""
    return str(frame.f_globals.get("__name__")).partition(".")[0]


def frames_of(error: BaseException) -> list[FrameType]:
    """Return the frames of an error's traceback, outermost first."""
    return [frame for frame, _ in traceback.walk_tb(error.__traceback__)]


def frames_from(test: CodeType | None, error: BaseException) -> list[FrameType]:
    """Return the frames of an error's traceback from the test inwards. Empty if the error did not reach the test."""
    return list(itertools.dropwhile(lambda frame: frame.f_code is not test, frames_of(error)))


def error_code(error: BaseException) -> str | None:
    """Return the code of an AWS error response."""
    response = vars(error).get("response")
    return str(response.get("Error", {}).get("Code")) if isinstance(response, dict) else None


def texts(value: object, depth: int = 3) -> list[bytes]:
    """Return the strings in a value and in its lists and dictionaries, as bytes."""
    if isinstance(value, str):
        return [value.encode(errors="replace")]
    if isinstance(value, (bytes, bytearray)):
        return [bytes(value)]
    items = list(value.values()) if isinstance(value, dict) else value
    if depth and isinstance(items, (list, tuple, set)):
        return [text for item in items for text in texts(item, depth - 1)]
    return []


def contains(outer: CodeType, code: CodeType) -> bool:
    """Return whether a function or comprehension is defined inside another function."""
    return any(inner is code or contains(inner, code) for inner in outer.co_consts if isinstance(inner, CodeType))


def _error_types() -> list[type[BaseException]]:
    if not importlib.util.find_spec("botocore"):
        return [urllib.error.HTTPError]
    from botocore import exceptions

    return [urllib.error.HTTPError, exceptions.ClientError, exceptions.ConnectionError, exceptions.HTTPClientError]


def _describe(error: BaseException, test: CodeType | None) -> FailedCall:
    """Describe the call that is creating `error`, from the current stacks."""
    running = dict(entry for top in sys._current_frames().values() for entry in traceback.walk_stack(top))
    call = FailedCall(error, next((line for frame, line in running.items() if frame.f_code is test), None), running)
    for frame, _ in traceback.walk_stack(inspect.currentframe()):
        call.is_in_test_thread = frame.f_code is test
        if call.is_in_test_thread:
            break
        if package(frame) in CLIENT_PACKAGES:
            parameters = frame.f_locals.get("api_params")
            call.plaintexts.extend(texts(parameters.get("Plaintext")) if isinstance(parameters, dict) else [])
        elif frame.f_globals is not globals():
            call.frames.append(frame)
    return call
