"""Check a test's invariants, and tell the explorer when the test ran and why it failed."""

from __future__ import annotations

import contextlib
import dataclasses
import inspect
from collections.abc import AsyncIterator, Callable, Generator, Iterator
from typing import Any, TypeVar
from unittest import mock

import pytest

from ._attach import notify_explorer
from ._failed_calls import frames_of, record_child_starts, record_failed_calls
from ._pytest_rerun import is_in_unittest_fixture
from ._test_lines import failed_assertion, label_own_calls
from ._verdict import Evidence

F = TypeVar("F", bound=Callable[[], object])

# The attributes of a test item that count its invariants, and mark it as having violated one.
INVARIANTS = "_keyrum_invariants"
VIOLATED = "_keyrum_violated"


def invariant_decorator(item: pytest.Item) -> Callable[[F], F]:
    """Return the value of the fixture `keyrum_invariant`."""

    def check(condition: Callable[[], object]) -> None:
        notify_explorer("heal")
        name = getattr(condition, "__name__", "the invariant")
        try:
            result = condition()
            is_undecided = _is_undecided(result)
            if not is_undecided and result is not None and not result:
                pytest.fail(f"the invariant {name} returned {result!r}")
        except (Exception, pytest.fail.Exception):
            vars(item)[VIOLATED] = True
            notify_explorer("failure", {"kind": "violation", "invariant": f"{name} in {item.name}"})
            raise
        if is_undecided:
            if inspect.iscoroutine(result):
                result.close()
            kind = type(result).__name__
            raise TypeError(f"the invariant {name} returned a {kind}, which is always true: use all() or asyncio.run()")

    def state(condition: F) -> F:
        if inspect.iscoroutinefunction(condition) or inspect.isgeneratorfunction(condition):
            raise TypeError("an invariant must be a plain function: call asyncio.run in it to await a result")
        vars(item)[INVARIANTS] = vars(item).get(INVARIANTS, 0) + 1
        # Finalizers run in reverse order, so the test's fixtures are still set up.
        item.addfinalizer(lambda: check(condition))
        return condition

    return state


def _is_undecided(result: object) -> bool:
    """Return whether an invariant's result is true whatever its conditions are."""
    if isinstance(result, (list, tuple, set)):
        return any(isinstance(value, bool) for value in result)
    return isinstance(result, (Iterator, AsyncIterator)) or inspect.isawaitable(result)


@contextlib.contextmanager
def _record_expected_errors(errors: list[BaseException]) -> Iterator[None]:
    """Record the errors that `pytest.raises` blocks catch."""
    fill = pytest.ExceptionInfo.fill_unfilled

    def record(info: Any, caught: Any) -> None:
        errors.append(caught[1])
        fill(info, caught)

    with mock.patch.object(pytest.ExceptionInfo, "fill_unfilled", record):
        yield


class ReportFailures:
    """A plugin that collects the evidence of each test, and reports what its failure means."""

    def __init__(self) -> None:
        self._evidence = Evidence()
        # pytest reports subtests, unlike the test itself, while the test runs.
        self._is_test_running = False

    def pytest_runtest_logstart(self) -> None:
        """Forget the previous test."""
        self._evidence = Evidence()

    @pytest.hookimpl(hookwrapper=True, trylast=True)
    def pytest_runtest_call(self, item: pytest.Item) -> Generator[None, object, None]:
        """Record the errors in the test, and report its end before pytest formats a traceback."""
        self._evidence.test = getattr(inspect.unwrap(getattr(item, "function", id)), "__code__", None)
        notify_explorer("test", {"event": "start"})
        evidence = self._evidence
        with contextlib.ExitStack() as recorders:
            recorders.enter_context(record_failed_calls(evidence.recorded, evidence.test))
            recorders.enter_context(label_own_calls(evidence.test))
            recorders.enter_context(record_child_starts(evidence.child_starts_ms))
            recorders.enter_context(_record_expected_errors(evidence.expected))
            self._is_test_running = True
            yield
            self._is_test_running = False
        notify_explorer("test", {"event": "end", "name": item.nodeid, "invariants": vars(item).get(INVARIANTS, 0)})

    @pytest.hookimpl(hookwrapper=True)
    def pytest_runtest_teardown(self) -> Generator[None, object, None]:
        """Record the errors in the teardown, which a lasting fault can also reach."""
        with record_failed_calls(self._evidence.recorded, None):
            yield

    def pytest_assertrepr_compare(self, op: str, left: object, right: object) -> None:
        """Record the values in a failed assertion."""
        self._evidence.comparisons.append((op, left, right))

    @pytest.hookimpl(hookwrapper=True, tryfirst=True)
    def pytest_runtest_makereport(self, item: pytest.Item, call: pytest.CallInfo[None]) -> Generator[None, Any, None]:
        """Report a failure. A fixture's teardown can have assertions too."""
        report = (yield).get_result()
        # pytest runs unittest's fixtures as part of the test, but their errors are not the test's.
        has_fixture_failed = call.excinfo is not None and is_in_unittest_fixture(frames_of(call.excinfo.value))
        body_calls = [failed for failed in self._evidence.recorded if not is_in_unittest_fixture(failed.frames)]
        body = dataclasses.replace(self._evidence, recorded=body_calls)

        has_body_passed = call.when == "call" and (report.passed or has_fixture_failed) and not self._is_test_running
        if has_body_passed and body.has_expected_every_error():
            notify_explorer("failure", {"kind": "safe"})
        if call.when == "setup" or not report.failed or VIOLATED in vars(item):
            return

        is_teardown = call.when == "teardown" or has_fixture_failed
        evidence = self._evidence if is_teardown else body
        # A plugin for soft assertions fails a test without an exception.
        kinds = evidence.judge(call.excinfo.value, is_teardown=is_teardown) if call.excinfo else {"unclear"}
        details: dict[str, dict[str, object]] = {
            "violation": {"invariant": f"an assertion in {item.name}"},
            "child-failed": {"started_ms": max(self._evidence.child_starts_ms, default=0)},
        }
        for kind in kinds:
            notify_explorer("failure", {"kind": kind, **details.get(kind, {})})
        if call.excinfo and kinds - {"safe", "violation"}:
            notify_explorer("assertion", failed_assertion(call.excinfo.value, self._evidence.test))
        self._evidence.comparisons = []
        if self._is_test_running and kinds <= {"safe", "error-status"}:
            for failed in body_calls:
                failed.has_ended_subtest = True
