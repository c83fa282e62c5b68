"""Check the invariants of a pytest test after its body."""

from __future__ import annotations

import inspect
from collections.abc import AsyncIterator, Callable, Iterator
from typing import TypeVar

import pytest

from ._errors import DECLARED
from ._protocol import ReportedTest

F = TypeVar("F", bound=Callable[[], object])


def invariant_decorator(item: pytest.Item, test: ReportedTest) -> Callable[[F], F]:
    """Return the value of the fixture `keyrum_invariant`."""

    def check(condition: Callable[[], object]) -> None:
        test.enter("invariants")
        name = getattr(condition, "__name__", "the invariant")
        try:
            result = condition()
            is_undecided = _is_undecided(result)
            if not is_undecided and result is not None and not result:
                pytest.fail(f"the invariant {name} returned {result!r}")
        except (Exception, pytest.fail.Exception) as error:
            vars(error)[DECLARED] = {"kind": "invariant", "invariant": f"{name} in {item.name}", "cleanup": False}
            raise
        if is_undecided:
            if inspect.iscoroutine(result):
                result.close()
            kind = type(result).__name__
            raise TypeError(f"the invariant {name} returned a {kind}, which is always true: use all() or asyncio.run()")

    def state(condition: F) -> F:
        if inspect.iscoroutinefunction(condition) or inspect.isgeneratorfunction(condition):
            raise TypeError("an invariant must be a plain function: call asyncio.run in it to await a result")
        test.invariants += 1
        # Finalizers run in reverse order, so the test's fixtures are still set up.
        item.addfinalizer(lambda: check(condition))
        return condition

    return state


def _is_undecided(result: object) -> bool:
    """Return whether an invariant's result is true whatever its conditions are."""
    if isinstance(result, (list, tuple, set)):
        return any(isinstance(value, bool) for value in result)
    return isinstance(result, (Iterator, AsyncIterator)) or inspect.isawaitable(result)
