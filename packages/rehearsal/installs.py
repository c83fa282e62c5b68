"""Install Keyrum by name from the rehearsal's registries, as the user `nobody`, who has no Rust."""

# ruff: noqa: S101

import shutil
import subprocess
import time
from pathlib import Path

from trial import ROOT, run, serve

from rehearsal.servers import IMAGES, NPM, PYPI

TUTORIAL_SECONDS_MAX = 60
TUTORIALS_WITHOUT_FILES = ("local-cluster", "multi-region-testing", "scripted-experiment")


def create_user(home: Path) -> list[str]:
    """Prepare a home directory, and return the words that run a command as its user."""
    (home / "bin").mkdir(parents=True)
    for program in ("uv", "uvx"):
        shutil.copy(str(shutil.which(program)), home / "bin")
    (home / "package.json").write_text("{}")
    (home / "run").mkdir(mode=0o700)
    # The user may be unable to read the clone.
    for directory in ("docs", "xtask"):
        shutil.copytree(ROOT / directory, home / "source" / directory)
    run("chown", "-R", "nobody:", home)

    # Rootless podman needs subordinate IDs. Only the rehearsal's mount namespace sees them.
    (home / "ids").write_text("nobody:100000:65536\n")
    for file in ("/etc/subuid", "/etc/subgid"):
        run("mount", "--bind", home / "ids", file)

    variables = {
        "PATH": f"{home}/bin:/usr/bin:/bin:{Path(str(shutil.which('npm'))).parent}",
        "HOME": home,
        "TMPDIR": home,
        "XDG_RUNTIME_DIR": home / "run",
        "PIP_INDEX_URL": f"{PYPI.url}/simple",
        "UV_DEFAULT_INDEX": f"{PYPI.url}/simple",
        "npm_config_registry": NPM.url,
    }
    user = ["setpriv", "--reuid=nobody", "--regid=nogroup", "--clear-groups", "env", "-i", f"--chdir={home}"]
    user += [f"{name}={value}" for name, value in variables.items()]
    found = run(*user, "bash", "-c", "type -P cargo rustc keyrum || true")
    assert not found, f"the rehearsal's user must not have these programs: {found}"
    return user


def expect_shown(command: str, readme: Path) -> None:
    """Fail unless an installed package's README, which is its page in the registry, shows the command."""
    assert command in readme.read_text().partition("<!--")[0], f"{readme} does not show `{command}`"


def run_page(user: list[str], home: Path, page: Path) -> None:
    """Run a page's blocks in an empty directory with the virtual environment active, and compare their output."""
    activate = ["bash", "-c", '. venv/bin/activate && cd "$0" && exec "$@"', str(home / "source/xtask")]
    program = "import pages, pathlib, sys; sys.exit(not pages.run(pathlib.Path(sys.argv[1]).resolve(), in_clone=False))"
    print(run(*user, *activate, "python3", "-c", program, page).splitlines()[-1], flush=True)


def pip(user: list[str], home: Path) -> None:
    """Pass the failover test of the multi-Region tutorial, starting without a virtual environment."""
    page = (ROOT / "docs/tutorials/multi-region-testing.md").read_text()
    (section,) = [section for section in page.split("\n## ") if "failover works" in section]
    excerpt = home / "source/failover-test.md"
    excerpt.write_text(section)

    began = time.monotonic()
    run(*user, "python3", "-m", "venv", "venv")
    run(*user, "venv/bin/pip", "install", "keyrum", "boto3")
    run_page(user, home, excerpt)
    seconds = time.monotonic() - began

    print(f"A new virtual environment passed the tutorial's failover test after {seconds:.1f} s.")
    assert seconds <= TUTORIAL_SECONDS_MAX, f"the limit is {TUTORIAL_SECONDS_MAX} s"
    (metadata,) = home.glob("venv/lib/*/site-packages/keyrum-*/METADATA")
    expect_shown("pip install keyrum boto3", metadata)


def tutorials(user: list[str], home: Path) -> None:
    """Add the AWS CLI to that virtual environment, and follow the tutorials that need no file of the clone."""
    run(*user, "venv/bin/pip", "install", "awscli")
    for name in TUTORIALS_WITHOUT_FILES:
        run_page(user, home, home / f"source/docs/tutorials/{name}.md")


def uvx(user: list[str], home: Path) -> None:
    """Serve requests with `uvx keyrum dev`."""
    serve([*user, "uvx", "keyrum", "dev", "--data", "uvx-data"], home)


def npm(user: list[str], home: Path) -> None:
    """Install only this platform's binary, and use the command and the library."""
    command = [*user, "node_modules/.bin/keyrum"]
    run(*user, "npm", "install", "--ignore-scripts", "--save-dev", "keyrum")
    expect_shown("npm install --save-dev keyrum", home / "node_modules/keyrum/README.md")
    (binary,) = home.glob("node_modules/@*/keyrum-*")
    serve([*command, "dev", "--data", "npm-data"], home)
    library = "import { Cluster } from 'keyrum'; import 'keyrum/node-test'; await (await Cluster.start()).stop()"
    run(*user, "node", "--input-type=module", "--eval", library)
    # Yarn starts the command with Node.js.
    assert run(*user, "node", command[-1], "--version") == run(*user, "npx", "--offline", "keyrum", "--version")

    shutil.rmtree(binary)
    failed = subprocess.run(command, check=False, text=True, capture_output=True)
    assert failed.returncode == 1, failed
    assert "optional dependencies" in failed.stderr, failed


def podman(user: list[str], home: Path) -> None:
    """Pull both images by their moving tags, and serve requests."""
    engine = [*user, "podman", "--storage-driver=vfs", "--cgroup-manager=cgroupfs", "--runtime=runc"]
    options = ["--rm", "--network=host", "--no-healthcheck", f"--volume={home}:{home}"]
    for name in ("keyrum", "keyrum:slim"):
        image = f"{IMAGES.address}/example/{name}"
        run(*engine, "pull", "--tls-verify=false", image)
        serve([*engine, "run", *options, image, "--data", "/var/lib/keyrum"], home)
