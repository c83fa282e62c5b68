"""Temporary changes to the classes of other libraries."""

from __future__ import annotations

import contextlib
import sys
from collections.abc import Callable, Iterator, Mapping
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Any

_INHERITED = object()


@contextlib.contextmanager
def patched(owner: object, name: str, value: object) -> Iterator[None]:
    """Replace an attribute of a class or module for the duration of a `with` block."""
    original = vars(owner).get(name, _INHERITED)
    setattr(owner, name, value)
    try:
        yield
    finally:
        # An outer `monkeypatch` may already have restored an earlier value.
        if vars(owner).get(name) is value:
            if original is _INHERITED:
                delattr(owner, name)
            else:
                setattr(owner, name, original)


# Takes a method, and returns its replacement.
Wrap = Callable[[Any], object]


@contextlib.contextmanager
def wrapped_methods(wraps: Mapping[str, Mapping[str, Wrap]]) -> Iterator[None]:
    """Wrap methods, given by module and as `CLASS.METHOD`, for the duration of a `with` block.

    Importing a module here would slow every run, so one that is not loaded is patched once it is imported.
    """

    def patch(name: str, module: ModuleType) -> None:
        for path, wrap in wraps[name].items():
            class_name, method = path.split(".")
            owner = getattr(module, class_name, None)
            if hasattr(owner, method):
                patches.enter_context(patched(owner, method, wrap(getattr(owner, method))))

    watcher = _ImportWatcher(set(wraps), patch)
    with contextlib.ExitStack() as patches:
        for name in wraps:
            if module := sys.modules.get(name):
                patch(name, module)
        sys.meta_path.insert(0, watcher)
        try:
            yield
        finally:
            watcher.names.clear()
            with contextlib.suppress(ValueError):
                sys.meta_path.remove(watcher)


class _ImportWatcher:
    """A finder that leaves the search to the others, and reports the import of some modules."""

    def __init__(self, names: set[str], on_import: Callable[[str, ModuleType], None]) -> None:
        self.names = names
        self._on_import = on_import

    def find_spec(self, name: str, path: Any, target: ModuleType | None = None) -> ModuleSpec | None:
        if name not in self.names:
            return None
        finders = [finder for finder in sys.meta_path[sys.meta_path.index(self) + 1 :] if hasattr(finder, "find_spec")]
        spec = next(filter(None, (finder.find_spec(name, path, target) for finder in finders)), None)
        loader: Any = spec and spec.loader
        if not hasattr(loader, "exec_module"):
            return spec

        execute = loader.exec_module

        def execute_and_report(module: ModuleType) -> None:
            execute(module)
            # One loader can serve a whole archive.
            if module.__name__ == name and name in self.names:
                self._on_import(name, module)

        loader.exec_module = execute_and_report
        return spec
