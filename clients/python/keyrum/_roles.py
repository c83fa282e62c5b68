"""Make the clients of a cluster run as a role.

In this process, the role's session replaces a client's credentials when botocore signs a request to the cluster. No
client is changed, so it does not matter when one was created or first used. Child processes get the session through
the environment. It survives a reset, but is requested again then, so that a missing role fails with the reason.
"""

from __future__ import annotations

import contextlib
import functools
import importlib
import os
import threading
import weakref
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

from ._environment import ROOT_KEYS, Override, profile_settings, session_variables
from ._program import KeyrumError
from ._scope import Scope
from ._types import Credentials

# botocore's names for the credentials that a profile or the environment provides without an expiry.
CONFIGURED_METHODS = ("env", "shared-credentials-file", "config-file")

# Its names for the sources of credentials that call an AWS service which Keyrum does not emulate.
SIGN_IN_METHODS = ("sso", "login")

# The sources that supply the credentials of the machine or of the developer, rather than those of a named role.
AMBIENT_METHODS = (*SIGN_IN_METHODS, "container-role", "custom-process", "env", "iam-role")

_all_roles: weakref.WeakSet[Roles] = weakref.WeakSet()


@dataclass(eq=False)
class Selection:
    """One choice of a role, or of none. A stale session is kept, so that a child is rejected instead of being root."""

    role: str | None
    source_arn: str | None
    session: Credentials | None = None
    is_stale: bool = True


class Roles:
    """The roles that are selected for one cluster. The latest selection is in effect."""

    def __init__(self, create_session: Callable[[str, str | None], Credentials], default: Selection) -> None:
        self._create_session = create_session
        self._lock = threading.RLock()
        self._override = Override({})
        self.selections = [default]
        self.endpoint: str | None = None
        # The access keys of all sessions. A client may have read one from the environment.
        self.issued: set[str] = set()

    def select(self, role: str | None, source_arn: str | None) -> Scope:
        """Put a role into effect, or fail without a change."""
        selection = Selection(role, source_arn)
        self._renew(selection)
        self.selections.append(selection)
        self.export()
        return Scope(lambda _: self.remove([selection]))

    def remove(self, ended: list[Selection]) -> None:
        """End these selections."""
        self.selections = [selection for selection in self.selections if selection not in ended]
        self.export()

    def expire(self, endpoint: str | None) -> None:
        """Replace the sessions, after the cluster has started, stopped or changed its state."""
        self.endpoint = endpoint
        for selection in self.selections:
            selection.is_stale = True
        self.export()

    def serves(self, url: str) -> bool:
        """Return whether a URL leads to the cluster."""
        given, own = (f"{each}/".replace("//localhost:", "//127.0.0.1:") for each in (url, self.endpoint))
        return given.startswith(own)

    def replaces(self, own: Any) -> bool:
        """Return whether a role replaces a client's credentials. A session that the code has obtained itself stays."""
        if self.selections[-1].role is None:
            return False
        if hasattr(own, "_refresh_using"):
            return own.method in (*AMBIENT_METHODS, "assume-role", "assume-role-with-web-identity")
        key = getattr(own, "access_key", "")
        return not key.startswith("ASIA") or key in self.issued or own.method in CONFIGURED_METHODS

    def session(self) -> Credentials | None:
        """Return a valid session of the role that is in effect."""
        selection = self.selections[-1]
        if self._renew(selection):
            self.export()
        return selection.session

    def variables(self) -> dict[str, str]:
        """Return the environment variables with the latest session."""
        session = self.selections[-1].session
        return session_variables(session) if session else {}

    def export(self) -> None:
        """Put the session into this process's environment, if that points at the cluster."""
        with self._lock:
            self.withdraw()
            if self.endpoint is None:
                return
            # A reset may have deleted the role. The next request reports that, unless the test creates it again.
            with contextlib.suppress(KeyrumError):
                self._renew(self.selections[-1])
            endpoint = os.environ.get("AWS_ENDPOINT_URL_KMS") or os.environ.get("AWS_ENDPOINT_URL")
            if endpoint == self.endpoint and (variables := self.variables()):
                if region := profile_settings().get("region"):
                    variables |= {name: os.environ.get(name) or region for name in ("AWS_REGION", "AWS_DEFAULT_REGION")}
                # Some SDKs prefer these variables to the session's.
                self._override = Override({**variables, "AWS_PROFILE": None, "AWS_SECURITY_TOKEN": None})

    def withdraw(self) -> None:
        """Remove the session from this process's environment."""
        self._override.undo()
        self._override = Override({})

    def _renew(self, selection: Selection) -> bool:
        """Replace a stale session, and return whether there was one."""
        with self._lock:
            if selection.role is None or not selection.is_stale:
                return False
            selection.session = self._create_session(selection.role, selection.source_arn)
            selection.is_stale = False
            self.issued.add(selection.session["AccessKeyId"])
            _all_roles.add(self)
            _patch_signer("botocore", "")
            _patch_signer("aiobotocore", "Aio")
            return True


def with_role(environment: Mapping[str, str]) -> Mapping[str, str]:
    """Return a child's environment with the selected role. It may have been copied before the selection or a reset."""
    endpoint = environment.get("AWS_ENDPOINT_URL_KMS") or environment.get("AWS_ENDPOINT_URL") or ""
    key = environment.get("AWS_ACCESS_KEY_ID")
    for roles in list(_all_roles):
        if roles.serves(endpoint) and key in (ROOT_KEYS["AWS_ACCESS_KEY_ID"], *roles.issued):
            environment = {**environment, **roles.variables()}
    return environment


@functools.cache
def _patch_signer(library: str, prefix: str) -> None:
    """Make a library sign as the selected roles. The patch stays, and has no effect while no role is selected."""
    try:
        signer_class = getattr(importlib.import_module(f"{library}.signers"), f"{prefix}RequestSigner")
        static = getattr(importlib.import_module(f"{library}.credentials"), f"{prefix}Credentials")
    except ImportError:
        return
    sign = signer_class.sign

    @functools.wraps(sign)
    def sign_as_role(signer: Any, operation_name: str, request: Any, *arguments: Any, **keywords: Any) -> Any:
        for roles in list(_all_roles):
            applies = roles.serves(request.url) and roles.replaces(signer._credentials)
            if applies and (session := roles.session()):
                credentials = static(session["AccessKeyId"], session["SecretAccessKey"], session["SessionToken"])
                request.context.setdefault("signing", {})["request_credentials"] = credentials
        return sign(signer, operation_name, request, *arguments, **keywords)

    signer_class.sign = sign_as_role
