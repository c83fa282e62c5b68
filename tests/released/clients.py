#!/usr/bin/env python3
"""Runs the README examples of recent releases' Python, npm and Rust packages against the binary in KEYRUM_BIN.

    clients/test.sh              # installs boto3, pytest, the AWS SDK and Vitest, which this script reuses
    tests/released/clients.py [latest|earlier]

A user can keep an older package while `KEYRUM_BIN` or the `PATH` supplies a newer binary. Each release's packages come
from Git, so a shallow clone skips them, and says so.

Most examples are fragments. Each section of a README therefore has a *frame* in `frames/`: a test file whose line
`# EXAMPLE` or `// EXAMPLE` is replaced by the section's code. A section with code but without a frame is an error.

The Rust crates are compiled with `rustc` against the libraries of the `e2e` tests, because a Cargo project of their own
would build the AWS SDK again.
"""

from __future__ import annotations

import functools
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import textwrap
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
FRAMES = Path(__file__).resolve().parent / "frames"
TOOLS = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve() / "clients"
PYTHON = TOOLS / "python/.venv/bin/python"
NODE_MODULES = TOOLS / "node/node_modules"

RELEASES = {
    "1.9.0": "83d206d1",
    "1.8.0": "88bea0c4",
    "1.7.0": "49b63d4a",
    "1.6.0": "a7bc8f18",
    "1.5.0": "c01b2104",
    "1.4.0": "fb273ad7",
}
# Ends a command that hangs.
COMMAND_SECONDS_MAX = 600
# The explorer tries only this fault, because each of its cases starts the test runner again.
FAULT = "--fault=key-disabled"

# The frame of each section that has code, by the section's heading. `None` runs the code as it is.
PYTHON_FRAMES = {
    "Start a cluster": "program.py.txt",
    "Assert that keys survive the loss of a Region": "failover.py.txt",
    "Use the pytest fixture": None,
    "Share keys between tests": "fixtures.py.txt",
    "Explore failures": None,
}
NODE_FRAMES = {
    "Use a cluster in a test file": None,
    "Control faults and propagation": "faults.js.txt",
    "Assert that keys survive the loss of a Region": "failover.js.txt",
    "Find the failures that break a test": "explored.js.txt",
}
RUST_FRAMES: dict[str, str | None] = {
    "Start a cluster": "start.rs.txt",
    "Run as a role": "role.rs.txt",
    "Control faults and propagation": "faults.rs.txt",
    "Assert that keys survive the loss of a Region": "failover.rs.txt",
    "Find the failures that break a test": "explored.rs.txt",
}
# The crates that the Rust packages and their frames use.
RUST_LIBRARIES = ["aws_sdk_kms", "aws_smithy_http_client", "serde", "serde_json", "tokio"]


class CheckError(Exception):
    """A released package does not work with the binary, or its examples cannot be run."""


def examples(readme: Path, language: str) -> dict[str, str]:
    """Return the code of each section of a README that has any, by the section's heading."""
    found: dict[str, str] = {}
    heading = ""
    heading_or_block = re.compile(r"^#+ (?P<heading>[^\n]+)|^```(?P<language>\w*)\n(?P<code>.*?)^```$", re.M | re.S)
    for match in heading_or_block.finditer(readme.read_text()):
        if match["heading"]:
            heading = match["heading"]
        elif match["language"] == language:
            found[heading] = found.get(heading, "") + match["code"]
    return found


def framed_examples(package: Path, language: str, frames: dict[str, str | None]) -> dict[str, str]:
    """Return a complete test file for each section of a package's README that has code, by the section's heading."""
    files = {}
    for heading, code in examples(package / "README.md", language).items():
        if heading not in frames:
            raise CheckError(f"the section {heading!r} has no frame; add one in {FRAMES}")

        # A module that has its own imports cannot be nested in a frame's function.
        frame = frames[heading]
        is_complete = frame is None or (language == "js" and code.startswith("import "))
        files[heading] = code if is_complete else put_in_frame(code, FRAMES / str(frame))
    return files


def put_in_frame(code: str, frame: Path) -> str:
    """Return the text of a frame, with `code` at the place and indentation of its marker."""
    before, indentation, after = re.split(r"(?m)^( *)(?:#|//) EXAMPLE\n", frame.read_text())
    return before + textwrap.indent(code, indentation) + after


def file_stem(heading: str) -> str:
    """Return a name for a section's test file."""
    return re.sub(r"\W+", "_", heading.lower())


def run(command: list[str | Path], project: Path, variables: dict[str, str]) -> None:
    """Run a command in a project without the user's AWS settings, and fail with its output unless it succeeds."""
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("AWS_")}
    isolation = {
        "AWS_CONFIG_FILE": os.devnull,
        "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
        "AWS_EC2_METADATA_DISABLED": "true",
    }
    done = subprocess.run(
        command,
        cwd=project,
        env={**inherited, **isolation, **variables},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=COMMAND_SECONDS_MAX,
        check=False,
    )
    if done.returncode != 0:
        raise CheckError(f"`{' '.join(map(str, command))}` exited with {done.returncode}:\n{done.stdout}{done.stderr}")


def check_python(package: Path, project: Path, binary: str) -> int:
    """Run the examples of a Python package, and explore those about failures. Return the number of sections."""
    files = framed_examples(package, "python", PYTHON_FRAMES)
    for heading, text in files.items():
        (project / f"test_{file_stem(heading)}.py").write_text(text)
    shutil.copy(FRAMES / "invariant.py.txt", project / "test_invariant.py")

    # The tools' environment has the current package, which the released one must hide.
    variables = {"KEYRUM_BIN": binary, "PYTHONPATH": str(package)}
    is_released = f"import keyrum; assert keyrum.__file__.startswith({str(package)!r}), keyrum.__file__"
    run([PYTHON, "-c", is_released], project, variables)

    pytest: list[str | Path] = [PYTHON, "-m", "pytest", "--quiet", "-o", "keyrum_flags=--seed-file stack.yaml"]
    run(pytest, project, variables)
    explored = [f"test_{file_stem('Explore failures')}.py", "test_invariant.py"]
    run([*pytest, "--keyrum-explore", f"--keyrum-explore-arg={FAULT}", *explored], project, variables)
    return len(files)


def check_node(package: Path, project: Path, binary: str) -> int:
    """Run the examples of an npm package, and explore the one about failures. Return the number of sections."""
    modules = project / "node_modules"
    shutil.copytree(package, modules / "keyrum")
    for tool in ["@aws-sdk", "@smithy", "vitest"]:
        (modules / tool).symlink_to(NODE_MODULES / tool)

    # Vitest compiles TypeScript files, which lets them use `await using` with any version of Node.js.
    files = framed_examples(package, "js", NODE_FRAMES)
    for heading, text in files.items():
        name = "explored.mjs" if "keyrum/node-test';" in text else f"{file_stem(heading)}.test.ts"
        (project / name).write_text(text)

    variables = {"KEYRUM_BIN": binary}
    limits = ["--testTimeout=120000", "--hookTimeout=120000"]
    run([NODE_MODULES / ".bin/vitest", "run", "--globals", *limits], project, variables)
    run([binary, "lab", "explore", FAULT, "--", "node", "--test", "explored.mjs"], project, variables)
    return len(files)


@functools.cache
def rust_library_flags() -> list[str]:
    """Build the `e2e` tests if necessary, and return the `rustc` flags that link their libraries."""
    build = [os.environ.get("CARGO", "cargo"), "test", "--workspace", "--no-run", "--test=e2e"]
    done = subprocess.run([*build, "--message-format=json"], cwd=ROOT, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise CheckError(f"the `e2e` tests do not build:\n{done.stderr}")

    # A library that a procedural macro uses too has a second, unoptimized copy.
    artifacts = [message for message in map(json.loads, done.stdout.splitlines()) if "filenames" in message]
    artifacts.sort(key=lambda artifact: artifact["profile"]["opt_level"])
    files = {artifact["target"]["name"]: Path(artifact["filenames"][0]) for artifact in artifacts}
    return [f"-Ldependency={files['serde'].parent}", *(f"--extern={name}={files[name]}" for name in RUST_LIBRARIES)]


def check_rust(package: Path, project: Path, binary: str) -> int:
    """Run the examples of a Rust package, and explore the one about failures. Return the number of sections."""
    files = framed_examples(package, "rust", RUST_FRAMES)
    (project / "examples.rs").write_text("\n".join([(FRAMES / "prelude.rs.txt").read_text(), *files.values()]))

    rustc: list[str | Path] = ["rustc", "--edition=2024", *rust_library_flags()]
    run([*rustc, "--crate-type=lib", "--crate-name=keyrum", package / "src/lib.rs"], project, {})
    run([*rustc, "--test", "--extern=keyrum=libkeyrum.rlib", "examples.rs"], project, {})

    variables = {"KEYRUM_BIN": binary}
    run(["./examples"], project, variables)
    run([binary, "lab", "explore", FAULT, "--", "./examples", "--exact", "explored"], project, variables)
    return len(files)


def check_release(version: str, commit: str, binary: str, scratch: Path) -> bool:
    """Check the packages of a release, print a line for each, and return whether none has failed."""
    git = ["git", "-C", str(ROOT)]
    if subprocess.run([*git, "cat-file", "-e", commit], capture_output=True, check=False).returncode != 0:
        print(f"skipped: the packages of {version}, because this clone lacks {commit}; run `git fetch --unshallow`")
        return True

    archive = scratch / "clients.tar"
    subprocess.run([*git, "archive", "--output", str(archive), commit, "clients"], check=True)
    shutil.unpack_archive(archive, scratch)

    has_passed = True
    for language, check in [("python", check_python), ("node", check_node), ("rust", check_rust)]:
        project = scratch / language
        project.mkdir()
        shutil.copy(FRAMES / "stack.yaml", project)
        try:
            sections = check(scratch / "clients" / language, project, binary)
            print(f"the {language} package of {version}: the examples of {sections} sections pass", flush=True)
        except CheckError as error:
            print(f"the {language} package of {version} FAILED: {error}", flush=True)
            has_passed = False
    return has_passed


def main() -> int:
    """Check each release, and return the exit status."""
    binary = Path(os.environ.get("KEYRUM_BIN", ROOT / "target/release/keyrum")).resolve()
    for needed, advice in [
        (binary, "set KEYRUM_BIN"),
        (PYTHON, "run clients/test.sh"),
        (NODE_MODULES, "run clients/test.sh"),
    ]:
        if not needed.exists():
            sys.exit(f"{needed} does not exist; {advice}")

    releases = list(RELEASES.items())
    selected = {"": releases, "latest": releases[:1], "earlier": releases[1:]}.get(" ".join(sys.argv[1:]))
    if selected is None:
        sys.exit("expected no argument, `latest` or `earlier`")

    results = []
    for version, commit in selected:
        with tempfile.TemporaryDirectory() as scratch:
            results.append(check_release(version, commit, str(binary), Path(scratch).resolve()))
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
