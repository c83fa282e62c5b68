"""Calls as a role, through a service and as a service."""

from __future__ import annotations

import json

import pytest
from botocore.exceptions import ClientError

import keyrum

TOPIC = "arn:aws:sns:us-east-1:000000000000:alarms"


def policy(*statements: dict[str, object]) -> str:
    return json.dumps({"Version": "2012-10-17", "Statement": [{"Effect": "Allow", **each} for each in statements]})


@pytest.mark.gate
def test_a_client_calls_as_a_role_through_a_service_or_as_a_service() -> None:
    with keyrum.Cluster() as cluster:
        trust = policy({"Principal": {"Service": "lambda.amazonaws.com"}, "Action": "sts:AssumeRole"})
        role = cluster.client("iam").create_role(RoleName="app", AssumeRolePolicyDocument=trust)["Role"]["Arn"]
        anything: dict[str, object] = {"Action": "kms:*", "Resource": "*"}
        through_s3 = {"StringEquals": {"kms:ViaService": "s3.us-east-1.amazonaws.com"}}
        for_topic = {"ArnEquals": {"aws:SourceArn": TOPIC}}
        key_policy = policy(
            {**anything, "Principal": {"AWS": "000000000000"}},
            {**anything, "Principal": {"AWS": role}, "Condition": through_s3},
            {**anything, "Principal": {"Service": "sns.amazonaws.com"}, "Condition": for_topic},
        )
        key = cluster.client().create_key(Policy=key_policy)["KeyMetadata"]["Arn"]

        cluster.client(role="app", via_service="s3").describe_key(KeyId=key)
        cluster.client(service_principal="sns.amazonaws.com", source_arn=TOPIC).describe_key(KeyId=key)
        for denied in cluster.client(role="app"), cluster.client(service_principal="sns.amazonaws.com"):
            with pytest.raises(ClientError, match="AccessDeniedException"):
                denied.describe_key(KeyId=key)
        assert cluster.environment_of(role)["AWS_ACCESS_KEY_ID"].startswith("ASIA")
        with pytest.raises(keyrum.KeyrumError, match="The role typo does not exist"):
            cluster.create_session("typo")
