"""Read the source of the statement at which a test has failed. Without the source, every answer is False."""

from __future__ import annotations

import ast
import linecache
import re
import traceback
from collections.abc import Container
from types import FrameType

# The packages that raise an assertion on behalf of a test.
FRAMEWORKS = ("_pytest", "unittest")

NEGATIONS = (ast.Not, ast.NotIn, ast.NotEq, ast.IsNot)


def package(frame: FrameType) -> str:
    """Return the top-level package of a frame's code."""
    return str(frame.f_globals.get("__name__")).partition(".")[0]


def expects_success(error: BaseException) -> bool:
    """Return whether a failed assertion plainly demands a result, as `status == 200` and `response.ok` do.

    Any other form may forbid something: a negation, `leaks == []`, or a predicate such as `is_clean(file)`.
    """
    statements = _raising(error)
    statement = statements[-1] if statements else None
    if isinstance(statement, ast.Assert):
        return _is_positive(statement.test)
    if (call := _call(statement, "assertEqual", "assertIn")) and len(call.args) > 1:
        return _is_positive(ast.Compare(call.args[0], [ast.Eq()], [call.args[1]]))
    return bool((call := _call(statement, "assertTrue")) and call.args and _is_positive(call.args[0]))


def only_passes_on(error: BaseException) -> bool:
    """Return whether an assertion fails just because its context was raised, without checking anything else."""
    entries = list(traceback.walk_tb(error.__traceback__))
    # `pytest.raises` and `assertRaises` expected another error.
    if package(entries[-1][0]) in FRAMEWORKS and any(
        frame.f_code.co_name == "__exit__" and package(frame) in FRAMEWORKS for frame, _ in entries
    ):
        return True
    statements = _raising(error)
    if len(statements) < 2 or not isinstance(handler := statements[-2], ast.ExceptHandler):
        return False
    last = statements[-1]
    is_failure = _call(last, "fail") or (isinstance(last, ast.Assert) and isinstance(last.test, ast.Constant))
    return bool(is_failure or isinstance(last, ast.Raise)) and not any(isinstance(s, ast.If) for s in handler.body)


def is_from_cleanup(error: BaseException, frames: Container[FrameType]) -> bool:
    """Return whether an error left one of the frames from `finally`, or at the end of a `with` block."""
    for frame, line in (entry for entry in traceback.walk_tb(error.__traceback__) if entry[0] in frames):
        blocks = [getattr(node, "finalbody", None) for node in _enclosing(frame, line)]
        is_exit = frame.f_code.co_name in ("__exit__", "__aexit__") and package(frame) not in FRAMEWORKS
        if is_exit or any(block and block[0].lineno <= line for block in blocks):
            return True
    return False


def _is_positive(test: ast.expr) -> bool:
    if isinstance(test, ast.BoolOp):
        return all(map(_is_positive, test.values))
    if any(isinstance(node, NEGATIONS) for node in ast.walk(test)):
        return False
    if not isinstance(test, ast.Compare):
        return isinstance(test, ast.Attribute)
    if re.search(r"\.(returncode|exit_code) == 0$", ast.unparse(test)):
        return True
    is_match = all(isinstance(op, (ast.Eq, ast.In)) for op in test.ops)
    return is_match and not any(map(_may_mean_absence, [test.left, *test.comparators]))


def _may_mean_absence(value: ast.expr) -> bool:
    """Return whether an operand is or contains a literal such as False, None, 0, -1 or an empty collection."""
    if isinstance(value, ast.Constant):
        return not value.value or value.value is True
    if isinstance(value, (ast.List, ast.Tuple, ast.Set, ast.Dict)):
        items = value.values if isinstance(value, ast.Dict) else value.elts
        return not items or any(map(_may_mean_absence, items))
    return isinstance(value, ast.UnaryOp) or ast.unparse(value) == "set()"


def _call(statement: ast.AST | None, *names: str) -> ast.Call | None:
    """Return the call that a statement consists of, if its function or method has one of the names."""
    call = statement.value if isinstance(statement, ast.Expr) else None
    return call if isinstance(call, ast.Call) and ast.unparse(call.func).rpartition(".")[2] in names else None


def _raising(error: BaseException) -> list[ast.AST]:
    """Return the statements around the innermost line of an error's traceback that is outside the frameworks."""
    entries = [entry for entry in traceback.walk_tb(error.__traceback__) if package(entry[0]) not in FRAMEWORKS]
    return _enclosing(*entries[-1]) if entries else []


def _enclosing(frame: FrameType, line: int) -> list[ast.AST]:
    """Return the statements and handlers that contain a line of a frame's file, outermost first."""
    try:
        nodes = ast.walk(ast.parse("".join(linecache.getlines(frame.f_code.co_filename))))
    except SyntaxError:
        return []
    return [
        node
        for node in nodes
        if isinstance(node, (ast.stmt, ast.ExceptHandler)) and node.lineno <= line <= (node.end_lineno or 0)
    ]
