"""Observe what only the explorer needs to know of a test's body: the errors that it catches, and what it compares."""

from __future__ import annotations

import contextlib
import inspect
import sys
import traceback
from collections.abc import Callable, Iterator
from types import CodeType, FrameType
from typing import Any

import pytest

from ._errors import frames_of, package
from ._patches import patched

# These exceptions only end a loop, a generator or an `await`.
CONTROL_FLOW = (StopIteration, StopAsyncIteration, GeneratorExit)

# The operator of each of unittest's comparisons, and the parameters that hold its operands.
UNITTEST_COMPARISONS = {"assertEqual": ("==", "first", "second"), "assertIn": ("in", "member", "container")}

# A longer text or collection is no error message, code or set of statuses.
OPERAND_LENGTH_MAX = 20_000


@contextlib.contextmanager
def watch_errors(test: CodeType | None, on_error: Callable[[BaseException], None]) -> Iterator[None]:
    """Call `on_error` once for each exception that reaches the test function or a `pytest.raises` block."""
    seen: dict[int, BaseException] = {}
    fill = pytest.ExceptionInfo.fill_unfilled

    def notice(error: BaseException) -> None:
        if not isinstance(error, CONTROL_FLOW) and id(error) not in seen:
            seen[id(error)] = error
            on_error(error)

    def fill_and_notice(info: Any, caught: Any) -> None:
        notice(caught[1])
        fill(info, caught)

    def trace(frame: FrameType, event: Any, argument: Any) -> Any:
        other_local = None if other is None else other(frame, event, argument)
        # The trace function of coverage.py installs itself again whenever it sees a call.
        sys.settrace(trace)

        def trace_test(frame: FrameType, event: Any, argument: Any) -> Any:
            if event == "exception":
                notice(argument[1])
            if other_local is not None:
                other_local(frame, event, argument)
            return trace_test

        return trace_test if frame.f_code is test else other_local

    # Only tracing sees an `except` block. The trace function of a coverage tool still gets every event.
    other = sys.gettrace()
    sys.settrace(trace)
    try:
        with patched(pytest.ExceptionInfo, "fill_unfilled", fill_and_notice):
            yield
    finally:
        sys.settrace(other)


class Comparisons:
    """A plugin that remembers the last comparison of a failed `assert` statement."""

    def __init__(self) -> None:
        self._last: tuple[str, Any, Any] = ("", None, None)
        self._stack: list[tuple[FrameType, int]] = []

    def pytest_assertrepr_compare(self, op: str, left: object, right: object) -> None:
        """Remember a comparison, and the statements that are running."""
        self._last, self._stack = (op, left, right), list(traceback.walk_stack(inspect.currentframe()))

    def operands(self, error: BaseException) -> list[object]:
        """Return the operands of the `==` or `in` whose failure has raised an error, or else an empty list."""
        op, left, right = self._comparison(error)
        left = _plain(left)
        if op == "in" and isinstance(right, (list, tuple, set, frozenset)) and len(right) <= OPERAND_LENGTH_MAX:
            members = [_plain(member) for member in right]
            return [] if left in members else [left, None if None in members else members]

        # pytest also reports a comparison that held, before an `and` or after a `not`.
        right = _plain(right)
        if op == "in" and isinstance(left, str) and isinstance(right, str):
            return [] if left in right else [left, right]
        return [left, right] if op == "==" and left != right else []

    def _comparison(self, error: BaseException) -> tuple[str, Any, Any]:
        if not isinstance(error, AssertionError):
            return ("", None, None)
        for frame in frames_of(error):
            if package(frame) == "unittest" and frame.f_code.co_name in UNITTEST_COMPARISONS:
                op, left, right = UNITTEST_COMPARISONS[frame.f_code.co_name]
                return (op, frame.f_locals.get(left), frame.f_locals.get(right))
        raised_at = list(traceback.walk_tb(error.__traceback__))[-1:]
        return self._last if raised_at and raised_at[0] in self._stack else ("", None, None)


def _plain(value: object) -> str | int | None:
    """Return a text or an integer without its subclass, such as `HTTPStatus`, and None for any other value."""
    if isinstance(value, str):
        return str.__str__(value) if len(value) <= OPERAND_LENGTH_MAX else None
    return int(value) if isinstance(value, int) and not isinstance(value, bool) and value.bit_length() < 64 else None
