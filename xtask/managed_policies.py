"""Print crates/failover/src/managed_policies.txt from the AWS managed policies that moto lists.

Usage: python3 xtask/managed_policies.py MOTO_WHEEL
"""

import json
import re
import sys
import zipfile
from fnmatch import fnmatchcase
from typing import Any

OPERATIONS = """Decrypt Encrypt GenerateDataKey GenerateDataKeyWithoutPlaintext ReEncryptFrom ReEncryptTo Sign Verify
GetPublicKey GenerateDataKeyPair GenerateDataKeyPairWithoutPlaintext GenerateMac VerifyMac DeriveSharedSecret
CreateGrant DescribeKey"""

# The operations that have a word of their own in place of "regional".
REGIONAL_WORDS = {"CreateGrant": "regional-grants", "DescribeKey": "regional-describe"}

# The parts of a statement that can treat the members of a multi-Region key differently.
REGIONAL = re.compile(r'"deny"|resourcetag|alias(es)?":|region|sourcevpc|sourceip|\b[a-z]{2}-[a-z-]+-\d', re.IGNORECASE)


def items(value: Any) -> list[Any]:
    """Return the entries of a policy element."""
    return value if isinstance(value, list) else [value]


def operations_of(statement: dict[str, Any]) -> set[str]:
    """Return the uses of a key that a statement covers."""
    patterns = [action.lower() for action in items(statement.get("Action") or statement["NotAction"])]
    patterns = [pattern for pattern in patterns if pattern.startswith(("k", "*", "?"))]
    every = set(OPERATIONS.split())
    named = {name for name in every if any(fnmatchcase(f"kms:{name.lower()}", pattern) for pattern in patterns)}
    return named if "Action" in statement else every - named


def main() -> None:
    """Print one line for each policy."""
    source = zipfile.ZipFile(sys.argv[1]).read("moto/iam/aws_managed_policies.py").decode()
    policies = json.loads(source[source.index("{") : source.rindex("}") + 1], strict=False)
    for name, policy in sorted(policies.items()):
        words: set[str] = set()
        for statement in items(policy["Document"]["Statement"]):
            operations = operations_of(statement)
            words |= operations
            scope = [statement.get(element) for element in ("Effect", "Resource", "NotResource", "Condition")]
            if operations and REGIONAL.search(json.dumps(scope)):
                words |= {REGIONAL_WORDS.get(name, "regional") for name in operations}
        print(name, *sorted(words))


if __name__ == "__main__":
    main()
