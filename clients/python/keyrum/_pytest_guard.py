"""Keep a test that has forgotten Keyrum's fixture from calling AWS KMS."""

from __future__ import annotations

import contextlib
from inspect import isfunction
from typing import TYPE_CHECKING, Any

import pytest

from ._guard import refuse_kms_beside_fixture
from ._pytest_settings import FIXTURES, sets_environment, uses_cluster

if TYPE_CHECKING:
    from collections.abc import Generator


class GuardModules:
    """A plugin that refuses requests to AWS KMS in the other tests of each module that uses a fixture."""

    def __init__(self) -> None:
        self._modules: set[str] = set()

    @pytest.hookimpl(hookwrapper=True, trylast=True)
    def pytest_make_collect_report(self) -> Generator[None, Any, None]:
        """Find the modules, before the command line selects among their tests."""
        outcome = yield
        for node in [] if outcome.excinfo else outcome.get_result().result:
            if uses_cluster(node) or _names_fixture(node):
                self._modules.add(_module(node))

    @pytest.hookimpl(hookwrapper=True)
    def pytest_runtest_protocol(self, item: pytest.Item) -> Generator[None, object, None]:
        """Guard a test with its fixtures. A test that uses the cluster has a wider guard."""
        is_guarded = _module(item) in self._modules and not uses_cluster(item) and sets_environment(item)
        with refuse_kms_beside_fixture() if is_guarded else contextlib.nullcontext():
            yield


def _module(node: Any) -> str:
    # pytest has `path` from version 7 on.
    return str(getattr(node, "path", None) or node.fspath)


def _names_fixture(node: Any) -> bool:
    """Return whether a method of a class has a fixture's name as a parameter. pytest may never look into the class."""
    methods = vars(node.obj).values() if isinstance(node, pytest.Class) else ()
    return any(not FIXTURES.isdisjoint(method.__code__.co_varnames) for method in methods if isfunction(method))
