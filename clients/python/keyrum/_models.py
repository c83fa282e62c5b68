"""Make boto3's default session cheap, although each test gets a new one.

A session's loader caches the parsed models, which take about 70 ms to read, and registering botocore's own event
handlers takes another 10 ms. So a new session gets an earlier loader and a copy of those handlers. The session itself
is not kept, because it would carry its profile, credentials and further handlers into the next test.
"""

from __future__ import annotations

import contextlib
import copy
import functools
import sys
from collections.abc import Iterator
from typing import Any

# The loaders of earlier default sessions, by their search paths.
_loaders: dict[tuple[str, ...], Any] = {}

# The `list` of botocore's own handlers, and an `emitter` that has only those.
_handlers: dict[str, Any] = {}


@contextlib.contextmanager
def shared_models() -> Iterator[None]:
    """Give a default session that boto3 creates inside a `with` block the loader of an earlier one."""
    boto3 = sys.modules.get("boto3")
    if boto3 is None:
        yield
        return

    set_up = boto3.setup_default_session

    @functools.wraps(set_up)
    def set_up_and_share(**arguments: Any) -> None:
        # A session that the application has built keeps its own loader.
        if "botocore_session" in arguments:
            set_up(**arguments)
        else:
            set_up(**arguments, botocore_session=_new_core_session())
            _share_loader(boto3.DEFAULT_SESSION)

    # boto3 creates the session at its first use, so that it sees the variables that the test has set until then.
    vars(boto3)["setup_default_session"] = set_up_and_share
    try:
        yield
    finally:
        vars(boto3)["setup_default_session"] = set_up


def _new_core_session() -> Any:
    from botocore.handlers import BUILTIN_HANDLERS
    from botocore.hooks import HierarchicalEmitter
    from botocore.session import Session

    # moto and tracing libraries add to the list.
    if _handlers.get("list") != BUILTIN_HANDLERS:
        _handlers.update(list=list(BUILTIN_HANDLERS), emitter=HierarchicalEmitter())
        Session(event_hooks=_handlers["emitter"])
    return Session(event_hooks=copy.copy(_handlers["emitter"]), include_builtin_handlers=False)


def _share_loader(session: Any) -> None:
    paths = session._loader.search_paths
    kept = _loaders.get(tuple(paths))
    # An earlier test may have added a path to the kept loader.
    if kept is None or kept.search_paths != paths:
        _loaders[tuple(paths)] = session._loader
    else:
        session._loader = kept
        session._session.register_component("data_loader", kept)
