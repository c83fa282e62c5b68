"""Ask `keyrum env --offline` about an environment and its AWS profiles, which only the binary reads.

A process costs more than a test, so each response is kept until a variable or a file that it depends on changes.
"""

from __future__ import annotations

import contextlib
import json
import os
import re
from collections.abc import Mapping
from pathlib import Path
from subprocess import DEVNULL, PIPE, Popen
from typing import Any, TypedDict, cast

from ._program import ExactEnvironment, KeyrumError, find_program
from ._role_url import plain_url
from ._services import ENDPOINT_VARIABLES

# The endpoint of a cluster that has failed to start. Nothing listens on this port.
DEAD_ENDPOINT = "http://127.0.0.1:1"

# The endpoint in a question that is only about facts.
NO_ENDPOINT = "http://keyrum.invalid"

# The variables that a response depends on, those that count only by being set, and those that select no profile.
RELEVANT = re.compile(r"^AWS_|^KEYRUM_ENDPOINT$|^HOME$|_proxy$", re.IGNORECASE)
KEY_VARIABLES = ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN", "AWS_SECURITY_TOKEN")
BESIDE_PROFILE = re.compile(r"ENDPOINT|REGION$|_PROXY$|_ACCESS_KEY|_TOKEN$", re.IGNORECASE)

# The access keys for a process that has no credentials. They act as the root user.
ROOT_KEYS = {"AWS_ACCESS_KEY_ID": "test", "AWS_SECRET_ACCESS_KEY": "test"}


class Response(TypedDict):
    """The variables that point an environment at an endpoint, in groups, and the facts about that environment."""

    endpoints: dict[str, str]
    settings: dict[str, str]
    proxy: dict[str, str]
    region: dict[str, str]
    credentials: dict[str, str | None]
    # For each endpoint variable, the `url` of its clients and its `kind`, which is `aws`, `keyrum` or `other`.
    current: dict[str, dict[str, Any]]
    configured_endpoints: list[str]
    selects_identity: bool
    profile: dict[str, str | None]
    files: list[str]


class ProfileReader:
    """Runs the binary, and caches its responses."""

    def __init__(self) -> None:
        # The binary of the latest cluster. A test may have changed PATH since.
        self.program: str | None = None
        # The endpoints of the clusters that this process has pointed clients at.
        self.own_endpoints: set[str] = set()
        self._cache: dict[object, tuple[Response, object]] = {}

    def ask(self, environment: Mapping[str, str], endpoint: str = NO_ENDPOINT, region: str = "us-east-1") -> Response:
        """Return the response for an environment. The caller must not change it."""
        relevant = {name: environment[name] for name in environment if RELEVANT.search(name)}
        own = self.own_endpoints & {plain_url(relevant.get(name, "")).rstrip("/") for name in ENDPOINT_VARIABLES}
        arguments = (endpoint, f"--region={region}", *(f"--own={url}" for url in sorted(own - {endpoint})))
        variables = {(name, bool(value) if name in KEY_VARIABLES else value) for name, value in relevant.items()}
        is_relative = any(name.endswith("_FILE") and not value.startswith("/") for name, value in relevant.items())
        key = (arguments, frozenset(variables), Path.cwd() if is_relative else None)

        response, times = self._cache.get(key, (None, None))
        if response is None or times != file_times(response):
            try:
                response = self._run(arguments, environment)
            except KeyrumError:
                # The cluster's start reports a missing binary. Until then, no client may reach AWS.
                if endpoint not in (NO_ENDPOINT, DEAD_ENDPOINT):
                    raise
                return _closed_response()
            self._cache[key] = (response, file_times(response))
        return response

    def ask_about_profile(self, environment: Mapping[str, str]) -> Response:
        """Return a response of which only `profile`, `selects_identity` and `files` apply, and so is rarely new."""
        is_kept = (name for name in environment if not (RELEVANT.search(name) and BESIDE_PROFILE.search(name)))
        return self.ask({name: environment[name] for name in is_kept})

    def _run(self, arguments: tuple[str, ...], environment: Mapping[str, str]) -> Response:
        command = [self.program or find_program(), "env", "--offline", *arguments]
        try:
            # `subprocess.run` may be a test's mock.
            with Popen(command, env=ExactEnvironment(environment), stdin=DEVNULL, stdout=PIPE, stderr=PIPE) as process:
                output, errors = process.communicate()
        except OSError as error:
            raise KeyrumError(f"cannot run {command[0]} to read the AWS profiles: {error}") from error
        if process.returncode != 0:
            raise KeyrumError(
                f"{command[0]} cannot read the AWS profiles. Check that it has this package's version:\n"
                f"{errors.decode(errors='replace').strip()}"
            )
        return cast("Response", json.loads(output))


def file_times(response: Response) -> tuple[object, ...]:
    """Return a value that changes with the files of a response."""
    times = []
    for file in response["files"]:
        with contextlib.suppress(OSError):
            status = os.stat(file)  # noqa: PTH116
            times.append((file, status.st_mtime_ns, status.st_size))
    return tuple(times)


def _closed_response() -> Response:
    return {
        "endpoints": dict.fromkeys(ENDPOINT_VARIABLES, DEAD_ENDPOINT),
        "settings": {"AWS_IGNORE_CONFIGURED_ENDPOINT_URLS": "false"},
        "proxy": {},
        "region": {},
        "credentials": {**dict.fromkeys(KEY_VARIABLES), **ROOT_KEYS},
        "current": {name: {"kind": "aws", "url": None} for name in ENDPOINT_VARIABLES},
        "configured_endpoints": [],
        "selects_identity": False,
        "profile": {},
        "files": [],
    }


profiles = ProfileReader()
