"""Copy the manual into a directory, with every file that its links lead to.

    python3 packages/manual.py DIRECTORY

The files keep their paths, so that the links work without a clone. A link without a target is an error.
"""

import re
import shutil
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
CONTENTS = ("README.md", "CHANGELOG.md", "docs", "cluster-config", "examples")
# Matches a code block, a code span, or a relative link's path. Code comes first, because it contains no links.
MARKUP = re.compile(r"```.*?```|`[^`]+`|\]\((?P<path>[^:#()\s]+)[#) ]", re.DOTALL)


def links(page: Path) -> list[Path]:
    """Return the files and directories that a page links to."""
    paths = [match["path"] for match in MARKUP.finditer(page.read_text("utf-8")) if match["path"]]
    targets = [(page.parent / path).resolve() for path in paths]
    for target in targets:
        if not target.exists():
            sys.exit(f"{page} links to {target}, which does not exist; correct the link")
    return targets


def files(path: Path) -> list[Path]:
    """Return a file itself, or a directory's files without installed packages and hidden state, such as `.keyrum`."""
    if path.is_file():
        return [path]
    children = [child for child in path.iterdir() if not child.name.startswith((".", "__pycache__", "node_modules"))]
    return [file for child in children for file in files(child)]


def main() -> None:
    """Copy the contents, and follow the links of each copied page."""
    destination = Path(sys.argv[1])
    pending = [ROOT / name for name in CONTENTS]
    while pending:
        for file in files(pending.pop()):
            copy = destination / file.relative_to(ROOT)
            if copy.exists():
                continue

            copy.parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(file, copy)
            if file.suffix == ".md":
                pending.extend(links(file))


if __name__ == "__main__":
    main()
