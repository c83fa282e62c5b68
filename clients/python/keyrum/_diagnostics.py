"""Fetch the report of a failed test, which the cluster words."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field

from ._control import ControlApi
from ._faults import cleared_faults

# How many request IDs to send. An exception group can have any number of members.
REQUEST_IDS_MAX = 64


@dataclass
class Report:
    """The title and lines of each section. `is_explained` is true if the first one explains the failure."""

    sections: list[tuple[str, list[str]]] = field(default_factory=list)
    is_explained: bool = False

    def add(self, title: str, lines: list[str]) -> None:
        """Append a section, unless it is empty."""
        if lines:
            self.sections.append((title, lines))

    def __str__(self) -> str:
        """Return the report as text, for a program without pytest."""
        return "".join(
            f"keyrum {title}:\n" + "".join(f"  {line}\n" for line in lines) for title, lines in self.sections
        )


def diagnose(control: ControlApi, error: BaseException | None) -> Report:
    """Return the cluster's report on a test that has raised `error`."""
    body = {"faults": cleared_faults(error), "request_ids": request_ids(error)}
    response = control.request("POST", "diagnosis", body)
    sections = [(section["title"], section["lines"]) for section in response["sections"]]
    return Report(sections, is_explained=bool(response["causes"]))


def request_ids(error: BaseException | None) -> list[str]:
    """Return the IDs of the AWS requests whose errors have caused an error, outermost first."""
    found = []
    for each in _explicit_chain(error):
        response = vars(each).get("response")
        metadata = response.get("ResponseMetadata") if isinstance(response, dict) else None
        if isinstance(metadata, dict) and isinstance(request_id := metadata.get("RequestId"), str):
            found.append(request_id)
    return list(dict.fromkeys(found))[:REQUEST_IDS_MAX]


def _explicit_chain(error: BaseException | None) -> Iterator[BaseException]:
    """Yield an error, its causes and the members of groups. `__context__` would blame errors that were handled."""
    pending, seen = [error], set()
    for each in pending:
        if isinstance(each, BaseException) and id(each) not in seen:
            seen.add(id(each))
            yield each
            members = getattr(each, "exceptions", None)
            pending += [each.__cause__, *(members if isinstance(members, tuple) else ())]
