"""The ways to run the application as a role, crossed with the kinds of clients."""

from __future__ import annotations

import os
import sys
from pathlib import Path
from subprocess import PIPE, Popen

import pytest

import keyrum

STACK = Path(__file__).parents[2] / "app-stack.yaml"

CONFIG = """
[profile keys]
aws_access_key_id = mine
aws_secret_access_key = secret
[profile app]
role_arn = arn:aws:iam::000000000000:role/app
source_profile = keys
"""

CLIENTS = """
import asyncio, functools, os, subprocess, sys
import aiobotocore.session, boto3, pytest

loop = asyncio.new_event_loop()
imported = boto3.client("sts")
asynchronous = loop.run_until_complete(aiobotocore.session.get_session().create_client("sts").__aenter__())
lazy = functools.cache(lambda: boto3.Session().client("sts"))

def name(identity): return identity["Arn"].replace(":root", "/root").split("/")[1]

def callers(*more):
    found = [client.get_caller_identity() for client in (imported, lazy(), boto3.client("sts"), *more)]
    return {*map(name, found), name(loop.run_until_complete(asynchronous.get_caller_identity()))}

def child(**settings):
    code = "import boto3; print(boto3.client('sts').get_caller_identity()['Arn'], end='')"
    return name({"Arn": subprocess.check_output([sys.executable, "-c", code], text=True, **settings)})
"""

WAYS = """
def test_as_role(keyrum_cluster):
    own, copied = keyrum_cluster.client("sts"), {**os.environ, **keyrum_cluster.environment}
    by_name = boto3.client("sts", endpoint_url=keyrum_cluster.endpoint.replace("127.0.0.1", "localhost"))
    with keyrum_cluster.as_role("app"):
        assert {child(env=copied), *callers(own, by_name)} == {"app"}
        with keyrum_cluster.as_role(None):
            assert callers(own) == {"root"}
        keyrum_cluster.reset()
        keyrum_cluster.advance("2d")
        assert {child(), child(env={**os.environ, **keyrum_cluster.environment}), *callers(own)} == {"app"}
    assert callers(own) == {"root"}
    keyrum_cluster.as_role("app")

def test_environment_of(keyrum_cluster, monkeypatch):
    assert callers() == {"root"}
    for variable, value in keyrum_cluster.environment_of("app").items():
        monkeypatch.setenv(variable, value)
    assert callers() == {"app"}

class TestWiderFixture:
    @pytest.fixture(scope="class", autouse=True)
    @classmethod
    def role(cls, keyrum_module_cluster): keyrum_module_cluster.as_role("app")

    @pytest.mark.parametrize("repetition", range(2))
    def test_it(self, keyrum_cluster, repetition):
        assert os.environ["AWS_SESSION_TOKEN"] and callers() == {"app"}

def test_profile(keyrum_cluster, monkeypatch):
    assert callers() == {"root"}
    monkeypatch.setenv("AWS_PROFILE", "app")
    assert {child(), *callers()} == {"app"}
    monkeypatch.setenv("AWS_PROFILE", "typo")
    with pytest.raises(Exception, match="typo"):
        imported.get_caller_identity()

def test_nothing_remains(): assert "AWS_SESSION_TOKEN" not in os.environ
"""

WHOLE_SUITE = """
def test_it(keyrum_cluster):
    with keyrum_cluster.setup():
        assert callers() == {"app"}
    boto3.client("kms").encrypt(KeyId="alias/app", Plaintext=b"a")
"""


@pytest.fixture
def project(pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch) -> pytest.Pytester:
    monkeypatch.setenv("AWS_CONFIG_FILE", str(pytester.makefile(".ini", aws=CONFIG)))
    monkeypatch.setenv("AWS_DEFAULT_REGION", "us-east-1")
    # A request that escapes the fixture fails here, instead of reaching AWS.
    monkeypatch.setenv("AWS_ENDPOINT_URL", "http://127.0.0.1:1")
    pytester.makeini(f"[pytest]\nkeyrum_enforce_iam = true\nkeyrum_seed_files = 'app={STACK}'")
    return pytester


@pytest.mark.parametrize("keys", ["", "testing"])
def test_a_role_reaches_every_client(project: pytest.Pytester, monkeypatch: pytest.MonkeyPatch, keys: str) -> None:
    """Catches a client that stays root after a test has selected a role, and a role that outlives its test."""
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", keys)
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", keys)
    project.makepyfile(CLIENTS + WAYS)
    project.runpytest_subprocess().assert_outcomes(passed=6)


@pytest.mark.parametrize("way", ["flag", "profile"])
def test_a_role_of_the_suite_applies(project: pytest.Pytester, monkeypatch: pytest.MonkeyPatch, way: str) -> None:
    """Catches a `--role` that is ignored, and a profile that the explorer's keys hide in a rerun."""
    flags = ["-o", "keyrum_flags=--role app"] if way == "flag" else []
    if way == "profile":
        monkeypatch.setenv("AWS_PROFILE", "app")
    project.makepyfile(CLIENTS + WHOLE_SUITE)
    result = project.runpytest_subprocess(*flags, "--keyrum-explore", "--keyrum-explore-arg=--fault=throttle")
    result.assert_outcomes(passed=1)


def test_a_missing_role_is_an_error() -> None:
    """Catches a client that is root because its role is misspelled, or was deleted by a reset."""
    with pytest.raises(keyrum.KeyrumError, match="typo does not exist"):
        keyrum.Cluster(flags=["--role=typo"]).start()
    with keyrum.Cluster() as cluster:
        with pytest.raises(keyrum.KeyrumError, match="typo does not exist"):
            cluster.as_role("typo")
        cluster.client("iam").create_service_linked_role(AWSServiceName="rds.amazonaws.com")
        cluster.as_role("AWSServiceRoleForRDS")
        cluster.reset()
        with pytest.raises(keyrum.KeyrumError, match="AWSServiceRoleForRDS does not exist"):
            cluster.client().list_keys()


@pytest.mark.parametrize("enforce_iam", [False, True])
def test_a_running_child_keeps_its_role_after_a_reset(*, enforce_iam: bool) -> None:
    """Catches a child process whose session ends with a reset, or that becomes root."""
    code = """
import boto3, sys
sts = boto3.client("sts")
print(sts.get_caller_identity()["Arn"], flush=True)
for _ in sys.stdin:
    print(sts.get_caller_identity()["Arn"])
"""
    with keyrum.Cluster(enforce_iam=enforce_iam, seed_files=[STACK]) as cluster, cluster.as_role("app"):
        environment = {**os.environ, **cluster.environment}
        with Popen([sys.executable, "-c", code], env=environment, stdin=PIPE, stdout=PIPE, text=True) as child:
            assert child.stdout
            assert ":assumed-role/app/" in child.stdout.readline()
            cluster.reset()
            assert ":assumed-role/app/" in child.communicate("\n")[0]
