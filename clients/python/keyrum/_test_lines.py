"""Find the lines of a test that the explorer's report names: its own KMS calls, and its failed assertion."""

from __future__ import annotations

import contextlib
import importlib.util
import inspect
import json
import traceback
from collections.abc import Iterator
from pathlib import Path
from types import CodeType
from typing import Any
from unittest import mock

from ._failed_calls import CLIENT_PACKAGES, contains, package

# Holds `FILE:LINE` as a JSON string. It is added after the request has been signed.
LINE_HEADER = "x-keyrum-test-line"

# The directory in which pytest has started. A test can change the current one.
START_DIRECTORY = Path.cwd()

# How many lines of an error message are reported, and how many characters of each. The values in which two
# collections differ come after several lines of headings.
MESSAGE_LINES_MAX = 20
LINE_CHARACTERS_MAX = 1000


@contextlib.contextmanager
def label_own_calls(test: CodeType | None) -> Iterator[None]:
    """Add its line to each KMS request that the test's own body makes with boto3 or aiobotocore."""
    if test is None or not importlib.util.find_spec("botocore"):
        yield
        return
    from botocore.endpoint import Endpoint

    prepare = Endpoint.prepare_request

    def prepare_with_line(endpoint: Any, request: Any) -> Any:
        prepared = prepare(endpoint, request)
        if endpoint._endpoint_prefix == "kms" and (line := _calling_line(test)):
            prepared.headers[LINE_HEADER] = json.dumps(line)
        return prepared

    with mock.patch.object(Endpoint, "prepare_request", prepare_with_line):
        yield


def failed_assertion(error: BaseException, test: CodeType | None) -> dict[str, object]:
    """Describe the innermost statement of the test's file that an error has passed, or else the one that raised it."""
    frames = traceback.extract_tb(error.__traceback__)
    own_frames = [frame for frame in frames if test and frame.filename == test.co_filename]
    message = "".join(traceback.format_exception_only(type(error), error)).splitlines()
    output = [line[:LINE_CHARACTERS_MAX] for line in message if line.strip()][:MESSAGE_LINES_MAX]
    if not frames:
        return {"location": None, "output": output}

    frame = (own_frames or frames)[-1]
    return {"location": _location(frame.filename, frame.lineno), "output": [frame.line or "", *output]}


def _calling_line(test: CodeType) -> str | None:
    """Return the line that has called the SDK, if it is in the test's body."""
    for frame, line in traceback.walk_stack(inspect.currentframe()):
        if package(frame) not in (*CLIENT_PACKAGES, __package__):
            is_own = frame.f_code is test or contains(test, frame.f_code)
            return _location(test.co_filename, line) if is_own else None
    return None


def _location(file: str, line: int | None) -> str:
    return f"{file}:{line}".removeprefix(f"{START_DIRECTORY}/")
