"""Locate the `keyrum` binary, and report its errors and warnings."""

from __future__ import annotations

import inspect
import os
import re
import shutil
import sys
import warnings
from pathlib import Path

INSIDE = Path(__file__).parent / "bin" / "keyrum"


class KeyrumError(Exception):
    """Keyrum failed to start, or a Keyrum command failed."""


class ExactEnvironment(dict[str, str]):
    """The environment of a child that must get no further variables."""


def warn(message: str | None) -> None:
    """Issue a `RuntimeWarning`, if there is a message, for the line that has called this package."""
    if message:
        package = Path(__file__).parent
        is_outside = [Path(frame.filename).parent != package for frame in inspect.stack(0)]
        warnings.warn(message, RuntimeWarning, stacklevel=[*is_outside, True].index(True) + 1)


def forward_warnings(output: str) -> None:
    """Issue the warnings in the output of a `keyrum` command."""
    for message in re.findall(r"^warning: (.*)", output, re.MULTILINE):
        warn(message)


def find_program(named: str | os.PathLike[str] | None = None) -> str:
    """Return the path of the `keyrum` binary, trying `named`, KEYRUM_BIN, this package's copy and PATH in order."""
    named = named or os.environ.get("KEYRUM_BIN")
    if named:
        found = shutil.which(named)
        if found is None:
            raise KeyrumError(
                f"{os.fspath(named)} is not an executable file: "
                "set the `program` argument or KEYRUM_BIN to the path of the keyrum binary"
            )
        return found
    if INSIDE.exists():
        return str(INSIDE)
    for folder in os.get_exec_path():
        found = shutil.which("keyrum", path=folder)
        if found and not _is_script(found):
            return found
    raise KeyrumError(
        "cannot find the keyrum binary, and this package was installed without it. Run `cargo build --release "
        "--package keyrum` in the Keyrum repository, then add target/release to PATH or set KEYRUM_BIN to the binary"
    )


def _is_script(path: str) -> bool:
    """Return whether the file is a script, such as this package's `keyrum` launcher, rather than the binary."""
    with Path(path).open("rb") as file:
        return file.read(2) == b"#!"


def main() -> None:
    """Replace this process with the `keyrum` binary. This is the entry point of the package's launcher."""
    try:
        program = find_program()
    except KeyrumError as error:
        sys.exit(f"keyrum: {error}")
    os.execv(program, ["keyrum", *sys.argv[1:]])  # noqa: S606
