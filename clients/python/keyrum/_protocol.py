"""Report a test to its cluster, which judges it and words the result. See `docs/reference/test-protocol.md`."""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, ClassVar, Literal

from ._control import ControlApi
from ._program import KeyrumError

STRICT_VARIABLE = "KEYRUM_STRICT"

Phase = Literal["setup", "body", "invariants"]
Outcome = Literal["passed", "failed", "skipped"]

# The test runners that hide standard error, and so repeat the notices that `ReportedTest.print_result` prints.
listeners: list[Callable[[list[str]], None]] = []


@dataclass
class Report:
    """The title and lines of each section. `is_explained` is true if the first one explains the failure."""

    sections: list[tuple[str, list[str]]]
    is_explained: bool = False

    def __str__(self) -> str:
        """Return the report as text, for a program without pytest."""
        return "".join(
            f"keyrum {title}:\n" + "".join(f"  {line}\n" for line in lines) for title, lines in self.sections
        )


@dataclass
class ReportedTest:
    """One test. It is *open* from `begin` to `end`, and sends nothing at other times.

    A test that restarts its cluster is opened again, so `notices`, `text` and `has_passed` cover every `end`.
    """

    # The latest test of a runner under the explorer, where all clusters of the process are the same one.
    explored: ClassVar[ReportedTest | None] = None

    name: str
    strict: bool = True
    strict_option: str = "Cluster(strict=False)"
    phase: Phase = "body"
    invariants: int = 0
    notices: list[str] = field(default_factory=list)
    text: str = ""
    has_passed: bool = True
    # Whether the runner has finished the test, so that a restart of the cluster belongs to another one.
    is_over: bool = False
    # The cluster in which the test has last begun, and the test's number while it is open.
    control: ControlApi | None = None
    _number: int | None = None

    @property
    def is_open(self) -> bool:
        """Whether the test has begun and not ended."""
        return self._number is not None

    def begin(self, control: ControlApi, start: str = "current") -> None:
        """Open the test in the state `initial`, in the state `current`, or in that of a snapshot."""
        body = {"name": self.name, "from": start, "phase": self.phase, "language": "python"}
        self._number = control.request("POST", "test/begin", body)["test"]
        self.control = control

    def enter(self, phase: Phase) -> None:
        """Change the phase, on which only the explorer acts."""
        previous, self.phase = self.phase, phase
        if self is ReportedTest.explored and self.is_open and phase != previous:
            self._send("phase", {"phase": phase})

    def report(self, facts: Mapping[str, object]) -> Report:
        """Report an error, and return the cluster's report on it."""
        response = self._send("error", facts)
        return Report([(section["title"], section["lines"]) for section in response["sections"]], response["explained"])

    def report_failure(self, errors: Sequence[Mapping[str, object]]) -> Report:
        """Report the errors of one failure, and return the report on the first."""
        try:
            reports = [self.report(facts) for facts in errors]
        except KeyrumError as error:
            return Report([("calls", [f"The calls and faults are not available: {error}"])])
        return reports[0]

    def end(self, outcome: Outcome | None = None, *, keeps_faults: bool = False) -> None:
        """Close the test if it is open. It stays open if the request fails although the cluster is alive."""
        if not self.is_open:
            return

        strictness = {"strict": self.strict, "strict_option": self.strict_option, "keeps_faults": keeps_faults}
        try:
            response = self._send("end", {"outcome": outcome, "invariants": self.invariants, **strictness})
        except KeyrumError as error:
            # A test may kill its cluster, which then has no notices.
            if not isinstance(error.__cause__, ConnectionError):
                raise
        else:
            self.notices += response["notices"]
            self.text += response["report"]
            self.has_passed &= response["passed"]
        self._number = None

    def print_result(self) -> None:
        """Print the notices of a test that has ended."""
        for notice in self.notices:
            print(f"keyrum: {notice}", file=sys.stderr)
        for listener in listeners:
            listener(self.notices)

    def _send(self, route: str, body: Mapping[str, object]) -> Any:
        if self.control is None or not self.is_open:
            raise KeyrumError("the cluster is not running")
        return self.control.request("POST", f"test/{route}", {"test": self._number, **body})
