"""Read and remove command-line flags that have a value, written as `--name VALUE` or `--name=VALUE`."""

from __future__ import annotations

import os
from collections.abc import Sequence

# The former name of each renamed flag, which `keyrum` still accepts.
FORMER_NAMES = {"--seed-file": "--seed", "--output": "--report"}

ENFORCE_IAM = "--enforce-iam"


def extract(flags: Sequence[str], name: str) -> tuple[str | None, list[str]]:
    """Return the last value of the flag `name`, and the other flags."""
    value, others = None, []
    remaining = iter(flags)
    for flag in remaining:
        given, equals, joined = flag.partition("=")
        matches = given in (name, FORMER_NAMES.get(name))
        if matches and equals:
            value = joined
        elif matches and (following := next(remaining, None)) is not None:
            value = following
        else:
            others.append(flag)
    return value, others


def with_enforcement(flags: Sequence[str], enforce_iam: bool) -> list[str]:
    """Return the flags, with `--enforce-iam` if it is requested. `keyrum dev` rejects a repeated flag."""
    return [*flags, ENFORCE_IAM] if enforce_iam and ENFORCE_IAM not in flags else [*flags]


def variable(name: str) -> str:
    """Return the environment variable that `keyrum dev` reads in place of the flag `name`."""
    return "KEYRUM" + name[1:].replace("-", "_").upper()


def setting(flags: Sequence[str], name: str) -> str | None:
    """Return the value that `keyrum dev` uses for the flag `name`, from `flags` or from the environment."""
    return extract(flags, name)[0] or os.environ.get(variable(name)) or None
