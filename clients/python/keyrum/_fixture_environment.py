"""The variables that point a pytest test or fixture at the cluster, while other fixtures change the environment too."""

from __future__ import annotations

import os
from collections.abc import Mapping

from ._environment import (
    REGION_VARIABLES,
    ROOT_KEYS,
    Override,
    client_variables,
    is_own_endpoint,
    keyrum_iam_endpoint,
    region_variables,
    set_variable,
)
from ._redirect import is_aws
from ._role_url import kms_endpoint, plain_url
from ._roles import Roles


class FixtureEnvironment:
    """The variables of a cluster and of its selected role, from `point_at` until `close`."""

    def __init__(self, roles: Roles) -> None:
        roles.withdraw()
        self._roles = roles
        self._original = dict(os.environ)
        self._override = Override({})
        self._endpoints: dict[str, str] = {}
        # The Region that only children get, during an early `point_at`.
        self._child_region: str | None = None
        # The endpoint that KMS clients would have without the variables.
        self.replaced_url = ""
        # Every name and value that `point_at` has set. A value of None is a variable that it has unset.
        self._supplied: set[tuple[str, str | None]] = set()

    def point_at(self, endpoint: str, region: str, *, forwards: bool, is_early: bool = False) -> None:
        """Set the variables. A further call replaces them, and so respects what a fixture has configured since.

        is_early: the next fixture precedes Keyrum's, so it may still choose a Region or another emulator for IAM.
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
        if is_early:
            self._child_region = region
            withheld = REGION_VARIABLES if keyrum_iam_endpoint() else (*REGION_VARIABLES, "AWS_ENDPOINT_URL_IAM")
            variables = {name: value for name, value in variables.items() if name not in withheld}
        self._override = Override(variables)
        # The role's variables go on top of the others.
        self._roles.export()

        self._supplied |= {(name, os.environ.get(name)) for name, _ in before.items() ^ os.environ.items()}

    def missing_variables(self, environment: Mapping[str, str]) -> dict[str, str]:
        """Return the variables without which a child with this environment would call AWS or an outer cluster."""
        outer = self._original.get("KEYRUM_ENDPOINT", "").rstrip("/")

        def strays(name: str) -> bool:
            url = plain_url(environment.get(name) or environment.get("AWS_ENDPOINT_URL") or "").rstrip("/")
            return not url or is_aws(url) or (url == outer and not is_own_endpoint(url))

        endpoints = {name: endpoint for name, endpoint in self._endpoints.items() if strays(name)}
        return {**endpoints, **(region_variables(self._child_region, environment) if self._child_region else {})}

    def withdraw(self) -> None:
        """Remove the variables until the next `point_at`."""
        self._roles.withdraw()
        self._override.undo()
        self._override, self._endpoints, self._child_region = Override({}), {}, None

    def close(self) -> None:
        """Restore the environment, in which a `monkeypatch` may have brought back the value of an earlier call."""
        supplied = [name for name, value in self._supplied if os.environ.get(name) == value]
        self.withdraw()
        for name in supplied:
            set_variable(name, self._original.get(name))
