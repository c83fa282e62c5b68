"""A failover test that takes down KMS and Secrets Manager together."""

# ruff: noqa: S101

import boto3
import orders
import pytest

from keyrum import Cluster


@pytest.fixture
def key_arns(keyrum_cluster: Cluster) -> list[str]:
    """Create a multi-Region key in Keyrum, and return the ARNs of the primary and its replica."""
    kms = boto3.client("kms", "us-east-1")
    primary = kms.create_key(MultiRegion=True)["KeyMetadata"]["Arn"]
    replica = kms.replicate_key(KeyId=primary, ReplicaRegion="eu-west-1")["ReplicaKeyMetadata"]["Arn"]
    keyrum_cluster.settle()
    return [primary, replica]


@pytest.fixture
def token(keyrum_cluster: Cluster) -> str:
    """Create a replicated secret, which Keyrum forwards to moto, and return its value."""
    secrets = keyrum_cluster.client("secretsmanager", "us-east-1")
    secrets.create_secret(Name="api-token", SecretString="sesame", AddReplicaRegions=[{"Region": "eu-west-1"}])
    return "sesame"


def test_orders_survive_the_loss_of_a_region(keyrum_cluster: Cluster, key_arns: list[str], token: str) -> None:
    """Catches a service that needs anything in us-east-1 to read an order."""
    message = orders.encrypt_order(b"two teas", key_arns[0])
    assert orders.read_order(message, key_arns, token) == b"two teas"

    with keyrum_cluster.outage("us-east-1"):
        assert orders.read_order(message, key_arns, token) == b"two teas"
