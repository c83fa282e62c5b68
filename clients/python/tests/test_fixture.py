"""The pytest fixture, in a run of its own."""

from __future__ import annotations

import pytest

TESTS = """
import os

def use(cluster):
    kms = cluster.client()
    assert kms.list_keys()["Keys"] == []
    kms.create_key()
    with open("processes", "a") as file:
        print(os.getpid(), cluster.facts["regions"]["eu-west-1"]["nodes"][0]["pid"], file=file)

def test_one(keyrum_cluster): use(keyrum_cluster)
def test_two(keyrum_cluster):
    use(keyrum_cluster)
    keyrum_cluster.kill("eu-west-1/1")
def test_three(keyrum_cluster): use(keyrum_cluster)
def test_four(keyrum_cluster): use(keyrum_cluster)
"""

ENVIRONMENT = """
import os
import boto3
import pytest

def variables():
    return {name: value for name, value in os.environ.items() if name.startswith("AWS_")}

BEFORE = variables()

@pytest.fixture
def earlier(monkeypatch):
    monkeypatch.setenv("AWS_ENDPOINT_URL_STS", "http://127.0.0.1:1")

def test_own_client(keyrum_cluster, monkeypatch):
    monkeypatch.undo()
    kms = boto3.client("kms")
    assert kms.meta.endpoint_url == keyrum_cluster.endpoint
    kms.create_key()
    assert len(keyrum_cluster.calls("CreateKey")) == 1

def test_patched(earlier, keyrum_cluster, monkeypatch):
    assert os.environ["AWS_ENDPOINT_URL_STS"] == keyrum_cluster.endpoint
    monkeypatch.setenv("AWS_ENDPOINT_URL_KMS", "http://127.0.0.1:1")

@pytest.mark.keyrum(environment=False)
def test_opted_out(keyrum_cluster):
    assert variables() == BEFORE

def test_restored():
    assert variables() == BEFORE
    assert boto3.DEFAULT_SESSION is None
"""

BESIDE_MOTO = """
import boto3
from moto.core.models import botocore_stubber

def test_it(keyrum_cluster):
    iam, kms = boto3.client("iam"), boto3.client("kms")
    assert iam.list_roles()["Roles"] == []
    botocore_stubber.enabled = True
    assert (iam.meta.endpoint_url, kms.meta.endpoint_url) == ("https://iam.amazonaws.com", keyrum_cluster.endpoint)
"""

OPTED_OUT = """
import os
import pytest

def test_off(keyrum_cluster): assert "AWS_ENDPOINT_URL_KMS" not in os.environ

@pytest.mark.keyrum(environment=True)
def test_on(keyrum_cluster): assert "AWS_ENDPOINT_URL_KMS" in os.environ

@pytest.mark.keyrum(enviroment=True)
def test_misspelled(keyrum_cluster): pass
"""

FAILING = """
import pytest
from botocore.config import Config

def test_outage(keyrum_cluster):
    kms = keyrum_cluster.client(config=Config(retries={"total_max_attempts": 1}))
    key = kms.create_key()["KeyMetadata"]["KeyId"]
    with pytest.raises(ZeroDivisionError), keyrum_cluster.hold():
        1 / 0
    keyrum_cluster.answer("ThrottlingException", "Sign")
    keyrum_cluster.kill("eu-west-1/1")
    try:
        with keyrum_cluster.outage("us-east-1"):
            kms.encrypt(KeyId=key, Plaintext=b"hello")
    except Exception as error:
        raise RuntimeError from error

def test_stopped(keyrum_cluster):
    keyrum_cluster.stop()
    assert False
"""


def _clusters(pytester: pytest.Pytester) -> tuple[int, int]:
    """Count the processes that ran tests, and their clusters."""
    lines = (pytester.path / "processes").read_text().split()
    return len(set(lines[::2])), len(set(lines[1::2]))


@pytest.mark.gate
def test_one_cluster_is_empty_before_each_test(pytester: pytest.Pytester) -> None:
    pytester.makeini("[pytest]\nkeyrum_regions = eu-west-1\n")
    pytester.makepyfile(TESTS)
    pytester.runpytest_subprocess("-p", "no:xdist").assert_outcomes(passed=4)
    assert _clusters(pytester) == (1, 1)


def test_each_worker_has_its_own(pytester: pytest.Pytester) -> None:
    pytest.importorskip("xdist")
    pytester.makeini("[pytest]\nkeyrum_regions = eu-west-1\nkeyrum_flags = --audit audit\n")
    pytester.makepyfile(TESTS)
    pytester.runpytest_subprocess("-n", "2").assert_outcomes(passed=4)
    workers, clusters = _clusters(pytester)
    assert workers == clusters
    assert sorted(path.name for path in (pytester.path / "audit").iterdir()) == ["gw0", "gw1"]


def test_a_failure_shows_what_the_cluster_said(pytester: pytest.Pytester) -> None:
    """Catches a report that omits the cluster's warnings, or that ends with its startup banner."""
    pytester.makeini("[pytest]\nkeyrum_flags = --client-context us-esat-1:aws:SecureTransport=true")
    pytester.makepyfile("def test_it(keyrum_cluster): assert False")
    result = pytester.runpytest_subprocess()
    result.assert_outcomes(failed=1)
    result.stdout.fnmatch_lines(["*keyrum dev*", "*us-esat-1*"])
    result.stdout.no_fnmatch_line("*keyrum is ready*")


def test_a_failure_shows_a_failed_sts_request(pytester: pytest.Pytester) -> None:
    """Catches a report that lists only KMS calls, although the outage failed another service."""
    pytester.makepyfile(
        """
        def test_it(keyrum_cluster):
            with keyrum_cluster.outage("us-east-1"):
                keyrum_cluster.client("sts").get_caller_identity()
        """
    )
    failure = "sts GetCallerIdentity in us-east-1 failed with ServiceUnavailable*"
    shown = ["*- keyrum findings -*", failure, "*- keyrum calls -*", "*no KMS*"]
    pytester.runpytest_subprocess("--tb=short").stdout.fnmatch_lines(shown)


@pytest.mark.gate
def test_a_failure_shows_calls_and_faults(pytester: pytest.Pytester) -> None:
    pytester.makepyfile(FAILING)
    result = pytester.runpytest_subprocess("--tb=short")
    result.assert_outcomes(failed=2)
    result.stdout.fnmatch_lines(
        [
            "*- keyrum calls -*",
            "*1  us-east-1 CreateKey -> 200",
            "*as arn:aws:iam::000000000000:root, key *, linearizable",
            "*2  us-east-1 Encrypt * -> 503 *(fault *)",
            "*- keyrum faults -*",
            "fault *ThrottlingException*",
            "eu-west-1/1 is killed",
            "fault *hold* (ended)",
            "fault *us-east-1* (active when the test failed)",
            "The calls and faults are not available*",
        ]
    )


@pytest.mark.gate
def test_the_application_uses_the_cluster_during_the_test(pytester: pytest.Pytester) -> None:
    pytester.makepyfile(ENVIRONMENT)
    pytester.runpytest_subprocess("--strict-markers").assert_outcomes(passed=4)


def test_iam_stays_with_an_active_mock_of_moto(pytester: pytest.Pytester) -> None:
    pytester.makepyfile(BESIDE_MOTO, **{"moto/core/models": "class botocore_stubber: enabled = False"})
    pytester.runpytest_subprocess().assert_outcomes(passed=1)


def test_a_marker_overrides_the_environment_option(pytester: pytest.Pytester) -> None:
    pytester.makeini("[pytest]\nkeyrum_environment = false\n")
    pytester.makepyfile(OPTED_OUT)
    result = pytester.runpytest_subprocess()
    result.assert_outcomes(passed=2, errors=1)
    result.stdout.fnmatch_lines(["invalid arguments for the keyrum marker*"])
