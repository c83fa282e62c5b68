"""Tell the explorer why a test failed under a fault. An exit status cannot tell harm from a safe failure.

The first rule that applies decides:

1. An assertion that finds the plaintext of a failed KMS call, such as `CARD not in store(CARD)`, is a violation.
2. The failure is safe if the KMS error reached the test, as itself or as an exception of the code under test.
3. An assertion that plainly expects success, such as `save(CARD) == 200`, is safe if the test has an invariant, because
   the test has then said what harm is.
4. Anything else is unclear, because it may have detected harm. So is a test that ends before it has stated all of its
   invariants.
"""

from __future__ import annotations

import contextlib
import functools
import hashlib
import importlib.util
import inspect
import itertools
import traceback
import urllib.error
from collections.abc import AsyncIterator, Callable, Collection, Generator, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from types import CodeType, FrameType
from typing import Any, TypeVar
from unittest import mock

import pytest

from ._assertions import expects_success, is_from_cleanup, only_passes_on, package
from ._attach import explorer_facts
from ._control import ControlApi, ControlError

F = TypeVar("F", bound=Callable[[], object])

# The attributes of a test item that count its invariants, and mark it as having violated one.
INVARIANTS = "_keyrum_invariants"
VIOLATED = "_keyrum_violated"

# The error codes of the faults under which a test may fail.
INJECTED_CODES = ("ThrottlingException", "ServiceUnavailable", "DisabledException", "KMSInternalException")

# The packages whose own handlers say nothing about the code under test.
CLIENT_PACKAGES = ("aiobotocore", "botocore", "urllib")

# A shorter text occurs in other data by chance.
TEXT_LENGTH_MIN = 4


def invariant_decorator(item: pytest.Item) -> Callable[[F], F]:
    """Return the value of the fixture `keyrum_invariant`."""

    def check(condition: Callable[[], object]) -> None:
        _notify_explorer("heal")
        name = getattr(condition, "__name__", "the invariant")
        try:
            result = condition()
            is_undecided = _is_undecided(result)
            if not is_undecided and result is not None and not result:
                pytest.fail(f"the invariant {name} returned {result!r}")
        except (Exception, pytest.fail.Exception):
            vars(item)[VIOLATED] = True
            _notify_explorer("failure", {"kind": "violation", "invariant": f"{name} in {item.name}"})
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


def _notify_explorer(route: str, body: Mapping[str, object] | None = None) -> None:
    # An older `keyrum` binary lacks these routes.
    with contextlib.suppress(ControlError):
        if explorer := explorer_facts():
            ControlApi(explorer["endpoint"]).request("POST", f"explore/{route}", body)


@dataclass(frozen=True)
class FailedCall:
    """A KMS call that raised an error, with the frames between the client and the test, innermost first."""

    error: BaseException
    frames: list[FrameType]
    plaintexts: list[bytes]


class ReportFailures:
    """A plugin that records the KMS errors and the failed comparisons of a test, and reports why it failed."""

    def __init__(self, directory: Path) -> None:
        """`directory` lasts for all runs of an exploration, and is removed after it."""
        self._directory = directory
        self._calls: list[FailedCall] = []
        self._comparisons: list[tuple[str, Any, Any]] = []

    @pytest.hookimpl(hookwrapper=True)
    def pytest_runtest_call(self, item: pytest.Item) -> Generator[None, object, None]:
        """Record the errors in the test."""
        yield from self._record_errors(_test_code(item))

    @pytest.hookimpl(hookwrapper=True)
    def pytest_runtest_teardown(self) -> Generator[None, object, None]:
        """Record the errors in the teardown, which a lasting fault can also reach."""
        yield from self._record_errors(None)

    def _record_errors(self, test: CodeType | None) -> Generator[None, object, None]:
        """Record each error that a client creates, because the code under test may catch it."""

        def recording(create: Callable[..., None]) -> Callable[..., None]:
            @functools.wraps(create)
            def record(error: BaseException, *arguments: object, **more: object) -> None:
                create(error, *arguments, **more)
                if _code(error) in (None, *INJECTED_CODES):
                    self._calls.append(_failed_call(error, test))

            return record

        with contextlib.ExitStack() as patches:
            for kind in _error_types():
                patches.enter_context(mock.patch.object(kind, "__init__", recording(vars(kind)["__init__"])))
            yield

    def pytest_assertrepr_compare(self, op: str, left: object, right: object) -> None:
        """Record the values in a failed assertion."""
        self._comparisons.append((op, left, right))

    @pytest.hookimpl(hookwrapper=True)
    def pytest_runtest_makereport(self, item: pytest.Item, call: pytest.CallInfo[None]) -> Generator[None, Any, None]:
        """Report a failure that is not safe. A fixture's teardown can have assertions too."""
        report = (yield).get_result()
        if call.when == "setup":
            self._calls, self._comparisons = [], []
        elif report.failed and call.excinfo and VIOLATED not in vars(item):
            self._report(item, call.excinfo.value, is_teardown=call.when == "teardown")
            self._comparisons = []
        if call.when == "teardown" and self._has_missed_invariant(item):
            _notify_explorer("failure", {"kind": "unclear"})

    def _has_missed_invariant(self, item: pytest.Item) -> bool:
        """Return whether a test has stated fewer invariants than in an earlier run. The first runs have no faults."""
        record = self._directory / f"invariants-{hashlib.sha256(item.nodeid.encode()).hexdigest()}"
        stated, usual = int(vars(item).get(INVARIANTS, 0)), int(record.read_text()) if record.exists() else 0
        if stated > usual:
            record.write_text(str(stated))
        return stated < usual

    def _report(self, item: pytest.Item, error: BaseException, *, is_teardown: bool) -> None:
        # The client retries some errors itself.
        calls = [failed for failed in self._calls if not _is_caught_by_client(failed.error)]
        test = _test_code(item)
        failures = list(_failures(error, test))
        if any(map(_is_assertion, failures)) and any(
            _finds_plaintext(failed, *values) for failed in calls for values in self._comparisons
        ):
            _notify_explorer("failure", {"kind": "violation", "invariant": f"an assertion in {item.name}"})
            return

        def is_safe(failure: BaseException) -> bool:
            if _is_kms_error(failure, calls):
                return True
            if is_teardown or is_from_cleanup(failure, _frames_from(test, failure)):
                return False
            if not _is_assertion(failure):
                return _is_raised_by_caller(failure, calls, test)
            if only_passes_on(failure):
                # The context is among the failures, and is judged on its own.
                return failure.__context__ in failures
            return expects_success(failure) and (INVARIANTS in vars(item) or self._expects_other_error(calls, test))

        if not all(map(is_safe, failures)):
            _notify_explorer("failure", {"kind": "unclear"})

    def _expects_other_error(self, calls: list[FailedCall], test: CodeType | None) -> bool:
        """Return whether the test has caught a KMS error, and compared its code or message."""
        caught = [failed.error for failed in calls if _frames_from(test, failed.error)]
        texts = [text for error in caught for text in (_code(error), str(error))]
        return any(isinstance(value, str) and value in texts for _, *values in self._comparisons for value in values)


def _test_code(item: pytest.Item) -> CodeType | None:
    return getattr(inspect.unwrap(getattr(item, "function", id)), "__code__", None)


def _is_assertion(error: BaseException) -> bool:
    return isinstance(error, (AssertionError, pytest.fail.Exception))


def _frames_from(test: CodeType | None, error: BaseException) -> list[FrameType]:
    """Return the frames of an error's traceback from the test inwards. Empty if the error did not reach the test."""
    frames = [frame for frame, _ in traceback.walk_tb(error.__traceback__)]
    return list(itertools.dropwhile(lambda frame: frame.f_code is not test, frames))


def _failures(error: BaseException, test: CodeType | None) -> Iterator[BaseException]:
    """Yield an error or the members of its group, and the earlier errors in the test that these have replaced."""
    pending, seen = [error], set()
    while pending:
        error = pending.pop()
        if id(error) not in seen:
            seen.add(id(error))
            if isinstance(members := getattr(error, "exceptions", None), tuple):
                pending += members
            else:
                yield error
            # A client's own errors can lie between the two.
            earlier = error.__context__
            while earlier and not _frames_from(test, earlier):
                earlier = earlier.__context__
            pending += [earlier] if earlier else []


def _is_kms_error(error: BaseException, calls: list[FailedCall]) -> bool:
    # Only botocore's connection errors are recorded.
    is_unrecorded = not calls and isinstance(error, (ConnectionError, urllib.error.URLError))
    return is_unrecorded or any(failed.error is error for failed in calls)


def _is_raised_by_caller(error: BaseException, calls: list[FailedCall], test: CodeType | None) -> bool:
    """Return whether an error came out of a function, other than the test, that had made a failed call."""
    callers = {frame for failed in calls for frame in failed.frames}
    # An error from another thread or task passes through further frames.
    callers.update(frame for failed in calls for frame, _ in traceback.walk_tb(failed.error.__traceback__))
    # The members of a group have no frame of the test.
    frames = _frames_from(test, error)[1:] or [frame for frame, _ in traceback.walk_tb(error.__traceback__)][-1:]
    return any(frame in callers and frame.f_code is not test for frame in frames)


def _error_types() -> list[type[BaseException]]:
    if not importlib.util.find_spec("botocore"):
        return [urllib.error.HTTPError]
    from botocore.exceptions import BotoCoreError, ClientError

    return [urllib.error.HTTPError, BotoCoreError, ClientError]


def _code(error: BaseException) -> object:
    response = vars(error).get("response")
    return response.get("Error", {}).get("Code") if isinstance(response, dict) else None


def _is_in_client(frame: FrameType) -> bool:
    return package(frame) in CLIENT_PACKAGES


def _is_caught_by_client(error: BaseException) -> bool:
    return error.__traceback__ is None or _is_in_client(error.__traceback__.tb_frame)


def _failed_call(error: BaseException, test: CodeType | None) -> FailedCall:
    """Describe the call that is creating `error`, from the current stack."""
    call = FailedCall(error, [], [])
    for frame, _ in traceback.walk_stack(inspect.currentframe()):
        if frame.f_code is test:
            break
        if _is_in_client(frame):
            parameters = frame.f_locals.get("api_params")
            call.plaintexts.extend(_texts(parameters.get("Plaintext")) if isinstance(parameters, dict) else [])
        elif frame.f_globals is not globals():
            call.frames.append(frame)
    return call


def _texts(value: object, depth: int = 3) -> list[bytes]:
    """Return the strings in a value and in its lists and dictionaries, as bytes."""
    if isinstance(value, str):
        return [value.encode(errors="replace")]
    if isinstance(value, (bytes, bytearray)):
        return [bytes(value)]
    items = list(value.values()) if isinstance(value, dict) else value
    if depth and isinstance(items, (list, tuple, set)):
        return [text for item in items for text in _texts(item, depth - 1)]
    return []


def _finds_plaintext(call: FailedCall, op: str, left: Any, right: Any) -> bool:
    """Return whether a comparison failed because it found the plaintext that the call was meant to encrypt."""
    if op not in ("not in", "!=") or not isinstance(left, (str, bytes)) or len(left) < TEXT_LENGTH_MIN:
        return False
    # pytest also reports the comparisons that held before an `and`.
    if not (left == right if op == "!=" else isinstance(right, Collection) and left in right):
        return False
    # A part of the plaintext, such as a name, may also appear in an error message.
    forbidden = _texts(left)[0]
    found = [forbidden, *_texts(right)]
    return any(forbidden in plaintext and plaintext in text for plaintext in call.plaintexts for text in found)
