"""Tell whether the value of an expression in a test comes from a caught exception, or may depend on other data."""

from __future__ import annotations

import ast
import dis
import enum
import re
import unittest
from collections.abc import Iterable
from types import BuiltinFunctionType, CodeType, FrameType, FunctionType, ModuleType

# The functions that return a caught exception: `pytest.raises`, `assertRaises` and their variants.
CATCHER = re.compile("raises", re.IGNORECASE)

# The assertions of unittest that have one operand before their message. The others have two.
UNARY_ASSERTIONS = ("assertFalse", "assertIsNone", "assertIsNotNone", "assertTrue")

# The packages whose functions read nothing but their arguments, and the exceptions to that.
PURE_PACKAGES = ("_pytest", "builtins", "fnmatch", "http", "json", "pytest", "re", "traceback", "typing")
IMPURE_FUNCTIONS = ("__import__", "eval", "exec", "globals", "locals", "open")

IMMUTABLE = (str, bytes, int, float, type(None), enum.Enum, re.Pattern)

# How many levels of helpers are inspected.
DEPTH_MAX = 3


class Origin(enum.IntEnum):
    """Where a value comes from. A value that is computed from several has the greatest of their origins."""

    CONSTANT = 0
    ERROR = 1
    DATA = 2


class Origins:
    """The origins of the variables in a frame. Whatever is not known to be an error or a constant is data."""

    def __init__(self, frame: FrameType, test: CodeType) -> None:
        self._values = {**frame.f_builtins, **frame.f_globals, **frame.f_locals}
        self._variables: dict[str, Origin] = {}
        # A parametrized test gets its expectations as arguments.
        for name in test.co_varnames[: test.co_argcount] if frame.f_code is test else ():
            if _is_immutable(self._values.get(name)):
                self._variables[name] = Origin.CONSTANT

    def follow(self, node: ast.AST) -> None:
        """Apply the effect that a statement or a handler has on the variables."""
        if isinstance(node, ast.ExceptHandler) and node.name:
            self._variables[node.name] = Origin.ERROR
        elif isinstance(node, ast.Assign):
            for target in node.targets:
                self._bind(target, node.value)
        elif isinstance(node, ast.AnnAssign) and node.value:
            self._bind(node.target, node.value)
        elif isinstance(node, ast.AugAssign):
            self._extend(node.target, self.of(node.value))
        elif isinstance(node, (ast.For, ast.AsyncFor)):
            self._bind(node.target, node.iter)
        elif isinstance(node, (ast.With, ast.AsyncWith)):
            for item in node.items:
                self._bind(item.optional_vars or ast.Tuple([], ast.Store()), item.context_expr)
        elif isinstance(node, ast.Expr):
            self._release(node.value)
            if isinstance(call := node.value, ast.Call) and isinstance(call.func, ast.Attribute):
                # A method such as `append` keeps its arguments.
                self._extend(call.func.value, self._of_all([*call.args, *call.keywords]))

    def of(self, node: ast.AST) -> Origin:
        """Return the origin of an expression."""
        if isinstance(node, (ast.Name, ast.Attribute)):
            return self._of_variable(node)
        if isinstance(node, ast.Call):
            return self._of_call(node)
        for loop in getattr(node, "generators", []):
            self._bind(loop.target, loop.iter)
        return self._of_all(ast.iter_child_nodes(node))

    def _of_all(self, nodes: Iterable[ast.AST]) -> Origin:
        return max(map(self.of, nodes), default=Origin.CONSTANT)

    def _of_variable(self, node: ast.Name | ast.Attribute) -> Origin:
        name, value = ast.unparse(node), self._value(node)
        if name in self._variables:
            return self._variables[name]
        if _is_fixed(name.rpartition(".")[2], value):
            return Origin.CONSTANT
        is_module = isinstance(node, ast.Attribute) and isinstance(self._value(node.value), ModuleType)
        return self.of(node.value) if isinstance(node, ast.Attribute) and not is_module else Origin.DATA

    def _of_call(self, call: ast.Call) -> Origin:
        name = ast.unparse(call.func).rpartition(".")[2]
        if CATCHER.search(name):
            return Origin.ERROR
        # The message of an assertion does not decide it.
        if name.startswith("assert") and hasattr(unittest.TestCase, name):
            operands = call.args[: 1 if name in UNARY_ASSERTIONS else 2]
            return self._of_all([*operands, *(keyword for keyword in call.keywords if keyword.arg != "msg")])
        return self._of_all([call.func, *call.args, *call.keywords])

    def _value(self, node: ast.AST) -> object:
        """Return the value of a variable, or of a member of a module or class, without running any code."""
        if isinstance(node, ast.Attribute) and isinstance(owner := self._value(node.value), (ModuleType, type)):
            return vars(owner).get(node.attr, NotImplemented)
        return self._values.get(node.id, NotImplemented) if isinstance(node, ast.Name) else NotImplemented

    def _bind(self, target: ast.expr, value: ast.expr) -> None:
        origin = self.of(value)
        self._release(value)
        for part in target.elts if isinstance(target, (ast.Tuple, ast.List)) else [target]:
            variable = part.value if isinstance(part, ast.Starred) else part
            if isinstance(variable, (ast.Subscript, ast.Attribute)):
                self._extend(variable.value, origin)
            self._variables[ast.unparse(variable)] = origin

    def _extend(self, container: ast.expr, origin: Origin) -> None:
        """Record that a value has been added to a variable, or to a part of it."""
        for name in map(ast.unparse, ast.walk(container)):
            if name in self._variables:
                self._variables[name] = max(self._variables[name], origin)

    def _release(self, expression: ast.expr) -> None:
        """Treat the containers that an expression hands to unknown code as data, because that code may fill them."""
        for call in ast.walk(expression):
            if isinstance(call, ast.Call) and (self.of(call) is Origin.DATA or CATCHER.search(ast.unparse(call.func))):
                for node in ast.walk(call):
                    if isinstance(node, ast.Name) and isinstance(self._value(node), (list, dict, set, bytearray)):
                        self._variables[node.id] = Origin.DATA


def _is_immutable(value: object) -> bool:
    return all(map(_is_immutable, value)) if isinstance(value, (tuple, frozenset)) else isinstance(value, IMMUTABLE)


def _is_fixed(name: str, value: object, depth: int = DEPTH_MAX) -> bool:
    """Return whether a value is a named constant, a kind of error, or a function that reads only its arguments."""
    if isinstance(value, ModuleType):
        return value.__name__.partition(".")[0] in PURE_PACKAGES
    if not isinstance(value, (type, FunctionType, BuiltinFunctionType)):
        return name.isupper() and _is_immutable(value)
    if str(value.__module__).partition(".")[0] in PURE_PACKAGES:
        return value.__name__ not in IMPURE_FUNCTIONS
    if isinstance(value, type):
        return issubclass(value, (BaseException, enum.Enum))
    if not isinstance(value, FunctionType) or value.__closure__ or not _is_immutable(value.__defaults__) or not depth:
        return False
    return _reads_only_fixed(value.__code__, value.__globals__, depth - 1)


def _reads_only_fixed(code: CodeType, variables: dict[str, object], depth: int) -> bool:
    for instruction in dis.get_instructions(code):
        operand = instruction.argval
        if instruction.opname == "IMPORT_NAME" or (instruction.opname == "LOAD_GLOBAL" and operand in IMPURE_FUNCTIONS):
            return False
        is_global = instruction.opname == "LOAD_GLOBAL" and operand in variables
        if is_global and not _is_fixed(operand, variables[operand], depth):
            return False
        if isinstance(operand, CodeType) and not _reads_only_fixed(operand, variables, depth):
            return False
    return True
