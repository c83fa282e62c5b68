"""The HTTP client of the control API."""

from __future__ import annotations

import contextlib
import http.client
import json
import re
import ssl
import time
import urllib.parse
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from ._program import KeyrumError

# OpenSSL's flag for trusting a certificate that is not a root. The ssl module names it from Python 3.10 on.
VERIFY_X509_PARTIAL_CHAIN = 0x80000


class ControlError(KeyrumError):
    """The control API rejected a request."""

    def __init__(self, message: str, status: int = 0) -> None:
        super().__init__(message)
        self.status = status


class ControlApi:
    """The control API at an endpoint. `certificate` is the endpoint's `--tls-cert` file, if it has one."""

    def __init__(self, endpoint: str, timeout: float | None = 60, certificate: Path | None = None) -> None:
        self._endpoint = endpoint
        self._timeout = timeout
        self._certificate = certificate

    def without_timeout(self) -> ControlApi:
        """Return a client of the same API that waits for a response as long as it takes."""
        return ControlApi(self._endpoint, None, self._certificate)

    def send(self, method: str, path: str, content: bytes | None, headers: Mapping[str, str]) -> tuple[int, str]:
        """Send a request for any path of the endpoint, and return the response's status and body."""
        try:
            with contextlib.closing(self._connect()) as connection:
                connection.request(method, path, content, headers)
                response = connection.getresponse()
                return response.status, response.read().decode()
        except (OSError, http.client.HTTPException) as error:
            raise KeyrumError(f"cannot reach the cluster at {self._endpoint}: {error}") from error
        except Exception as error:
            raise KeyrumError(
                f"cannot reach the cluster at {self._endpoint}: {error}\nIf a plugin blocks sockets, allow the "
                "cluster's host. For pytest-socket, pass --allow-hosts=127.0.0.1"
            ) from error

    def request(self, method: str, path: str, body: Mapping[str, object] | None = None) -> Any:
        """Send a request for a path below `/_keyrum/`, and return the decoded response."""
        content = None if body is None else _encode(body)
        headers = {} if body is None else {"Content-Type": "application/json"}
        status, text = self.send(method, f"/_keyrum/{path}", content, headers)
        if status != http.client.OK:
            raise ControlError(_error_message(text) or f"HTTP status {status}", status)
        return json.loads(text)

    def account_of(self, access_key: str) -> str | None:
        """Return the account of a made-up access key, or None if the endpoint rejects that key."""
        now = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
        credential = f"{access_key}/{now[:8]}/us-east-1/sts/aws4_request"
        headers = {
            "Authorization": f"AWS4-HMAC-SHA256 Credential={credential}, SignedHeaders=host, Signature={'0' * 64}",
            "Content-Type": "application/x-www-form-urlencoded",
            "X-Amz-Date": now,
        }
        _, identity = self.send("POST", "/", b"Action=GetCallerIdentity&Version=2011-06-15", headers)
        account = re.search(r"<Account>(\d+)</Account>", identity)
        return account[1] if account else None

    def _connect(self) -> http.client.HTTPConnection:
        # Avoid urllib's opener, which would use a proxy from the environment.
        url = urllib.parse.urlsplit(self._endpoint)
        if url.scheme != "https":
            return http.client.HTTPConnection(url.netloc, timeout=self._timeout)
        context = ssl.create_default_context(cafile=self._certificate)
        if self._certificate:
            # Trust the configured certificate itself, whatever its issuer and host names are.
            context.check_hostname = False
            context.verify_flags = ssl.VerifyFlags(VERIFY_X509_PARTIAL_CHAIN)
        return http.client.HTTPSConnection(url.netloc, timeout=self._timeout, context=context)


def _encode(body: Mapping[str, object]) -> bytes:
    """Return JSON in which `?` replaces each lone surrogate, as in a test's message, which the cluster would reject."""
    return json.dumps(body, ensure_ascii=False).encode(errors="replace")


def _error_message(body: str) -> str:
    try:
        return str(json.loads(body)["error"])
    except (ValueError, LookupError, TypeError):
        return body.strip()
