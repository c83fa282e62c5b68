"""Keep a test from using credentials that may be real. `keyrum env` decides which ones are, and what replaces them."""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Mapping
from typing import TYPE_CHECKING

from ._environment import REGION_VARIABLES, identity_variables, profile_region, selects_identity
from ._profiles import ROOT_KEYS, file_times, profiles
from ._program import ExactEnvironment, KeyrumError, find_program

if TYPE_CHECKING:
    from ._environment import DefaultIdentity
    from .cluster import Cluster

KEY_ID, SECRET = ROOT_KEYS
TOKEN_FILE = "AWS_WEB_IDENTITY_TOKEN_FILE"  # noqa: S105

# A web identity that the suite sets itself is not the machine's, and its role may be created later.
_inherited_token_file = os.environ.get(TOKEN_FILE)


class ForeignIdentity:
    """The changes that make the identity in the environment useless on AWS."""

    def __init__(self, cluster: Cluster, default: DefaultIdentity) -> None:
        self._cluster = cluster
        self._default = default
        self._decisions: dict[object, dict[str, str | None]] = {}

    def changes(self) -> dict[str, str | None]:
        """Return the variables to change. A profile or web identity that the suite has selected stays."""
        environment = dict(os.environ)
        has_keys = all(map(environment.get, ROOT_KEYS))
        is_inherited = self._default.is_initial(environment) and environment.get(TOKEN_FILE) == _inherited_token_file
        checks_selection = is_inherited and selects_identity(environment)
        checks_keys = has_keys and environment[KEY_ID] != ROOT_KEYS[KEY_ID]
        if not (checks_selection or checks_keys) or not self._cluster.is_running:
            return {}

        changes = {
            name: value for name, value in self._decide(environment).items() if checks_selection or name == SECRET
        }
        if "AWS_PROFILE" in changes:
            changes |= profile_region(environment)
        if checks_selection and changes.keys() - {SECRET}:
            self._default.add({name: value for name, value in {**environment, **changes}.items() if value})
        return changes

    def _decide(self, environment: Mapping[str, str]) -> dict[str, str | None]:
        known = profiles.ask_about_profile(environment)
        keys = tuple(map(environment.get, (*ROOT_KEYS, "AWS_SESSION_TOKEN")))
        identity = (keys, identity_variables(environment), file_times(known))
        # Whether the cluster has a web identity's role depends on the test's fixtures.
        has_web_identity = TOKEN_FILE in environment or known["profile"].get("web_identity_token_file")
        if identity not in self._decisions or has_web_identity:
            self._decisions[identity] = self._ask(environment)
        return self._decisions[identity]

    def _ask(self, environment: Mapping[str, str]) -> dict[str, str | None]:
        cluster = self._cluster
        # Without these variables, `keyrum env` neither creates a session nor replaces that of an outer command.
        given = ExactEnvironment(environment, KEYRUM_DATA=cluster.environment["KEYRUM_DATA"])
        for name in ("KEYRUM_ROLE", "KEYRUM_ROLE_SOURCE_ARN", "KEYRUM_SESSION_KEY"):
            given.pop(name, None)

        command = [find_program(cluster._program), "env", "--json"]
        done = subprocess.run(command, env=given, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
        if done.returncode != 0:
            # The role replaces whatever the environment selects.
            if cluster._roles.selections[-1].role:
                return {}
            raise KeyrumError(done.stderr.strip() or done.stdout.strip())

        others = ("AWS_ENDPOINT_URL", "AWS_IGNORE_", "AWS_USE_", *REGION_VARIABLES)
        variables = json.loads(done.stdout).items()
        return {name: value for name, value in variables if name.startswith("AWS_") and not name.startswith(others)}
