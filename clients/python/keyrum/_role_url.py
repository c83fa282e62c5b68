"""Role URLs: the cluster's URL with a path, at which credentials that would be the root user's act as a role.

The `keyrum` binary provides the path with each session.
"""

from __future__ import annotations

import re
from collections.abc import Mapping

_START = re.compile(r"^(\w+://[^/?]*)(/_keyrum/role/[^/?]*)?")

# The paths that this process has handed out. Any other one is its user's own choice.
issued_paths: set[str] = set()

# Those of them that belong to a selection, and so end with it. The paths of `environment_of` never end.
selection_paths: set[str] = set()


def selection_path(path: str) -> str:
    """Return a path of the same role that `environment_of` never has, by escaping the account's first digit."""
    prefix, _, fields = path.rpartition("/")
    return f"{prefix}/_{ord(fields[0]):02X}{fields[1:]}"


def issued_path(url: str) -> str:
    """Return the role's path in a URL if this process has handed it out, or else an empty string."""
    start = _START.match(url)
    return start[2] if start and start[2] in issued_paths else ""


def with_path(url: str, path: str) -> str:
    """Return a URL with a role's path, in place of the one that it may have."""
    return _START.sub(lambda start: start[1] + path, url)


def plain_url(url: str) -> str:
    """Return a URL without the path of a role that this process has handed out."""
    return with_path(url, "") if issued_path(url) else url


def kms_endpoint(environment: Mapping[str, str]) -> str:
    """Return the URL that an environment gives KMS clients, or an empty string."""
    return environment.get("AWS_ENDPOINT_URL_KMS") or environment.get("AWS_ENDPOINT_URL") or ""
