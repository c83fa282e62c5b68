"""Send the requests of existing boto3 and aiobotocore clients to a cluster.

A client reads its endpoint when it is created, which can be before pytest knows whether any test uses Keyrum. So this
module patches botocore's classes for the duration of a test, and changes no client. Outside that period, every client
has its own endpoint and credentials. botocore's events cannot do this, because each client has a copy of the handlers.

aiobotocore replaces the patched methods with coroutines that do not call them, so its classes are patched as well.
"""

from __future__ import annotations

import contextlib
import importlib.util
import os
import urllib.parse
from collections.abc import Iterator, Mapping
from typing import Any, Callable

from ._children import change_children, with_variables
from ._credentials import ClusterCredentials, ConfiguredUrl
from ._environment import DefaultIdentity, child_proxy_variables, other_emulators
from ._patches import patched, wrapped_methods
from ._profiles import DEAD_ENDPOINT, ROOT_KEYS
from ._program import KeyrumError
from ._role_url import plain_url
from ._roles import child_variables
from ._services import ENDPOINT_VARIABLES, GLOBAL_ENDPOINT_VARIABLE, SERVICES, is_aws

# The member of botocore's request context that marks a request as redirected.
REDIRECTED = "keyrum_redirected"

# The header that tells the cluster which host of AWS a request was meant for.
REPLACED_HOST = "x-keyrum-replaced-host"

# The endpoint for the children of a fixture that has no cluster. A client's error quotes it.
NO_CLUSTER_ENDPOINT = f"{DEAD_ENDPOINT}/request-keyrum_module_cluster-or-keyrum_session_cluster-in-this-fixture"

# botocore's method that chooses between a client's `endpoint_url` and the configured one.
CHOOSE_URL = "_compute_configured_endpoint_url"


@contextlib.contextmanager
def redirect_clients(
    endpoint: Callable[[], str],
    is_replaced: Callable[[str, str], bool],
    credentials: ClusterCredentials,
    replaced_kms_url: Callable[[], str],
) -> Iterator[None]:
    """Send the requests of `SERVICES` to `endpoint()` if `is_replaced(service, url)`.

    replaced_kms_url: the URL that the cluster's has replaced in the environment.
    """
    from botocore.args import ClientArgsCreator
    from botocore.client import BaseClient, ClientMeta
    from botocore.httpsession import ProxyConfiguration

    convert, proxy_url_for = BaseClient._convert_to_request_dict, ProxyConfiguration.proxy_url_for
    choose_url: Any = vars(ClientArgsCreator).get(CHOOSE_URL)
    targets: set[str] = set()

    def is_redirected(meta: Any) -> bool:
        service = meta.service_model.service_name
        return service in SERVICES and is_replaced(service, plain_url(meta._endpoint_url).rstrip("/"))

    def endpoint_url(meta: Any) -> Any:
        try:
            return endpoint() if is_redirected(meta) else meta._endpoint_url
        except KeyrumError:
            # A request raises this error instead, which names the cause.
            return DEAD_ENDPOINT

    def redirect(client: Any, request: Any) -> Any:
        if is_redirected(client.meta):
            target = endpoint()
            _name_replaced_host(client.meta, request, replaced_kms_url())
            request["url"], request["context"][REDIRECTED] = f"{target}{credentials.role_path(client)}/", True
            targets.add(f"{target}/")
            credentials.apply(client, request["context"], target)
        return request

    def convert_request(client: Any, *arguments: Any, **keywords: Any) -> Any:
        return redirect(client, convert(client, *arguments, **keywords))

    def proxy_url(configuration: Any, url: str) -> Any:
        # The client chose its HTTP proxy for its own endpoint.
        return None if plain_url(url) in targets else proxy_url_for(configuration, url)

    def mark_configured_url(creator: Any, client_config: Any, endpoint_url: str | None) -> Any:
        url = choose_url(creator, client_config, endpoint_url)
        return ConfiguredUrl(url) if url and endpoint_url is None else url

    def wrap_async(convert_async: Any) -> Any:
        async def convert_async_request(client: Any, *arguments: Any, **keywords: Any) -> Any:
            return redirect(client, await convert_async(client, *arguments, **keywords))

        return convert_async_request

    with contextlib.ExitStack() as patches:
        patches.enter_context(patched(ClientMeta, "endpoint_url", property(endpoint_url)))
        patches.enter_context(patched(BaseClient, "_convert_to_request_dict", convert_request))
        patches.enter_context(patched(ProxyConfiguration, "proxy_url_for", proxy_url))
        # An older botocore reads no endpoint from the environment.
        if choose_url:
            patches.enter_context(patched(ClientArgsCreator, CHOOSE_URL, mark_configured_url))
        patches.enter_context(
            wrapped_methods({"aiobotocore.client": {"AioBaseClient._convert_to_request_dict": wrap_async}})
        )
        yield


def _name_replaced_host(meta: Any, request: Any, replaced_kms_url: str) -> None:
    """Add the AWS host that a request would go to without Keyrum, before the request is signed."""
    url = request["url"]
    if not is_aws(url) and meta.service_model.service_name == "kms" and isinstance(meta._endpoint_url, ConfiguredUrl):
        url = replaced_kms_url
    # Whoever uses a presigned URL would have to send the header too.
    if is_aws(url) and not request["context"].get("is_presign_request"):
        request["headers"][REPLACED_HOST] = urllib.parse.urlsplit(url).hostname


def complete_child_environments(
    default: DefaultIdentity, missing_variables: Callable[[Mapping[str, str], bool], Mapping[str, str | None]]
) -> contextlib.AbstractContextManager[None]:
    """Give each child process the cluster and the selected identity, even if the test has edited its environment."""

    def changes(environment: Mapping[str, str], is_fork: bool) -> dict[str, str | None]:
        missing = missing_variables(environment, is_fork)
        pointed = with_variables(environment, missing)
        changed = {**missing, **child_variables(pointed), **child_proxy_variables(pointed)}
        is_hidden = missing.keys().isdisjoint(ROOT_KEYS) and default.hides_selection(
            with_variables(environment, changed)
        )
        return {**changed, **dict.fromkeys(ROOT_KEYS if is_hidden else ())}

    return change_children(changes)


def keep_children_from_aws() -> contextlib.AbstractContextManager[None]:
    """Give a dead endpoint to each child process that would otherwise have one of AWS."""

    def changes(environment: Mapping[str, str], is_fork: bool) -> dict[str, str | None]:
        if is_fork:
            return {}
        names = [name for name in ENDPOINT_VARIABLES if is_aws(environment.get(name, ""))]
        if not (environment.get(GLOBAL_ENDPOINT_VARIABLE) or GLOBAL_ENDPOINT_VARIABLE in other_emulators(environment)):
            names.append(GLOBAL_ENDPOINT_VARIABLE)
        return {**dict.fromkeys(names, NO_CLUSTER_ENDPOINT), "AWS_IGNORE_CONFIGURED_ENDPOINT_URLS": "false"}

    return change_children(changes)


@contextlib.contextmanager
def prefer_selected_identity(default: DefaultIdentity) -> Iterator[None]:
    """Let a profile or role that a test selects take precedence over the default keys."""
    is_overridden = default.hides_selection

    with contextlib.ExitStack() as patches:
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

    with patched(boto3, "_get_default_session", current_session):
        yield


@contextlib.contextmanager
def _ignore_key_variables(is_overridden: Callable[[], bool]) -> Iterator[None]:
    """Make new botocore and aiobotocore sessions ignore the access key variables while `is_overridden()`."""
    from botocore.credentials import EnvProvider

    def load_unless_overridden(provider: Any) -> Any:
        return None if is_overridden() else load(provider)

    def wrap_async(load_async: Any) -> Any:
        async def load_async_unless_overridden(provider: Any) -> Any:
            return None if is_overridden() else await load_async(provider)

        return load_async_unless_overridden

    load = EnvProvider.load
    with contextlib.ExitStack() as patches:
        patches.enter_context(patched(EnvProvider, "load", load_unless_overridden))
        patches.enter_context(wrapped_methods({"aiobotocore.credentials": {"AioEnvProvider.load": wrap_async}}))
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

    def wrap_async(create_async: Any) -> Any:
        async def create_async_client(
            session: Any, service_name: str, region_name: Any = None, *more: Any, **keywords: Any
        ) -> Any:
            with unless_kms(service_name):
                return await create_async(session, service_name, region_name, *more, **keywords)
            return restrict(await create_async(session, service_name, region, *more, **keywords))

        return create_async_client

    create = Session.create_client
    with contextlib.ExitStack() as patches:
        patches.enter_context(patched(Session, "create_client", create_client))
        patches.enter_context(wrapped_methods({"aiobotocore.session": {"AioSession._create_client": wrap_async}}))
        yield
