"""Choose the credentials with which a redirected client signs its requests.

A client's own credentials are never refreshed for the cluster: a session from the cluster must not stay in a client
that later calls AWS, and the cluster rejects the session after a reset. Each refreshable credentials object instead
gets a substitute, which starts empty and lasts until the next reset. The STS clients that fetch a substitute are
redirected like any other client.
"""

from __future__ import annotations

import copy
import inspect
from typing import Any

from ._program import KeyrumError
from .cluster import Cluster

# botocore's names for the sources of credentials that call an AWS service which Keyrum does not emulate.
SIGN_IN_METHODS = ("sso", "login")

# The sources that supply the credentials of the machine or of the developer, rather than those of a named role.
AMBIENT_METHODS = (*SIGN_IN_METHODS, "container-role", "custom-process", "env", "iam-role")


class ClusterCredentials:
    """The substitutes for the credentials of the clients that use a cluster."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._substitutes: dict[tuple[Any, int], Any] = {}

    def for_client(self, client: Any, endpoint: str) -> Any:
        """Return the credentials for a botocore or aiobotocore client's request to the cluster's `endpoint`."""
        own = client._request_signer._credentials
        # A client that was created for the cluster may have a source that the test has set up.
        unusable = SIGN_IN_METHODS if client.meta._endpoint_url == endpoint else AMBIENT_METHODS
        if _method(own) in unusable and self._cluster._enforces_iam:
            raise KeyrumError(
                f"the cluster enforces IAM, but cannot tell which identity the client's {own.method!r} credentials "
                "belong to. Select a profile with role_arn or static access keys, or set AWS_ACCESS_KEY_ID and "
                "AWS_SECRET_ACCESS_KEY to `test` to act as the root user"
            )
        return self._substitute(own, unusable, is_async=inspect.iscoroutinefunction(client._make_request))

    def _substitute(self, own: Any, unusable: tuple[str, ...], *, is_async: bool) -> Any:
        static, deferred = _classes(is_async=is_async)
        if own is None or _method(own) in unusable:
            return static("test", "test")
        if _method(own) is None:
            return own
        key = (own, self._cluster._generation)
        if key not in self._substitutes:
            refresh = own._refresh_using
            fetcher: Any = getattr(refresh, "__self__", refresh)
            # A profile with `mfa_serial` wraps the fetcher's method in an object that allows only one call.
            fetcher = getattr(getattr(fetcher, "_refresh", None), "__self__", fetcher)
            if hasattr(fetcher, "_assume_kwargs"):
                fetcher = copy.copy(fetcher)
                # The original cache can hold a session from AWS, and can be a directory that the AWS CLI shares.
                fetcher._cache = {}
                # The cluster rejects MFA with a reason, whereas a prompt would block the test.
                fetcher._mfa_prompter = lambda _: "000000"
                if source := getattr(fetcher, "_source_credentials", None):
                    fetcher._source_credentials = self._substitute(source, unusable, is_async=is_async)
                refresh = fetcher.fetch_credentials
            self._substitutes.setdefault(key, deferred(refresh, own.method))
        return self._substitutes[key]


def _method(credentials: Any) -> str | None:
    """Return the name of the source of refreshable credentials, or None for other credentials."""
    return str(credentials.method) if hasattr(credentials, "_refresh_using") else None


def _classes(*, is_async: bool) -> tuple[Any, Any]:
    """Return the classes of static credentials, and of credentials that are fetched on first use."""
    if is_async:
        from aiobotocore.credentials import AioCredentials, AioDeferredRefreshableCredentials

        return AioCredentials, AioDeferredRefreshableCredentials
    from botocore.credentials import Credentials, DeferredRefreshableCredentials

    return Credentials, DeferredRefreshableCredentials
