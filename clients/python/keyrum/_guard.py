"""Refuse the requests that boto3 and aiobotocore would send to AWS.

A mock or a recorded cassette responds to a request that is addressed to AWS, and must keep working. So the SDK's send
method only notes where its request goes. The request fails if it then gets as far as a real connection.
"""

from __future__ import annotations

import contextlib
import contextvars
import urllib.parse
from collections.abc import Callable, Iterator
from typing import Any

from ._patches import wrapped_methods
from ._program import KeyrumError
from ._services import is_aws

# The error for the request that the SDK is sending, if that request must not leave.
_refusal: contextvars.ContextVar[KeyrumError | None] = contextvars.ContextVar("keyrum_refusal", default=None)


def refuse_aws_in_test() -> contextlib.AbstractContextManager[None]:
    """Refuse all requests to AWS for the duration of a `with` block."""
    return _refuse(
        lambda _: True,
        "because the test uses Keyrum. Mock that service, give its client another emulator's endpoint (with "
        "--forward, keyrum_cluster.endpoint), or use @pytest.mark.keyrum(environment=False)",
    )


def refuse_kms_in_collection() -> contextlib.AbstractContextManager[None]:
    """Refuse the requests to AWS KMS for the duration of a `with` block, in which pytest imports modules."""
    return _refuse(
        _is_kms,
        "because pytest is still importing modules. Make the call in a test or fixture that uses keyrum_cluster, or "
        "set keyrum_environment = false",
    )


def refuse_kms_beside_fixture() -> contextlib.AbstractContextManager[None]:
    """Refuse the requests to AWS KMS for the duration of a `with` block, whose test may have forgotten the fixture."""
    return _refuse(
        _is_kms,
        "because other tests of this module use Keyrum. Add keyrum_cluster to this test's arguments, or use "
        "@pytest.mark.keyrum(environment=False) to call AWS",
    )


def _is_kms(host: str) -> bool:
    return not {"kms", "kms-fips"}.isdisjoint(host.split("."))


def _refuse(is_refused: Callable[[str], bool], reason: str) -> contextlib.AbstractContextManager[None]:
    @contextlib.contextmanager
    def sending(url: str) -> Iterator[None]:
        host = urllib.parse.urlsplit(url).hostname or ""
        if not (is_aws(url) and is_refused(host)):
            yield
            return

        refusal = KeyrumError(f"the request to {host} was not sent, {reason}")
        token = _refusal.set(refusal)
        try:
            yield
        except Exception as error:
            # The SDK wraps what its connection raises in an error that it would retry.
            if isinstance(cause := getattr(error, "kwargs", {}).get("error"), KeyrumError):
                raise cause from None
            raise
        finally:
            _refusal.reset(token)

    def note(send: Any) -> Any:
        def send_request(endpoint: Any, request: Any) -> Any:
            with sending(request.url):
                return send(endpoint, request)

        return send_request

    def note_async(send: Any) -> Any:
        async def send_request(endpoint: Any, request: Any) -> Any:
            with sending(request.url):
                return await send(endpoint, request)

        return send_request

    # A connection from the pool is already open, so `request` needs the guard too.
    methods = [f"AWS{scheme}Connection.{name}" for scheme in ("HTTP", "HTTPS") for name in ("connect", "request")]
    httpx_pool = {"AsyncConnectionPool.handle_async_request": _guard}
    return wrapped_methods(
        {
            "botocore.endpoint": {"Endpoint._send": note},
            "botocore.awsrequest": dict.fromkeys(methods, _guard),
            "aiobotocore.endpoint": {"AioEndpoint._send": note_async},
            "aiohttp.connector": {"BaseConnector.connect": _guard},
            "httpcore": httpx_pool,
            "httpcore2": httpx_pool,
        }
    )


def _guard(method: Any) -> Any:
    def guarded(*arguments: Any, **keywords: Any) -> Any:
        if refusal := _refusal.get():
            raise refusal
        return method(*arguments, **keywords)

    return guarded
