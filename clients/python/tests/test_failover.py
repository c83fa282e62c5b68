"""The assertion that keys survive the loss of a Region."""

from __future__ import annotations

from pathlib import Path

import pytest

import keyrum

STACK = Path(__file__).parents[2] / "failover-stack.yaml"


@pytest.mark.gate
def test_the_assertion_passes_only_if_every_selected_use_survives() -> None:
    """Catches an option that does not reach the check, and a pass despite a finding, a typo or an unread Region."""
    with keyrum.Cluster(nodes=1, flags=["--seed-file", str(STACK)]) as cluster:
        kms = cluster.client("kms")
        key = kms.create_key(MultiRegion=True)["KeyMetadata"]["KeyId"]
        kms.replicate_key(KeyId=key, ReplicaRegion="eu-west-1")
        cluster.settle()

        with pytest.raises(AssertionError, match="role/east cannot Decrypt in eu-west-1"):
            cluster.assert_failover()
        cluster.assert_failover("us-east-1", "eu-west-1", keys=[key], standby={"east": "west"})
        cluster.assert_failover(accept_keys="alias/cache", accept_principals=["east", "west"])
        cluster.assert_failover(keys=[key], operations=["Encrypt"])
        with pytest.raises(keyrum.KeyrumError, match="typo"):
            cluster.assert_failover(principals=["typo"])
        with pytest.raises(keyrum.KeyrumError, match="alias/typo"):
            cluster.assert_failover(accept_aliases=["alias/typo"])
        cluster.kill("eu-west-1/1")
        with pytest.raises(AssertionError, match="eu-west-1"):
            cluster.assert_failover(accept_keys="alias/cache", accept_principals=["east", "west"])
