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

EXISTING_CLIENT = """
def test_it(keyrum_cluster, monkeypatch):
    existing = boto3.client("sts")
    with keyrum_cluster.as_role("app"):
        from_scope = boto3.Session().client("sts")
        assert callers(existing, from_scope) == {"app"}
    assert callers(existing, from_scope) == {"root"}

    for variable, value in keyrum_cluster.environment_of("app").items():
        monkeypatch.setenv(variable, value)
    assert {name(client.get_caller_identity()) for client in (existing, imported)} == {"app"}
    assert {child(), name(boto3.client("sts").get_caller_identity())} == {"app"}
"""

WHOLE_SUITE = """
def test_it(keyrum_cluster):
    with keyrum_cluster.setup():
        assert callers() == {"app"}
        if "AWS_PROFILE" not in os.environ:
            keys = {"AWS_ACCESS_KEY_ID": "a", "AWS_SECRET_ACCESS_KEY": "a", "AWS_SESSION_TOKEN": "a"}
            assert child(env={**os.environ, **keys}) == "app"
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


@pytest.mark.parametrize("keys", ["", pytest.param("testing", marks=pytest.mark.gate)])
def test_a_role_reaches_every_client(project: pytest.Pytester, monkeypatch: pytest.MonkeyPatch, keys: str) -> None:
    """Catches a client that stays root after a test has selected a role, and a role that outlives its test."""
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", keys)
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", keys)
    project.makepyfile(CLIENTS + WAYS)
    project.runpytest_subprocess().assert_outcomes(passed=6)


@pytest.mark.parametrize(
    ("arguments", "variable"),
    [([], ""), (["-o", "keyrum_flags=--role app"], ""), ([], "app")],
    ids=["in the test", "in the flags", "in KEYRUM_ROLE"],
)
def test_no_client_is_root_by_accident(
    project: pytest.Pytester, monkeypatch: pytest.MonkeyPatch, arguments: list[str], variable: str
) -> None:
    """Catches a way to create a client that escapes a way to select a role. `role_table.py` has the table."""
    monkeypatch.setenv("KEYRUM_ROLE", variable)
    project.makepyfile(test_table=Path(__file__).with_name("role_table.py").read_text())
    is_for_suite = bool(arguments or variable)
    result = project.runpytest_subprocess(*arguments, "-k", "suite" if is_for_suite else "not suite")
    result.assert_outcomes(passed=1 if is_for_suite else 7)


def test_an_existing_client_follows_the_environment(project: pytest.Pytester) -> None:
    """Catches a client that keeps its first identity, although the test has applied `environment_of`."""
    project.makepyfile(CLIENTS + EXISTING_CLIENT)
    project.runpytest_subprocess().assert_outcomes(passed=1)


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


def test_a_role_url_ends_with_its_scope_without_the_fixture() -> None:
    """Catches a client that stays a role because it has read the role's URL."""
    with keyrum.Cluster(seed_files=[STACK]) as cluster:
        with cluster.as_role("app"):
            kms = cluster.client(endpoint_url=cluster.environment["AWS_ENDPOINT_URL_KMS"])
            kms.encrypt(KeyId="alias/app", Plaintext=b"a")
        kms.create_key()
        callers = [call["decision"]["principal"].rpartition(":")[2] for call in cluster.calls() if call["decision"]]
        assert callers == ["assumed-role/app/keyrum", "root"]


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
