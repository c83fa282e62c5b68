"""Report the cluster's notices in pytest's summary, each with the name of its test."""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING, Any

import pytest

from ._pytest_settings import item_settings
from ._review import listeners, strict_failure

if TYPE_CHECKING:
    from collections.abc import Generator

    from _pytest.terminal import TerminalReporter

    from .cluster import Cluster

# The attribute of a teardown report that holds lines for the summary. xdist passes it on.
NOTICES = "keyrum_notices"

# The attribute of a test item that holds the outcome of its body, if that has run.
OUTCOME = "_keyrum_outcome"


class ReviewPlugin:
    """Asks for a review after each test's teardown, in which a fault can still have its effect."""

    def __init__(self) -> None:
        # The last test that has used the cluster. All notices are about it, until another test uses the cluster.
        self._user: tuple[pytest.Item, Cluster] | None = None
        self._needs_review = False
        # The lines for the running test's last report, and those of them that fail it.
        self._lines: list[str] = []
        self._failures: list[str] = []
        # The notices of the clusters that the running test has started and stopped itself.
        self._printed: list[str] = []
        self._summary: list[str] = []
        listeners.append(self._printed.extend)

    def hand_over(self, item: pytest.Item, cluster: Cluster) -> None:
        """Note that a test uses the cluster. The reset before it may have ended faults that earlier tests shared."""
        if self._user and self._user[0] is not item:
            self._add(self._user[0], cluster._take_notices())
        self._user, self._needs_review = (item, cluster), True

    def end_test(self, item: pytest.Item, *, shares_faults: bool) -> None:
        """Review the faults that have ended, and also the active ones unless a later test can still meet them."""
        if self._user is None:
            return

        user, cluster = self._user
        if user is item or (self._needs_review and not shares_faults):
            cluster._review(ended_only=shares_faults)
            self._needs_review = shares_faults
        self._add(user, cluster._take_notices())

    @pytest.hookimpl(hookwrapper=True, tryfirst=True)
    def pytest_runtest_makereport(self, item: pytest.Item) -> Generator[None, Any, None]:
        """Attach the lines to a test's last report, which fails in strict mode."""
        report = (yield).get_result()
        if report.when == "call":
            # pytest reports an expected failure as skipped, but that test has run, and does not fail the session.
            is_expected_failure = report.skipped and hasattr(report, "wasxfail")
            vars(item)[OUTCOME] = "passed" if is_expected_failure else report.outcome
        if report.when != "teardown":
            return

        if lines := self._lines + [f"{item.nodeid}: {notice}" for notice in self._printed]:
            vars(report)[NOTICES] = lines
        if self._failures and report.passed:
            report.outcome = "failed"
            report.longrepr = strict_failure(self._failures, "@pytest.mark.keyrum(strict=False)")
        for reported in (self._lines, self._failures, self._printed):
            reported.clear()

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        """Collect the lines, including those of xdist workers."""
        self._summary += getattr(report, NOTICES, [])

    def pytest_terminal_summary(self, terminalreporter: TerminalReporter) -> None:
        """Print the lines."""
        if self._summary:
            terminalreporter.section("keyrum notices", yellow=True)
            terminalreporter.write_line("\n".join(self._summary))

    def pytest_unconfigure(self) -> None:
        """Stop listening, because the process may go on without pytest."""
        listeners.remove(self._printed.extend)

    def _add(self, item: pytest.Item, notices: list[str]) -> None:
        outcome = vars(item).get(OUTCOME)
        # A test that was skipped, or whose set-up failed, had no chance to meet its fixtures' faults.
        if not notices or outcome in (None, "skipped"):
            return

        lines = [f"{item.nodeid}: {notice}" for notice in notices]
        self._lines += lines
        # The fixture reports an invalid setting.
        with contextlib.suppress(pytest.fail.Exception):
            if outcome == "passed" and item_settings(item).strict:
                self._failures += lines
