"""Run `keyrum lab explore` on a command, and interpret its result."""

from __future__ import annotations

import contextlib
import json
import os
import re
import subprocess
import tempfile
import uuid
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Literal

from . import _flags, _process
from ._program import KeyrumError, find_program

# Flags of `keyrum dev` that the explorer accepts under the same name.
SHARED_FLAGS = ("--regions", "--nodes", "--account", "--identities", "--forward")

# Flags of `keyrum dev` that do not apply to the explorer's cluster. Another cluster is using the directories, and the
# explorer has its own endpoint.
OMITTED_FLAGS = ("--audit", "--data", "--tls-cert", "--tls-key")
OMITTED_SWITCHES = ("--audit-required",)

# Flags that the explorer accepts only once.
SINGLE_FLAGS = (
    *SHARED_FLAGS,
    "--accept",
    "--bind",
    "--budget",
    "--check",
    "--jobs",
    "--port",
    "--repeats",
    "--output",
    "--setup",
    "--timeout",
)

# The fixture applies these flags itself, also in a rerun.
ROLE_FLAGS = ("--role", "--role-source-arn")

# How often to look for new lines of the explorer's progress, in seconds.
PROGRESS_INTERVAL = 0.2

Status = Literal["passed", "failed", "inconclusive", "no-calls", "skipped"]
STATUS_BY_EXIT_CODE: Mapping[int, Status] = {0: "passed", 1: "failed", 3: "inconclusive"}


@dataclass(frozen=True)
class Exploration:
    """The explorer's verdict, a one-line summary, and its output with the matrix, findings and replay commands.

    `selectors` holds each pattern, fault and accepted finding in the arguments, and whether it matched anything.
    `required` holds each `--must-fail-over` selector with a pattern, and whether it matched a call.
    `unclear` holds the output's paragraphs on unclear cases. With `--strict=false`, the status can still be `passed`.
    """

    status: Status
    summary: str
    output: str
    selectors: Mapping[str, bool] = field(default_factory=dict)
    required: Mapping[str, bool] = field(default_factory=dict)
    unclear: Sequence[str] = ()


def cluster_arguments(dev_flags: Sequence[str]) -> list[str]:
    """Return the explorer arguments that configure its cluster like `keyrum dev` with these flags."""
    seed_files, dev_flags = _flags.extract_all(dev_flags, "--seed-file")
    arguments = _flags.for_seeds(seed_files, {})
    for name in (*SHARED_FLAGS, *OMITTED_FLAGS, *ROLE_FLAGS):
        value, dev_flags = _flags.extract(dev_flags, name)
        if value is not None and name in SHARED_FLAGS:
            arguments.append(f"{name}={value}")
    return arguments + [f"--dev-arg={flag}" for flag in dev_flags if flag not in OMITTED_SWITCHES]


def explore(
    arguments: Sequence[str],
    command: Sequence[str],
    directory: Path,
    is_shared: Callable[[str], bool],
    show_progress: Callable[[str], None],
) -> Exploration:
    """Explore a command that runs in `directory`. If `arguments` repeats a single-valued flag, the last value wins.

    A selector that `is_shared` with other explorations may match nothing in this one.
    """
    for name in SINGLE_FLAGS:
        value, others = _flags.extract(arguments, name)
        arguments = others if value is None else [f"{name}={value}", *others]
    # The explorer creates the file last, so that nothing is left behind if this process is killed.
    result_file = Path(tempfile.gettempdir(), f"keyrum-{uuid.uuid4()}.json")
    explorer = [str(Path(find_program()).absolute()), "lab", "explore", "--until-stdin-closes"]
    try:
        code, output, errors = _run(
            [*explorer, f"--json-file={result_file}", *arguments, "--", *command], directory, show_progress
        )
        if code not in STATUS_BY_EXIT_CODE or not result_file.exists():
            raise KeyrumError(f"keyrum lab explore exited with status {code}:\n{output}{errors}")
        result = json.loads(result_file.read_text())
    finally:
        result_file.unlink(missing_ok=True)
    status: Status = "no-calls" if result["baseline"] == "no-calls" else STATUS_BY_EXIT_CODE[code]
    if status == "inconclusive" and result.get("nothing_explored"):
        status = "skipped"
    selectors = result["selectors"]
    reasons = [reason for reason in result["reasons"] if not _is_about_shared(reason, selectors, is_shared)]
    if status == "inconclusive" and result["calls"] and not reasons:
        status = "passed"
    summary = "; ".join([finding["title"] for finding in result["findings"]] or reasons)
    # A selector that matches a call, but none of the selected faults, is only a warning and has no reason.
    matched = selectors.keys() - {reason.partition(" ")[0] for reason in result["reasons"]}
    required = {selector: selector in matched for selector in required_selectors(arguments)}
    unclear = re.findall(r"^Unclear: .*(?:\n  .*)+", output, re.MULTILINE)
    return Exploration(status, summary, output, selectors, required, unclear)


def required_selectors(arguments: Sequence[str]) -> list[str]:
    """Return a selector for each `--must-fail-over` pattern that has to match a call."""
    flag = "--must-fail-over="
    values = [argument.removeprefix(flag) for argument in arguments if argument.startswith(flag)]
    return [flag + pattern for value in values for pattern in value.split(",") if pattern != "cryptographic"]


def _is_about_shared(reason: str, selectors: Mapping[str, bool], is_shared: Callable[[str], bool]) -> bool:
    selector = reason.partition(" ")[0]
    return selector in selectors and is_shared(selector)


def _run(command: Sequence[str], directory: Path, show_progress: Callable[[str], None]) -> tuple[int, str, str]:
    """Run the explorer, and return its exit code, standard output and standard error."""
    omitted = {_flags.variable(name) for name in (*OMITTED_FLAGS, *OMITTED_SWITCHES)}
    # With these variables, a rerun would act as an xdist worker, or add to the parent's coverage data.
    prefixes = ("PYTEST_XDIST_", "COV_CORE_")
    environment = {
        name: value for name, value in os.environ.items() if not (name in omitted or name.startswith(prefixes))
    }
    with tempfile.TemporaryFile() as output, tempfile.TemporaryFile() as errors:
        # The explorer stops when its standard input closes, which happens when this process exits.
        process = subprocess.Popen(
            command, cwd=directory, env=environment, stdin=subprocess.PIPE, stdout=output, stderr=errors
        )
        try:
            offset = 0
            while (code := process.poll()) is None:
                with contextlib.suppress(subprocess.TimeoutExpired):
                    process.wait(PROGRESS_INTERVAL)
                # A positional read leaves the file offset, at which the explorer writes, unchanged.
                lines = os.pread(errors.fileno(), os.fstat(errors.fileno()).st_size, offset).rpartition(b"\n")[0]
                offset += len(lines)
                for progress in re.findall(rb"^keyrum: (\d+ of \d+ cases .*)", lines, re.MULTILINE):
                    show_progress(progress.decode(errors="replace"))
        finally:
            _process.stop(process)
        output.seek(0)
        errors.seek(0)
        return code, output.read().decode(errors="replace"), errors.read().decode(errors="replace")
