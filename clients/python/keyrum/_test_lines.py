"""Name the line of each KMS call in a test's own body, which the explorer tells apart from the application's calls."""

from __future__ import annotations

import contextlib
import importlib.util
import inspect
import json
import traceback
from collections.abc import Iterator
from types import CodeType
from typing import Any
from unittest import mock

from ._errors import is_part_of, location, package

# Holds `FILE:LINE` as a JSON string. It is added after the request has been signed.
LINE_HEADER = "x-keyrum-test-line"

# The packages between a test and its request.
CLIENT_PACKAGES = ("aiobotocore", "botocore", __package__)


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


def _calling_line(test: CodeType) -> str | None:
    """Return the line that has called the SDK, if it is in the test's body."""
    for frame, line in traceback.walk_stack(inspect.currentframe()):
        if package(frame) not in CLIENT_PACKAGES:
            return location(test.co_filename, line) if is_part_of(test, frame.f_code) else None
    return None
