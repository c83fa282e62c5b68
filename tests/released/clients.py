#!/usr/bin/env python3
"""Runs the last release's README examples on this version's Python, npm and Rust packages and the binary in KEYRUM_BIN.

    clients/test.sh              # installs boto3, pytest, the AWS SDK and Vitest, which this script reuses
    tests/released/clients.py

A program that follows the last release's manual must keep working. The READMEs come from Git, so a shallow clone skips
the check, and says so.

Most examples are fragments. Each section of a README therefore has a *frame* in `frames/`: a test file whose line
`# EXAMPLE` or `// EXAMPLE` is replaced by the section's code. A section with code but without a frame is an error.

The Rust examples are compiled with `rustc` against the libraries of the `e2e` tests, because a Cargo project of their
own would build the AWS SDK again.
"""

from __future__ import annotations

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
CLIENTS = ROOT / "clients"
FRAMES = Path(__file__).resolve().parent / "frames"
TOOLS = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve() / "clients"
PYTHON = TOOLS / "python/.venv/bin/python"
NODE_MODULES = TOOLS / "node/node_modules"

RELEASE, RELEASE_COMMIT = "2.0.0", "09d930b8"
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
    "Find the failures that break a test": None,
}
RUST_FRAMES: dict[str, str | None] = {
    "Start a cluster": "start.rs.txt",
    "Run as a role": "role.rs.txt",
    "Control faults and propagation": "faults.rs.txt",
    "Assert that keys survive the loss of a Region": "failover.rs.txt",
    "Find the failures that break a test": "explored.rs.txt",
}
# The changelog's upgrade step for an explored Rust test, which hands its KMS errors to `must`.
RETURNED_ERROR = re.compile(r"(let (?:ciphertext|decrypted) = )(.*\.send\(\)\.await)\?")
# The crates that the Rust examples and their frames use.
RUST_LIBRARIES = ["aws_sdk_kms", "aws_smithy_http_client", "keyrum", "tokio"]


class CheckError(Exception):
    """An example fails, or cannot be run."""


def examples(readme: str, language: str) -> dict[str, str]:
    """Return the code of each section of a README that has any, by the section's heading."""
    found: dict[str, str] = {}
    heading = ""
    heading_or_block = re.compile(r"^#+ (?P<heading>[^\n]+)|^```(?P<language>\w*)\n(?P<code>.*?)^```$", re.M | re.S)
    for match in heading_or_block.finditer(readme):
        if match["heading"]:
            heading = match["heading"]
        elif match["language"] == language:
            found[heading] = found.get(heading, "") + match["code"]
    return found


def framed_examples(readme: str, language: str, frames: dict[str, str | None]) -> dict[str, str]:
    """Return a complete test file for each section of a README that has code, by the section's heading."""
    files = {}
    for heading, code in examples(readme, language).items():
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


def check_python(readme: str, project: Path, binary: str) -> int:
    """Run the examples of the Python README, and explore those about failures. Return the number of sections."""
    files = framed_examples(readme, "python", PYTHON_FRAMES)
    for heading, text in files.items():
        (project / f"test_{file_stem(heading)}.py").write_text(text)
    shutil.copy(FRAMES / "invariant.py.txt", project / "test_invariant.py")

    # The tools' environment has a copy of the package, which may be stale.
    variables = {"KEYRUM_BIN": binary, "PYTHONPATH": str(CLIENTS / "python"), "PYTHONDONTWRITEBYTECODE": "1"}
    pytest: list[str | Path] = [PYTHON, "-m", "pytest", "--quiet", "-o", "keyrum_flags=--seed-file stack.yaml"]
    run(pytest, project, variables)
    explored = [f"test_{file_stem('Explore failures')}.py", "test_invariant.py"]
    run([*pytest, "--keyrum-explore", f"--keyrum-explore-arg={FAULT}", *explored], project, variables)
    return len(files)


def check_node(readme: str, project: Path, binary: str) -> int:
    """Run the examples of the npm README, and explore the one about failures. Return the number of sections."""
    modules = project / "node_modules"
    shutil.copytree(CLIENTS / "node", modules / "keyrum", ignore=shutil.ignore_patterns("node_modules", "test"))
    for tool in ["@aws-sdk", "@smithy", "vitest"]:
        (modules / tool).symlink_to(NODE_MODULES / tool)

    files = framed_examples(readme, "js", NODE_FRAMES)
    for heading, text in files.items():
        name = "explored.mjs" if "keyrum/node-test';" in text else f"{file_stem(heading)}.test.mjs"
        (project / name).write_text(text)

    variables = {"KEYRUM_BIN": binary}
    limits = ["--testTimeout=120000", "--hookTimeout=120000"]
    run([NODE_MODULES / ".bin/vitest", "run", "--globals", *limits], project, variables)
    run([binary, "lab", "explore", FAULT, "--", "node", "--test", "explored.mjs"], project, variables)
    return len(files)


def rust_library_flags() -> list[str]:
    """Build the `e2e` tests if necessary, and return the `rustc` flags that link their libraries."""
    build = [os.environ.get("CARGO", "cargo"), "test", "--workspace", "--no-run", "--test=e2e"]
    done = subprocess.run([*build, "--message-format=json"], cwd=ROOT, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise CheckError(f"the `e2e` tests do not build:\n{done.stderr}")

    # A library that a procedural macro uses too has a second, unoptimized copy.
    messages = map(json.loads, done.stdout.splitlines())
    libraries = [message for message in messages if "filenames" in message and not message["executable"]]
    libraries.sort(key=lambda library: library["profile"]["opt_level"])
    files = {library["target"]["name"]: library["filenames"] for library in libraries}

    # Cargo gives each crate its own directory.
    directories = {Path(file).parent for library in libraries for file in library["filenames"]}
    search_path = [f"-Ldependency={directory}" for directory in sorted(directories)]
    return [*search_path, *(f"--extern={name}={file}" for name in RUST_LIBRARIES for file in files[name])]


def check_rust(readme: str, project: Path, binary: str) -> int:
    """Run the examples of the Rust README, and explore the one about failures. Return the number of sections."""
    files = framed_examples(RETURNED_ERROR.sub(r"\1cluster.must(\2)", readme), "rust", RUST_FRAMES)
    (project / "examples.rs").write_text("\n".join([(FRAMES / "prelude.rs.txt").read_text(), *files.values()]))

    run(["rustc", "--edition=2024", *rust_library_flags(), "--test", "examples.rs"], project, {})

    variables = {"KEYRUM_BIN": binary}
    run(["./examples"], project, variables)
    run([binary, "lab", "explore", FAULT, "--", "./examples", "--exact", "explored"], project, variables)
    return len(files)


def git(*arguments: str) -> subprocess.CompletedProcess[str]:
    """Run Git in the repository."""
    command = ["git", "-C", str(ROOT), *arguments]
    return subprocess.run(command, capture_output=True, text=True, check=False)


def check_packages(binary: str, scratch: Path) -> bool:
    """Check each package, print a line for it, and return whether none has failed."""
    has_passed = True
    for language, check in [("python", check_python), ("node", check_node), ("rust", check_rust)]:
        project = scratch / language
        project.mkdir()
        shutil.copy(FRAMES / "stack.yaml", project)
        try:
            readme = git("show", f"{RELEASE_COMMIT}:clients/{language}/README.md")
            if readme.returncode != 0:
                raise CheckError(f"cannot read the README: {readme.stderr}")
            sections = check(readme.stdout, project, binary)
            print(f"the {language} package: {RELEASE}'s examples of {sections} sections pass", flush=True)
        except CheckError as error:
            print(f"the {language} package FAILED with {RELEASE}'s examples: {error}", flush=True)
            has_passed = False
    return has_passed


def main() -> int:
    """Check the packages, and return the exit status."""
    if sys.argv[1:]:
        sys.exit("expected no argument")

    binary = Path(os.environ.get("KEYRUM_BIN", ROOT / "target/release/keyrum")).resolve()
    for needed, advice in [
        (binary, "set KEYRUM_BIN"),
        (PYTHON, "run clients/test.sh"),
        (NODE_MODULES, "run clients/test.sh"),
    ]:
        if not needed.exists():
            sys.exit(f"{needed} does not exist; {advice}")

    if git("cat-file", "-e", RELEASE_COMMIT).returncode != 0:
        print(f"skipped: {RELEASE}'s examples, because this clone lacks {RELEASE_COMMIT}; run `git fetch --unshallow`")
        return 0

    with tempfile.TemporaryDirectory() as scratch:
        return 0 if check_packages(str(binary), Path(scratch).resolve()) else 1


if __name__ == "__main__":
    sys.exit(main())
