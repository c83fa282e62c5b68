"""Make the clients of a cluster run as a role.

Each selection has a session and a role URL, at which the cluster itself replaces the root user. Child processes get
both through the environment, so they run as the role even with made-up keys. The session survives a reset, but is
requested again then, so that a missing role fails with the reason.

A client of this process keeps its first URL, and may have a user's keys or a profile, which the cluster does not
replace. So each of its requests gets the current URL and session when botocore signs it.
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

from ._environment import Override, profile_region, session_variables
from ._profiles import ROOT_KEYS
from ._program import KeyrumError
from ._role_url import (
    issued_path,
    issued_paths,
    kms_endpoint,
    plain_url,
    selection_path,
    selection_paths,
    with_path,
)
from ._scope import Scope
from ._services import ENDPOINT_VARIABLES, SERVICES
from ._types import Credentials

SIGNING_NAMES = {service.signing_name for service in SERVICES.values()}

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
    path: str = ""
    is_stale: bool = True


class Roles:
    """The roles that are selected for one cluster. The latest selection is in effect."""

    def __init__(self, create_session: Callable[..., Mapping[str, Any]], default: Selection) -> None:
        self._create_session = create_session
        self._lock = threading.RLock()
        self._override = Override({})
        self.selections = [default]
        self.endpoint: str | None = None
        # The access keys and tokens of all selections. A client may have read one from the environment.
        self.issued: set[str] = set()

    def select(self, role: str | None, source_arn: str | None) -> Scope:
        """Put a role into effect, or fail without a change."""
        selection = Selection(role, source_arn)
        self._renew(selection)
        self.selections.append(selection)
        self.export()
        return Scope(lambda _: self.remove([selection]))

    def issue(self, role: str, source_arn: str | None, *flags: str) -> tuple[Credentials, str]:
        """Return a new session of a role, and the path of the role's URL."""
        created = self._create_session(role, source_arn, *flags)
        path = created["EndpointPath"]
        issued_paths.add(path)
        _all_roles.add(self)
        _patch_signer("botocore", "")
        _patch_signer("aiobotocore", "Aio")
        return created["Credentials"], path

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

    @property
    def is_suspended(self) -> bool:
        """Whether `as_role(None)` is in effect, which also overrides the URL of `environment_of`."""
        return len(self.selections) > 1 and self.selections[-1].role is None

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

    def urls(self, environment: Mapping[str, str], path: str) -> dict[str, str]:
        """Return the variables of an environment that point at the cluster, each with a role's path."""
        urls = {name: environment.get(name, "") for name in ENDPOINT_VARIABLES}
        return {name: with_path(url, path) for name, url in urls.items() if self.serves(url)}

    def variables(self, environment: Mapping[str, str]) -> dict[str, str]:
        """Return the variables that give an environment the URL and the latest session of the role in effect."""
        selection = self.selections[-1]
        if self.is_suspended:
            urls = {name: environment.get(name, "") for name in ENDPOINT_VARIABLES}
            return {name: plain_url(url) for name, url in urls.items() if self.serves(url) and issued_path(url)}
        if selection.session is None:
            return {}
        return {**self.urls(environment, selection.path), **session_variables(selection.session)}

    def child_variables(self, environment: Mapping[str, str]) -> Mapping[str, str | None]:
        """Return the changes to a child's environment, which may be older than the selection or have been edited."""
        if self.is_suspended:
            return self.variables(environment)
        path, endpoint = self.selections[-1].path, kms_endpoint(environment)
        if not path or not self.serves(endpoint):
            return {}

        key, token = environment.get("AWS_ACCESS_KEY_ID", ""), environment.get("AWS_SESSION_TOKEN")
        if key == ROOT_KEYS["AWS_ACCESS_KEY_ID"] or not self.issued.isdisjoint([key, token]):
            return {**self.variables(environment), "AWS_SECURITY_TOKEN": None}
        # `environment_of` provides a session together with its own URL.
        has_own_role = key.startswith("ASIA") and endpoint != plain_url(endpoint)
        return {} if has_own_role else self.urls(environment, path)

    def export(self) -> None:
        """Put the URL and the session into this process's environment, if that points at the cluster."""
        with self._lock:
            self.withdraw()
            if self.endpoint is None:
                return
            # A reset may have deleted the role. The next request reports that, unless the test creates it again.
            with contextlib.suppress(KeyrumError):
                self._renew(self.selections[-1])
            if self.is_suspended:
                self._override = Override(self.variables(os.environ))
            elif self.serves(kms_endpoint(os.environ)) and (variables := self.variables(os.environ)):
                variables |= profile_region(os.environ)
                # Some SDKs prefer these variables to the session's.
                self._override = Override({**variables, "AWS_PROFILE": None, "AWS_SECURITY_TOKEN": None})

    def withdraw(self) -> None:
        """Remove the URL and the session from this process's environment."""
        self._override.undo()
        self._override = Override({})

    def _renew(self, selection: Selection) -> bool:
        """Replace a stale session, and return whether there was one."""
        with self._lock:
            if selection.role is None or not selection.is_stale:
                return False
            session, path = self.issue(selection.role, selection.source_arn, "--survive-reset")
            selection.session, selection.path, selection.is_stale = session, selection_path(path), False
            issued_paths.add(selection.path)
            selection_paths.add(selection.path)
            self.issued |= {session["AccessKeyId"], session["SessionToken"]}
            return True


def child_variables(environment: Mapping[str, str]) -> dict[str, str | None]:
    """Return the changes that give a child's environment the selected role. A value of None unsets the variable."""
    return {name: value for roles in list(_all_roles) for name, value in roles.child_variables(environment).items()}


@functools.cache
def _patch_signer(library: str, prefix: str) -> None:
    """Make a library call as the selected roles. The patch stays, and affects only requests to a cluster."""
    try:
        signer_class = getattr(importlib.import_module(f"{library}.signers"), f"{prefix}RequestSigner")
        static = getattr(importlib.import_module(f"{library}.credentials"), f"{prefix}Credentials")
    except ImportError:
        return
    sign = signer_class.sign

    @functools.wraps(sign)
    def sign_as_role(signer: Any, operation_name: str, request: Any, *arguments: Any, **keywords: Any) -> Any:
        # Under the explorer, several clusters have the same endpoint.
        serving = [roles for roles in list(_all_roles) if roles.serves(request.url)]
        if serving and signer.signing_name in SIGNING_NAMES:
            if path := next(filter(None, (roles.selections[-1].path for roles in serving)), None):
                request.url = with_path(request.url, path)
            elif issued_path(request.url) in selection_paths or any(roles.is_suspended for roles in serving):
                request.url = plain_url(request.url)

        for roles in serving:
            if roles.replaces(signer._credentials) and (session := roles.session()):
                credentials = static(session["AccessKeyId"], session["SecretAccessKey"], session["SessionToken"])
                request.context.setdefault("signing", {})["request_credentials"] = credentials
        return sign(signer, operation_name, request, *arguments, **keywords)

    signer_class.sign = sign_as_role
