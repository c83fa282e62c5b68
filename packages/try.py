#!/usr/bin/env python3
"""Install each package from target/dist outside the checkout, and test that the installed Keyrum serves requests.

    python3 packages/try.py             # tests the packages that `make dist` built
    python3 packages/try.py python      # tests one of them: archive, debian, python or npm
    python3 packages/try.py source      # tests `cargo install` of the latest commit from its git URL

Needs boto3. The Debian package is tested only as root and only if it is not installed yet. It is removed afterwards.
"""

# ruff: noqa: S101

import os
import pathlib
import shutil
import subprocess
import sys
import tempfile

import manual
import npm_packages
from trial import ROOT, made, run, serve
from try_debian import debian


def archive(folder: pathlib.Path) -> None:
    """Verify the archive's checksum, unpack the archive, and test its pages' links and its binary."""
    packed = made("keyrum-*.tar.gz")
    for file in (packed, made("keyrum-*.tar.gz.sha256")):
        shutil.copy(file, folder)
    checksum = ["shasum", "-a", "256"] if sys.platform == "darwin" else ["sha256sum"]
    run(*checksum, "--check", f"{packed.name}.sha256", folder=folder)
    run("tar", "-xzf", packed.name, folder=folder)
    unpacked = folder / packed.name.removesuffix(".tar.gz")

    # Catches a page that links to a file which only a clone has.
    targets = [target for page in unpacked.rglob("*.md") for target in manual.links(page)]
    assert (unpacked / "SECURITY.md").resolve() in targets
    serve([unpacked / "keyrum", "dev", "--ephemeral"], folder)


def python(folder: pathlib.Path) -> None:
    """Install the wheel, and test the command and the library."""
    run(sys.executable, "-m", "venv", folder / "venv")
    run(folder / "venv/bin/pip", "install", "--disable-pip-version-check", made("keyrum-*.whl"))
    serve([folder / "venv/bin/keyrum", "dev", "--ephemeral"], folder)
    # The package has no scenario files, so the experiment must come from the binary.
    run(folder / "venv/bin/keyrum", "lab", "sim", "bridge", folder=folder)
    # The library must find the binary that is bundled in the wheel.
    run(folder / "venv/bin/python", "-c", "import keyrum\nwith keyrum.Cluster(): pass", folder=folder)


def npm(folder: pathlib.Path) -> None:
    """Install the npm archive, and then the packages that a release splits it into. Test the command and library."""
    packed = made("keyrum-*-npm-*.tgz")
    platforms, selector = npm_packages.split([packed], "example", "example/keyrum", folder / "split")
    for name, packages in {"whole": [packed], "split": [*platforms, selector]}.items():
        project = folder / name
        project.mkdir(exist_ok=True)
        (project / "package.json").write_text("{}")
        run("npm", "install", "--offline", "--ignore-scripts", *packages, folder=project)
        serve([project / "node_modules/.bin/keyrum", "dev", "--data", "data"], project)
        run("node", "-e", "require('keyrum').Cluster.start().then((cluster) => cluster.stop())", folder=project)


def source(folder: pathlib.Path) -> None:
    """Install from a git URL, and use a Keyrum crate from another workspace, both without extra compiler flags."""
    # Cargo reads flags from these variables and from parent directories, so unset them and run outside the checkout.
    for name in ("RUSTFLAGS", "CARGO_ENCODED_RUSTFLAGS"):
        os.environ.pop(name, None)
    url = ROOT.as_uri()
    run("cargo", "install", "--locked", "--git", url, "keyrum", "--root", folder, folder=folder)
    program = folder / "bin/keyrum"
    serve([program, "dev", "--ephemeral"], folder)
    simulation = subprocess.run([program, "lab", "sim", "--seed", "1"], check=False, text=True, capture_output=True)
    assert simulation.returncode == 1, simulation
    assert "RUSTFLAGS='--cfg tokio_unstable'" in simulation.stderr, simulation
    assert simulation.stderr.count("\n") == 1, simulation
    # keyrum-sim depends on most of the other crates, so checking it covers them too.
    run("cargo", "new", "--lib", "other", folder=folder)
    run("cargo", "add", "--git", url, "keyrum-sim", folder=folder / "other")
    run("cargo", "check", folder=folder / "other")


def main() -> None:
    """Test each package in its own temporary directory."""
    # The libraries would prefer this binary to the packaged one.
    os.environ.pop("KEYRUM_BIN", None)

    ways = {way.__name__: way for way in [archive, debian, python, npm, source]}
    names = sys.argv[1:] or [name for name in ways if name != "source"]
    if unknown := [name for name in names if name not in ways]:
        sys.exit(f"try.py: there is no package {unknown[0]}; choose from {', '.join(ways)}")
    for way in map(ways.__getitem__, names):
        with tempfile.TemporaryDirectory(prefix="keyrum-") as folder:
            print(f"try.py: {way.__name__}", flush=True)
            way(pathlib.Path(folder))


if __name__ == "__main__":
    main()
