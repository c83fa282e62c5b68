#!/usr/bin/env python3
"""Runs the examples of the manual's pages in order, as a reader would type them.

    python3 xtask/pages.py [PAGE]...        # README.md and every page in docs/ by default

Needs the binary (`KEYRUM_BIN`, or else target/release/keyrum), openssl, and the Python packages that `make pages`
installs. A code block's label determines how it runs:

    ```sh           in the page's shared shell; each command must succeed
    ```sh server    in the background, after the previous server was stopped with Ctrl-C; the next
                    block starts when the cluster is ready
    ```sh skip      not at all, because it is slow or needs extra tools
    ```python       as a program
    ```toml a.toml  not at all, but it is saved under that name, whatever its language

A command with a comment that begins with an error's name, such as `# NotFoundException`, must fail with that
error. Other code blocks do not run.

The next code block after one that runs, unless a heading separates them, can be a sample of its output:

    ```text         each line must match a whole line of stdout or stderr, in order
    ```text varies  likewise, but in any order, and any number or hexadecimal ID matches any other
    ```json output  like `text varies`
    ```text skip    not compared, because it is not output

A sample may omit lines. Within a line, `...` matches any text, and all runs of spaces are equal.

Each page starts in an empty directory with links to the files that it uses. If Linux allows it, the script runs in a
private network namespace, where all ports are free and no client can reach the real AWS.

README.md must put `keyrum` on the PATH itself. A tutorial starts where README.md leaves a newcomer: the cluster of
`make run` is running, and the shell's variables select it. If the tutorial links to the installation guide's setup for
tutorials, that block runs first. `make rehearse` also runs some tutorials with an installed package, and without any
file of the clone.
"""

import fcntl
import os
import pathlib
import re
import shutil
import socket
import struct
import subprocess
import sys
import tempfile
from typing import NamedTuple

ROOT = pathlib.Path(__file__).resolve().parent.parent
ALONE = "KEYRUM_PAGES_ALONE"
FAILS = re.compile(r"^(?P<command>[^#]*\S)\s+# (?P<error>\w+Exception|ServiceUnavailable)\b")
SAVED_FILE = re.compile(r"\w+ (?P<name>\w+\.\w+)")
RUNNING_LABELS = {"sh", "sh server", "python"}
# Maps the label of a sample to whether its numbers, IDs and line order vary.
SAMPLE_LABELS = {"text": False, "text varies": True, "json output": True}
NUMBER_OR_ID = r"(?:\b[0-9a-f]{4,}(?:-[0-9a-f]{4,})*\b|\d+(?:\.\d+)?)"
# Precedes the output of each block, and holds the block's line number.
BLOCK_MARKER = re.compile(r"\n@@ block (\d+) @@\n")
# Maps a page to the third-party program that it runs. Without that program, the page is skipped.
NEEDED_PROGRAMS = {"docs/guides/sops.md": "sops"}
# Preset only for a page that does not run `keyrum env`, so that other pages prove their own setup.
CLIENT_VARIABLES = {
    **{f"AWS_ENDPOINT_URL_{service}": "http://127.0.0.1:4599" for service in ["KMS", "STS", "IAM"]},
    "AWS_REGION": "us-east-1",
    "AWS_DEFAULT_REGION": "us-east-1",
    "AWS_ACCESS_KEY_ID": "test",
    "AWS_SECRET_ACCESS_KEY": "test",
}

PRELUDE = r"""
set -eE
server=
stop() {
  [ -z "$server" ] || { kill -INT -- "-$server" 2>/dev/null || true; wait "$server" || true; }
  server=
}
serve() {
  stop
  rm -f .output
  cat > .server
  setsid bash .server > .output 2>&1 &
  server=$!
  until grep -qsE 'Ready\.|Ctrl-C stops it' .output; do
    kill -0 "$server" 2>/dev/null || { cat .output; return 1; }
    sleep 0.1
  done
  cat .output
}
block() { printf '\n@@ block %d @@\n' "$1"; }
# Runs a command that must fail with the given error.
refused() {
  local error=$1 said
  shift
  if said=$(env "$@" 2>&1); then echo "expected $error, but the command succeeded: $*"; return 1; fi
  echo "$said"
  grep -q "$error" <<<"$said"
}
trap 'echo "$PAGE:$LINENO: failed" >&2' ERR
trap stop EXIT
"""

# Unlike a page's own servers, this one keeps its port until the page stops it.
AFTER_MAKE_RUN = r"""
serve <<<'make run' >/dev/null
make_run=$server server=
trap 'stop; server=$make_run; stop' EXIT
eval "$(target/release/keyrum env | grep KEYRUM_)"
"""

# A substitute for make: the binary is already built, so `make run` only starts it.
MAKE = '#!/bin/sh\n[ "$1" = run ] && shift && exec target/release/keyrum dev ${1#ARGS=}\n'
# Hides a `keyrum` that is installed on this machine.
NOT_INSTALLED = "#!/bin/sh\necho 'keyrum: command not found' >&2\nexit 127\n"


def script(page):
    """Returns the page as a shell script with the same line numbers, so that shell errors point to the page."""
    lines, ending, quiet = [], None, True
    for line in page.read_text().splitlines():
        if line.startswith("```") and ending is None:
            opening, ending, quiet = line[3:].strip(), "", True
            marker = f"block {len(lines) + 1}"
            if opening == "sh":
                quiet = False
                lines.append(marker)
            elif opening == "sh server":
                ending, quiet = "END_OF_BLOCK", False
                lines.append(f"{marker}; serve <<'{ending}'")
            elif opening == "python":
                ending, quiet = "END_OF_BLOCK", False
                lines.append(f"{marker}; python3 - <<'{ending}'")
            elif saved := SAVED_FILE.fullmatch(opening):
                ending, quiet = "END_OF_BLOCK", False
                lines.append(f"cat > {saved['name']} <<'{ending}'")
            else:
                lines.append("")
        elif line.startswith("```"):
            lines.append(ending)
            ending, quiet = None, True
        elif quiet:
            lines.append("")
        else:
            fails = ending == "" and FAILS.match(line)
            lines.append(f"refused {fails['error']} {fails['command']}" if fails else line)
    return "\n".join(lines) + "\n"


class Sample(NamedTuple):
    """The output that a page shows for the code block that opens at line `block`."""

    block: int
    varies: bool
    lines: list[tuple[int, str]]


def samples(text: str) -> list[Sample]:
    """Returns a page's samples. Each line comes with its line number."""
    found: list[Sample] = []
    block, inside, sample = None, False, None
    for number, line in enumerate(text.splitlines(), 1):
        if line.startswith("```"):
            inside, sample, label = not inside, None, line[3:].strip()
            if inside and block and label in SAMPLE_LABELS:
                sample = Sample(block, SAMPLE_LABELS[label], [])
                found.append(sample)
            if inside:
                block = number if label in RUNNING_LABELS else None
        elif sample and line.strip() not in ("", "..."):
            sample.lines.append((number, line))
        elif not inside and line.startswith("#"):
            block = None
    return found


def line_pattern(line: str, varies: bool) -> re.Pattern[str]:
    """Returns the pattern for a line of a sample. It matches output whose runs of spaces are collapsed."""

    def literal(text: str) -> str:
        return NUMBER_OR_ID.join(map(re.escape, re.split(NUMBER_OR_ID, text) if varies else [text]))

    return re.compile(".*".join(literal(part.strip()) for part in " ".join(line.split()).split("...")))


def missing_lines(sample: Sample, output: str) -> list[tuple[int, str]]:
    """Returns the lines of the sample that the output lacks. A printed line matches at most one of them."""
    printed = [" ".join(line.split()) for line in output.splitlines()]
    missing = []
    for number, line in sample.lines:
        pattern = line_pattern(line, sample.varies)
        index = next((index for index, text in enumerate(printed) if pattern.fullmatch(text)), None)
        if index is None:
            missing.append((number, line))
        else:
            del printed[index if sample.varies else 0 : index + 1]
    return missing


def mismatches(name: str, text: str, output: str) -> list[str]:
    """Returns a message for each sample that differs from the output of its block, if that block has run."""
    parts = BLOCK_MARKER.split(output)
    printed = dict(zip(map(int, parts[1::2]), parts[2::2]))
    messages = []
    for sample in samples(text):
        if sample.block in printed and (missing := missing_lines(sample, printed[sample.block])):
            lines = "".join(f"{name}:{number}: not printed: {line}\n" for number, line in missing)
            messages.append(f"{lines}The block at line {sample.block} printed:\n{printed[sample.block]}")
    return messages


def tutorial_setup(page: pathlib.Path) -> str:
    """Returns the installation guide's commands that set up a terminal, if the tutorial links to them."""
    if "install.md#set-up-a-terminal-for-the-tutorials" not in page.read_text():
        return ""
    guide = (ROOT / "docs/guides/install.md").read_text()
    _, section = guide.split("## Set up a terminal for the tutorials\n")
    return section.split("```sh\n")[1].split("```")[0]


def imitate_clone(page: pathlib.Path, folder: pathlib.Path, environment: dict[str, str]) -> str:
    """Adds the files and variables of a built clone, and returns the commands that precede the page."""
    for used in ["clients", "cluster-config", "examples"]:
        (folder / used).symlink_to(ROOT / used)
    binary = pathlib.Path(os.environ.get("KEYRUM_BIN") or ROOT / "target/release/keyrum")
    (folder / "target/release").mkdir(parents=True)
    (folder / "target/release/keyrum").symlink_to(binary.resolve())
    (folder / "target/debug").symlink_to(ROOT / "target/debug")
    (folder / ".bin").mkdir()
    for program, text in {"make": MAKE, "keyrum": NOT_INSTALLED}.items():
        (folder / ".bin" / program).write_text(text)
        (folder / ".bin" / program).chmod(0o755)

    is_tutorial = page.parent.name == "tutorials"
    starts_without_keyrum = is_tutorial or page == ROOT / "README.md"
    environment["PATH"] = f"{folder}/.bin:{environment['PATH']}"
    if starts_without_keyrum:
        environment.pop("KEYRUM_BIN", None)
    else:
        environment["PATH"] = f"{folder}/target/release:{environment['PATH']}"

    # A page that installs the Python package skips that command, so imitate its effect, including the pytest plugin.
    installs_package = "pip install ./clients/python" in page.read_text()
    if installs_package or not starts_without_keyrum:
        environment["PYTHONPATH"] = f"{ROOT}/clients/python:{environment.get('PYTHONPATH', '')}"
    if installs_package:
        environment |= {"PYTEST_PLUGINS": "keyrum.pytest_plugin", "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}

    if "$(keyrum env" not in script(page):
        environment |= CLIENT_VARIABLES
    return AFTER_MAKE_RUN + tutorial_setup(page) if is_tutorial else ""


def run(page: pathlib.Path, in_clone: bool = True) -> bool:
    name = str(page.relative_to(ROOT))
    if name in NEEDED_PROGRAMS and not shutil.which(NEEDED_PROGRAMS[name]):
        print(f"{name}: skipped; put {NEEDED_PROGRAMS[name]} on the PATH, as the page describes", flush=True)
        return True

    with tempfile.TemporaryDirectory(prefix="pages-") as temporary:
        folder = pathlib.Path(temporary)
        environment = {key: value for key, value in os.environ.items() if not key.startswith("AWS_")}
        environment |= {
            "PAGE": name,
            "HOME": str(folder),
            "AWS_EC2_METADATA_DISABLED": "true",
            "AWS_PAGER": "",
        }
        setup = imitate_clone(page, folder, environment) if in_clone else ""
        (folder / ".prelude").write_text(PRELUDE + setup)
        (folder / ".page").write_text(script(page))
        # A file, not a pipe, which a page's background process could keep open.
        with open(folder / ".printed", "a") as log:
            command = ["bash", "-c", ". ./.prelude; . ./.page"]
            done = subprocess.run(command, cwd=folder, env=environment, stdout=log, stderr=log)
        output = (folder / ".printed").read_text(errors="replace")
    print(BLOCK_MARKER.sub("", output), end="", file=sys.stderr if done.returncode else sys.stdout, flush=True)
    messages = mismatches(name, page.read_text(), output)
    for message in messages:
        print(message, file=sys.stderr)
    passed = done.returncode == 0 and not messages
    print(f"{name}: {'ok' if passed else 'FAILED'}", flush=True)
    return passed


def alone():
    """Re-executes this script in a private network namespace, if possible."""
    if ALONE not in os.environ:
        apart = ["unshare", "--net"] + ([] if os.geteuid() == 0 else ["--map-root-user"])
        if shutil.which("unshare") and subprocess.run([*apart, "true"], capture_output=True).returncode == 0:
            os.execvpe("unshare", [*apart, sys.executable, *sys.argv], os.environ | {ALONE: "1"})
        print("cannot create a network namespace, so the ports that the pages use must be free", file=sys.stderr)
        return
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as any_socket:
        up = struct.pack("16sh", b"lo", 0x1)  # IFF_UP
        fcntl.ioctl(any_socket, 0x8914, up + bytes(14))  # SIOCSIFFLAGS


if __name__ == "__main__":
    alone()
    pages = [pathlib.Path(name).resolve() for name in sys.argv[1:]]
    pages = pages or [ROOT / "README.md", *sorted((ROOT / "docs").rglob("*.md"))]
    sys.exit(0 if all([run(page) for page in pages]) else 1)
