"""Publish the tested packages as the workflow does, try each way in which that must not publish, and install them."""

# ruff: noqa: S101

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
import tarfile
import time
from pathlib import Path

from trial import ROOT, made, run

from rehearsal import installs, mocks, servers
from rehearsal.servers import GITHUB, IMAGES, NPM, PYPI

WORK = Path(sys.argv[1])
TOOLS = Path(sys.prefix)
DESTINATIONS = {"pypi": PYPI, "npm": NPM, "images": IMAGES, "github": GITHUB}

with tarfile.open(made("keyrum-*-npm-linux-x86_64.tgz")) as archive:
    NPM_FILES = {entry.name: file.read() for entry in archive if (file := archive.extractfile(entry))}

# The real packages, and the mocks for a later pre-release.
VERSION, TESTED = json.loads(NPM_FILES["package/package.json"])["version"], WORK / "tested"
NEXT_VERSION, NEXT = "99.0.0-rc.1", WORK / "next"

ENVIRONMENT = {
    **os.environ,
    # The workflow sets these. An image's name must be lowercase, whereas npm needs the exact spelling.
    "GITHUB_REPOSITORY": "Example/Keyrum",
    "GITHUB_EVENT_NAME": "push",
    "GITHUB_REF": f"refs/tags/v{NEXT_VERSION}",
    "GITHUB_ACTOR": "owner",
    "GH_TOKEN": "rehearsal",
    "PUBLISH_PYPI": "true",
    "PUBLISH_NPM": "true",
    "NPM_SCOPE": "example",
    # These select the servers on loopback. For github.localhost, `gh` uses plain HTTP.
    "PYPI_INDEX_URL": f"{PYPI.url}/simple",
    "TWINE_REPOSITORY_URL": PYPI.url,
    "TWINE_USERNAME": "owner",
    "TWINE_PASSWORD": "rehearsal",
    "IMAGE_REGISTRY": IMAGES.address,
    "CONTAINERS_REGISTRIES_CONF": str(WORK / "registries.conf"),
    "STORAGE_DRIVER": "vfs",
    "GH_HOST": "github.localhost",
    "http_proxy": GITHUB.url,
    "no_proxy": "127.0.0.1",
}


def release(*arguments: str | Path, status: int = 0, **variables: str) -> str:
    """Run release.sh, check its exit status, and return its output. Each destination then lists this run's writes."""
    for destination in DESTINATIONS.values():
        destination.writes.clear()

    command = [ROOT / "packages/release.sh", *arguments]
    done = subprocess.run(command, env={**ENVIRONMENT, **variables}, check=False, text=True, capture_output=True)
    assert done.returncode == status, f"{arguments} exited with {done.returncode}:\n{done.stdout}{done.stderr}"
    return done.stdout + done.stderr


def expect(actual: object, expected: object) -> None:
    """Fail with both values unless they are equal."""
    assert actual == expected, f"expected {expected}, but got {actual}"


def build_next() -> None:
    """Build or rebuild the pre-release."""
    for platform in ("darwin-arm64", "linux-x86_64"):
        mocks.build(NEXT, NEXT_VERSION, platform, NPM_FILES)


def set_up() -> None:
    """Start the registries, and reserve the npm packages as the owner does."""
    WORK.chmod(0o755)
    # Keep podman away from this machine's images and locks.
    for directory in ("/run", "/dev/shm", "/var/lib"):  # noqa: S108
        run("mount", "--types=tmpfs", "rehearsal", directory)
    (WORK / ".npmrc").write_text(f"registry={NPM.url}\n//{NPM.address}/:_authToken=rehearsal\nupdate-notifier=false\n")
    (WORK / "registries.conf").write_text(f'[[registry]]\nlocation = "{IMAGES.address}"\ninsecure = true\n')

    servers.start(WORK, TOOLS / "wheels")
    release("reserve-npm", "example", "Example/Keyrum")
    expect(len(NPM.writes), 5)
    assert "npm owner ls keyrum" in release("reserve-npm", "example", "Example/Keyrum")


def publish_nothing() -> None:
    """Send nothing in a manual run, for the wrong tag, or to a destination that is off."""
    build_next()
    for name, destination in DESTINATIONS.items():
        assert "Would run" in release("publish", name, NEXT, GITHUB_EVENT_NAME="workflow_dispatch")
        expect(destination.writes, [])
        assert "does not match" in release("publish", name, NEXT, status=1, GITHUB_REF="refs/tags/v0.1.0")
        expect(destination.writes, [])

    for name in ("pypi", "npm"):
        assert "is off" in release("publish", name, NEXT, PUBLISH_PYPI="", PUBLISH_NPM="")
        expect(DESTINATIONS[name].writes, [])


def publish_tested_platforms() -> None:
    """Publish the real packages and a second platform, but not a third one that serves no request."""
    mocks.build(TESTED, VERSION, "linux-aarch64", NPM_FILES)
    broken = WORK / "broken"
    mocks.build(broken / "dist", VERSION, "darwin-x86_64", NPM_FILES)
    (broken / TOOLS.name).symlink_to(TOOLS)
    assert "did not become ready" in release("test", TESTED, status=1, CARGO_TARGET_DIR=str(broken))

    for name in DESTINATIONS:
        assert "darwin-x86_64 is left out" in release("publish", name, TESTED, GITHUB_REF=f"refs/tags/v{VERSION}")

    manifest = json.loads(NPM.read(f"/keyrum/{VERSION}"))
    expect(manifest["optionalDependencies"], {f"@example/keyrum-linux-{cpu}": VERSION for cpu in ("arm64", "x64")})
    expect(manifest["repository"]["url"], "git+https://github.com/Example/Keyrum.git")
    index = IMAGES.read(
        "/v2/example/keyrum/manifests/latest", "application/vnd.docker.distribution.manifest.list.v2+json"
    )
    expect({image["platform"]["architecture"] for image in json.loads(index)["manifests"]}, {"amd64", "arm64"})
    assert "macosx" not in PYPI.read("/simple/keyrum/") + str(GITHUB.releases)


def finish_interrupted_prerelease() -> None:
    """Interrupt a pre-release at each destination, rebuild it, and finish it. It must not become `latest`."""
    PYPI.fail_from, NPM.fail_from, IMAGES.fail_from, GITHUB.fail_from = "manylinux", "linux-x64", "-slim", ".whl"
    for name, destination in DESTINATIONS.items():
        assert "rerun this job" in release("publish", name, NEXT, status=1)
        assert len(destination.writes) > 1, f"{name} failed before its first write"
        destination.fail_from = None
    assert NEXT_VERSION not in NPM.read("/keyrum")
    expect([found["draft"] for found in GITHUB.releases.values()], [False, True])

    build_next()
    release("publish", "pypi", NEXT)
    expect(len(PYPI.writes), 1)
    expect(PYPI.read("/simple/keyrum/").count(">keyrum-99.0.0rc1-"), 2)

    NPM.scanned = missing = "/@example%2fkeyrum-linux-x64"
    assert "Waiting until npm serves" in release("publish", "npm", NEXT)
    expect(NPM.writes, [missing, "/keyrum"])
    expect(json.loads(NPM.read("/keyrum"))["dist-tags"], {"latest": VERSION, "next": NEXT_VERSION})

    release("publish", "images", NEXT)
    tags = [path.partition("/manifests/")[2] for path in IMAGES.writes if "/manifests/" in path and ":" not in path]
    expect(tags, [f"{NEXT_VERSION}-slim"])

    release("publish", "github", NEXT)
    states = [(found["draft"], found["prerelease"], len(found["assets"])) for found in GITHUB.releases.values()]
    expect(states, [(False, False, len(list(TESTED.iterdir()))), (False, True, len(list(NEXT.iterdir())))])

    for name, destination in DESTINATIONS.items():
        release("publish", name, NEXT)
        expect(destination.writes, [])


def name_published_image() -> None:
    """Change the examples' image as the owner does, in a copy. The registry must serve every image that they name."""
    copy, directories = WORK / "named", ("docs", "cluster-config")
    for directory in (*directories, "packages"):
        shutil.copytree(ROOT / directory, copy / directory)
    run("env", f"IMAGE_REGISTRY={IMAGES.address}", copy / "packages/release.sh", "name-image", "Example/Keyrum")

    lines = run("grep", "-rhI", "keyrum:", *directories, folder=copy)
    images = re.findall(r"([\w.:/]*keyrum):(\d+\.[\w.-]+|latest|slim)", lines)
    expect({name for name, _ in images}, {f"{IMAGES.address}/example/keyrum"})
    published = json.loads(IMAGES.read("/v2/example/keyrum/tags/list"))["tags"]
    expect({tag for _, tag in images} - set(published), set())


def install_by_name() -> None:
    """Install without a version. A client that selected a mock would serve no request."""
    home = WORK / "user"
    user = installs.create_user(home)
    for install in (installs.uvx, installs.npm, installs.podman, installs.pip, installs.tutorials):
        print(f"rehearsal: {install.__name__}: {install.__doc__}", flush=True)
        install(user, home)


if "-" in VERSION:
    sys.exit(f"rehearsal: the pre-release {VERSION} is not installable by name; rehearse with a final version")
began = time.monotonic()
for step in (
    set_up,
    publish_nothing,
    publish_tested_platforms,
    finish_interrupted_prerelease,
    name_published_image,
    install_by_name,
):
    print(f"rehearsal: {step.__doc__}", flush=True)
    step()
print(f"rehearsal: Keyrum {VERSION} is installable by name. All checks passed in {time.monotonic() - began:.0f} s.")
