#!/usr/bin/env python3
"""Shows a failover bug: the application falls back to a second Region, but uses the first Region's key ARN.

The first command finds the bug. The second command checks the fixed failover.

    keyrum lab explore --may-fail --must-fail-over -- python3 examples/failover.py
    keyrum lab explore --may-fail --must-fail-over -- python3 examples/failover.py --repaired

The program also runs under `keyrum lab run cluster-config/experiments/silent-region.toml`.
"""

import os
import sys
import time

import boto3
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError

HOME, OTHER = "us-east-1", "eu-west-1"

# `keyrum lab run` injects its faults on a schedule, so the program must keep calling until they begin.
SCHEDULED = "KEYRUM_LAB_SEED" in os.environ


def client(region, attempts=1):
    limits = Config(connect_timeout=1, read_timeout=1, retries={"total_max_attempts": attempts})
    return boto3.client("kms", region_name=region, config=limits)


def elsewhere(arn):
    """The bug: returns the primary key's ARN, although the replica key has a different ARN."""
    return arn


def elsewhere_repaired(arn):
    """The fix: returns the replica key's ARN, which differs from the primary key's ARN only in the Region."""
    return arn.replace(f":{HOME}:", f":{OTHER}:")


def main():
    name_there = elsewhere_repaired if "--repaired" in sys.argv else elsewhere
    # The explorer injects no faults into calls with this user agent.
    home = boto3.client("kms", region_name=HOME, config=Config(user_agent_extra="keyrum-setup"))
    arn = home.create_key(MultiRegion=True)["KeyMetadata"]["Arn"]
    home.replicate_key(KeyId=arn, ReplicaRegion=OTHER)
    sealed = home.encrypt(KeyId=arn, Plaintext=b"hello")["CiphertextBlob"]

    home = client(HOME)
    until = time.monotonic() + 20
    while True:
        if time.monotonic() > until:
            sys.exit("no KMS outage occurred during this run, so nothing was tested; run it again")
        try:
            home.decrypt(KeyId=arn, CiphertextBlob=sealed)
            if not SCHEDULED:
                print(f"{HOME} decrypted the ciphertext")
                return
            time.sleep(0.1)
        except (BotoCoreError, ClientError) as error:
            print(f"{HOME} is not responding: {error}")
            break
    try:
        client(OTHER, attempts=9).decrypt(KeyId=name_there(arn), CiphertextBlob=sealed)
    except ClientError as error:
        sys.exit(f"failover to {OTHER} failed: {error}")
    print(f"{OTHER} decrypted the ciphertext")


if __name__ == "__main__":
    main()
