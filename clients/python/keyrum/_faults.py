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

# The attribute in which an exception carries the numbers of the faults of the `with` blocks that it left.
CLEARED_FAULTS = "_keyrum_cleared_faults"


class InjectedFaults:
    """The faults that one `Cluster` has injected.

    Once an `answer` or a `cut` has ended, the cluster gives its number to the next fault. A scope therefore clears its
    number only if no later scope has it, and if it still belongs to a fault of the same kind.
    """

    def __init__(self) -> None:
        self._latest: dict[int, FaultScope] = {}
        # The cluster's warnings wait until their faults end, because the test may still create the key or alias.
        self._pending: dict[int, tuple[ControlApi, str]] = {}

    def take_warnings(self) -> str:
        """Return the pending warnings of the faults that have had no effect, before all faults end."""
        pending, self._pending = self._pending, {}
        warnings = []
        # A cluster that has stopped has no faults.
        with contextlib.suppress(KeyrumError):
            for number, (control, reason) in pending.items():
                warnings.append(_unmatched(_parts(control, number), reason))
        return "\n".join(filter(None, warnings))

    def scope_of_any(self, control: ControlApi, injected: Mapping[str, Any]) -> FaultScope:
        """Return the scope of a fault of any kind, given the response to its injection."""
        if injected.get("number") and (parts := _parts(control, injected["number"])):
            return self.scope(control, injected, parts[0]["fault"])

        def end(error: BaseException | None) -> None:
            with contextlib.suppress(*([] if error is None else [KeyrumError])):
                for node in control.request("GET", "faults")["nodes"]:
                    if node["node"] == injected.get("node") and not node["running"]:
                        action = "resume" if node["process"] == "paused" else "restart"
                        control.request("POST", "nodes", {"do": action, "node": node["node"]})

        return FaultScope(injected.get("number") or 0, end)

    def scope(
        self, control: ControlApi, injected: Mapping[str, Any], kind: str | None = None, *, must_match: bool = False
    ) -> FaultScope:
        """Return the scope of a fault, given the response to its injection.

        kind: the kind of a fault whose number can be reused.
        must_match: whether to warn if the fault has had no effect when the scope ends.
        """
        number = injected["number"]

        def clear(error: BaseException | None) -> None:
            _, reason = self._pending.pop(number, (control, "check its filters" if must_match else ""))
            own = _parts(control, number, kind) if kind or error or reason else []
            if error is not None:
                vars(error).setdefault(CLEARED_FAULTS, []).extend(part["number"] for part in own)
            if own or not kind:
                _clear(control, number)
            if reason and error is None:
                warn(_unmatched(own, reason))

        def end(error: BaseException | None) -> None:
            if self._latest[number] is scope:
                # A cluster that has stopped must not replace the block's exception with its own.
                with contextlib.suppress(*([] if error is None else [KeyrumError])):
                    clear(error)

        scope = self._latest[number] = FaultScope(number, end)
        self._pending.pop(number, None)
        if warning := injected.get("warning"):
            self._pending[number] = (control, warning)
        return scope


def _parts(control: ControlApi, number: int, kind: str | None = None) -> list[ActiveFault]:
    listed = control.request("GET", "faults")["faults"]
    return [fault for fault in listed if fault["number"] == number and kind in (None, fault["fault"])]


def _unmatched(parts: list[ActiveFault], reason: str) -> str | None:
    if not parts or any(part["effect_count"] for part in parts):
        return None
    return f"fault {parts[0]['number']} ({parts[0]['description']}) has affected no request: {reason}"


def _clear(control: ControlApi, number: int) -> None:
    try:
        control.request("DELETE", f"faults/{number}")
    except ControlError as error:
        # A heal, reset or restore inside the block has already cleared the fault.
        if error.status != http.client.NOT_FOUND:
            raise


def cleared_faults(error: BaseException | None) -> list[int]:
    """Return the numbers of the faults whose `with` blocks an exception, or one that led to it, has left."""
    faults: list[int] = []
    visited = set()
    while error is not None and id(error) not in visited:
        visited.add(id(error))
        faults += vars(error).get(CLEARED_FAULTS, [])
        error = error.__cause__ or error.__context__
    return sorted(set(faults))
