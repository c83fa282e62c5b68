"""Read and remove command-line flags that have a value, written as `--name VALUE` or `--name=VALUE`."""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence

ENFORCE_IAM = "--enforce-iam"


def extract(flags: Sequence[str], name: str) -> tuple[str | None, list[str]]:
    """Return the last value of the flag `name`, and the other flags."""
    values, others = extract_all(flags, name)
    return values[-1] if values else None, others


def extract_all(flags: Sequence[str], name: str) -> tuple[list[str], list[str]]:
    """Return every value of the flag `name`, and the other flags."""
    values, others = [], []
    remaining = iter(flags)
    for flag in remaining:
        given, equals, joined = flag.partition("=")
        if given == name and equals:
            values.append(joined)
        elif given == name and (following := next(remaining, None)) is not None:
            values.append(following)
        else:
            others.append(flag)
    return values, others


def _parameter_text(value: object) -> str:
    """Return a value as a template would compare it: `true` instead of `True`, and a list with commas."""
    if isinstance(value, (list, tuple)):
        return ",".join(map(_parameter_text, value))
    return str(value).lower() if isinstance(value, bool) else str(value)


def for_seeds(files: Sequence[str | os.PathLike[str]], parameters: Mapping[str, str]) -> list[str]:
    """Return the flags that load these seed files."""
    # A single path would otherwise be taken for a sequence of characters.
    paths = [files] if isinstance(files, (str, os.PathLike)) else files
    return [
        *(f"--seed-file={os.fspath(path)}" for path in paths),
        *(f"--seed-parameter={name}={_parameter_text(value)}" for name, value in parameters.items()),
    ]


def override(flags: Sequence[str], closer: Sequence[str]) -> list[str]:
    """Return both lists of flags. If `closer` has seed files, they replace those of `flags`."""
    has_seeds = bool(extract_all(closer, "--seed-file")[0])
    return [*(extract_all(flags, "--seed-file")[1] if has_seeds else flags), *closer]


def with_enforcement(flags: Sequence[str], enforce_iam: bool | None) -> list[str]:
    """Return the flags, after the one for `enforce_iam` unless that is None."""
    return [*flags] if enforce_iam is None else [f"{ENFORCE_IAM}={str(bool(enforce_iam)).lower()}", *flags]


def enforcement(flags: Sequence[str]) -> bool | None:
    """Return whether the flags turn IAM enforcement on, or None if they do not mention it."""
    values = [value for name, _, value in (flag.partition("=") for flag in flags) if name == ENFORCE_IAM]
    return values[-1].lower() in ("", "true", "1", "yes", "on") if values else None


def project_choice(flags: Sequence[str]) -> list[str]:
    """Return the flags that choose the project file."""
    named, others = extract(flags, "--project")
    return ["--no-project"] if "--no-project" in others else [f"--project={named}"] if named else []


def variable(name: str) -> str:
    """Return the environment variable that `keyrum dev` reads in place of the flag `name`."""
    return "KEYRUM" + name[1:].replace("-", "_").upper()


def setting(flags: Sequence[str], name: str) -> str | None:
    """Return the value that `keyrum dev` uses for the flag `name`, from `flags` or from the environment."""
    return extract(flags, name)[0] or os.environ.get(variable(name)) or None
