"""Tell the explorer why a test failed under a fault. An exit status cannot tell harm from a safe failure.

The first rule that applies decides:

1. An assertion that forbids the data of a failed KMS call, such as `CARD not in store(CARD)`, is a violation.
2. The failure is safe if the KMS error reached the test, as itself or as an exception of the code under test.
3. An assertion that fails after the code has discarded the error, with no way to report it, is a violation.
4. Anything else is unclear: `assert save(CARD) == 200` may detect harm, or merely expect success. A test that states
   its invariants has said what harm is, so its other failures are safe.
"""

from __future__ import annotations

import ast
import contextlib
import functools
import importlib.util
import inspect
import linecache
import traceback
import urllib.error
from collections.abc import Callable, Collection, Generator, Iterator, Mapping
from dataclasses import dataclass
from types import CodeType, FrameType
from typing import Any, TypeVar
from unittest import mock

import pytest

from ._attach import explorer_facts
from ._control import ControlApi, ControlError

F = TypeVar("F", bound=Callable[[], object])

# The attributes that mark a test item as having stated an invariant, and as having violated one.
HAS_INVARIANT = "_keyrum_has_invariant"
VIOLATED = "_keyrum_violated"

# The error codes of the faults under which a test may fail.
INJECTED_CODES = ("ThrottlingException", "ServiceUnavailable", "DisabledException", "KMSInternalException")

# The packages whose own handlers and arguments say nothing about the code under test.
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
            if result is not None and not result:
                pytest.fail(f"the invariant {name} returned {result!r}")
        except (Exception, pytest.fail.Exception):
            vars(item)[VIOLATED] = True
            _notify_explorer("failure", {"kind": "violation", "invariant": f"{name} in {item.name}"})
            raise

    def state(condition: F) -> F:
        if inspect.iscoroutinefunction(condition) or inspect.isgeneratorfunction(condition):
            raise TypeError("an invariant must be a plain function: call asyncio.run in it to await a result")
        vars(item)[HAS_INVARIANT] = True
        # Finalizers run in reverse order, so the test's fixtures are still set up.
        item.addfinalizer(lambda: check(condition))
        return condition

    return state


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
    arguments: list[bytes]


class ReportFailures:
    """A plugin that records the KMS errors and the failed comparisons of a test, and reports why it failed."""

    def __init__(self) -> None:
        self._calls: list[FailedCall] = []
        self._comparisons: list[tuple[str, Any, Any]] = []

    @pytest.hookimpl(hookwrapper=True)
    def pytest_runtest_call(self, item: pytest.Item) -> Generator[None, object, None]:
        """Record each error that a client creates, because the code under test may catch it."""
        test = getattr(inspect.unwrap(getattr(item, "function", id)), "__code__", None)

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

    def _report(self, item: pytest.Item, error: BaseException, *, is_teardown: bool) -> None:
        # The client retries some errors itself.
        calls = [failed for failed in self._calls if not _is_caught_by_client(failed.error)]
        is_assertion = isinstance(error, (AssertionError, pytest.fail.Exception))
        # A cleanup can fail because the test did not finish.
        if is_teardown and not is_assertion:
            return
        is_leak = is_assertion and any(
            _forbids_data(failed, *values) for failed in calls for values in self._comparisons
        )
        if not is_leak and self._has_reached_test(error, calls, is_assertion=is_assertion):
            return
        if is_leak or (is_assertion and any(map(_is_discarded, calls))):
            _notify_explorer("failure", {"kind": "violation", "invariant": f"an assertion in {item.name}"})
        elif HAS_INVARIANT not in vars(item):
            _notify_explorer("failure", {"kind": "unclear"})

    def _has_reached_test(self, error: BaseException, calls: list[FailedCall], *, is_assertion: bool) -> bool:
        causes = list(_causes(error))
        is_caused = any(failed.error is cause for failed in calls for cause in causes)
        if not is_assertion:
            # Another client's errors are not recorded. The code may also raise its own error after the handler.
            raising = {frame for cause in causes for frame, _ in traceback.walk_tb(cause.__traceback__)}
            return is_caused or not calls or any(raising.intersection(failed.frames) for failed in calls)
        if is_caused:
            # `pytest.fail` in a handler only passes the error on, but an assertion in `finally` checks something.
            *_, (frame, line) = traceback.walk_tb(error.__traceback__)
            checks = [node for node in _enclosing(frame, line) if isinstance(node, ast.Assert)]
            if all(isinstance(node.test, ast.Constant) for node in checks):
                return True
        # The test expects another error code.
        compared = [text for op, *values in self._comparisons if op in ("==", "in") for text in _texts(values, 1)]
        return any(code.encode() in text for code in INJECTED_CODES for text in compared)


def _error_types() -> list[type[BaseException]]:
    if not importlib.util.find_spec("botocore"):
        return [urllib.error.HTTPError]
    from botocore.exceptions import BotoCoreError, ClientError

    return [urllib.error.HTTPError, BotoCoreError, ClientError]


def _code(error: BaseException) -> object:
    response = vars(error).get("response")
    return response.get("Error", {}).get("Code") if isinstance(response, dict) else None


def _is_in_client(frame: FrameType) -> bool:
    return str(frame.f_globals.get("__name__")).partition(".")[0] in CLIENT_PACKAGES


def _is_caught_by_client(error: BaseException) -> bool:
    return error.__traceback__ is None or _is_in_client(error.__traceback__.tb_frame)


def _failed_call(error: BaseException, test: CodeType | None) -> FailedCall:
    """Describe the call that is creating `error`, from the current stack."""
    call = FailedCall(error, [], [], [])
    for frame, _ in traceback.walk_stack(inspect.currentframe()):
        if frame.f_code is test:
            break
        if _is_in_client(frame):
            parameters = frame.f_locals.get("api_params")
            call.plaintexts.extend(_texts(parameters.get("Plaintext")) if isinstance(parameters, dict) else [])
        elif frame.f_globals is not globals():
            code = frame.f_code
            names = code.co_varnames[: code.co_argcount + code.co_kwonlyargcount]
            call.frames.append(frame)
            call.arguments.extend(_texts([frame.f_locals.get(name) for name in names]))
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


def _forbids_data(call: FailedCall, op: str, left: Any, right: Any) -> bool:
    """Return whether a comparison failed because it found data that the call was meant to protect."""
    if op not in ("not in", "!=") or not isinstance(left, (str, bytes)) or len(left) < TEXT_LENGTH_MIN:
        return False
    # pytest also reports the comparisons that held before an `and`.
    if not (left == right if op == "!=" else isinstance(right, Collection) and left in right):
        return False
    # An argument in a list may be the name of an item that is reported as failed.
    data = call.plaintexts + (call.arguments if isinstance(right, (str, bytes, bytearray)) else [])
    return any(_texts(left)[0] in text for text in data)


def _causes(error: BaseException) -> Iterator[BaseException]:
    """Yield an exception, and all exceptions that it groups or that led to it."""
    pending, seen = [error], set()
    while pending:
        error = pending.pop()
        if id(error) not in seen:
            seen.add(id(error))
            yield error
            grouped = getattr(error, "exceptions", ())
            related = [error.__cause__, error.__context__, *(grouped if isinstance(grouped, tuple) else ())]
            pending += [other for other in related if isinstance(other, BaseException)]


def _enclosing(frame: FrameType, line: int) -> list[ast.stmt]:
    """Return the statements that contain a line of a frame's file, outermost first. Empty without the source."""
    try:
        nodes = ast.walk(ast.parse("".join(linecache.getlines(frame.f_code.co_filename))))
    except SyntaxError:
        return []
    return [node for node in nodes if isinstance(node, ast.stmt) and node.lineno <= line <= (node.end_lineno or 0)]


def _is_discarded(call: FailedCall) -> bool:
    """Return whether an empty handler caught the call's error, and no function up to the test can report a failure."""
    caught = call.error.__traceback__
    if caught is None or not _has_empty_handler(caught.tb_frame, caught.tb_lineno):
        return False
    callers = call.frames[call.frames.index(caught.tb_frame) :] if caught.tb_frame in call.frames else []
    return not any(map(_can_report, callers))


def _has_empty_handler(frame: FrameType, line: int) -> bool:
    for node in reversed(_enclosing(frame, line)):
        if isinstance(node, ast.With) and any("suppress(" in ast.unparse(item) for item in node.items):
            return True
        if isinstance(node, ast.Try) and node.handlers:
            handling = [statement for handler in node.handlers for statement in handler.body]
            return all(isinstance(statement, (ast.Pass, ast.Continue)) for statement in handling)
    return False


def _can_report(frame: FrameType) -> bool:
    """Return whether a frame's function has a result. A function without source may have one."""
    statements = _enclosing(frame, frame.f_lineno)
    functions = [node for node in statements if isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef))]
    return not functions or any(
        isinstance(node, (ast.Return, ast.Yield)) and node.value is not None for node in ast.walk(functions[-1])
    )
