#!/usr/bin/env python3
"""Shows a plaintext leak: an export that encrypts its file in place leaves the plaintext behind if KMS fails.

The SDK's retries hide a single error, and both versions exit with status 1 if KMS keeps failing. Only a check tells
them apart. The first command finds the bug. The second command checks the fix.

    keyrum lab explore --may-fail --check '! grep -s card.4111 export.txt' -- python3 examples/export.py
    keyrum lab explore --may-fail --check '! grep -s card.4111 export.txt' -- python3 examples/export.py --repaired
"""

import base64
import sys
from pathlib import Path

import boto3
from botocore.config import Config

EXPORT = Path("export.txt")
CARD = b"card 4111 1111 1111 1111\n"


def export(kms, key):
    """The bug: writes the plaintext first, and then replaces it with the ciphertext."""
    EXPORT.write_bytes(CARD)
    sealed = kms.encrypt(KeyId=key, Plaintext=EXPORT.read_bytes())["CiphertextBlob"]
    EXPORT.write_bytes(base64.b64encode(sealed))


def export_repaired(kms, key):
    """The fix: writes nothing until the encryption has succeeded."""
    sealed = kms.encrypt(KeyId=key, Plaintext=CARD)["CiphertextBlob"]
    EXPORT.write_bytes(base64.b64encode(sealed))


def main():
    EXPORT.unlink(missing_ok=True)
    # The explorer injects no faults into calls with this user agent.
    setup = boto3.client("kms", config=Config(user_agent_extra="keyrum-setup"))
    key = setup.create_key()["KeyMetadata"]["KeyId"]
    kms = boto3.client("kms", config=Config(read_timeout=2, retries={"mode": "standard"}))
    (export_repaired if "--repaired" in sys.argv else export)(kms, key)


if __name__ == "__main__":
    main()
