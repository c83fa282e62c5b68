"""Tests of the required waits, and of the report about a forgotten wait."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from botocore.exceptions import ClientError

import keyrum

REGIONS = ["us-east-1", "eu-west-1", "us-west-2"]
# No test lasts this long, so a state can end only because something has ended its wait.
ENDLESS_WAITS = ["--hold-transient", "5m"]
SEEDED = "mrk-1234abcd12ab34cd56ef1234567890ab"

FORGETFUL = """
def test_replica(keyrum_cluster):
    us, eu = (keyrum_cluster.client(region_name=region) for region in ("us-east-1", "eu-west-1"))
    key = us.create_key(MultiRegion=True)["KeyMetadata"]["KeyId"]
    blob = us.encrypt(KeyId=key, Plaintext=b"hello")["CiphertextBlob"]
    us.replicate_key(KeyId=key, ReplicaRegion="eu-west-1")
    eu.decrypt(CiphertextBlob=blob)

def test_move(keyrum_cluster):
    us, eu = (keyrum_cluster.client(region_name=region) for region in ("us-east-1", "eu-west-1"))
    key = us.create_key(MultiRegion=True)["KeyMetadata"]["KeyId"]
    us.replicate_key(KeyId=key, ReplicaRegion="eu-west-1")
    keyrum_cluster.settle()
    us.update_primary_region(KeyId=key, PrimaryRegion="eu-west-1")
    eu.enable_key_rotation(KeyId=key)
"""

INIT_SCRIPT = """
import boto3
kms = boto3.client("kms")
key = kms.create_key(MultiRegion=True)["KeyMetadata"]["KeyId"]
kms.replicate_key(KeyId=key, ReplicaRegion="eu-west-1")
kms.rotate_key_on_demand(KeyId=key)
"""

COUNTS_ROTATIONS = """
import boto3
kms = boto3.client("kms", "eu-west-1")
seeded = kms.list_keys()["Keys"][0]["KeyId"]
kms.encrypt(KeyId=seeded, Plaintext=b"hello")
assert kms.list_key_rotations(KeyId=seeded)["Rotations"]
key = kms.create_key()["KeyMetadata"]["KeyId"]
kms.rotate_key_on_demand(KeyId=key)
assert kms.list_key_rotations(KeyId=key)["Rotations"], "no rotation"
"""


def _described(clients: list[Any], key: str, member: str = "KeyState") -> set[str]:
    return {kms.describe_key(KeyId=key)["KeyMetadata"][member] for kms in clients}


def _replicated_key(kms: Any, regions: list[str]) -> str:
    key: str = kms.create_key(MultiRegion=True)["KeyMetadata"]["KeyId"]
    for region in regions:
        kms.replicate_key(KeyId=key, ReplicaRegion=region)
    return key


@pytest.mark.gate
@pytest.mark.parametrize("control", ["settle", "advance"])
def test_states_last_until_a_control_ends_them(control: str) -> None:
    with keyrum.Cluster(regions=REGIONS, flags=ENDLESS_WAITS) as cluster:
        clients = us, eu, west = [cluster.client(region_name=region) for region in REGIONS]
        end_waits = cluster.settle if control == "settle" else lambda: cluster.advance("1h")

        def exchange_messages() -> None:
            """Give a message that is wrongly not held the time to arrive."""
            for sender, receiver in [(us, 1), (us, 2), (eu, 0), (west, 0), (us, 1)]:
                _replicated_key(sender, [REGIONS[receiver]])

        key = _replicated_key(us, REGIONS[1:])
        exchange_messages()
        assert _described([eu, west], key) == {"Creating"}
        end_waits()
        assert _described(clients, key) == {"Enabled"}

        for rotated, users in [(key, clients), (us.create_key()["KeyMetadata"]["KeyId"], [us])]:
            old = _described(users, rotated, "CurrentKeyMaterialId")
            us.rotate_key_on_demand(KeyId=rotated)
            exchange_messages()
            assert _described(users, rotated, "CurrentKeyMaterialId") == old
            end_waits()
            assert _described(users, rotated, "CurrentKeyMaterialId").isdisjoint(old)

        us.update_primary_region(KeyId=key, PrimaryRegion="eu-west-1")
        exchange_messages()
        assert _described([us, eu], key) == {"Updating"}
        end_waits()
        assert _described(clients, key) == {"Enabled"}


def test_a_region_that_starts_on_first_use_ends_no_wait() -> None:
    with keyrum.Cluster(flags=ENDLESS_WAITS) as cluster:
        # The new Region must then advance its clock too.
        cluster.advance("1d")
        us, eu = (cluster.client(region_name=region) for region in REGIONS[:2])
        key = _replicated_key(us, ["eu-west-1", "us-west-2", "ap-south-1"])
        assert _described([eu], key) == {"Creating"}


def test_an_advance_names_the_messages_that_it_gave_up_on() -> None:
    with keyrum.Cluster(regions=REGIONS[:2]) as cluster:
        us = cluster.client(region_name="us-east-1")
        us.enable_key_rotation(KeyId=_replicated_key(us, ["eu-west-1"]), RotationPeriodInDays=90)
        assert "stalled" not in cluster.command("clock", "advance", "100d")
        with cluster.cut("us-east-1", "eu-west-1"):
            assert "from us-east-1 to eu-west-1 stalled" in cluster.command("clock", "advance", "100d")


def test_code_that_polls_passes() -> None:
    with keyrum.Cluster(regions=REGIONS[:2]) as cluster:
        clients = us, eu = [cluster.client(region_name=region) for region in REGIONS[:2]]
        key = _replicated_key(us, ["eu-west-1"])
        cluster.wait_for(lambda: _described([eu], key) == {"Enabled"}, within=60)

        def rotate(rotated: str, users: list[Any]) -> None:
            old = _described(users, rotated, "CurrentKeyMaterialId")
            us.rotate_key_on_demand(KeyId=rotated)
            cluster.wait_for(lambda: "OnDemandRotationStartDate" not in us.get_key_rotation_status(KeyId=rotated), 60)
            assert _described(users, rotated, "CurrentKeyMaterialId").isdisjoint(old)

        rotate(us.create_key()["KeyMetadata"]["KeyId"], [us])
        # The replica learns of the completion later than the primary.
        with cluster.fault("delay 150ms us-east-1 eu-west-1"):
            rotate(key, clients)


def test_seed_files_resets_and_restores_do_not_wait(tmp_path: Path) -> None:
    seed = tmp_path / "seed.yaml"
    seed.write_text(f"keys:\n  - id: {SEEDED}\n    replicas: [eu-west-1]\n")
    with keyrum.Cluster(regions=REGIONS[:2], flags=[*ENDLESS_WAITS, "--seed-file", str(seed)]) as cluster:
        us, eu = (cluster.client(region_name=region) for region in REGIONS[:2])
        snapshot = cluster.snapshot()

        def reset_with_restart() -> None:
            cluster.kill("us-east-1/1")
            cluster.reset()

        for go_back in [lambda: None, cluster.reset, lambda: cluster.restore(snapshot), reset_with_restart]:
            go_back()
            assert _described([eu], SEEDED) == {"Enabled"}
            with pytest.raises(ClientError, match="is creating"):
                eu.encrypt(KeyId=_replicated_key(us, ["eu-west-1"]), Plaintext=b"hello")


def test_a_command_must_wait_and_an_init_script_need_not(tmp_path: Path) -> None:
    """Catches keys of an init script that are not ready for the application, and a failure without advice."""
    script = tmp_path / "keys.sh"
    script.write_text(f"{sys.executable} - <<'END'{INIT_SCRIPT}END\n")
    dev = [keyrum.find_program(), "dev", "--nodes=1", *ENDLESS_WAITS, f"--init={tmp_path}"]
    command = [*dev, "--", sys.executable, "-c", COUNTS_ROTATIONS]
    errors = subprocess.run(command, capture_output=True, text=True, check=False, timeout=120).stderr
    assert "AssertionError: no rotation" in errors
    assert "found the old material" in errors
    assert "--require-waits=false" in errors


@pytest.mark.gate
def test_the_report_names_the_call_and_the_write(pytester: pytest.Pytester) -> None:
    pytester.makeini(f"[pytest]\nkeyrum_flags = {' '.join(ENDLESS_WAITS)}\n")
    pytester.makepyfile(FORGETFUL)
    result = pytester.runpytest_subprocess("-p", "no:xdist", "--tb=short")
    result.assert_outcomes(failed=2)
    result.stdout.fnmatch_lines(
        [
            "Decrypt in eu-west-1 (call 4) found mrk-* still Creating after ReplicateKey in us-east-1 (call 3).",
            "To wait, poll DescribeKey * settle() *",
            "EnableKeyRotation in eu-west-1 (call 4) * Updating after UpdatePrimaryRegion in us-east-1 (call 3).",
        ]
    )
