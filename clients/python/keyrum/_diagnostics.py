"""Describe a cluster's calls, faults and output for the report of a failed test."""

from __future__ import annotations

import json

from ._faults import cleared_faults
from ._program import KeyrumError
from ._types import ActiveFault, Call
from .cluster import Cluster

# How many of the most recent calls to show.
CALLS_SHOWN = 50


def sections(cluster: Cluster, error: BaseException | None) -> list[tuple[str, str]]:
    """Return the titles and texts of the non-empty report sections for a test that raised `error`."""
    try:
        found = [("keyrum calls", _calls(cluster)), ("keyrum faults", _faults(cluster, error))]
    except KeyrumError as failure:
        found = [("keyrum calls", f"The calls and faults are not available: {failure}")]
    return [(title, text) for title, text in [*found, ("keyrum dev", cluster.output())] if text]


def _calls(cluster: Cluster) -> str:
    log = cluster._control.request("GET", "calls")
    lines = [_call(call) for call in log["calls"][-CALLS_SHOWN:]]
    if omitted := log["dropped"] + len(log["calls"]) - len(lines):
        lines.insert(0, f"({omitted} earlier calls are not shown)")
    causes = [*log.get("other_failures", []), *log.get("missed_waits", [])]
    return "\n".join(causes + (lines or ["The cluster received no KMS calls."]))


def _call(call: Call) -> str:
    context = json.dumps(call["encryption_context"]) if call["encryption_context"] else None
    fault = None if call["fault"] is None else f"(fault {call['fault'] or 'of the explorer'})"
    request = [call["region"], call["operation"], call["key"], context]
    role = call.get("undeclared_role")
    response = [call["status"] or "no response", call["error"], fault, role and f"(undeclared role {role})"]
    line = f"{call['number']:>3}  " + " ".join(str(part) for part in [*request, "->", *response] if part)
    decision = call.get("decision")
    return "\n       ".join([line, *(decision["summary"] if decision else [])])


def _faults(cluster: Cluster, error: BaseException | None) -> str:
    status = cluster._control.request("GET", "faults")
    lines = [_fault(fault) for fault in status["faults"]]
    lines += [f"{_fault(fault)} (active until the exception left its block)" for fault in cleared_faults(error)]
    lines += [f"{node['node']} is {node['process']}" for node in status["nodes"] if not node["running"]]
    return "\n".join(lines)


def _fault(fault: ActiveFault) -> str:
    return f"fault {fault['number']} on {fault['holder']}: {fault['description']}; {fault['effects']}"
