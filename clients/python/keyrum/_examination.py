"""Recognize a test that fails while it examines an exception which it has caught.

For example, a test expects `TokenError("wrong user")`, and under a fault it catches `TokenError("cannot decrypt")`. Its
check of the message then fails, but the error has reached the test, so the failure is safe. A check of other data in
the same place may have found harm. Only the source tells the two apart, because `assert is_denial(error)` reports no
values. A statement counts only if everything in it is known to be the error or a constant.
"""

from __future__ import annotations

import ast
import linecache
import traceback
from types import CodeType

from ._origins import CATCHER, Origin, Origins


def examines_caught_error(failure: BaseException, test: CodeType | None) -> bool:
    """Return whether a failure comes from a statement about a caught exception, in the test or a helper in its file."""
    for frame, line in traceback.walk_tb(failure.__traceback__):
        if test and frame.f_code.co_filename == test.co_filename:
            enclosing = _enclosing(test.co_filename, line)
            functions = [node for node in enclosing if isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef))]
            origins = Origins(frame, test)
            for node in _before(functions[0], line) if functions else []:
                origins.follow(node)
            if functions and _depends_on(enclosing, origins):
                return True
    return False


def _enclosing(file: str, line: int) -> list[ast.AST]:
    """Return the statements and handlers that contain a line, outermost first."""
    try:
        nodes = ast.walk(ast.parse("".join(linecache.getlines(file))))
    except SyntaxError:
        return []
    blocks = [node for node in nodes if isinstance(node, (ast.stmt, ast.ExceptHandler))]
    return [node for node in blocks if node.lineno <= line <= (node.end_lineno or 0)]


def _before(function: ast.AST, line: int) -> list[ast.stmt | ast.ExceptHandler]:
    """Return the statements and handlers of a function that begin before a line, in order."""
    nodes = [node for node in ast.walk(function) if isinstance(node, (ast.stmt, ast.ExceptHandler))]
    return sorted((node for node in nodes if node.lineno < line or _is_header(node, line)), key=_line)


def _line(node: ast.stmt | ast.ExceptHandler) -> int:
    return node.lineno


def _is_header(node: ast.stmt | ast.ExceptHandler, line: int) -> bool:
    """Return whether a node is a handler whose body is on its own line, as in `except Error as e: assert e.code`."""
    return isinstance(node, ast.ExceptHandler) and node.lineno == line


def _depends_on(enclosing: list[ast.AST], origins: Origins) -> bool:
    """Return whether the caught exception alone has decided that the innermost statement fails."""
    if any(isinstance(node, ast.If) and origins.of(node.test) is Origin.DATA for node in enclosing):
        return False

    *_, parent, statement = [None, *enclosing]
    if _always_fails(statement):
        if isinstance(parent, ast.If):
            return origins.of(parent.test) is Origin.ERROR
        # The test rejects any exception, unless a condition in the handler has let it look at something else first.
        return isinstance(parent, ast.ExceptHandler) and not any(isinstance(node, ast.If) for node in parent.body)

    if isinstance(statement, (ast.Assert, ast.If)):
        # The message of an assertion does not decide it.
        return origins.of(statement.test) is Origin.ERROR
    value = statement.value if isinstance(statement, (ast.Expr, ast.Assign, ast.AnnAssign, ast.Return)) else None
    # `pytest.raises` returns an error, but fails for the code that it runs.
    is_catcher = isinstance(value, ast.Call) and CATCHER.search(ast.unparse(value.func))
    return value is not None and not is_catcher and origins.of(value) is Origin.ERROR


def _always_fails(statement: ast.AST | None) -> bool:
    """Return whether a statement is `raise`, `assert False` or a call such as `pytest.fail`."""
    if isinstance(statement, ast.Expr) and isinstance(statement.value, ast.Call):
        return ast.unparse(statement.value.func).rpartition(".")[2] == "fail"
    is_constant = isinstance(statement, ast.Assert) and isinstance(statement.test, ast.Constant)
    return is_constant or isinstance(statement, ast.Raise)
