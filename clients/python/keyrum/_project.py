"""Ask `keyrum` for the project file, keyrum.toml, and for the settings that it and the variables give."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from ._program import KeyrumError


@dataclass(frozen=True)
class Project:
    """The absolute path of a project file, if there is one, and the settings by key."""

    file: str | None = None
    settings: Mapping[str, Any] = field(default_factory=dict)

    @property
    def flag(self) -> str:
        """The flag with which a command in any directory reads this project."""
        return f"--project={self.file}" if self.file else "--no-project"


def read_project(program: str, flags: Sequence[str] = (), directory: Path | None = None) -> Project:
    """Return the project of a command that has these flags, and that runs in `directory`."""
    command = [str(Path(program).absolute()), "project", "--json", *flags]
    result = subprocess.run(command, cwd=directory, stdin=subprocess.DEVNULL, capture_output=True, check=False)
    if result.returncode != 0:
        raise KeyrumError(f"the Keyrum cluster failed to start:\n{result.stderr.decode(errors='replace').strip()}")
    found = json.loads(result.stdout)
    return Project(found["project"], found["settings"])
