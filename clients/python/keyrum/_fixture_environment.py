"""The variables that point a pytest test or fixture at the cluster, while other fixtures change the environment too."""

from __future__ import annotations

import os
from collections.abc import Mapping

from ._environment import (
    REGION_VARIABLES,
    Override,
    client_variables,
    endpoint_variables,
    identity_variables,
    is_own_endpoint,
    keyrum_endpoints,
    other_emulators,
    set_variable,
)
from ._foreign import KEY_ID, ForeignIdentity
from ._profiles import ROOT_KEYS, profiles
from ._program import KeyrumError
from ._role_url import kms_endpoint, plain_url
from ._roles import Roles
from ._services import ENDPOINT_VARIABLES, GLOBAL_ENDPOINT_VARIABLE, SERVICES, is_aws


class FixtureEnvironment:
    """The variables of a cluster and of its selected role, from `point_at` until `close`."""

    def __init__(self, roles: Roles, foreign: ForeignIdentity) -> None:
        roles.withdraw()
        self._roles = roles
        self._foreign = foreign
        self._original = dict(os.environ)
        self._override = Override({})
        # The endpoints for a forked child, and for any other child.
        self._endpoints: dict[str, str] = {}
        self._child_endpoints: dict[str, str] = {}
        # The environment whose identity was foreign, and the changes that it got.
        self._overridden: tuple[Mapping[str, str], Mapping[str, str | None]] = ({}, {})
        # The Region that only children get, during an early `point_at`.
        self._child_region: str | None = None
        # The endpoint that KMS clients would have without the variables.
        self.replaced_url = ""
        # Every name and value that `point_at` has set. A value of None is a variable that it has unset.
        self._supplied: set[tuple[str, str | None]] = set()

    def point_at(self, endpoint: str, region: str, *, forwards: bool, is_early: bool = False) -> None:
        """Set the variables. A further call replaces them, and so respects what a fixture has configured since.

        is_early: the next fixture precedes Keyrum's, so it may still choose a Region or another emulator.
            Variables would hide that choice, so only children get them. The redirect covers this process's clients.
        """
        self._roles.withdraw()
        keys = {name: os.environ.get(name, "") for name in ROOT_KEYS}
        self.withdraw()
        # A fixture's own access key may have the default secret, which must not be withdrawn as ours.
        if keys != ROOT_KEYS and all(keys.values()):
            os.environ.update(keys)
        before = dict(os.environ)
        self.replaced_url = kms_endpoint(before)

        variables = client_variables(endpoint, region, forwards=forwards)
        self._endpoints = {name: endpoint for name in variables if name.startswith("AWS_ENDPOINT_URL_")}
        for_child = endpoint_variables(endpoint, region, forwards=forwards, for_child=True)
        self._child_endpoints = {name: endpoint for name in for_child if name in ENDPOINT_VARIABLES}
        if is_early:
            self._child_region = region
            open_choices = {each.endpoint_variable for each in SERVICES.values() if each.yields}
            withheld = {*REGION_VARIABLES, *open_choices.difference(keyrum_endpoints())}
            variables = {name: value for name, value in variables.items() if name not in withheld}

        try:
            changes = self._foreign.changes()
        except KeyrumError:
            # The fixtures that run until this error is reported must not reach AWS either.
            self._override = Override(variables)
            if is_early:
                return
            raise
        self._overridden = (before, changes)
        self._override = Override({**variables, **changes})
        # The role's variables go on top of the others.
        self._roles.export()

        self._supplied |= {(name, os.environ.get(name)) for name, _ in before.items() ^ os.environ.items()}

    def missing_variables(self, environment: Mapping[str, str], is_fork: bool) -> dict[str, str | None]:
        """Return the variables without which a child with this environment would call AWS or an outer cluster."""
        outer = self._original.get("KEYRUM_ENDPOINT", "").rstrip("/")

        def strays(name: str) -> bool:
            url = plain_url(environment.get(name) or environment.get("AWS_ENDPOINT_URL") or "").rstrip("/")
            return not url or is_aws(url) or (url == outer and not is_own_endpoint(url))

        endpoints = self._endpoints if is_fork else self._child_endpoints
        missing: dict[str, str | None] = {name: endpoint for name, endpoint in endpoints.items() if strays(name)}
        # The child may have its own profile, with another emulator.
        if GLOBAL_ENDPOINT_VARIABLE in missing and GLOBAL_ENDPOINT_VARIABLE in other_emulators(environment):
            del missing[GLOBAL_ENDPOINT_VARIABLE]
        # This variable tells a nested fixture that AWS_ENDPOINT_URL is not another emulator's.
        if GLOBAL_ENDPOINT_VARIABLE in missing:
            missing["KEYRUM_ENDPOINT"] = missing[GLOBAL_ENDPOINT_VARIABLE]
        if self._child_region:
            missing |= profiles.ask(environment, region=self._child_region)["region"]
        return {**missing, **self._identity_changes(environment)}

    def _identity_changes(self, environment: Mapping[str, str]) -> Mapping[str, str | None]:
        """Return the changes for a child whose environment is empty, or was copied while it had a foreign identity."""
        before, changes = self._overridden
        own, foreign = ((each.get(KEY_ID), *identity_variables(each)) for each in (environment, before))
        if not changes or any(value not in (None, original) for value, original in zip(own, foreign)):
            return {}
        return {KEY_ID: before.get(KEY_ID), **changes}

    def withdraw(self) -> None:
        """Remove the variables until the next `point_at`."""
        self._roles.withdraw()
        self._override.undo()
        self._override, self._overridden, self._child_region = Override({}), ({}, {}), None
        self._endpoints, self._child_endpoints = {}, {}

    def close(self) -> None:
        """Restore the environment, in which a `monkeypatch` may have brought back the value of an earlier call."""
        supplied = [name for name, value in self._supplied if os.environ.get(name) == value]
        self.withdraw()
        for name in supplied:
            set_variable(name, self._original.get(name))
