"""Recognize the assertions that only reject an error response. With an invariant, they need no `may_fail`."""

from __future__ import annotations

import ast
import linecache
import re
import traceback
from types import FrameType

from ._failed_calls import FailedCall, package

# These HTTP statuses report missing data, which the application may have lost.
MISSING_STATUSES = (404, 410)


def compares_error_status(failure: BaseException, operands: list[object]) -> bool:
    """Return whether an equality has compared the HTTP status of an error with one of success."""
    # unittest reports its operands only in the message.
    if quoted := re.match(r"(\d{3}) != (\d{3})\b", str(failure)):
        operands = [int(value) for value in quoted.groups()]
    statuses = [value for value in operands if isinstance(value, int) and value not in MISSING_STATUSES]
    return sorted(status // 100 for status in statuses) in ([2, 4], [2, 5])


def expects_ok(failure: BaseException, calls: list[FailedCall]) -> bool:
    """Return whether a failure is `assert response.ok`. A report about data can have that attribute too.

    A response has the HTTP status of an error. Without a status, it is the result of the call that met the fault.
    """
    entries = [entry for entry in traceback.walk_tb(failure.__traceback__) if package(entry[0]) != "unittest"]
    if not entries:
        return False
    frame, line = entries[-1]
    condition = _condition(_statement(frame, line))
    if not isinstance(condition, ast.Attribute) or condition.attr != "ok":
        return False
    if status := _status(frame.f_locals.get(ast.unparse(condition.value)), failure):
        return status // 100 in (4, 5) and status not in MISSING_STATUSES
    return bool(calls) and _is_result(condition.value, frame, calls[0])


def _condition(statement: ast.stmt | None) -> ast.expr | None:
    if isinstance(statement, ast.Expr) and isinstance(call := statement.value, ast.Call):
        return call.args[0] if call.args and _callee(call) == "assertTrue" else None
    return statement.test if isinstance(statement, ast.Assert) else None


def _status(response: object, failure: BaseException) -> int | None:
    for name in ("status_code", "status"):
        if isinstance(status := getattr(response, name, None), int) and 1 <= status // 100 <= 5:
            return status
    # Only pytest's message describes a response that is in no variable.
    quoted = re.search(r"where False = .*(?:Response.*\[|\bstatus(?:_code)?=)(\d{3})\b.*\.ok$", str(failure), re.M)
    return int(quoted[1]) if quoted else None


def _is_result(response: ast.expr, frame: FrameType, call: FailedCall) -> bool:
    """Return whether an expression holds what a function was computing when a call failed."""
    origin = _statement(frame, call.lines.get(frame, 0))
    if origin is None:
        return False
    if isinstance(origin, (ast.Assign, ast.AnnAssign)) and origin.value:
        name = ast.unparse(response)
        stores = [node for node in _nodes(frame) if isinstance(getattr(node, "ctx", None), ast.Store)]
        lines = [node.lineno for node in stores if ast.unparse(node) == name and node.lineno <= response.lineno]
        if max(lines, default=0) != origin.lineno:
            return False
        response = origin.value
    elif not _spans(origin, response.lineno):
        return False
    # In `verify(save())`, the result is not that of `save`.
    callees = [_callee(node) for node in ast.walk(response) if isinstance(node, ast.Call)]
    entered = [inner.f_code.co_name for inner in call.frames if inner.f_back is frame]
    return not any(name in callees[1:] for name in entered)


def _callee(call: ast.Call) -> str:
    return ast.unparse(call.func).rpartition(".")[2]


def _statement(frame: FrameType, line: int) -> ast.stmt | None:
    """Return the innermost statement at a line."""
    return next((node for node in reversed(_nodes(frame)) if isinstance(node, ast.stmt) and _spans(node, line)), None)


def _spans(statement: ast.stmt, line: int) -> bool:
    return statement.lineno <= line <= (statement.end_lineno or 0)


def _nodes(frame: FrameType) -> list[ast.stmt | ast.expr]:
    """Return the nodes of a frame's file, outermost first. Empty if the file has no `.ok`."""
    source = "".join(linecache.getlines(frame.f_code.co_filename))
    try:
        tree = ast.parse(source if ".ok" in source else "")
    except SyntaxError:
        return []
    return [node for node in ast.walk(tree) if isinstance(node, (ast.stmt, ast.expr))]
