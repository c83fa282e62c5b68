"""Recognize a test that fails while it examines an exception which it has caught.

For example, a test expects `TokenError("wrong user")`, and under a fault it catches `TokenError("cannot decrypt")`. Its
check of the message then fails, but the error has reached the test, so the failure is safe. A check of other data in
the same place may have found harm. Only the source tells the two apart, because `assert is_denial(error)` reports no
values.
"""

from __future__ import annotations

import ast
import linecache
import re
import traceback
from collections.abc import Iterator
from types import CodeType

# The functions that return a caught exception: `pytest.raises`, `assertRaises` and their variants.
CATCHER = re.compile("raises", re.IGNORECASE)


def examines_caught_error(failure: BaseException, test: CodeType | None) -> bool:
    """Return whether a failure comes from a statement about a caught exception, in the test or a helper in its file."""
    for frame, line in traceback.walk_tb(failure.__traceback__):
        if test and frame.f_code.co_filename == test.co_filename:
            enclosing = _enclosing(test.co_filename, line)
            functions = [node for node in enclosing if isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef))]
            if functions and _depends_on(enclosing, _error_names(functions[0], line)):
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


def _error_names(function: ast.AST, line: int) -> set[str]:
    """Return the variables that hold a caught exception at a line, or a value computed from one."""
    names: set[str] = set()
    nodes = [node for node in ast.walk(function) if isinstance(node, (ast.stmt, ast.ExceptHandler))]
    for node in sorted((node for node in nodes if node.lineno < line or _is_header(node, line)), key=_line):
        if isinstance(node, ast.ExceptHandler) and node.name:
            names.add(node.name)
        for target, value in _bindings(node):
            parts = target.elts if isinstance(target, (ast.Tuple, ast.List)) else [target]
            is_caught = isinstance(value, ast.Call) and CATCHER.search(ast.unparse(value.func))
            if is_caught or _mentions(value, names):
                names.update(map(ast.unparse, parts))
            else:
                names.difference_update(map(ast.unparse, parts))
    return names


def _line(node: ast.stmt | ast.ExceptHandler) -> int:
    return node.lineno


def _is_header(node: ast.stmt | ast.ExceptHandler, line: int) -> bool:
    """Return whether a node is a handler whose body is on its own line, as in `except Error as e: assert e.code`."""
    return isinstance(node, ast.ExceptHandler) and node.lineno == line


def _bindings(node: ast.AST) -> Iterator[tuple[ast.expr, ast.expr]]:
    """Yield each variable that a statement sets, with the expression that its value comes from."""
    if isinstance(node, ast.Assign):
        yield from ((target, node.value) for target in node.targets)
    elif isinstance(node, ast.AnnAssign) and node.value:
        yield node.target, node.value
    elif isinstance(node, (ast.For, ast.AsyncFor)):
        yield node.target, node.iter
    elif isinstance(node, (ast.With, ast.AsyncWith)):
        yield from ((item.optional_vars, item.context_expr) for item in node.items if item.optional_vars)
    elif isinstance(node, ast.Expr) and isinstance(call := node.value, ast.Call):
        method = call.func
        if isinstance(method, ast.Attribute) and method.attr == "append" and call.args:
            yield method.value, call.args[0]


def _depends_on(enclosing: list[ast.AST], names: set[str]) -> bool:
    """Return whether the caught exception alone has decided that the innermost statement fails."""
    *_, parent, statement = [None, *enclosing]
    if _always_fails(statement):
        if isinstance(parent, ast.If):
            return _is_about(parent.test, names)
        # The test rejects any exception, unless a condition in the handler has let it look at something else first.
        return isinstance(parent, ast.ExceptHandler) and not any(isinstance(node, ast.If) for node in parent.body)

    if isinstance(statement, (ast.Assert, ast.If)):
        # The message of an assertion does not decide it.
        return _is_about(statement.test, names)
    return isinstance(statement, (ast.Expr, ast.Assign, ast.AnnAssign, ast.Return)) and _mentions(statement, names)


def _always_fails(statement: ast.AST | None) -> bool:
    """Return whether a statement is `raise`, `assert False` or a call such as `pytest.fail`."""
    if isinstance(statement, ast.Expr) and isinstance(statement.value, ast.Call):
        return ast.unparse(statement.value.func).rpartition(".")[2] == "fail"
    is_constant = isinstance(statement, ast.Assert) and isinstance(statement.test, ast.Constant)
    return is_constant or isinstance(statement, ast.Raise)


def _is_about(condition: ast.expr, names: set[str]) -> bool:
    """Return whether every operand of a condition uses one of the variables."""
    if isinstance(condition, ast.BoolOp):
        return all(_is_about(operand, names) for operand in condition.values)
    return _mentions(condition, names)


def _mentions(code: ast.AST, names: set[str]) -> bool:
    variables = [node for node in ast.walk(code) if isinstance(node, (ast.Name, ast.Attribute))]
    return any(isinstance(node.ctx, ast.Load) and ast.unparse(node) in names for node in variables)
