"""Point the AWS clients that an application creates at a cluster."""

from __future__ import annotations

import configparser
import contextlib
import importlib.util
import os
import re
import shlex
import sys
from collections.abc import Iterator, Mapping
from pathlib import Path

from ._models import shared_models
from ._program import KeyrumError
from ._proxy import no_proxy_variables
from ._role_url import kms_endpoint, plain_url, with_path
from ._services import GLOBAL_ENDPOINT_VARIABLE, SERVICES, Service, is_aws
from ._start_method import allow_fork_server, avoid_fork_server
from ._types import Credentials

# Variables and profile settings that each select a source of credentials.
CREDENTIAL_VARIABLES = (
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
    "AWS_CONTAINER_CREDENTIALS_FULL_URI",
)
CREDENTIAL_SETTINGS = (
    "aws_access_key_id",
    "credential_process",
    "login_session",
    "role_arn",
    "sso_session",
    "sso_start_url",
)

# The access keys for a process that has no credentials. They act as the root user.
ROOT_KEYS = {"AWS_ACCESS_KEY_ID": "test", "AWS_SECRET_ACCESS_KEY": "test"}

REGION_VARIABLES = ("AWS_REGION", "AWS_DEFAULT_REGION")

IGNORE_ENDPOINTS = "AWS_IGNORE_CONFIGURED_ENDPOINT_URLS"

# Settings with which an SDK rejects an endpoint URL.
CONFLICTING_SETTINGS = ("use_dualstack_endpoint", "use_fips_endpoint")

# The endpoint of a cluster that has failed to start. Nothing listens on this port.
DEAD_ENDPOINT = "http://127.0.0.1:1"

# The endpoints of the clusters that this process has pointed clients at.
_own_endpoints: set[str] = set()


def endpoint_variables(endpoint: str, *, forwards: bool, for_child: bool = False) -> dict[str, str]:
    """Return the variables that point Keyrum's services at `endpoint`, and all services if the cluster `forwards`.

    Only KMS and STS lose an endpoint of the user's. The endpoint of another Keyrum cluster is not one.

    for_child: the variables are for another process, where neither moto's mock nor the guard against AWS applies. So
        all services go to the cluster, which rejects those that it does not serve.
    """
    _own_endpoints.add(endpoint)
    # moto's in-process mock intercepts only requests to AWS's endpoints, and may start after the variables are set.
    may_be_mocked = not for_child and ("moto" in sys.modules or importlib.util.find_spec("moto"))

    def is_served(service: Service) -> bool:
        return not service.yields or bool(keyrum_endpoint(service)) or not (may_be_mocked or has_endpoint(service))

    if for_child:
        # An outer cluster may forward the other services.
        serves_all = not has_global_endpoint() and (forwards or not os.environ.get(GLOBAL_ENDPOINT_VARIABLE))
    else:
        # A project that forwards to moto's server has moto installed, so only an import suggests the mock.
        serves_all = forwards and not has_global_endpoint() and "moto" not in sys.modules

    # Unlike an unset variable, `false` also overrides the setting in a profile.
    profile = profile_settings()
    conflicts = [name for name in CONFLICTING_SETTINGS if f"AWS_{name.upper()}" in os.environ or name in profile]
    return {
        **({GLOBAL_ENDPOINT_VARIABLE: endpoint} if serves_all else {}),
        **{service.endpoint_variable: endpoint for service in SERVICES.values() if is_served(service)},
        **{f"AWS_{name.upper()}": "false" for name in conflicts},
        # A client can select another profile, which has this setting.
        IGNORE_ENDPOINTS: "false",
        **no_proxy_variables(endpoint, os.environ),
    }


def child_proxy_variables(environment: Mapping[str, str]) -> dict[str, str]:
    """Return the variables that exempt the cluster from the proxy of a child, which the test may have set itself."""
    endpoint = kms_endpoint(environment)
    return no_proxy_variables(endpoint, environment) if is_own_endpoint(endpoint) else {}


def is_own_endpoint(url: str) -> bool:
    """Return whether a URL belongs to a cluster that this process has pointed clients at."""
    return plain_url(url) in _own_endpoints


def _is_keyrum(url: str) -> bool:
    """Return whether a URL belongs to a cluster of this process, or to that of `keyrum env` or `keyrum dev --`."""
    outer = os.environ.get("KEYRUM_ENDPOINT", "")
    return is_own_endpoint(url) or with_path(url, "").rstrip("/") == with_path(outer, "").rstrip("/")


def keyrum_endpoint(service: Service) -> str | None:
    """Return the URL that the environment gives a service's clients, if it belongs to a Keyrum cluster."""
    url = os.environ.get(service.endpoint_variable) or os.environ.get(GLOBAL_ENDPOINT_VARIABLE)
    return plain_url(url).rstrip("/") if url and _is_keyrum(url) else None


def has_endpoint(service: Service) -> bool:
    """Return whether the user has given a service another emulator's endpoint."""
    url = os.environ.get(service.endpoint_variable)
    if url and not is_aws(url):
        return not _is_keyrum(url)
    return has_global_endpoint()


def has_global_endpoint(environment: Mapping[str, str] = os.environ) -> bool:
    """Return whether the user has configured an endpoint that a new value of AWS_ENDPOINT_URL would override."""
    if url := environment.get(GLOBAL_ENDPOINT_VARIABLE):
        return not (_is_keyrum(url) or is_aws(url))
    return not profile_settings(environment).keys().isdisjoint(["endpoint_url", "services"])


def client_variables(endpoint: str, region: str, *, forwards: bool = False) -> dict[str, str | None]:
    """Return the variables to set, or to unset if their value is None. Only the environment and files are read."""
    variables: dict[str, str | None] = {
        **endpoint_variables(endpoint, forwards=forwards),
        **region_variables(region, os.environ),
    }
    has_keys = os.environ.get("AWS_ACCESS_KEY_ID") and os.environ.get("AWS_SECRET_ACCESS_KEY")
    if not (has_keys or selects_identity(os.environ)):
        variables |= ROOT_KEYS
        variables |= {name: None for name in ["AWS_SESSION_TOKEN", "AWS_SECURITY_TOKEN"] if name in os.environ}
    return variables


def region_variables(region: str, environment: Mapping[str, str]) -> dict[str, str]:
    """Return the variables that give an environment a Region, unless it or its profile has one."""
    if environment.get("AWS_DEFAULT_REGION") or profile_settings(environment).get("region"):
        return {}
    # boto3 reads only AWS_DEFAULT_REGION, and most other SDKs read only AWS_REGION.
    return dict.fromkeys(REGION_VARIABLES, environment.get("AWS_REGION") or region)


def selects_identity(environment: Mapping[str, str]) -> bool:
    """Return whether an environment or its profile has a source of credentials, apart from access key variables."""
    profile = profile_settings(environment)
    return any(map(environment.get, CREDENTIAL_VARIABLES)) or any(map(profile.get, CREDENTIAL_SETTINGS))


def identity_variables(environment: Mapping[str, str]) -> tuple[str | None, ...]:
    """Return the values of the variables with which a test can select an identity, apart from access keys."""
    names = ("AWS_DEFAULT_PROFILE", "AWS_PROFILE", "AWS_CONFIG_FILE", "AWS_SHARED_CREDENTIALS_FILE", "AWS_ROLE_ARN")
    return tuple(environment.get(name) for name in (*names, *CREDENTIAL_VARIABLES))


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
        key, profile = os.environ.get("AWS_ACCESS_KEY_ID") or "", profile_settings()
        # Clients may have been created before a module selected that profile.
        has_role = "role_arn" in profile and (not key or (prefers_role and not key.startswith(("AKIA", "ASIA"))))
        self._initial = identity_variables(os.environ)
        self._variables = set() if has_role else {self._initial}
        self._keys = {key, ROOT_KEYS["AWS_ACCESS_KEY_ID"]} - {""}
        self.profile_key = profile.get("aws_access_key_id")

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


def configured_endpoints() -> set[str]:
    """Return the endpoint URLs in the environment and the shared config file, which the cluster takes the place of."""
    urls = [os.environ.get(f"AWS_ENDPOINT_URL{suffix}", "") for suffix in ("", "_KMS", "_STS")]
    for section in _read("AWS_CONFIG_FILE", "~/.aws/config").values():
        urls.append(section.get("endpoint_url", ""))
        urls += re.findall(r"endpoint_url\s*=\s*(\S+)", f"{section.get('kms')} {section.get('sts')}")
    return {plain_url(url).rstrip("/") for url in urls if url}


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


def profile_settings(environment: Mapping[str, str] = os.environ) -> dict[str, str]:
    """Return the settings of the selected profile, from the shared config and credentials files."""
    name = environment.get("AWS_DEFAULT_PROFILE") or environment.get("AWS_PROFILE") or "default"
    settings: dict[str, str] = {}
    for title, section in _read("AWS_CONFIG_FILE", "~/.aws/config", environment).items():
        with contextlib.suppress(ValueError):
            if title == name == "default" or shlex.split(title) == ["profile", name]:
                settings |= section
    return settings | _read("AWS_SHARED_CREDENTIALS_FILE", "~/.aws/credentials", environment).get(name, {})


def _read(variable: str, default: str, environment: Mapping[str, str] = os.environ) -> dict[str, dict[str, str]]:
    """Return the sections of a shared file. A missing or malformed file has none; the SDK reports the latter."""
    parser = configparser.RawConfigParser()
    with contextlib.suppress(configparser.Error, UnicodeDecodeError, RuntimeError):
        parser.read(Path(os.path.expandvars(environment.get(variable, default))).expanduser())
        return {title: dict(parser[title]) for title in parser.sections()}
    return {}
