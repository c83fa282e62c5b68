#!/usr/bin/env python3
"""Runs the examples of pages in their order, as a reader would type them.

    python3 tests/pages.py [PAGE]...        # README.md and every page in docs/ unless some are named

Needs a built target/release/keyrum, the AWS CLI, boto3 and openssl. How a block is marked says how it runs:

    ```sh           in one shell, the page's; each command must succeed
    ```sh server    in a terminal of its own, once the former one was stopped with Ctrl-C; the next
                    block begins when the cluster is ready
    ```sh skip      not at all, since it takes long or needs what is not everywhere
    ```python       as a program

A command with a comment that begins with an error's name, such as `# NotFoundException`, must fail with that.
Everything else on a page is for reading.

Each page starts in an empty folder with links to what it uses. Where Linux allows it, all runs in a network of
its own: the ports are free there, and a client that looks for the real service finds nobody.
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

ROOT = pathlib.Path(__file__).resolve().parent.parent
ALONE = "KEYRUM_PAGES_ALONE"
FAILS = re.compile(r"^(?P<command>[^#]*\S)\s+# (?P<error>\w+Exception)\b")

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
  until grep -qs 'Ctrl-C stops it' .output; do
    kill -0 "$server" 2>/dev/null || { cat .output; return 1; }
    sleep 0.1
  done
}
# What must be refused, and how.
refused() {
  local error=$1 said
  shift
  if said=$(env "$@" 2>&1); then echo "succeeded: $*"; return 1; fi
  grep -q "$error" <<<"$said" || { echo "$said"; return 1; }
}
trap 'echo "$PAGE:$LINENO: failed" >&2' ERR
trap stop EXIT
"""

# Here the program is built, and `make run` starts it.
MAKE = '#!/bin/sh\n[ "$1" = run ] && shift && exec keyrum dev ${1#ARGS=}\n'


def script(page):
    """The page as a shell script. Each line stays where it is, so that the shell's complaints lead to it."""
    lines, ending, quiet = [], None, True
    for line in page.read_text().splitlines():
        if line.startswith("```") and ending is None:
            opening, ending, quiet = line[3:].strip(), "", True
            if opening == "sh":
                quiet = False
                lines.append("")
            elif opening == "sh server":
                ending, quiet = "END_OF_BLOCK", False
                lines.append(f"serve <<'{ending}'")
            elif opening == "python":
                ending, quiet = "END_OF_BLOCK", False
                lines.append(f"python3 - <<'{ending}'")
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


def run(page):
    name = str(page.relative_to(ROOT))
    with tempfile.TemporaryDirectory(prefix="pages-") as folder:
        folder = pathlib.Path(folder)
        for used in ["cluster-config", "examples", "target"]:
            (folder / used).symlink_to(ROOT / used)
        (folder / ".bin").mkdir()
        (folder / ".bin" / "make").write_text(MAKE)
        (folder / ".bin" / "make").chmod(0o755)
        (folder / ".prelude").write_text(PRELUDE)
        (folder / ".page").write_text(script(page))
        environment = {key: value for key, value in os.environ.items() if not key.startswith("AWS_")}
        environment |= {
            "PAGE": name,
            "HOME": str(folder),
            "PATH": f"{folder}/.bin:{ROOT}/target/release:{environment['PATH']}",
            "AWS_ENDPOINT_URL_KMS": "http://127.0.0.1:4599",
            "AWS_ENDPOINT_URL_STS": "http://127.0.0.1:4599",
            "AWS_REGION": "us-east-1",
            "AWS_DEFAULT_REGION": "us-east-1",
            "AWS_ACCESS_KEY_ID": "test",
            "AWS_SECRET_ACCESS_KEY": "test",
            "AWS_PAGER": "",
            "PYTHONPATH": os.pathsep.join([f"{ROOT}/clients/python", environment.get("PYTHONPATH", "")]),
        }
        done = subprocess.run(["bash", "-c", ". ./.prelude; . ./.page"], cwd=folder, env=environment)
    print(f"{name}: {'ok' if done.returncode == 0 else 'FAILED'}", flush=True)
    return done.returncode == 0


def alone():
    """Goes on in a network of its own, if there can be one."""
    if ALONE not in os.environ:
        apart = ["unshare", "--net"] + ([] if os.geteuid() == 0 else ["--map-root-user"])
        if shutil.which("unshare") and subprocess.run([*apart, "true"], capture_output=True).returncode == 0:
            os.execvpe("unshare", [*apart, sys.executable, *sys.argv], os.environ | {ALONE: "1"})
        print("no network of its own here: the ports of the pages must be free", file=sys.stderr)
        return
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as any_socket:
        up = struct.pack("16sh", b"lo", 0x1)  # IFF_UP
        fcntl.ioctl(any_socket, 0x8914, up + bytes(14))  # SIOCSIFFLAGS


if __name__ == "__main__":
    alone()
    pages = [pathlib.Path(name).resolve() for name in sys.argv[1:]]
    pages = pages or [ROOT / "README.md", *sorted((ROOT / "docs").rglob("*.md"))]
    sys.exit(0 if all([run(page) for page in pages]) else 1)
