"""The pytest process that `keyrum lab explore` runs: its command line and its hooks."""

from __future__ import annotations

import contextlib
import os
import sys
from collections.abc import Callable, Generator
from typing import TYPE_CHECKING
from unittest import mock

import pytest

from ._attach import setup_calls
from ._control import ControlApi
from ._errors import frames_of

if TYPE_CHECKING:
    from _pytest.terminal import TerminalReporter

# Values that override `addopts` in a rerun. These options would distribute, deselect or suspend the test, or overwrite
# files of the parent process.
RERUN_OPTIONS = {
    "basetemp": None,
    "cacheclear": False,
    "deselect": None,
    "dist": "no",
    "distload": False,
    "keyrum_explore": False,
    "keyword": "",
    "looponfail": False,
    "markexpr": "",
    "numprocesses": 0,
    "usepdb": False,
    "xmlpath": None,
}

# The plugins that record results in pytest's cache. The `cache` fixture works without them.
CACHE_PLUGINS = ("lfplugin", "nfplugin", "stepwiseplugin")

# The methods through which unittest runs `setUp`, `tearDown`, the clean-ups and their asynchronous forms, each with the
# stage of a pytest test that it corresponds to.
UNITTEST_FIXTURES = {"_callSetUp": "setup", "_callTearDown": "teardown", "_callCleanup": "teardown"}


def rerun_command(item: pytest.Item) -> list[str]:
    """Return the command that runs one test with this session's configuration, from the invocation directory."""
    config = item.config

    def relative(path: os.PathLike[str]) -> str:
        return os.path.relpath(path, config.invocation_params.dir)

    command = [sys.executable, "-m", "pytest", "--keyrum-rerun", "-q", f"--rootdir={relative(config.rootpath)}"]
    if config.inipath:
        command += ["-c", relative(config.inipath)]
    for flag, option in [("-p", "plugins"), ("-o", "override_ini"), ("-W", "pythonwarnings")]:
        for value in config.getoption(option, None) or []:
            command += [flag, value]
    if config.getoption("importmode") != "prepend":
        command.append(f"--import-mode={config.getoption('importmode')}")
    # One test cannot meet the suite's coverage threshold. pytest-cov reads this flag before `configure_rerun` runs.
    if hasattr(config.option, "no_cov"):
        command.append("--no-cov")
    # The node ID is not usable as an argument: it is relative to the root directory, and xdist may append a group.
    names = [node.name for node in item.listchain() if node.path == item.path and not isinstance(node, pytest.File)]
    return [*command, *config.getoption("keyrum_explore_pytest_arg"), "::".join([relative(item.path), *names])]


def configure_rerun(config: pytest.Config) -> None:
    """Apply `--keyrum-rerun`."""
    config.args = config.args[-1:]
    vars(config.option).update(RERUN_OPTIONS)
    # Despite `--no-cov`, pytest-cov's plugin would handle the marker `no_cover`, and fail.
    for name in (*CACHE_PLUGINS, *(["_cov"] if config.getoption("no_cov", False) else [])):
        config.pluginmanager.set_blocked(name)
    config.pluginmanager.register(ShowCapturedOutput(), "keyrum-captured-output")


def stage_of(when: str, error: BaseException | None) -> str:
    """Return whether an error belongs to `setup`, `call` or `teardown`. pytest runs unittest's fixtures in `call`."""
    functions = [] if error is None else [frame.f_code.co_name for frame in frames_of(error)]
    return next((UNITTEST_FIXTURES[name] for name in functions if name in UNITTEST_FIXTURES), when)


class ShowCapturedOutput:
    """A plugin that shows the explorer whether the application has reported a failed lookup, which pytest hides."""

    def pytest_terminal_summary(self, terminalreporter: TerminalReporter, exitstatus: int) -> None:
        """Print a passed test's output and log. `-rP` would add its name, which can read like an error message."""
        if exitstatus != pytest.ExitCode.OK:
            return

        for report in terminalreporter.stats.get("passed", []):
            for title, text in report.sections:
                if title.endswith(" call"):
                    terminalreporter.write_line(text)


class ExcludeFixtureCalls:
    """A plugin that keeps the explorer from injecting faults while fixtures are set up or torn down."""

    def __init__(self, endpoint: str) -> None:
        self._control = ControlApi(endpoint)

    @pytest.hookimpl(hookwrapper=True)
    def pytest_runtest_setup(self) -> Generator[None, object, None]:
        """Mark the set-up phase."""
        with setup_calls(self._control):
            yield

    @pytest.hookimpl(hookwrapper=True)
    def pytest_fixture_setup(self) -> Generator[None, object, None]:
        """Mark the set-up of a fixture, which a test can also request in its body."""
        with setup_calls(self._control):
            yield

    @pytest.hookimpl(hookwrapper=True)
    def pytest_runtest_call(self, item: pytest.Item) -> Generator[None, object, None]:
        """Mark unittest's fixtures, which pytest runs as part of the test. Those of a class are pytest fixtures."""
        test_class = getattr(item, "cls", None)
        with contextlib.ExitStack() as patches:
            for name in UNITTEST_FIXTURES:
                if method := getattr(test_class, name, None):
                    patches.enter_context(mock.patch.object(test_class, name, self._as_setup(method)))
            yield

    @pytest.hookimpl(hookwrapper=True)
    def pytest_runtest_teardown(self) -> Generator[None, object, None]:
        """Mark the teardown phase."""
        with setup_calls(self._control):
            yield

    def _as_setup(self, method: Callable[..., object]) -> Callable[..., object]:
        def run(*arguments: object, **keywords: object) -> object:
            __tracebackhide__ = True
            with setup_calls(self._control):
                return method(*arguments, **keywords)

        return run
