"""Decide what a test's failure under a fault means, from the errors and values of the run.

1. It is harm if an assertion has found the plaintext of a failed call.
2. It is safe if the error reached the test, as itself or as the application's own exception. The test may then
   fail while it examines that exception.
3. Otherwise the application has caught the error. That is unclear, unless the failure came from a `may_fail` block.

The explorer decides the kinds for which it needs the calls or the invariants: `later-error`, `child-failed` and
`error-status`. `verdict.js` in the npm package implements the same rule.
"""

from __future__ import annotations

import subprocess
import traceback
import urllib.error
from collections.abc import Collection, Iterator
from dataclasses import dataclass, field
from types import CodeType
from typing import Any, Literal

import pytest

from ._attach import ACCEPTABLE
from ._examination import examines_caught_error
from ._failed_calls import FailedCall, error_code, frames_from, frames_of, package, texts
from ._responses import compares_error_status, expects_ok

Kind = Literal["violation", "safe", "later-error", "child-failed", "error-status", "unclear"]

# A shorter text occurs in other data by chance.
TEXT_LENGTH_MIN = 4


@dataclass
class Evidence:
    """The failed calls of one test, and the operator and operands of each comparison in its failed assertions."""

    test: CodeType | None = None
    recorded: list[FailedCall] = field(default_factory=list)
    expected: list[BaseException] = field(default_factory=list)
    child_starts_ms: list[int] = field(default_factory=list)
    comparisons: list[tuple[str, Any, Any]] = field(default_factory=list)

    def judge(self, error: BaseException, *, is_teardown: bool) -> set[Kind]:
        """Return the kind of each failure that an error consists of."""
        failures = list(self._failures(error))
        if any(map(_is_assertion, failures)) and any(
            _finds_plaintext(call, *values) for call in self._calls for values in self.comparisons
        ):
            return {"violation"}
        if is_teardown:
            # A fault that also fails a cleanup says nothing about the test.
            return {"unclear" for failure in failures if not self._is_kms_error(failure)}
        return {self._kind(failure, failures) for failure in failures}

    def has_expected_every_error(self, handled: BaseException | None = None) -> bool:
        """Return whether calls have failed, and the error of each has reached the test or is the `handled` one."""
        caught = [*self.expected, *([handled] if handled else [])]
        reached = [
            call.has_reached_test
            or frames_from(self.test, call.error)
            or any(call.has_raised(error, self.test) for error in caught)
            for call in self.recorded
            if call.has_reached_test or not call.is_retried
        ]
        return bool(reached) and all(reached)

    @property
    def _calls(self) -> list[FailedCall]:
        return [call for call in self.recorded if not call.is_retried]

    def _kind(self, failure: BaseException, failures: list[BaseException]) -> Kind:
        if ACCEPTABLE in vars(failure):
            return "safe"
        if self.has_expected_every_error(failure.__context__) and examines_caught_error(failure, self.test):
            return "safe"
        if _is_assertion(failure):
            # The context is among the failures, and is judged on its own.
            if (failure.__context__ in failures and _reports_context(failure)) or self._expects_other_error():
                return "later-error" if self._has_continued(failures) else "safe"
            return "error-status" if self._is_error_status(failure) else "unclear"
        if self._is_kms_error(failure) or any(call.has_raised(failure, self.test) for call in self._calls):
            return "later-error" if self._has_continued(failures) else "safe"
        is_from_child = isinstance(failure, subprocess.CalledProcessError) and self.child_starts_ms and not self._calls
        return "child-failed" if is_from_child else "unclear"

    def _is_kms_error(self, error: BaseException) -> bool:
        # Only botocore's connection errors are recorded.
        is_unrecorded = not self._calls and isinstance(error, (ConnectionError, urllib.error.URLError))
        return is_unrecorded or any(call.error is error for call in self._calls)

    def _has_continued(self, failures: list[BaseException]) -> bool:
        """Return whether the test went on after the first failed call that no earlier subtest accounts for."""
        first = next((call for call in self._calls if not call.has_ended_subtest), None)
        if first is None or any(first.has_raised(failure, self.test) for failure in failures):
            return False
        if frames_from(self.test, first.error):
            return not self._expects_other_error()
        entries = [entry for failure in failures for entry in traceback.walk_tb(failure.__traceback__)]
        lines = [line for frame, line in entries if frame.f_code is self.test]
        return first.is_direct(failures, self.test) or first.test_line not in (None, *lines)

    def _expects_other_error(self) -> bool:
        """Return whether the test has caught a KMS error, and compared its code or message."""
        caught = [call.error for call in self._calls if frames_from(self.test, call.error)]
        known = [text for error in caught for text in (error_code(error), str(error))]
        return any(isinstance(value, str) and value in known for _, *pair in self.comparisons[-1:] for value in pair)

    def _is_error_status(self, failure: BaseException) -> bool:
        """Return whether an assertion has only rejected an error response."""
        values = [value for op, *pair in self.comparisons[-1:] if op == "==" for value in pair]
        return compares_error_status(failure, values) or expects_ok(failure, self._calls)

    def _failures(self, error: BaseException) -> Iterator[BaseException]:
        """Yield an error or the members of its group, and the earlier errors in the test that these have replaced."""
        pending, seen = [error], set()
        while pending:
            error = pending.pop()
            if id(error) not in seen:
                seen.add(id(error))
                if isinstance(members := getattr(error, "exceptions", None), tuple) and ACCEPTABLE not in vars(error):
                    pending += members
                else:
                    yield error
                # A client's own errors can lie between the two.
                earlier = error.__context__
                while earlier and not frames_from(self.test, earlier):
                    earlier = earlier.__context__
                pending += [earlier] if earlier else []


def _is_assertion(error: BaseException) -> bool:
    return isinstance(error, (AssertionError, pytest.fail.Exception))


def _reports_context(error: BaseException) -> bool:
    """Return whether `pytest.raises` or `assertRaises` has rejected an error, or `pytest.fail` has quoted it."""
    if isinstance(error, pytest.fail.Exception) and (str(error.__context__) or repr(error.__context__)) in str(error):
        return True
    return any(
        frame.f_code.co_name == "__exit__" and package(frame) in ("_pytest", "unittest") for frame in frames_of(error)
    )


def _finds_plaintext(call: FailedCall, op: str, left: Any, right: Any) -> bool:
    """Return whether a comparison failed because it found the plaintext that the call was meant to encrypt."""
    if op not in ("not in", "!=") or not isinstance(left, (str, bytes)) or len(left) < TEXT_LENGTH_MIN:
        return False
    # pytest also reports the comparisons that held before an `and`.
    if not (left == right if op == "!=" else isinstance(right, Collection) and left in right):
        return False
    # A part of the plaintext, such as a name, may also appear in an error message.
    forbidden = texts(left)[0]
    found = [forbidden, *texts(right)]
    return any(forbidden in plaintext and plaintext in text for plaintext in call.plaintexts for text in found)
