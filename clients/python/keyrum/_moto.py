"""Explain the failures of a test that uses moto's in-process mock for other services.

The cluster serves KMS and STS, and moto serves IAM and the rest. Each side has its own account and its own roles.
"""

from __future__ import annotations

import contextlib
import os
import re
import sys
import traceback
from collections.abc import Iterator
from dataclasses import dataclass
from typing import TYPE_CHECKING

from ._program import KeyrumError

if TYPE_CHECKING:
    from .cluster import Cluster

DEFAULT_ACCOUNT = "123456789012"

# Matches the errors with which the cluster rejects an unknown role or user.
UNKNOWN_IDENTITY = re.compile(r"\b(role|user)\b.* does not exist|invalid principals|InvalidArnException.*CreateGrant")

ROLE_HINT = (
    "Under moto's mock_aws, IAM calls go to moto, whose roles Keyrum does not know. Create the role with "
    'keyrum_cluster.client("iam"), or set AWS_ENDPOINT_URL_IAM to keyrum_cluster.endpoint before you create the IAM '
    "client."
)


def is_moto_active() -> bool:
    """Return whether moto is intercepting this process's requests to AWS."""
    stubber = getattr(sys.modules.get("moto.core.models"), "botocore_stubber", None)
    return bool(getattr(stubber, "enabled", False))


@dataclass
class ServiceUse:
    """The calls that make a conflict with moto likely. A role may be older than the test that needs it."""

    has_test_called_sts: bool = False
    has_moto_served_iam: bool = False

    def record(self, service: str, *, is_aws: bool) -> None:
        """Record the use of a client. `is_aws` says that it has an endpoint of AWS, which moto can intercept."""
        self.has_test_called_sts |= service == "sts"
        self.has_moto_served_iam |= service == "iam" and is_aws and is_moto_active()


@contextlib.contextmanager
def explain_missing_role() -> Iterator[None]:
    """Add the likely cause to a `keyrum` command's error about a role that may exist only in moto."""
    try:
        yield
    except KeyrumError as error:
        if is_moto_active() and UNKNOWN_IDENTITY.search(str(error)):
            raise KeyrumError(f"{error}\n{ROLE_HINT}") from None
        raise


def explain_failure(error: BaseException | None, services: ServiceUse, cluster: Cluster) -> str | None:
    """Return a hint if a test may have failed because moto and the cluster have different roles or accounts."""
    if error is None or "moto" not in sys.modules:
        return None
    messages = "".join(traceback.format_exception(type(error), error, None, limit=0))
    if ROLE_HINT in messages:
        return None
    if services.has_moto_served_iam and UNKNOWN_IDENTITY.search(messages):
        return ROLE_HINT

    moto_account = os.environ.get("MOTO_ACCOUNT_ID", DEFAULT_ACCOUNT)
    if services.has_test_called_sts or moto_account in messages:
        # The test may have stopped the cluster.
        with contextlib.suppress(KeyrumError):
            if (account := cluster._control.account_of("test")) not in (None, moto_account):
                return (
                    f"KMS and STS use Keyrum's account {account}, but moto's services use {moto_account}, so their "
                    f"ARNs do not match. Add `keyrum_flags = --account {moto_account}` to your pytest configuration."
                )
    return None
