"""Load botocore's service models once, although each test gets a new default session of boto3.

A session's loader caches the parsed models, which take about 70 ms to read. Only the loader is kept, because a session
would carry its profile, credentials and event handlers into the next test.
"""

from __future__ import annotations

import contextlib
import functools
import sys
from collections.abc import Iterator
from typing import Any

# The loaders of earlier default sessions, by their search paths.
_loaders: dict[tuple[str, ...], Any] = {}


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
        set_up(**arguments)
        # A session that the application has built keeps its own loader.
        if "botocore_session" not in arguments:
            _share_loader(boto3.DEFAULT_SESSION)

    # boto3 creates the session at its first use, so that it sees the variables that the test has set until then.
    vars(boto3)["setup_default_session"] = set_up_and_share
    try:
        yield
    finally:
        vars(boto3)["setup_default_session"] = set_up


def _share_loader(session: Any) -> None:
    paths = session._loader.search_paths
    kept = _loaders.get(tuple(paths))
    # An earlier test may have added a path to the kept loader.
    if kept is None or kept.search_paths != paths:
        _loaders[tuple(paths)] = session._loader
    else:
        session._loader = kept
        session._session.register_component("data_loader", kept)
