"""The plugin behind `pytest --keyrum-explore`."""

from __future__ import annotations

import functools
import hashlib
import re
import sys
import time
from collections import Counter
from typing import TYPE_CHECKING

import pytest
from _pytest.runner import runtestprotocol

from ._explorer import Exploration, cluster_arguments, explore, required_selectors
from ._flags import for_seeds, override
from ._program import KeyrumError
from ._pytest_rerun import rerun_command
from ._pytest_settings import (
    USED,
    dev_flags,
    item_settings,
    project_flags,
    seed_files,
    session_explore_args,
    xdist_worker,
)

if TYPE_CHECKING:
    from _pytest.terminal import TerminalReporter

# The property that holds the explorer's verdict in a test's reports, and therefore in JUnit XML.
PROPERTY = "keyrum_explore"

# The attributes of a test's last report that hold why it was not explored, and its selectors. xdist passes them on.
UNEXPLORED = "keyrum_unexplored"
SELECTORS = "keyrum_selectors"
REQUIRED = "keyrum_required"

# The attribute of that report which holds the unclear cases of a test that has passed, for the session's summary.
UNCLEAR = "keyrum_unclear"

LABELS = {
    "passed": "passed",
    "failed": "with findings",
    "inconclusive": "inconclusive",
    "no-calls": "without KMS calls",
    "skipped": "skipped",
}

UNEXPLORED_REASONS = {
    "no-calls": "no selected fault applies to a KMS call outside set-up",
    "skipped": "counts its calls or injects its own faults, or no fault had an effect",
}

SKIP_REASONS = {
    "no-calls": "nothing to explore: the test makes no KMS calls, apart from set-up and excluded calls",
    "skipped": "nothing to explore: the test counts its KMS calls or injects its own faults, or no fault had an effect",
}


class ExplorePlugin:
    """Explores each passing test that uses `keyrum_cluster`, and reports the verdict as the test's outcome."""

    def __init__(self, config: pytest.Config) -> None:
        self._verdicts: Counter[object] = Counter()
        self._unexplored: Counter[str] = Counter()
        self._unclear: list[str] = []
        self._selectors: dict[str, bool] = {}
        self._runs_tests = not any(config.getoption(name, False) for name in ("collectonly", "setuponly", "setupplan"))
        # Whether each `--must-fail-over` pattern has matched a call.
        arguments = session_explore_args(config) if self._runs_tests else []
        self._required = dict.fromkeys(required_selectors(arguments), False)

    def pytest_runtest_protocol(self, item: pytest.Item, nextitem: pytest.Item | None) -> bool:
        """Run a test, and explore it after its teardown, when its fixtures have released their ports and files."""
        item.ihook.pytest_runtest_logstart(nodeid=item.nodeid, location=item.location)
        reports = runtestprotocol(item, log=False, nextitem=nextitem)
        call = next((report for report in reversed(reports) if report.when == "call"), None)
        reason = _obstacle(item, reports)
        if call and not reason:
            started = time.monotonic()
            exploration = _explore(item)
            call.duration += time.monotonic() - started
            _set_outcome(call, item, exploration)
            for report in reports:
                report.user_properties.append((PROPERTY, exploration.status))
            reason = UNEXPLORED_REASONS.get(exploration.status)
            vars(reports[-1])[SELECTORS] = {
                selector if _is_shared(item, selector) else f"{selector} of {item.nodeid}": is_matched
                for selector, is_matched in exploration.selectors.items()
            }
            vars(reports[-1])[REQUIRED] = dict(exploration.required)
            if exploration.unclear and exploration.status == "passed":
                warning = f"{item.nodeid} has unclear cases, and passes only because of --strict=false"
                vars(reports[-1])[UNCLEAR] = [f"keyrum explore: warning: {warning}", *exploration.unclear]
        elif not reason:
            reason = "was not run"
        vars(reports[-1])[UNEXPLORED] = reason
        for report in reports:
            item.ihook.pytest_runtest_logreport(report=report)
        item.ihook.pytest_runtest_logfinish(nodeid=item.nodeid, location=item.location)
        return True

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        """Count the verdicts, including those of xdist workers."""
        if report.when == "call":
            self._verdicts.update(value for name, value in report.user_properties if name == PROPERTY)
        if reason := getattr(report, UNEXPLORED, None):
            self._unexplored[reason] += 1
        self._unclear += getattr(report, UNCLEAR, [])
        for selector, is_matched in getattr(report, SELECTORS, {}).items():
            self._selectors[selector] = is_matched or self._selectors.get(selector, False)
        for selector, is_matched in getattr(report, REQUIRED, {}).items():
            self._required[selector] = is_matched or self._required.get(selector, False)

    @property
    def _has_explored_nothing(self) -> bool:
        return self._runs_tests and not any(self._verdicts[status] for status in ("passed", "failed", "inconclusive"))

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        """Fail the session if it has explored nothing, or never tested a required failover."""
        # An xdist worker sees only some of the tests.
        if xdist_worker(session.config) or session.exitstatus != pytest.ExitCode.OK:
            return
        if self._has_explored_nothing or not all(self._required.values()):
            session.exitstatus = pytest.ExitCode.TESTS_FAILED

    def pytest_terminal_summary(self, terminalreporter: TerminalReporter) -> None:
        """Print how many tests were explored, why the others were not, and the selectors that no test matched."""
        counts = [f"{self._verdicts[status]} {label}" for status, label in LABELS.items() if self._verdicts[status]]
        if counts:
            terminalreporter.write_line(f"keyrum explore: {', '.join(counts)}")
        for reason, tests in sorted(self._unexplored.items()):
            terminalreporter.write_line(f"keyrum explore: {tests} not explored: {reason}")

        if self._unclear:
            terminalreporter.write_line("\n".join(self._unclear), yellow=True)
        if self._has_explored_nothing:
            error = "no test was explored; select a passing test that uses keyrum_cluster and calls KMS in its body"
            terminalreporter.write_line(f"keyrum explore: inconclusive: {error}", red=True)

        untested = {selector for selector, is_matched in self._required.items() if not is_matched}
        for selector in sorted(untested):
            error = f"inconclusive: {selector} matches no call in the explored tests; correct it or remove it"
            terminalreporter.write_line(f"keyrum explore: {error}", red=True)
        for selector in sorted({name for name, is_matched in self._selectors.items() if not is_matched} - untested):
            warning = f"warning: {selector} matches nothing in the explored tests; correct it or remove it"
            terminalreporter.write_line(f"keyrum explore: {warning}", yellow=True)


def _obstacle(item: pytest.Item, reports: list[pytest.TestReport]) -> str | None:
    """Return why a test that has run cannot be explored."""
    if any(report.failed for report in reports):
        return "fails without a fault"
    if any(report.skipped or hasattr(report, "wasxfail") for report in reports):
        return "skipped or expected to fail"
    if USED not in vars(item):
        return "does not use keyrum_cluster"
    return None if item_settings(item).explore else "marked with explore=False"


def _is_shared(item: pytest.Item, selector: str) -> bool:
    """Return whether a selector applies to other tests too, and so need not match in this one."""
    own = [marker.kwargs.get("explore_args", []) for marker in item.own_markers if marker.name == "keyrum"]
    values = {value for arguments in own for argument in arguments for value in re.split("[=,]", str(argument))}
    return selector.partition("=")[2] not in values


def _explore(item: pytest.Item) -> Exploration:
    config = item.config
    directory = config.invocation_params.dir
    # A silence would add boto3's timeout of one minute to every test. An explicit --fault=silence overrides this.
    arguments = ["--skip-fault=silence", f"--nodes={config.getini('keyrum_nodes')}"]
    if regions := config.getini("keyrum_regions"):
        arguments.append(f"--regions={','.join(regions)}")
    flags, explore_args = [*for_seeds(seed_files(config), {}), *dev_flags(config)], item_settings(item).explore_args
    arguments += override(cluster_arguments(flags), explore_args)
    try:
        arguments = [*project_flags(config), *arguments]
        if reports := config.getoption("keyrum_explore_reports"):
            (directory / reports).mkdir(parents=True, exist_ok=True)
            arguments.append(f"--output={directory / reports / _report_name(item.nodeid)}")
        is_shared, show_progress = functools.partial(_is_shared, item), functools.partial(_show_progress, item)
        return explore(arguments, rerun_command(item), directory, is_shared, show_progress)
    except (KeyrumError, OSError) as error:
        return Exploration("inconclusive", "the explorer could not run", str(error))


def _show_progress(item: pytest.Item, progress: str) -> None:
    line = f"keyrum explore: {item.nodeid}: {progress}"
    # An xdist worker has no terminal, but shares the controller's standard error.
    if xdist_worker(item.config):
        print(line, file=sys.stderr, flush=True)
    elif terminal := item.config.pluginmanager.get_plugin("terminalreporter"):
        terminal.ensure_newline()
        terminal.write_line(f"\n{line}" if item.config.get_terminal_writer().width_of_current_line else line)
        terminal.flush()


def _report_name(nodeid: str) -> str:
    """Return a file name for a test's report. The hash separates IDs that differ only in the removed characters."""
    readable = re.sub(r"[^A-Za-z0-9_.]+", "-", nodeid)[-120:].strip("-.")
    return f"{readable}-{hashlib.sha256(nodeid.encode()).hexdigest()[:8]}.html"


def _set_outcome(report: pytest.TestReport, item: pytest.Item, exploration: Exploration) -> None:
    if exploration.status == "passed":
        report.sections.append(("keyrum lab explore", exploration.output))
    elif reason := SKIP_REASONS.get(exploration.status):
        report.outcome = "skipped"
        report.longrepr = (str(item.path), (item.location[1] or 0) + 1, reason)
    else:
        verdict = "found" if exploration.status == "failed" else "is inconclusive"
        report.outcome = "failed"
        report.longrepr = f"keyrum explore {verdict}: {exploration.summary}\n\n{exploration.output}"
