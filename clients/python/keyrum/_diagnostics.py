"""Describe a cluster's calls, faults and output for the report of a failed test."""

from __future__ import annotations

import itertools
import json

from ._faults import cleared_faults
from ._program import KeyrumError
from ._types import ActiveFault, Call
from .cluster import Cluster

# How many of the most recent calls to show. Consecutive equal calls count as one.
CALLS_SHOWN = 50


def sections(cluster: Cluster, error: BaseException | None, causes: list[str]) -> list[tuple[str, str]]:
    """Return the titles and texts of the non-empty sections that follow the `causes` of a test that raised `error`."""
    try:
        found = [("keyrum calls", _calls(cluster, causes)), ("keyrum faults", _faults(cluster, error))]
    except KeyrumError as failure:
        found = [("keyrum calls", f"The calls and faults are not available: {failure}")]
    output, project = cluster.output(), cluster._facts.get("project") if cluster._facts else None
    if project and project not in output:
        found.append(("keyrum project", project))
    return [(title, text) for title, text in [*found, ("keyrum dev", output)] if text]


def _calls(cluster: Cluster, causes: list[str]) -> str:
    log = cluster._control.request("GET", "calls")
    if cluster._is_attached:
        # The explorer would take an error's message for the application's own output.
        runs = [(_call(call, has_details=False), [call]) for call in log["calls"]]
    else:
        runs = [(text, list(calls)) for text, calls in itertools.groupby(log["calls"], _call)]

    lines = [_run(text, calls) for text, calls in runs[-CALLS_SHOWN:]]
    if omitted := log["dropped"] + sum(len(calls) for _, calls in runs[:-CALLS_SHOWN]):
        lines.insert(0, f"({omitted} earlier calls are not shown)")

    findings = [line for line in [*log.get("other_failures", []), *log.get("missed_waits", [])] if line not in causes]
    return "\n".join(findings + (lines or ["The cluster received no KMS calls."]))


def _run(text: tuple[str, ...], calls: list[Call]) -> str:
    """Return the lines about consecutive calls that all have this text."""
    first, last = calls[0]["number"], calls[-1]["number"]
    repeats = f" ({len(calls)} times, until call {last})" if len(calls) > 1 else ""
    return "\n       ".join([f"{first:>3}  {text[0]}{repeats}", *text[1:]])


def _call(call: Call, *, has_details: bool = True) -> tuple[str, ...]:
    """Return the lines about a call, without its number."""
    context = json.dumps(call["encryption_context"]) if call["encryption_context"] else None
    fault = None if call["fault"] is None else f"(fault {call['fault'] or 'of the explorer'})"
    request = [call["region"], call["operation"], call["key"], context]
    role = call.get("undeclared_role")
    response = [call["status"] or "no response", call["error"], fault, role and f"(undeclared role {role})"]
    lines = [" ".join(str(part) for part in [*request, "->", *response] if part)]

    if has_details and call.get("message"):
        lines.append(call["message"])
    if has_details and call.get("client_kept_waiting"):
        lines.append("the client kept waiting")
    if decision := call.get("decision"):
        lines += decision["summary"]
    return tuple(lines)


def _faults(cluster: Cluster, error: BaseException | None) -> str:
    status = cluster._control.request("GET", "faults")
    lines = [_fault(fault) for fault in status["faults"]]
    lines += [f"{_fault(fault)} (active until the exception left its block)" for fault in cleared_faults(error)]
    lines += [f"{node['node']} is {node['process']}" for node in status["nodes"] if not node["running"]]
    return "\n".join(lines)


def _fault(fault: ActiveFault) -> str:
    return f"fault {fault['number']} on {fault['holder']}: {fault['description']}; {fault['effects']}"
