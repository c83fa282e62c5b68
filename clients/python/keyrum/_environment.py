"""Point the AWS clients that an application creates at a cluster."""

from __future__ import annotations

import contextlib
import importlib.util
import os
import sys
from collections.abc import Iterator, Mapping

from ._models import shared_models
from ._profiles import ROOT_KEYS, profiles
from ._program import KeyrumError
from ._proxy import has_proxy
from ._role_url import kms_endpoint, plain_url
from ._services import GLOBAL_ENDPOINT_VARIABLE, SERVICES
from ._start_method import allow_fork_server, avoid_fork_server
from ._types import Credentials

# The variables with which a test can select an identity, apart from access keys.
IDENTITY_VARIABLES = (
    "AWS_DEFAULT_PROFILE",
    "AWS_PROFILE",
    "AWS_CONFIG_FILE",
    "AWS_SHARED_CREDENTIALS_FILE",
    "AWS_ROLE_ARN",
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
    "AWS_CONTAINER_CREDENTIALS_FULL_URI",
)

REGION_VARIABLES = ("AWS_REGION", "AWS_DEFAULT_REGION")


def endpoint_variables(endpoint: str, region: str, *, forwards: bool, for_child: bool = False) -> dict[str, str]:
    """Return the variables that point Keyrum's services at `endpoint`, and all services if the cluster `forwards`.

    for_child: the variables are for another process, where neither moto's mock nor the guard against AWS applies. So
        all services go to the cluster, which rejects those that it does not serve.
    """
    profiles.own_endpoints.add(endpoint)
    chosen = profiles.ask(os.environ, endpoint, region)
    variables = {**chosen["endpoints"], **chosen["settings"], **chosen["proxy"]}

    # moto's in-process mock intercepts only requests to AWS's endpoints, and may start after the variables are set.
    if not for_child and ("moto" in sys.modules or importlib.util.find_spec("moto")):
        for service in SERVICES.values():
            if service.yields and chosen["current"][service.endpoint_variable]["kind"] != "keyrum":
                variables.pop(service.endpoint_variable, None)

    if for_child:
        # An outer cluster may forward the other services.
        serves_all = forwards or not os.environ.get(GLOBAL_ENDPOINT_VARIABLE)
    else:
        # A project that forwards to moto's server has moto installed, so only an import suggests the mock.
        serves_all = forwards and "moto" not in sys.modules
    if not serves_all:
        variables.pop(GLOBAL_ENDPOINT_VARIABLE, None)
    return variables


def client_variables(endpoint: str, region: str, *, forwards: bool = False) -> dict[str, str | None]:
    """Return the variables to set in this process, or to unset if their value is None."""
    chosen = profiles.ask(os.environ, endpoint, region)
    return {**endpoint_variables(endpoint, region, forwards=forwards), **chosen["region"], **chosen["credentials"]}


def child_proxy_variables(environment: Mapping[str, str]) -> dict[str, str]:
    """Return the variables that exempt the cluster from the proxy of a child, which the test may have set itself."""
    endpoint = plain_url(kms_endpoint(environment))
    return profiles.ask(environment, endpoint)["proxy"] if is_own_endpoint(endpoint) and has_proxy(environment) else {}


def is_own_endpoint(url: str) -> bool:
    """Return whether a URL belongs to a cluster that this process has pointed clients at."""
    return plain_url(url) in profiles.own_endpoints


def keyrum_endpoints() -> dict[str, str]:
    """Return the URLs that the environment gives clients and that belong to a Keyrum cluster, by endpoint variable."""
    current = profiles.ask(os.environ)["current"]
    return {name: plain_url(each["url"]).rstrip("/") for name, each in current.items() if each["kind"] == "keyrum"}


def other_emulators(environment: Mapping[str, str]) -> set[str]:
    """Return the endpoint variables whose clients the user has given another emulator."""
    return {name for name, each in profiles.ask(environment)["current"].items() if each["kind"] == "other"}


def configured_endpoints() -> set[str]:
    """Return the endpoint URLs in the environment and the shared config file, which the cluster takes the place of."""
    return {plain_url(url).rstrip("/") for url in profiles.ask(os.environ)["configured_endpoints"]}


def selects_identity(environment: Mapping[str, str]) -> bool:
    """Return whether an environment or its profile has a source of credentials, apart from access key variables."""
    return profiles.ask_about_profile(environment)["selects_identity"]


def profile_region(environment: Mapping[str, str]) -> dict[str, str]:
    """Return the variables with which an environment keeps its profile's Region when it loses that profile."""
    region = profiles.ask_about_profile(environment)["profile"].get("region")
    return {name: environment.get(name) or region for name in REGION_VARIABLES} if region else {}


def identity_variables(environment: Mapping[str, str]) -> tuple[str | None, ...]:
    """Return the values of `IDENTITY_VARIABLES`."""
    return tuple(map(environment.get, IDENTITY_VARIABLES))


def session_variables(session: Credentials) -> dict[str, str]:
    """Return the variables that hold a role session."""
    return {
        "AWS_ACCESS_KEY_ID": session["AccessKeyId"],
        "AWS_SECRET_ACCESS_KEY": session["SecretAccessKey"],
        "AWS_SESSION_TOKEN": session["SessionToken"],
    }


class DefaultIdentity:
    """The identity in the environment before any test has selected one.

    `prefers_role` lets a role in the initial profile take precedence over made-up keys, such as the explorer's.
    """

    def __init__(self, *, prefers_role: bool) -> None:
        key, profile = os.environ.get("AWS_ACCESS_KEY_ID") or "", profiles.ask_about_profile(os.environ)["profile"]
        # Clients may have been created before a module selected that profile.
        has_role = profile.get("role_arn") and (not key or (prefers_role and not key.startswith(("AKIA", "ASIA"))))
        self._initial = identity_variables(os.environ)
        self._variables = set() if has_role else {self._initial}
        self._keys = {key, ROOT_KEYS["AWS_ACCESS_KEY_ID"]} - {""}
        self.profile_key = profile.get("access_key_id")

    def is_initial(self, environment: Mapping[str, str]) -> bool:
        """Return whether an environment has the initial profile and web identity."""
        return identity_variables(environment) == self._initial

    def add(self, environment: Mapping[str, str]) -> None:
        """Take an environment for a default one, in which a foreign identity has been overridden."""
        self._variables.add(identity_variables(environment))

    def has_key(self, key: str | None) -> bool:
        """Return whether an access key ID from the environment is a default one."""
        return key in self._keys

    def is_replaced(self) -> bool:
        """Return whether the environment now selects another identity."""
        key = os.environ.get("AWS_ACCESS_KEY_ID")
        return bool(key and not self.has_key(key)) or identity_variables(os.environ) not in self._variables

    def hides_selection(self, environment: Mapping[str, str] = os.environ) -> bool:
        """Return whether default keys in an environment would take precedence over a selected profile or role."""
        is_changed = identity_variables(environment) not in self._variables
        return is_changed and self.has_key(environment.get("AWS_ACCESS_KEY_ID")) and selects_identity(environment)


class Override:
    """Sets environment variables until `undo`. A value of None unsets the variable."""

    def __init__(self, variables: Mapping[str, str | None]) -> None:
        self._variables = variables
        self._previous = {name: os.environ.get(name) for name in variables}
        for name, value in variables.items():
            set_variable(name, value)
        if variables:
            avoid_fork_server(self)

    def undo(self) -> None:
        """Restore the previous values, except where other code, such as an outer `monkeypatch`, has replaced ours."""
        allow_fork_server(self)
        for name, value in self._variables.items():
            current = os.environ.get(name)
            # A `monkeypatch` may have brought back the URL of a role that has ended.
            if value in (current, current and plain_url(current)):
                set_variable(name, self._previous[name])


@contextlib.contextmanager
def isolated_default_session() -> Iterator[None]:
    """Keep boto3's default session from caching credentials beyond a `with` block.

    An existing session stays in use, because it may have been configured with `boto3.setup_default_session`. It reads
    the endpoint and Region variables again for each new client, but resolves its credentials only once.
    """
    session = getattr(sys.modules.get("boto3"), "DEFAULT_SESSION", None)
    # botocore has no public way to read or clear the cached credentials.
    core = getattr(session, "_session", None)
    credentials = getattr(core, "_credentials", None)
    try:
        with shared_models():
            yield
    finally:
        if core is not None:
            core._credentials = credentials
        if boto3 := sys.modules.get("boto3"):
            vars(boto3)["DEFAULT_SESSION"] = session


def is_switched_on(variable: str, *, default: bool = False) -> bool:
    """Return the value of a variable that turns a setting on or off."""
    value = os.environ.get(variable, "")
    if value not in ("1", "true", "yes", "on", "", "0", "false", "no", "off"):
        raise KeyrumError(f"{variable} is {value}: set it to 1 or 0")
    return value in ("1", "true", "yes", "on") if value else default


def set_variable(name: str, value: str | None) -> None:
    """Set an environment variable, or unset it if the value is None."""
    if value is None:
        os.environ.pop(name, None)
    else:
        os.environ[name] = value
