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


def bypass_proxy(endpoint: str) -> None:
    """Make this process's new boto3 and aiobotocore clients of `endpoint` ignore the environment's proxy."""
    _direct_addresses.add(_address(endpoint))
    # Importing botocore is slow.
    if "botocore" in sys.modules or has_proxy(os.environ):
        _patch_botocore()


def is_cluster(address: str) -> bool:
    """Return whether HOST:PORT is the address of a cluster that this process has started or attached to."""
    return _address(f"//{address}") in _direct_addresses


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
