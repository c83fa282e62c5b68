#!/usr/bin/env python3
"""Shows a retry bug: retrying a CreateKey request that timed out can create duplicate keys.

The first command fails because of the bug. The second command runs the fixed retry logic.

    keyrum lab run cluster-config/experiments/silent-region.toml -- python3 examples/retry.py
    keyrum lab run cluster-config/experiments/silent-region.toml -- python3 examples/retry.py --repaired
"""

import sys
import time
import uuid

import boto3
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError

LATE = 6  # A request that timed out can still take effect up to this many seconds later.


def client(attempts):
    limits = Config(connect_timeout=1, read_timeout=1, retries={"total_max_attempts": attempts})
    return boto3.client("kms", region_name="us-east-1", config=limits)


def make_key(order):
    """The bug: the SDK retries CreateKey after each timeout, and every attempt can create a key."""
    key = client(attempts=9).create_key(Tags=[order])["KeyMetadata"]["KeyId"]
    time.sleep(LATE)
    return key


def make_key_repaired(order):
    """The fix: tags every attempt, keeps the oldest key with the tag, and schedules duplicates for deletion."""
    kms = client(attempts=1)
    deadline = None
    while True:
        try:
            found = keys_of(kms, order)
            if not found:
                kms.create_key(Tags=[order])
            elif deadline is None or time.monotonic() > deadline:
                for other in found[1:]:
                    kms.schedule_key_deletion(KeyId=other, PendingWindowInDays=7)
                return found[0]
        except (BotoCoreError, ClientError):
            deadline = time.monotonic() + LATE
        time.sleep(0.2)


def keys_of(kms, order):
    """Returns the IDs of the enabled keys that have the given tag, oldest first."""
    found = []
    for page in kms.get_paginator("list_keys").paginate():
        for key in page["Keys"]:
            known = kms.describe_key(KeyId=key["KeyId"])["KeyMetadata"]
            if known["Enabled"] and order in kms.list_resource_tags(KeyId=key["KeyId"])["Tags"]:
                found.append((known["CreationDate"], key["KeyId"]))
    return [key for _, key in sorted(found)]


def wait_until_silent():
    """Waits until two consecutive requests to the Region have failed."""
    kms, silent = client(attempts=1), 0
    until = time.monotonic() + 20
    while silent < 2:
        if time.monotonic() > until:
            sys.exit("no KMS outage occurred during this run, so nothing was tested; run it again")
        try:
            kms.list_keys()
            silent = 0
            time.sleep(0.1)
        except (BotoCoreError, ClientError):
            silent += 1


def main():
    order = {"TagKey": "order", "TagValue": str(uuid.uuid4())}
    wait_until_silent()
    key = (make_key_repaired if "--repaired" in sys.argv else make_key)(order)
    found = keys_of(client(attempts=9), order)
    if found != [key]:
        sys.exit(f"expected one key, but found {len(found)}: {', '.join(found)}")
    print(f"exactly one key was created: {key}")


if __name__ == "__main__":
    main()
