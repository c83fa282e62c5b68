"""All test controls together, in Regions that start on first use. No test's outcome may depend on the earlier tests.

clients/test.sh runs this file with pytest-xdist, in shuffled order and with the keys of controls-seed.yaml.
"""

from __future__ import annotations

from typing import Any

import boto3
import pytest
from botocore.config import Config
from botocore.exceptions import ClientError

import keyrum

# The application's clients, which are created at import time. Only the first two Regions run when the cluster starts.
SESSION = boto3.Session("test", "test")
US, EU, WEST, SOUTH = (
    SESSION.client("kms", region, config=Config(retries={"total_max_attempts": 1}))
    for region in ("us-east-1", "eu-west-1", "us-west-2", "ap-south-1")
)


def create(kms: Any) -> str:
    return str(kms.create_key(MultiRegion=True)["KeyMetadata"]["KeyId"])


def state(kms: Any, key: str) -> str:
    return str(kms.describe_key(KeyId=key)["KeyMetadata"]["KeyState"])


def keys(kms: Any) -> list[str]:
    return [key["KeyId"] for key in kms.list_keys()["Keys"]]


@pytest.fixture(scope="module")
def shared_key(keyrum_module_cluster: keyrum.Cluster) -> str:
    key = create(US)
    US.replicate_key(KeyId=key, ReplicaRegion="us-west-2")
    keyrum_module_cluster.settle()
    return key


def test_a_reset_leaves_only_the_seeded_keys(keyrum_cluster: keyrum.Cluster) -> None:
    assert (keyrum_cluster.faults(), keyrum_cluster.calls()) == ([], [])
    assert [len(keys(kms)) for kms in (US, EU, WEST, SOUTH)] == [1, 1, 0, 0]


def test_an_api_fault_is_retried(keyrum_cluster: keyrum.Cluster) -> None:
    keyrum_cluster.answer("ThrottlingException", "ListKeys", region="ap-south-1", times=1)
    keyrum_cluster.client("kms", "ap-south-1").list_keys()
    assert [call["error"] for call in keyrum_cluster.calls()] == ["ThrottlingException", None]


@pytest.mark.parametrize("region", [None, "us-west-2"])
def test_a_lag_hides_a_new_key(keyrum_cluster: keyrum.Cluster, region: str | None) -> None:
    with keyrum_cluster.lag(region):
        key = create(WEST)
        assert keys(WEST) == []
    assert keys(WEST) == [key]


def test_the_seeded_alias_fails_over_during_an_outage(keyrum_cluster: keyrum.Cluster) -> None:
    ciphertext = US.encrypt(KeyId="alias/app", Plaintext=b"hello")["CiphertextBlob"]
    # These faults stay active, so the next test depends on the reset.
    keyrum_cluster.outage("us-east-1")
    keyrum_cluster.outage("ap-south-1")
    for kms in (US, SOUTH):
        with pytest.raises(ClientError) as failure:
            keys(kms)
        assert failure.value.response["ResponseMetadata"]["HTTPStatusCode"] == 503
    assert EU.decrypt(KeyId="alias/app", CiphertextBlob=ciphertext)["Plaintext"] == b"hello"


def test_a_hold_keeps_every_replica_creating(keyrum_cluster: keyrum.Cluster) -> None:
    with keyrum_cluster.hold():
        family = [create(WEST), create(WEST)]
        for key in family:
            WEST.replicate_key(KeyId=key, ReplicaRegion="ap-south-1")
        assert [state(SOUTH, key) for key in family] == ["Creating", "Creating"]
    keyrum_cluster.settle()
    assert [state(SOUTH, key) for key in family] == ["Enabled", "Enabled"]


def test_a_hold_of_one_key_spares_another(keyrum_cluster: keyrum.Cluster) -> None:
    held, free = create(US), create(US)
    with keyrum_cluster.hold(key=held):
        for key in (held, free):
            US.replicate_key(KeyId=key, ReplicaRegion="us-west-2")
        keyrum_cluster.wait_for(lambda: state(WEST, free) == "Enabled", within=60)
        assert state(WEST, held) == "Creating"


@pytest.mark.parametrize("days", [[20], [8, 8, 4]])
def test_the_clock_deletes_a_replica_and_then_its_primary(
    keyrum_cluster: keyrum.Cluster, shared_key: str, days: list[int]
) -> None:
    for kms in (WEST, US):
        kms.schedule_key_deletion(KeyId=shared_key, PendingWindowInDays=7)
    keyrum_cluster.settle()
    for step in days:
        keyrum_cluster.advance(f"{step}d")
    assert shared_key not in keys(US) + keys(WEST)


@pytest.mark.keyrum(strict=False)
def test_a_restore_undoes_writes_faults_and_time(keyrum_cluster: keyrum.Cluster, shared_key: str) -> None:
    WEST.schedule_key_deletion(KeyId=shared_key, PendingWindowInDays=7)
    saved = keyrum_cluster.snapshot()
    create(SOUTH)
    keyrum_cluster.advance("8d")
    keyrum_cluster.outage("us-west-2")
    keyrum_cluster.restore(saved)
    assert (state(WEST, shared_key), keys(SOUTH)) == ("PendingDeletion", [])
