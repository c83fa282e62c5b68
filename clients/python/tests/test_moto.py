"""The hints for a test that keeps moto for other services."""

from __future__ import annotations

import re
import socket

import pytest

SUITE = """
import json, os, boto3, moto, pytest

TRUST = {"Effect": "Allow", "Principal": {"Service": "lambda.amazonaws.com"}, "Action": "sts:AssumeRole"}

@pytest.fixture(autouse=True)
def aws(keyrum_cluster, monkeypatch):
    if "FOLLOWS_HINT" in os.environ:
        monkeypatch.setenv("AWS_ENDPOINT_URL_IAM", keyrum_cluster.endpoint)
    with moto.mock_aws():
        yield

def create_role():
    trust = json.dumps({"Version": "2012-10-17", "Statement": [TRUST]})
    return boto3.client("iam").create_role(RoleName="app", AssumeRolePolicyDocument=trust)["Role"]["Arn"]

def test_caller():
    boto3.client("sns").create_topic(Name="events")
    account = boto3.client("sts").get_caller_identity()["Account"]
    boto3.client("sns").publish(TopicArn=f"arn:aws:sns:us-east-1:{account}:events", Message="stored")

def test_literal():
    assert boto3.client("kms").create_key()["KeyMetadata"]["AWSAccountId"] == "123456789012"

def test_role(keyrum_cluster):
    create_role()
    keyrum_cluster.as_role("app")

def test_unrelated():
    boto3.client("kms").describe_key(KeyId="alias/missing")
"""


def test_each_conflict_names_the_setting_that_ends_it(
    pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Catches a missing hint, a hint for an unrelated failure, and a setting that does not help."""
    pytester.makepyfile(SUITE)
    result = pytester.runpytest_subprocess("--tb=short", "-rN")
    reports = re.split(r"_+ test_\w+ _+", str(result.stdout))[1:]
    hints = [re.findall(r"--account \d+|AWS_ENDPOINT_URL_IAM", report) for report in reports]
    assert hints == [["--account 123456789012"], ["--account 123456789012"], ["AWS_ENDPOINT_URL_IAM"], []]

    monkeypatch.setenv("FOLLOWS_HINT", "1")
    result = pytester.runpytest_subprocess("-o", "keyrum_flags=--account 123456789012")
    result.assert_outcomes(passed=3, failed=1)


FORWARDING = """
import boto3, keyrum, pytest

def test_before_the_import(keyrum_cluster):
    url = keyrum_cluster.environment["AWS_ENDPOINT_URL"]
    assert boto3.client("s3").meta.endpoint_url == url == keyrum_cluster.endpoint

@pytest.fixture(scope="module")
def moto():
    return __import__("moto")

def test_unmocked(moto, keyrum_cluster):
    with pytest.raises(keyrum.KeyrumError, match="was not sent.*--forward"):
        boto3.client("s3").list_buckets()

@pytest.mark.parametrize("number", [1, 2])
def test_mocked(moto, keyrum_cluster, number):
    with moto.mock_aws():
        s3 = boto3.client("s3")
        assert s3.meta.endpoint_url != keyrum_cluster.endpoint
        s3.create_bucket(Bucket="cards")
"""


def test_forwarding_yields_to_the_mock(pytester: pytest.Pytester) -> None:
    """Catches calls that --forward takes from mock_aws, and calls outside the mock that go to AWS."""
    pytester.makepyfile(FORWARDING)
    with socket.create_server(("127.0.0.1", 0)) as upstream:
        flags = f"keyrum_flags=--forward http://127.0.0.1:{upstream.getsockname()[1]}"
        result = pytester.runpytest_subprocess("-o", flags, "-W", "error::RuntimeWarning")
    result.assert_outcomes(passed=4)
