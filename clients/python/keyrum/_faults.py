"""The scopes of injected faults, each of which clears only its own fault."""

from __future__ import annotations

import contextlib
import http.client
from collections.abc import Mapping
from typing import Any

from ._control import ControlApi, ControlError
from ._program import KeyrumError, warn
from ._scope import FaultScope
from ._types import ActiveFault

# The attribute in which an exception carries the faults of the `with` blocks that it left.
CLEARED_FAULTS = "_keyrum_cleared_faults"


class InjectedFaults:
    """The faults that one `Cluster` has injected.

    Once an `answer` or a `cut` has ended, the cluster gives its number to the next fault. A scope therefore clears its
    number only if no later scope has it, and if it still belongs to a fault of the same kind.
    """

    def __init__(self) -> None:
        self._latest: dict[int, FaultScope] = {}

    def scope(
        self, control: ControlApi, injected: Mapping[str, Any], kind: str | None = None, *, must_match: bool = False
    ) -> FaultScope:
        """Return the scope of a fault, given the response to its injection.

        kind: the kind of a fault whose number can be reused.
        must_match: whether to warn if the fault has had no effect when the scope ends.
        """
        number = injected["number"]

        def clear(error: BaseException | None) -> None:
            listed = control.request("GET", "faults")["faults"] if kind or error else []
            own = [fault for fault in listed if fault["number"] == number and kind in (None, fault["fault"])]
            if error is not None:
                vars(error).setdefault(CLEARED_FAULTS, []).extend(own)
            if own or not kind:
                _clear(control, number)
            if must_match and error is None and own and not any(fault["effect_count"] for fault in own):
                warn(f"fault {number} ({own[0]['description']}) has affected no request: check its filters")

        def end(error: BaseException | None) -> None:
            if self._latest[number] is scope:
                # A cluster that has stopped must not replace the block's exception with its own.
                with contextlib.suppress(*([] if error is None else [KeyrumError])):
                    clear(error)

        scope = self._latest[number] = FaultScope(number, end)
        warn(injected.get("warning"))
        return scope


def _clear(control: ControlApi, number: int) -> None:
    try:
        control.request("DELETE", f"faults/{number}")
    except ControlError as error:
        # A heal, reset or restore inside the block has already cleared the fault.
        if error.status != http.client.NOT_FOUND:
            raise


def cleared_faults(error: BaseException | None) -> list[ActiveFault]:
    """Return the faults of the `with` blocks that an exception, or an exception that led to it, has left."""
    faults: list[ActiveFault] = []
    visited = set()
    while error is not None and id(error) not in visited:
        visited.add(id(error))
        faults += vars(error).get(CLEARED_FAULTS, [])
        error = error.__cause__ or error.__context__
    return faults
