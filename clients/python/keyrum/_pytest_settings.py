"""The pytest options and the marker that configure Keyrum."""

from __future__ import annotations

import contextlib
import os
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, cast

import pytest

from . import _flags
from ._environment import is_switched_on
from ._program import KeyrumError, find_program
from ._project import Project, read_project
from ._protocol import STRICT_VARIABLE

FIXTURES = {"keyrum_cluster", "keyrum_module_cluster", "keyrum_session_cluster"}

# The attribute in which a test item holds the cluster that it has used. pytest has a stash only from version 7 on.
USED = "_keyrum_cluster"

# The attribute in which the configuration holds its project.
PROJECT = "_keyrum_project"

MARKER_HELP = (
    "keyrum(environment=BOOL, strict=BOOL, explore=BOOL, explore_args=[ARG, ...]): whether keyrum_cluster sets the AWS "
    "environment variables, whether a notice fails the test, whether --keyrum-explore explores it, and additional "
    "arguments for `keyrum lab explore`"
)


def add_options(parser: pytest.Parser) -> None:
    """Register the configuration file options and the command-line options."""
    parser.addini("keyrum_regions", "Regions of the keyrum_cluster fixture", type="args", default=[])
    parser.addini("keyrum_nodes", "Number of nodes per Region in the keyrum_cluster fixture", default="1")
    parser.addini(
        "keyrum_enforce_iam",
        "Whether the keyrum_cluster fixture rejects unknown roles, principals and access keys",
        type="bool",
        default=None,
    )
    parser.addini("keyrum_seed_files", "Seed files and templates, relative to this file", type="args", default=[])
    parser.addini("keyrum_seed_parameters", "Parameters of the templates, each as NAME=VALUE", type="args", default=[])
    parser.addini("keyrum_flags", "Extra `keyrum dev` flags for the keyrum_cluster fixture", type="args", default=[])
    parser.addini(
        "keyrum_environment",
        "Whether the keyrum_cluster fixture points AWS clients at its cluster, and refuses requests to AWS",
        type="bool",
        default=True,
    )
    parser.addini(
        "keyrum_strict",
        "Whether a notice fails its test, such as that of a fault that affected nothing",
        type="bool",
        default=None,
    )
    parser.addini("keyrum_explore_args", "Extra `keyrum lab explore` arguments", type="args", default=[])
    group = parser.getgroup("keyrum")
    group.addoption(
        "--keyrum-explore",
        action="store_true",
        help="Rerun each passing test that uses keyrum_cluster once per KMS call and fault, and fail it on findings",
    )
    group.addoption(
        "--keyrum-explore-arg",
        action="append",
        default=[],
        metavar="ARG",
        help="Pass an argument to `keyrum lab explore`, as in --keyrum-explore-arg=--budget=2m. May be repeated",
    )
    group.addoption(
        "--keyrum-explore-pytest-arg",
        action="append",
        default=[],
        metavar="ARG",
        help="Pass an argument to the pytest process that reruns a test. May be repeated",
    )
    group.addoption("--keyrum-explore-reports", metavar="DIR", help="Write an HTML report for each explored test")
    group.addoption(
        "--keyrum-rerun",
        action="store_true",
        help="Run only the last test argument, without xdist, filters or result files. Used by --keyrum-explore",
    )


def uses_cluster(item: pytest.Item) -> bool:
    """Return whether a test requests one of Keyrum's fixtures, directly or through other fixtures."""
    return not FIXTURES.isdisjoint(getattr(item, "fixturenames", ()))


def project(config: pytest.Config) -> Project:
    """Return the project of pytest's root directory, or else that of the directory in which pytest was started."""
    if not hasattr(config, PROJECT):
        program, choice = find_program(), _flags.project_choice(config.getini("keyrum_flags"))
        start = config.invocation_params.dir
        # The path in a flag or variable is relative to the start.
        directory = start if choice or os.environ.get("KEYRUM_PROJECT") else config.rootpath
        found = read_project(program, choice, directory)
        setattr(config, PROJECT, found if found.file or directory == start else read_project(program, choice, start))
    return cast("Project", getattr(config, PROJECT))


def project_flags(config: pytest.Config) -> list[str]:
    """Return the flags that name the project file to a command in any directory."""
    found = project(config)
    return [found.flag] if found.file else []


def _settings(config: pytest.Config) -> Mapping[str, Any]:
    """Return the project's settings, or none if it cannot be read. The cluster's start reports that."""
    with contextlib.suppress(KeyrumError):
        return project(config).settings
    return {}


def first_region(config: pytest.Config) -> str:
    """Return the Region of a client that has none, before the cluster has started."""
    from_flags = _flags.setting(config.getini("keyrum_flags"), "--regions")
    regions = config.getini("keyrum_regions") or (from_flags and from_flags.split(","))
    return str((regions or _settings(config).get("regions", ["us-east-1"]))[0])


def xdist_worker(config: pytest.Config) -> str | None:
    """Return this process's pytest-xdist worker ID, such as `gw0`, if it is a worker."""
    return str(config.workerinput["workerid"]) if hasattr(config, "workerinput") else None


def seed_files(config: pytest.Config) -> list[str]:
    """Return the fixture's seed files, with paths that do not depend on the working directory."""
    base = config.inipath.parent if config.inipath else config.invocation_params.dir
    files = []
    for source in config.getini("keyrum_seed_files"):
        match = None if (base / source).exists() else re.match(r"[^/.=]*=", source)
        target = match.group() if match else ""
        files.append(f"{target}{base / source[len(target) :]}")
    return files


def _own_flags(config: pytest.Config) -> list[str]:
    enforce_iam = config.getini("keyrum_enforce_iam")
    return _flags.with_enforcement(
        config.getini("keyrum_flags"), enforce_iam if isinstance(enforce_iam, bool) else None
    )


def enforces_iam(config: pytest.Config) -> bool:
    """Return whether the options or the project turn IAM enforcement on."""
    is_enforced = _flags.enforcement(_own_flags(config))
    return bool(_settings(config).get("enforce_iam")) if is_enforced is None else is_enforced


def dev_flags(config: pytest.Config) -> list[str]:
    """Return the flags for `keyrum dev`, apart from `seed_files`. Each xdist worker gets its own audit subdirectory."""
    flags = _own_flags(config)
    flags += [f"--seed-parameter={parameter}" for parameter in config.getini("keyrum_seed_parameters")]
    audit, worker = _flags.setting(flags, "--audit"), xdist_worker(config)
    if audit and worker:
        return [*_flags.extract(flags, "--audit")[1], f"--audit={Path(audit, worker)}"]
    return flags


def session_explore_args(config: pytest.Config) -> list[str]:
    """Return the explorer arguments that apply to every test."""
    return _flags.override(config.getini("keyrum_explore_args"), config.getoption("keyrum_explore_arg"))


@dataclass(frozen=True)
class ItemSettings:
    """The settings of one test."""

    environment: bool
    strict: bool
    explore: bool
    explore_args: Sequence[str]


def sets_environment(item: pytest.Item) -> bool:
    """Return whether a test wants its clients kept from AWS. An invalid marker does not opt out."""
    try:
        return item_settings(item).environment
    except pytest.fail.Exception:
        return True


def item_settings(item: pytest.Item) -> ItemSettings:
    """Return a test's settings. A marker overrides the options, and a closer marker overrides a more distant one."""
    config = item.config
    environment, explore = config.getini("keyrum_environment"), True
    explore_args = session_explore_args(config)
    strict = config.getini("keyrum_strict")
    try:
        strict = strict if isinstance(strict, bool) else is_switched_on(STRICT_VARIABLE, default=True)
    except KeyrumError as error:
        raise pytest.fail.Exception(str(error), pytrace=False) from None

    for marker in [marker for node in item.listchain() for marker in node.own_markers if marker.name == "keyrum"]:
        values = dict(marker.kwargs)
        environment = values.pop("environment", environment)
        strict = values.pop("strict", strict)
        explore = values.pop("explore", explore)
        arguments = values.pop("explore_args", [])
        if marker.args or values or not isinstance(arguments, (list, tuple)):
            pytest.fail(f"invalid arguments for the keyrum marker. Usage: {MARKER_HELP}", pytrace=False)
        explore_args = _flags.override(explore_args, [*map(str, arguments)])
    return ItemSettings(environment, strict, explore, explore_args)
