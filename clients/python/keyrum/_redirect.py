"""Send the requests of existing boto3 and aiobotocore clients to a cluster.

A client reads its endpoint when it is created, which can be before pytest knows whether any test uses Keyrum. So this
module patches botocore's classes for the duration of a test, and changes no client. Outside that period, every client
has its own endpoint and credentials. botocore's events cannot do this, because each client has a copy of the handlers.

aiobotocore replaces the patched methods with coroutines that do not call them, so its classes are patched as well.
"""

from __future__ import annotations

import contextlib
import functools
import importlib.util
import multiprocessing.process
import os
import re
import subprocess
import sys
import urllib.parse
from collections.abc import Iterator
from typing import Any, Callable

from ._credentials import ClusterCredentials, ConfiguredUrl
from ._environment import ROOT_KEYS, DefaultIdentity, Override
from ._role_url import plain_url
from ._roles import SERVICES, child_variables

# The domains of AWS's endpoints in all partitions, which include the FIPS, dual-stack and VPC endpoints.
AWS_HOST = re.compile(
    r"\.((amazonaws|amazonwebservices)\.(com|com\.cn|eu)|aws|aws\.scloud|ic\.gov|sgov\.gov|adc-e\.uk)\.?$"
)

# The member of botocore's request context that marks a request as redirected.
REDIRECTED = "keyrum_redirected"

# botocore's method that chooses between a client's `endpoint_url` and the configured one.
CHOOSE_URL = "_compute_configured_endpoint_url"

# The functions that start a child process. asyncio and `os.popen` use the first.
PROCESS_STARTERS = ((subprocess.Popen, "__init__"), (multiprocessing.process.BaseProcess, "start"), (os, "system"))


def is_aws(url: str) -> bool:
    """Return whether a URL is an endpoint of AWS."""
    return bool(AWS_HOST.search(urllib.parse.urlsplit(url).hostname or ""))


@contextlib.contextmanager
def _patched(owner: object, name: str, value: object) -> Iterator[None]:
    """Replace an attribute of a class or module for the duration of a `with` block."""
    original = vars(owner)[name]
    setattr(owner, name, value)
    try:
        yield
    finally:
        # An outer `monkeypatch` may already have restored an earlier value.
        if vars(owner)[name] is value:
            setattr(owner, name, original)


def _async_class(module: str, name: str) -> Any:
    """Return a class of aiobotocore, or None if that library is not loaded. Importing it would slow every run."""
    return getattr(sys.modules.get(f"aiobotocore.{module}"), name, None)


@contextlib.contextmanager
def redirect_clients(
    endpoint: Callable[[], str], is_replaced: Callable[[str, str], bool], credentials: ClusterCredentials
) -> Iterator[None]:
    """Send the requests of `SERVICES` to `endpoint()` if `is_replaced(service, url)`."""
    from botocore.args import ClientArgsCreator
    from botocore.client import BaseClient, ClientMeta
    from botocore.httpsession import ProxyConfiguration

    convert, proxy_url_for = BaseClient._convert_to_request_dict, ProxyConfiguration.proxy_url_for
    initialize = ClientMeta.__init__
    choose_url: Any = vars(ClientArgsCreator).get(CHOOSE_URL)
    targets: set[str] = set()
    patched_async: set[type] = set()

    def is_redirected(meta: Any) -> bool:
        service = meta.service_model.service_name
        return service in SERVICES and is_replaced(service, plain_url(meta._endpoint_url).rstrip("/"))

    def endpoint_url(meta: Any) -> Any:
        return endpoint() if is_redirected(meta) else meta._endpoint_url

    def redirect(client: Any, request: Any) -> Any:
        if is_redirected(client.meta):
            target = endpoint()
            request["url"], request["context"][REDIRECTED] = f"{target}{credentials.role_path(client)}/", True
            targets.add(f"{target}/")
            request["context"].setdefault("signing", {})["request_credentials"] = credentials.for_client(client, target)
        return request

    def convert_request(client: Any, *arguments: Any, **keywords: Any) -> Any:
        return redirect(client, convert(client, *arguments, **keywords))

    def proxy_url(configuration: Any, url: str) -> Any:
        # The client chose its HTTP proxy for its own endpoint.
        return None if plain_url(url) in targets else proxy_url_for(configuration, url)

    def mark_configured_url(creator: Any, client_config: Any, endpoint_url: str | None) -> Any:
        url = choose_url(creator, client_config, endpoint_url)
        return ConfiguredUrl(url) if url and endpoint_url is None else url

    def patch_async_clients() -> None:
        async_client = _async_class("client", "AioBaseClient")
        if async_client is None or async_client in patched_async:
            return
        patched_async.add(async_client)
        convert_async = async_client._convert_to_request_dict

        async def convert_async_request(client: Any, *arguments: Any, **keywords: Any) -> Any:
            return redirect(client, await convert_async(client, *arguments, **keywords))

        patches.enter_context(_patched(async_client, "_convert_to_request_dict", convert_async_request))

    def initialize_meta(meta: Any, *arguments: Any, **keywords: Any) -> None:
        # The test may be the first to import aiobotocore.
        patch_async_clients()
        initialize(meta, *arguments, **keywords)

    with contextlib.ExitStack() as patches:
        patches.enter_context(_patched(ClientMeta, "__init__", initialize_meta))
        patches.enter_context(_patched(ClientMeta, "endpoint_url", property(endpoint_url)))
        patches.enter_context(_patched(BaseClient, "_convert_to_request_dict", convert_request))
        patches.enter_context(_patched(ProxyConfiguration, "proxy_url_for", proxy_url))
        # An older botocore reads no endpoint from the environment.
        if choose_url:
            patches.enter_context(_patched(ClientArgsCreator, CHOOSE_URL, mark_configured_url))
        patch_async_clients()
        yield


@contextlib.contextmanager
def prefer_selected_identity(default: DefaultIdentity) -> Iterator[None]:
    """Let a profile or role that a test selects take precedence over the default keys, also in child processes."""
    is_overridden = default.hides_selection

    def with_selected_identity(start: Callable[..., Any]) -> Callable[..., Any]:
        def start_child(*arguments: Any, **keywords: Any) -> Any:
            if given := keywords.get("env"):
                merged = {**given, **child_variables(given)}
                keywords["env"] = {name: value for name, value in merged.items() if value is not None}
            if (given := keywords.get("env")) and is_overridden(given):
                keywords["env"] = {name: value for name, value in given.items() if name not in ROOT_KEYS}

            with contextlib.ExitStack() as overrides:
                overrides.callback(Override(child_variables(os.environ)).undo)
                overrides.callback(Override(dict.fromkeys(ROOT_KEYS) if is_overridden() else {}).undo)
                return start(*arguments, **keywords)

        return functools.wraps(start)(start_child)

    with contextlib.ExitStack() as patches:
        for owner, name in PROCESS_STARTERS:
            patches.enter_context(_patched(owner, name, with_selected_identity(vars(owner)[name])))
        if importlib.util.find_spec("botocore"):
            patches.enter_context(_ignore_key_variables(is_overridden))
        if importlib.util.find_spec("boto3"):
            patches.enter_context(_bypass_default_session(is_overridden))
        yield


@contextlib.contextmanager
def _bypass_default_session(is_overridden: Callable[[], bool]) -> Iterator[None]:
    """Make `boto3.client` use a new session if the default one has cached keys that no longer apply."""
    import boto3

    default_session = boto3._get_default_session

    def current_session() -> Any:
        session = default_session()
        cached = session._session._credentials
        is_stale = getattr(cached, "method", None) == "env" and (
            is_overridden() or cached.access_key != os.environ.get("AWS_ACCESS_KEY_ID", cached.access_key)
        )
        return boto3.Session(region_name=session.region_name) if is_stale else session

    with _patched(boto3, "_get_default_session", current_session):
        yield


@contextlib.contextmanager
def _ignore_key_variables(is_overridden: Callable[[], bool]) -> Iterator[None]:
    """Make new botocore and aiobotocore sessions ignore the access key variables while `is_overridden()`."""
    from botocore.credentials import EnvProvider

    def load_unless_overridden(provider: Any) -> Any:
        return None if is_overridden() else load(provider)

    async def load_async_unless_overridden(provider: Any) -> Any:
        return None if is_overridden() else await load_async(provider)

    with contextlib.ExitStack() as patches:
        load = EnvProvider.load
        patches.enter_context(_patched(EnvProvider, "load", load_unless_overridden))
        if async_provider := _async_class("credentials", "AioEnvProvider"):
            load_async = async_provider.load
            patches.enter_context(_patched(async_provider, "load", load_async_unless_overridden))
        yield


@contextlib.contextmanager
def default_region(region: str) -> Iterator[None]:
    """Give new KMS clients this Region if they have none. Such a client works only while it is redirected."""
    from botocore.exceptions import NoRegionError
    from botocore.session import Session

    def require_cluster(context: dict[str, Any], **_: Any) -> None:
        if REDIRECTED not in context:
            raise NoRegionError

    def restrict(client: Any) -> Any:
        client.meta.events.register("before-call", require_cluster)
        return client

    def unless_kms(service_name: str) -> contextlib.suppress:
        """Let NoRegionError propagate, unless the service is KMS."""
        return contextlib.suppress(*([NoRegionError] if service_name == "kms" else []))

    def create_client(session: Any, service_name: str, region_name: Any = None, *more: Any, **keywords: Any) -> Any:
        with unless_kms(service_name):
            return create(session, service_name, region_name, *more, **keywords)
        return restrict(create(session, service_name, region, *more, **keywords))

    async def create_async_client(
        session: Any, service_name: str, region_name: Any = None, *more: Any, **keywords: Any
    ) -> Any:
        with unless_kms(service_name):
            return await create_async(session, service_name, region_name, *more, **keywords)
        return restrict(await create_async(session, service_name, region, *more, **keywords))

    with contextlib.ExitStack() as patches:
        create = Session.create_client
        patches.enter_context(_patched(Session, "create_client", create_client))
        if async_session := _async_class("session", "AioSession"):
            create_async = async_session._create_client
            patches.enter_context(_patched(async_session, "_create_client", create_async_client))
        yield
