"""The fork server of `keyrum lab explore`, which runs `python -m keyrum._launcher` in place of `python -m pytest`.

It imports pytest and the AWS SDK once, and forks a child for each run. Only the child loads plugins, conftest.py and
the application, so the runs share nothing that these compute. The explorer's `fork_server.rs` describes the messages.
"""

from __future__ import annotations

import contextlib
import gc
import importlib
import json
import os
import runpy
import sys
import sysconfig
from typing import Any

# Standard input is the socket to the explorer.
STDIN, STDOUT, STDERR = range(3)


def main() -> None:
    """Serve the explorer until it closes the socket. A child leaves the loop when pytest exits."""
    for name in ("sitecustomize", "usercustomize"):
        file = getattr(sys.modules.get(name), "__file__", None)
        if file and file != f"{sysconfig.get_path('stdlib')}/{name}.py":
            _send({"declined": f"{file} would run only once for all cases"})
            return

    _preload()
    _send("ready")
    while request := _receive():
        if child := os.fork():
            _send({"exited": os.waitpid(child, 0)[1]})
        else:
            _run_pytest(**request["fork"])
            return


def _preload() -> None:
    from _pytest.config import default_plugins

    for name in (*(f"_pytest.{plugin}" for plugin in default_plugins), "pytest", "pdb", "unittest.mock"):
        importlib.import_module(name)
    with contextlib.suppress(ImportError):
        _preload_sdk()

    # pytest warns about a plugin's package that was imported before it could rewrite its assertions.
    for name in [name for name in sys.modules if name.partition(".")[0] == __package__]:
        del sys.modules[name]
    # Keep the garbage collector from visiting the imported modules, which would copy their memory in each child.
    gc.freeze()


def _preload_sdk() -> None:
    """Import boto3, and parse the large data files that its first KMS client reads. Each result is handed out once."""
    from botocore.loaders import JSONFileLoader, Loader

    load = JSONFileLoader.load_file
    paths = [f"{Loader.BUILTIN_DATA_PATH}/{name}" for name in ("endpoints", "kms/2014-11-01/service-2")]
    parsed = {path: load(JSONFileLoader(), path) for path in paths}
    JSONFileLoader.load_file = lambda loader, file_path: parsed.pop(file_path, None) or load(loader, file_path)
    importlib.import_module("boto3")


def _run_pytest(group: int, output: str) -> None:
    os.setpgid(0, group)
    _send({"started": os.getpid()})
    if _receive() != "go":
        return

    with open(os.devnull, "rb") as nothing, open(output, "ab") as file:  # noqa: PTH123
        os.dup2(nothing.fileno(), STDIN)
        os.dup2(file.fileno(), STDOUT)
        os.dup2(file.fileno(), STDERR)
    runpy.run_module("pytest", run_name="__main__", alter_sys=True)


def _send(message: object) -> None:
    os.write(STDIN, json.dumps(message).encode() + b"\n")


def _receive() -> Any:
    """Return the next message, or None at the end. There is no buffer, because the server and its child take turns."""
    with open(STDIN, "rb", buffering=0, closefd=False) as stream:
        return json.loads(stream.readline() or "null")


if __name__ == "__main__":
    main()
