"""Publish the packages in a directory to one destination. Run it with `release.sh publish DESTINATION DIRECTORY`.

It reads the variables of GitHub Actions, and the owner's variables in docs/development/release.md. Only a pushed tag
publishes. Any other run checks the packages, and prints the commands that would publish them.

A rerun finishes an interrupted release. Rebuilt packages have other checksums, and PyPI and npm never replace a
file, so a package counts as published if its name and version are there.
"""

# ruff: noqa: S310, S607

from __future__ import annotations

import json
import os
import re
import shlex
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.request
from dataclasses import dataclass
from pathlib import Path

import npm_packages

PLATFORMS = ("linux-x86_64", "linux-aarch64", "darwin-x86_64", "darwin-arm64")
# The repository variable that enables a destination. The other destinations need no account, and are always on.
SWITCHES = {"pypi": "PUBLISH_PYPI", "npm": "PUBLISH_NPM"}
# PyPI's default limit for a file.
WHEEL_BYTES_MAX = 100_000_000
# npm scans a new version before it serves it. That usually takes five minutes, and sometimes more than an hour.
NPM_SCAN_SECONDS_MAX = 2 * 3600


class PublishError(Exception):
    """The packages or the settings do not allow a release."""


@dataclass
class Release:
    """The tested packages of one version."""

    directory: Path
    version: str
    repository: str
    is_dry_run: bool

    @property
    def is_prerelease(self) -> bool:
        """Whether the version is one such as 1.1.0-rc.1, which must not become `latest`."""
        return "-" in self.version

    def files(self, pattern: str) -> list[Path]:
        """Return the packages that match a pattern."""
        return sorted(self.directory.glob(pattern))

    def send(self, *command: str | Path, secret: str = "") -> None:
        """Run a command that changes a destination, with a secret as its input. A dry run only prints it."""
        print("Would run:" if self.is_dry_run else "Running:", shlex.join(map(str, command)), flush=True)
        if not self.is_dry_run:
            subprocess.run(command, check=True, text=True, input=secret)


def variable(name: str) -> str:
    """Return an environment variable that must be set."""
    if not os.environ.get(name):
        raise PublishError(f"{name} is not set; see docs/development/release.md")
    return os.environ[name]


def output(*command: str) -> str:
    """Run a command that changes nothing, and return its output."""
    return subprocess.run(command, check=True, text=True, stdout=subprocess.PIPE).stdout.strip()


def fetch(url: str, accept: str) -> str | None:
    """Return a registry's page, or `None` if it does not exist."""
    try:
        with urllib.request.urlopen(urllib.request.Request(url, headers={"Accept": accept}), timeout=60) as response:
            return str(response.read().decode())
    except OSError as error:
        if isinstance(error, urllib.error.HTTPError) and error.code == 404:
            return None
        raise PublishError(f"cannot read {url}: {error}; rerun this job") from error


def pypi(release: Release) -> None:
    """Upload the wheels that the index lacks. Without a password, twine uses trusted publishing."""
    wheels = release.files("*.whl")
    for wheel in wheels:
        if wheel.stat().st_size > WHEEL_BYTES_MAX:
            raise PublishError(f"{wheel.name} exceeds PyPI's limit of 100 MB; make the binary smaller")
    subprocess.run(["twine", "check", "--strict", *wheels], check=True)

    # Twine's own `--skip-existing` works only with PyPI itself, so it could not be rehearsed.
    index = os.environ.get("PYPI_INDEX_URL", "https://pypi.org/simple")
    listing = fetch(f"{index}/keyrum/", "text/html") or ""
    missing = [wheel for wheel in wheels if wheel.name not in listing]
    if missing:
        release.send("twine", "upload", "--non-interactive", "--disable-progress-bar", *missing)


def npm(release: Release) -> None:
    """Publish the platforms' packages, wait until they can be installed, and then publish `keyrum`."""
    scope = variable("NPM_SCOPE").removeprefix("@")
    if not re.fullmatch(r"[a-z0-9][a-z0-9._-]*", scope):
        raise PublishError(f"NPM_SCOPE is {scope!r}; set it to the lowercase name of your npm user or organization")
    registry = output("npm", "config", "get", "registry").rstrip("/")
    # Without a tag, npm uses `latest`, but refuses to move it to an older version.
    flags = ["--access=public", "--tag=next"] if release.is_prerelease else ["--access=public"]

    def is_published(package: Path) -> bool:
        name = npm_packages.read_manifest(package)["name"].replace("/", "%2f")
        page = fetch(f"{registry}/{name}", "application/vnd.npm.install-v1+json")
        return release.version in json.loads(page or "{}").get("versions", {})

    with tempfile.TemporaryDirectory() as work:
        platforms, selector = npm_packages.split(release.files("*.tgz"), scope, release.repository, Path(work))
        if is_published(selector):
            print(f"keyrum@{release.version} is already published, so its platforms cannot change.")
            return

        for package in platforms:
            if not is_published(package):
                release.send("npm", "publish", package, *flags)

        # `npm install` silently omits an optional dependency that it cannot find, also from the user's lock file.
        deadline = time.monotonic() + NPM_SCAN_SECONDS_MAX
        for package in platforms:
            while not release.is_dry_run and not is_published(package):
                if time.monotonic() > deadline:
                    raise PublishError(f"npm does not serve {package.name} yet; rerun this job when it does")
                print(f"Waiting until npm serves {package.name}.", flush=True)
                time.sleep(10)

        release.send("npm", "publish", selector, *flags)


def images(release: Release) -> None:
    """Push the container images that the registry lacks."""
    registry = os.environ.get("IMAGE_REGISTRY", "ghcr.io")
    user, token = variable("GITHUB_ACTOR"), variable("GH_TOKEN")
    release.send("podman", "login", registry, "--username", user, "--password-stdin", secret=token)

    script = Path(__file__).parent / "image/publish.sh"
    release.send(script, f"{registry}/{release.repository}", release.version, release.directory)


def github(release: Release) -> None:
    """Create the GitHub release. `gh` keeps it a draft until it has all files, so a published one needs no change."""
    tag, route = f"v{release.version}", f"repos/{release.repository}/releases"
    found = output("gh", "api", "--paginate", route, "--jq", f'.[] | select(.tag_name == "{tag}") | @json')
    for existing in map(json.loads, found.splitlines()):
        if not existing["draft"] and existing["assets"]:
            print(f"The release {tag} is already published.")
            return
        if existing["author"]["type"] != "Bot":
            raise PublishError(f"a release {tag} was created by hand; delete it, keep its tag, and rerun this job")
        # Start again, so that an archive and its checksum come from one build.
        release.send("gh", "api", "--method", "DELETE", f"{route}/{existing['id']}")

    flags = ["--repo", release.repository, "--generate-notes", f"--prerelease={release.is_prerelease}"]
    release.send("gh", "release", "create", tag, *release.files("keyrum*"), *flags)


def find_release(directory: Path) -> Release:
    """Return the release in a directory, and warn about each platform that it lacks."""
    suffix = f"-{PLATFORMS[0]}.tar.gz"
    archives = list(directory.glob(f"keyrum-*{suffix}"))
    if len(archives) != 1:
        raise PublishError(f"expected one keyrum-*{suffix} in {directory}; fill a new directory with `release.sh test`")
    version = archives[0].name.removeprefix("keyrum-").removesuffix(suffix)

    is_dry_run = os.environ.get("GITHUB_EVENT_NAME") != "push"
    if not is_dry_run and variable("GITHUB_REF") != f"refs/tags/v{version}":
        raise PublishError(f"{variable('GITHUB_REF')} does not match the packages; push the tag v{version}")

    for platform in PLATFORMS:
        if not (directory / f"keyrum-{version}-{platform}.tar.gz").exists():
            print(f"::warning::{platform} is left out, because its packages have served no request")
    return Release(directory, version, variable("GITHUB_REPOSITORY"), is_dry_run)


def main(name: str, directory: str) -> None:
    """Publish to one destination, if it is on."""
    destinations = {destination.__name__: destination for destination in (pypi, npm, images, github)}
    if name not in destinations:
        raise PublishError(f"there is no destination {name}; choose from {', '.join(destinations)}")
    if name in SWITCHES and os.environ.get(SWITCHES[name], "").lower() != "true":
        print(f"::notice::{name} is off; to enable it, set the repository variable {SWITCHES[name]} to true")
        return

    release = find_release(Path(directory).resolve())
    destinations[name](release)
    print("Published nothing, because no tag was pushed." if release.is_dry_run else f"{name} has {release.version}.")


if __name__ == "__main__":
    try:
        main(*sys.argv[1:])
    except PublishError as error:
        sys.exit(f"publish.py: {error}")
    except subprocess.CalledProcessError as error:
        sys.exit(f"publish.py: {error.cmd[0]} failed; fix the error above, and rerun this job to finish the release")
