"""Keep a cluster's requests from the HTTP proxy in the environment, which still gets those of other hosts."""

from __future__ import annotations

import functools
import os
import sys
import urllib.parse
from collections.abc import Mapping

# The addresses, as HOST:PORT, of the clusters that this process has started or attached to.
_direct_addresses: set[str] = set()


def has_proxy(environment: Mapping[str, str]) -> bool:
    """Return whether an environment names a proxy. Python accepts these variables in any mix of cases."""
    return any(name.lower() in ("http_proxy", "https_proxy", "all_proxy") and environment[name] for name in environment)


def no_proxy_variables(endpoint: str, environment: Mapping[str, str]) -> dict[str, str]:
    """Return both spellings of NO_PROXY, each extended by the host of `endpoint`, if the environment names a proxy."""
    # On macOS, NO_PROXY alone would turn off the system's proxy for all hosts.
    if not has_proxy(environment):
        return {}

    url = urllib.parse.urlsplit(endpoint)
    # Clients disagree on whether an IPv6 address has brackets here.
    hosts = dict.fromkeys([url.hostname or "", url.netloc.removesuffix(f":{url.port}")])
    # Clients prefer different spellings, so a new variable must not hide the hosts of the existing one.
    existing = next((value for name, value in environment.items() if name.lower() == "no_proxy" and value), "")

    variables = {}
    for name in ("NO_PROXY", "no_proxy"):
        value = environment.get(name) or existing
        listed = [entry.strip() for entry in value.split(",")]
        # `*` matches all hosts only if it is the whole value.
        missing = [] if value == "*" else [host for host in hosts if host not in listed]
        variables[name] = ",".join(filter(None, [value, *missing]))
    return variables


def bypass_proxy(endpoint: str) -> None:
    """Make this process's new boto3 and aiobotocore clients of `endpoint` ignore the environment's proxy."""
    _direct_addresses.add(_address(endpoint))
    # Importing botocore is slow.
    if "botocore" in sys.modules or has_proxy(os.environ):
        _patch_botocore()


def _address(url: str) -> str:
    return urllib.parse.urlsplit(url).netloc.replace("localhost:", "127.0.0.1:")


@functools.cache
def _patch_botocore() -> None:
    """Exempt the clusters from botocore's choice of a proxy. The patch stays, and affects no other address."""
    try:
        from botocore import utils
    except ImportError:
        return

    is_exempt = utils.should_bypass_proxies
    utils.should_bypass_proxies = lambda url: _address(url) in _direct_addresses or is_exempt(url)
