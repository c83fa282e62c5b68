#!/usr/bin/env python3
"""Shows a caching bug: during an outage, a cached data key stays in use after its KMS key was disabled.

The first command fails because of the bug. The second command runs the fixed cache.

    keyrum lab run cluster-config/experiments/silent-region.toml -- python3 examples/data_key_cache.py
    keyrum lab run cluster-config/experiments/silent-region.toml -- python3 examples/data_key_cache.py --repaired
"""

import copy
import sys
import time

import boto3
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError

AGE_MAX = 2  # How many seconds a data key may be cached before a new one is requested.


class Cache:
    """The bug: when KMS does not respond, this cache keeps returning the expired data key."""

    def __init__(self, key):
        once = Config(connect_timeout=1, read_timeout=1, retries={"total_max_attempts": 1})
        self.kms, self.key = boto3.client("kms", region_name="us-east-1", config=once), key
        self.data_key, self.since, self.was_silent = None, 0, False

    def get(self):
        """Returns a data key, or None if no usable data key is available."""
        if self.data_key is None or time.monotonic() - self.since > AGE_MAX:
            try:
                self.data_key = self.kms.generate_data_key(KeyId=self.key, KeySpec="AES_256")["Plaintext"]
                self.since = time.monotonic()
            except self.kms.exceptions.DisabledException:
                self.data_key = None
            except (BotoCoreError, ClientError):
                self.was_silent = True
                self.data_key = self.without_answer()
        return self.data_key

    def without_answer(self):
        return self.data_key


class Repaired(Cache):
    """The fix: when KMS does not respond, this cache discards the expired data key."""

    def without_answer(self):
        return None


def main():
    kms = boto3.client("kms", region_name="us-east-1")
    key = kms.create_key()["KeyMetadata"]["KeyId"]
    cache = (Repaired if "--repaired" in sys.argv else Cache)(key)
    if cache.get() is None:
        sys.exit("KMS did not respond before the outage was due, so nothing was tested; run it again")
    kms.disable_key(KeyId=key)
    disabled = time.monotonic()
    time.sleep(AGE_MAX)
    # Each copy of the cache stands for a worker that has been idle, and now has a record to encrypt.
    while (late := time.monotonic() - disabled) < 20:
        worker = copy.copy(cache)
        if worker.get() is not None:
            sys.exit(f"a record was encrypted {late:.1f} s after its key was disabled; the limit is {AGE_MAX} s")
        if worker.was_silent:
            print("KMS did not respond, and the cache discarded its expired data key")
            return
        time.sleep(0.05)
    sys.exit("no KMS outage occurred during this run, so nothing was tested; run it again")


if __name__ == "__main__":
    main()
