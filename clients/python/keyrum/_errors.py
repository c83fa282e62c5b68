"""Describe an exception for the test protocol: its link to failed calls, and where it was raised."""

from __future__ import annotations

import traceback
from collections.abc import Iterator
from http.client import HTTPConnection
from pathlib import Path
from types import CodeType, FrameType
from typing import Any

from ._proxy import is_cluster

# The attribute in which an exception holds the fields that its origin has decided, such as the kind `may_fail`.
DECLARED = "_keyrum_declared"

# The attribute in which an exception carries the numbers of the faults of the `with` blocks that it left.
CLEARED_FAULTS = "_keyrum_cleared_faults"

# How many request IDs to send. An exception group can have any number of members.
REQUEST_IDS_MAX = 64

# How many lines of an error message are reported, and how many characters of each. The values in which two
# collections differ come after several lines of headings.
MESSAGE_LINES_MAX = 20
LINE_CHARACTERS_MAX = 1000

# The base classes of botocore's timeouts and connection errors.
UNANSWERED_CLASSES = {"botocore.exceptions.ConnectionError", "botocore.exceptions.HTTPClientError"}

# The directory in which the process has started. A test can change the current one.
START_DIRECTORY = Path.cwd()


def describe(error: BaseException, test: CodeType | None, *, is_body: bool = True) -> dict[str, Any]:
    """Return the facts about a failure of the function `test`."""
    frames = traceback.extract_tb(error.__traceback__)
    # The innermost statement of the test's file says more than that of a library.
    own_frames = [frame for frame in frames if test and frame.filename == test.co_filename]
    frame = (own_frames or frames)[-1] if frames else None
    text = "".join([f"{frame.line}\n" if frame else "", *traceback.format_exception_only(type(error), error)])
    lines = [line[:LINE_CHARACTERS_MAX] for line in text.splitlines() if line.strip()]

    return {
        "kind": "failure",
        **links(error, test, is_body=is_body),
        "message": "\n".join(lines[: 1 + MESSAGE_LINES_MAX]),
        "location": location(frame.filename, frame.lineno) if frame else None,
        "faults": sorted({number for each in _history(error) for number in vars(each).get(CLEARED_FAULTS, [])}),
        **vars(error).get(DECLARED, {}),
    }


def links(error: BaseException, test: CodeType | None, *, is_body: bool = True) -> dict[str, Any]:
    """Return the facts that tie an error to failed calls. Outside a test's body, only explicit causes count."""
    chain = list(_chain(error, test, follows_context=is_body))
    request_ids = dict.fromkeys(filter(None, map(_request_id, chain)))
    return {
        "request_ids": list(request_ids)[:REQUEST_IDS_MAX],
        "unanswered": any(map(_is_unanswered, chain)),
    }


def split(error: BaseException, test: CodeType | None) -> list[BaseException]:
    """Return each failure in an error: the members of a group, and then the earlier errors that these have replaced.

    For example, a KMS error in a `finally` block replaces a failed assertion, which must not be lost. If a failed call
    has caused one of the members, that one comes first.
    """
    failures, parts = [], [error]
    for each in parts:
        if (members := _members(each)) and DECLARED not in vars(each):
            parts += [member for member in members if not _is_among(member, parts)]
        else:
            failures.append(_rejected(each) or each)
    failures.sort(key=lambda each: not links(each, test)["request_ids"])

    causes = [cause for each in failures for cause in _chain(each, test) if not _is_assertion(cause)]
    for earlier in (earlier for each in parts for earlier in _history(each)):
        is_separate = _is_assertion(earlier) or _has_reached(earlier, test)
        if is_separate and not _is_among(earlier, [*parts, *causes, *failures]):
            failures.append(earlier)
    return failures


def frames_of(error: BaseException) -> list[FrameType]:
    """Return the frames of an error's traceback, outermost first."""
    return [frame for frame, _ in traceback.walk_tb(error.__traceback__)]


def package(frame: FrameType) -> str:
    """Return the top-level package of a frame's code."""
    return str(frame.f_globals.get("__name__")).partition(".")[0]


def is_part_of(test: CodeType, code: CodeType) -> bool:
    """Return whether code is a test function's own, or that of a function or comprehension inside it."""
    return code is test or any(is_part_of(inner, code) for inner in test.co_consts if isinstance(inner, CodeType))


def location(file: str, line: int | None) -> str:
    """Return `FILE:LINE`, with a relative path if possible."""
    return f"{file}:{line}".removeprefix(f"{START_DIRECTORY}/")


def _chain(error: BaseException, test: CodeType | None, *, follows_context: bool = True) -> Iterator[BaseException]:
    """Yield an error, its causes and the members of groups, outermost first.

    `__context__` is a cause only if the application was handling it. The test's own handler may have looked for harm.
    So may an assertion anywhere, which therefore has no causes.
    """
    pending = [error]
    for each in pending:
        yield each
        linked = [each.__cause__, *_members(each)]
        if follows_context and each.__context__ is not None and not _has_reached(each.__context__, test):
            linked.append(each.__context__)
        for cause in [] if _is_assertion(each) else linked:
            if cause is not None and not _is_among(cause, pending):
                pending.append(cause)


def _history(error: BaseException) -> list[BaseException]:
    """Return an error, and those that were being handled when it was raised or that have caused it, latest first."""
    history = [error]
    for each in history:
        for earlier in (each.__cause__, each.__context__):
            if earlier is not None and not _is_among(earlier, history):
                history.append(earlier)
    return history


def _members(error: BaseException) -> list[BaseException]:
    members = getattr(error, "exceptions", None)
    return [member for member in members if isinstance(member, BaseException)] if isinstance(members, tuple) else []


def _is_among(error: BaseException, errors: list[BaseException]) -> bool:
    # An exception class may define its own equality.
    return any(error is other for other in errors)


def _has_reached(error: BaseException, test: CodeType | None) -> bool:
    return test is not None and any(is_part_of(test, frame.f_code) for frame in frames_of(error))


def _is_assertion(error: BaseException) -> bool:
    # The exception of `pytest.fail` is no `Exception`, and this module does not import pytest.
    return isinstance(error, AssertionError) or (not isinstance(error, Exception) and type(error).__name__ == "Failed")


def _rejected(error: BaseException) -> BaseException | None:
    """Return the error that `pytest.raises` or `assertRaises` has found to differ from the expected one."""
    for frame in frames_of(error):
        is_catcher = frame.f_code.co_name == "__exit__" and package(frame) in ("_pytest", "unittest")
        if is_catcher and any(value is error.__context__ for value in frame.f_locals.values()):
            # A `check` function is an assertion of the test, which may have found harm.
            has_check = getattr(frame.f_locals.get("self"), "check", None) is not None
            return None if has_check or DECLARED in vars(error) else error.__context__
    return None


def _request_id(error: BaseException) -> str | None:
    """Return the request ID in the error of botocore, or in that of an HTTP client such as urllib or requests."""
    response = vars(error).get("response")
    if isinstance(response, dict):
        metadata = response.get("ResponseMetadata")
        found = metadata.get("RequestId") if isinstance(metadata, dict) else None
    else:
        headers: Any = getattr(error if response is None else response, "headers", None)
        found = headers.get("x-amzn-RequestId") if hasattr(headers, "get") else None
    return found if isinstance(found, str) else None


def _is_unanswered(error: BaseException) -> bool:
    """Return whether an error is a timeout or a lost connection of botocore, or of another client of the cluster."""
    if any(f"{base.__module__}.{base.__name__}" in UNANSWERED_CLASSES for base in type(error).__mro__):
        return True
    owners = [frame.f_locals.get("self") for frame in frames_of(error) if package(frame) == "http"]
    return any(is_cluster(f"{each.host}:{each.port}") for each in owners if isinstance(each, HTTPConnection))
