#!/usr/bin/env python3
"""Print the license texts of the third-party crates in the keyrum binary. Every package must include these texts.

python3 packages/notices.py TARGET      # such as x86_64-unknown-linux-gnu
"""

import json
import pathlib
import subprocess
import sys

NAMES = ("licen", "copying", "copyright", "notice", "unlicense")


def crates(target: str) -> list[dict[str, str]]:
    """Return the third-party crates that the binary links, sorted by name."""
    command = ["cargo", "metadata", "--locked", "--format-version=1", f"--filter-platform={target}"]
    metadata = json.loads(subprocess.run(command, check=True, stdout=subprocess.PIPE).stdout)
    packages = {package["id"]: package for package in metadata["packages"]}
    nodes = {node["id"]: node for node in metadata["resolve"]["nodes"]}
    found: set[str] = set()
    ahead = [key for key, package in packages.items() if package["name"] == "keyrum"]
    while ahead:
        key = ahead.pop()
        if key not in found:
            found.add(key)
            linked = (d for d in nodes[key]["deps"] if any(kind["kind"] is None for kind in d["dep_kinds"]))
            ahead.extend(dependency["pkg"] for dependency in linked)
    others = (packages[key] for key in found if packages[key]["source"])
    return sorted(others, key=lambda package: (package["name"], package["version"]))


def texts(crate: dict[str, str]) -> set[str]:
    """Return the contents of a crate's license files."""
    folder = pathlib.Path(crate["manifest_path"]).parent
    # A crate that bundles a C library keeps that library's license in a subdirectory.
    candidates = [*folder.glob("*"), *folder.glob("*/LICENSE*")]
    files = (file for file in candidates if file.is_file() and file.name.lower().startswith(NAMES))
    return {file.read_text(errors="replace").strip() for file in files}


def main(target: str) -> None:
    """Print each license text once, below the list of crates that use it."""
    users: dict[str, list[str]] = {}
    for crate in crates(target):
        # If a crate has no license file, use the license name and repository from its manifest.
        for text in texts(crate) or {f"{crate['license']}: {crate['repository']}"}:
            users.setdefault(text, []).append(f"{crate['name']} {crate['version']}")
    for text, names in sorted(users.items(), key=lambda item: item[1]):
        print("=" * 80, ", ".join(names), "-" * 80, text, "", sep="\n")


if __name__ == "__main__":
    main(sys.argv[1])
