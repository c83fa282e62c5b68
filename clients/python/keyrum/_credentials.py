"""Choose the credentials with which a redirected client signs its requests.

A client's own credentials are never refreshed for the cluster: a session from the cluster must not stay in a client
that later calls AWS, and the cluster rejects the session after a reset. Each refreshable credentials object instead
gets a substitute, which starts empty and lasts until the next reset. The STS clients that fetch a substitute are
redirected like any other client.

A client that has only the default credentials follows the environment, in which a test may select a role or a profile.
"""

from __future__ import annotations

import copy
import functools
import importlib
import inspect
import os
from typing import Any, NamedTuple

from ._environment import DefaultIdentity, identity_variables, selects_identity
from ._program import KeyrumError
from ._role_url import issued_path, kms_endpoint, plain_url
from ._roles import AMBIENT_METHODS, CONFIGURED_METHODS, SIGN_IN_METHODS
from .cluster import Cluster


class ConfiguredUrl(str):
    """An endpoint URL that a client has read from the environment or a profile, as opposed to its arguments."""

    __slots__ = ()


class _ForAsyncClient(NamedTuple):
    """botocore's credentials, in the form that aiobotocore needs."""

    wrapped: Any

    async def get_frozen_credentials(self) -> Any:
        return self.wrapped.get_frozen_credentials()


class ClusterCredentials:
    """The substitutes for the credentials of the clients that use a cluster."""

    def __init__(self, cluster: Cluster, default: DefaultIdentity) -> None:
        self._default = default
        self._selected: dict[object, Any] = {}
        self._cluster = cluster
        self._substitutes: dict[tuple[Any, int], Any] = {}

    def apply(self, client: Any, context: dict[str, Any], endpoint: str) -> None:
        """Put the credentials into the context of a botocore or aiobotocore request to the cluster's `endpoint`."""
        context.setdefault("signing", {})["request_credentials"] = self._for_client(client, endpoint)
        if _renewable(context):
            handler = functools.partial(_renew_if_rejected, client.meta.service_model)
            client.meta.events.register("response-received", handler, unique_id="keyrum-renew-if-rejected")

    def _for_client(self, client: Any, endpoint: str) -> Any:
        own = client._request_signer._credentials
        if self._cluster._roles.replaces(own):
            # The role's session is supplied when the request is signed.
            return None
        is_async = inspect.iscoroutinefunction(client._make_request)
        # A client that was created for the cluster may have a source that the test has set up.
        unusable = SIGN_IN_METHODS if plain_url(client.meta._endpoint_url) == endpoint else AMBIENT_METHODS
        if not self._follows_environment(own, unusable):
            return self._usable(own, unusable, is_async=is_async)

        selected = self._usable(self._from_environment(), SIGN_IN_METHODS, is_async=False)
        return _ForAsyncClient(selected) if is_async else selected

    def role_path(self, client: Any) -> str:
        """Return the path of `environment_of` that applies to a client's request, or an empty string."""
        url, own = client.meta._endpoint_url, client._request_signer._credentials
        if issued_path(url) and not isinstance(url, ConfiguredUrl):
            return issued_path(url)
        # The URL in the environment applies only together with the credentials there.
        if not (own is None or own.method == "env" or self._follows_environment(own, AMBIENT_METHODS)):
            return ""
        return issued_path(kms_endpoint(os.environ))

    def _follows_environment(self, own: Any, unusable: tuple[str, ...]) -> bool:
        if own is None or _method(own) in unusable:
            return self._default.is_replaced()
        if _method(own) or own.method not in CONFIGURED_METHODS:
            return False
        cluster, key = self._cluster, own.access_key
        # The client may have read a session that belongs to an earlier scope or test.
        if key in cluster._roles.issued or cluster._issued.get(key, cluster._generation) != cluster._generation:
            return True
        is_default = self._default.has_key(key) if own.method == "env" else key == self._default.profile_key
        return is_default and self._default.is_replaced()

    def _from_environment(self) -> Any:
        """Return the credentials that a new client would get, without querying instance metadata."""
        from botocore.session import Session

        key = os.environ.get("AWS_ACCESS_KEY_ID")
        identity = (key, identity_variables(os.environ))
        if identity not in self._selected:
            session = Session()
            # This fails for a profile that does not exist.
            session.get_scoped_config()
            self._selected[identity] = session.get_credentials() if key or selects_identity(os.environ) else None
        return self._selected[identity]

    def _usable(self, own: Any, unusable: tuple[str, ...], *, is_async: bool) -> Any:
        if _method(own) in unusable and self._cluster._enforces_iam:
            raise KeyrumError(
                f"the cluster enforces IAM, but cannot tell which identity the client's {own.method!r} credentials "
                "belong to. Call as_role, select a profile with role_arn or access keys, or set AWS_ACCESS_KEY_ID and "
                "AWS_SECRET_ACCESS_KEY to `test` to act as the root user"
            )
        return self._substitute(own, unusable, is_async=is_async)

    def _substitute(self, own: Any, unusable: tuple[str, ...], *, is_async: bool) -> Any:
        if own is None or _method(own) in unusable:
            return _class("Credentials", is_async=is_async)("test", "test")
        if _method(own) is None:
            return own
        key = (own, self._cluster._generation)
        if key not in self._substitutes:
            self._substitutes.setdefault(key, self._copy(own, unusable, is_async=is_async))
        return self._substitutes[key]

    def _copy(self, own: Any, unusable: tuple[str, ...], *, is_async: bool) -> Any:
        """Return credentials that are fetched on first use, and that are refreshed whenever `own` would be."""
        refresh = own._refresh_using
        fetcher: Any = getattr(refresh, "__self__", refresh)
        # A profile with `mfa_serial` wraps the fetcher's method in an object that allows only one call.
        fetcher = getattr(getattr(fetcher, "_refresh", None), "__self__", fetcher)
        has_fetcher = hasattr(fetcher, "_assume_kwargs")
        if has_fetcher:
            fetcher = copy.copy(fetcher)
            # The original cache can hold a session from AWS, and can be a directory that the AWS CLI shares.
            fetcher._cache = {}
            # The cluster rejects MFA with a reason, whereas a prompt would block the test.
            fetcher._mfa_prompter = lambda _: "000000"
            if source := getattr(fetcher, "_source_credentials", None):
                fetcher._source_credentials = self._substitute(source, unusable, is_async=is_async)
            refresh = fetcher.fetch_credentials

        # Only some sources, and only in a recent botocore, replace a session that a service has rejected.
        if not hasattr(own, "_invalidate"):
            return _class("DeferredRefreshableCredentials", is_async=is_async)(refresh, own.method)
        cache = {"invalidate_provider_cache": fetcher._invalidate} if has_fetcher else {}
        return _class("_DeferredResilientRefreshableCredentials", is_async=is_async)(refresh, own.method, **cache)


def _renewable(context: dict[str, Any]) -> Any:
    """Return the credentials in a request's context if a rejection renews them, or else None."""
    credentials = context.get("signing", {}).get("request_credentials")
    credentials = credentials.wrapped if isinstance(credentials, _ForAsyncClient) else credentials
    return credentials if hasattr(credentials, "_invalidate") else None


def _renew_if_rejected(service_model: Any, context: dict[str, Any], **response: Any) -> None:
    """Show a response to the substitute that signed its request, as botocore does for a client's own credentials."""
    if credentials := _renewable(context):
        from botocore.client import AuthErrorInvalidationHandler

        signed = {"signing_access_key": credentials._access_key}
        AuthErrorInvalidationHandler(credentials, service_model).invalidate_on_auth_error(context=signed, **response)


def _method(credentials: Any) -> str | None:
    """Return the name of the source of refreshable credentials, or None for other credentials."""
    return str(credentials.method) if hasattr(credentials, "_refresh_using") else None


def _class(name: str, *, is_async: bool) -> Any:
    """Return a class of botocore's credentials, or its counterpart in aiobotocore."""
    if is_async:
        return getattr(importlib.import_module("aiobotocore.credentials"), f"Aio{name.lstrip('_')}")
    return getattr(importlib.import_module("botocore.credentials"), name)
