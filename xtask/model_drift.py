#!/usr/bin/env python3
"""Reports how Keyrum's service models and list of AWS Regions differ from botocore's: `make model-drift`.

Exits with status 1 if they differ.
"""

import json
import re
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import botocore
import botocore.loaders

ROOT = Path(__file__).resolve().parent.parent
MODELS = ROOT / "crates/server/model"


def differences(path: str, ours: Any, theirs: Any) -> Iterator[str]:
    """Yield one line for each value that differs, ignoring documentation."""
    if isinstance(ours, dict) and isinstance(theirs, dict):
        for name in sorted((ours.keys() | theirs.keys()) - {"documentation"}):
            if name not in ours or name not in theirs:
                yield f"{path}.{name}: {'removed' if name in ours else 'added'}"
            else:
                yield from differences(f"{path}.{name}", ours[name], theirs[name])
    elif isinstance(ours, list) and isinstance(theirs, list):
        old, new = ([item["shape"] if isinstance(item, dict) else item for item in items] for items in (ours, theirs))
        yield from (f"{path}: added {item}" for item in new if item not in old)
        yield from (f"{path}: removed {item}" for item in old if item not in new)
    elif ours != theirs:
        yield f"{path}: changed from {ours!r} to {theirs!r}"


def main() -> int:
    """Print the differences."""
    loader = botocore.loaders.Loader()
    kms, tagging = (json.loads((MODELS / f"{name}-service-model.json").read_text()) for name in ("kms", "tagging"))
    found = list(differences("kms", kms, loader.load_service_model("kms", "service-2")))

    # Keyrum's copy has only the operations that it serves, and their shapes.
    whole = loader.load_service_model("resourcegroupstaggingapi", "service-2")
    served = {part: {name: whole[part].get(name) for name in tagging[part]} for part in ("operations", "shapes")}
    found += differences("tagging", tagging, whole | served)

    source = (ROOT / "crates/types/src/region.rs").read_text()
    regions = re.findall(r'"([a-z0-9-]+)"', source.split("const AWS_REGIONS")[1].split("];")[0])
    partitions = loader.load_data("partitions")["partitions"]
    newest = [name for partition in partitions for name in partition["regions"] if not name.endswith("-global")]
    found += differences("regions", regions, newest)

    print(f"Differences from botocore {botocore.__version__}: {len(found)}", *found, sep="\n")
    return 1 if found else 0


if __name__ == "__main__":
    sys.exit(main())
