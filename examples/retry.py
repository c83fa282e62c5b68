#!/usr/bin/env python3
"""Shows a retry bug: retrying a CreateKey request whose response was lost can create duplicate keys.

The first command finds the bug. The second command checks the fixed retry logic.

    keyrum lab explore --may-fail -- python3 examples/retry.py
    keyrum lab explore --may-fail -- python3 examples/retry.py --repaired

The program also runs under `keyrum lab run cluster-config/experiments/silent-region.toml`.
"""

import os
import sys
import time
import uuid

import boto3
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError, ReadTimeoutError

LATE = 6  # A request that timed out can still take effect up to this many seconds later.
FAILURES_MAX = 30

# `keyrum lab run` injects its faults on a schedule, so the program must wait for them there.
SCHEDULED = "KEYRUM_LAB_SEED" in os.environ


def client(attempts, **more):
    limits = Config(connect_timeout=1, read_timeout=1, retries={"total_max_attempts": attempts}, **more)
    return boto3.client("kms", region_name="us-east-1", config=limits)


def make_key(order):
    """The bug: the SDK retries CreateKey after each failure, and every attempt can create a key."""
    return client(attempts=9).create_key(Tags=[order])["KeyMetadata"]["KeyId"]


def make_key_repaired(order):
    """The fix: tags every attempt, and after a failed one schedules the other keys with the tag for deletion."""
    kms = client(attempts=1)
    key, failures, quiet_at = None, 0, 0
    while True:
        try:
            key = key or kms.create_key(Tags=[order])["KeyMetadata"]["KeyId"]
            if failures:
                time.sleep(max(0, quiet_at - time.monotonic()))
                for other in set(keys_of(kms, order)) - {key}:
                    kms.schedule_key_deletion(KeyId=other, PendingWindowInDays=7)
            return key
        except (BotoCoreError, ClientError) as error:
            failures += 1
            if failures == FAILURES_MAX:
                raise
            if isinstance(error, ReadTimeoutError):
                quiet_at = time.monotonic() + LATE
            time.sleep(0.1)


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
    if SCHEDULED:
        wait_until_silent()
    key = (make_key_repaired if "--repaired" in sys.argv else make_key)(order)
    if SCHEDULED:
        time.sleep(LATE)
    # The explorer injects no faults into calls with this user agent.
    found = keys_of(client(attempts=9, user_agent_extra="keyrum-setup"), order)
    if found != [key]:
        sys.exit(f"expected one key, but found {len(found)}: {', '.join(found)}")
    print(f"exactly one key was created: {key}")


if __name__ == "__main__":
    main()
