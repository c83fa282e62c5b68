"""`pytest --keyrum-explore`, and pytest under `keyrum lab explore`."""

from __future__ import annotations

import fcntl
import json
import shlex
import signal
import socket
import sys
from pathlib import Path

import pytest
from processes import is_running, start_exploration, wait_until

import keyrum
from keyrum._explorer import cluster_arguments
from keyrum._flags import for_seeds, override

# A client without retries. It starts faster than boto3, which matters because each test runs several times.
CONFTEST = """
import json, os, urllib.request
import pytest

def call(operation, **request):
    headers = {"X-Amz-Target": f"TrentService.{operation}", "Content-Type": "application/x-amz-json-1.1"}
    request = urllib.request.Request(os.environ["AWS_ENDPOINT_URL_KMS"], json.dumps(request).encode(), headers)
    return json.load(urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request))

@pytest.fixture
def kms(keyrum_cluster):
    call("ListAliases")
    yield call
    call("ListAliases")
"""

VERDICTS = """
import os
import pytest

class TestApp:
    @pytest.mark.parametrize("name", ["a b"])
    def test_fragile(self, kms, name):
        kms("ListKeys")

def test_robust(kms, keyrum_cluster):
    assert keyrum_cluster.regions == ["eu-west-1"]
    with keyrum_cluster.setup():
        with keyrum_cluster.setup():
            kms("CreateKey")
        kms("DescribeKey", KeyId="alias/seeded")
    try:
        kms("ListKeys")
    except OSError:
        kms("ListKeys")

def test_only_fixture_calls(kms): pass

def test_counts_calls(kms, keyrum_cluster):
    kms("ListKeys")
    assert len(keyrum_cluster.calls("ListKeys")) == 1

def test_unrepeatable(kms):
    os.mkdir("once")
    kms("ListKeys")

@pytest.mark.keyrum(explore=False)
def test_opted_out(kms): kms("ListKeys")

@pytest.mark.keyrum(explore_args=["--no-such-flag"])
def test_bad_argument(kms): pass

def test_failing(kms): assert False

def test_without_cluster(): pass
"""

SELECTORS = """
import pytest
import application

def test_lists(kms): assert application.keys(kms) == []
def test_random(kms): kms("GenerateRandom", NumberOfBytes=1)

@pytest.mark.no_cover
@pytest.mark.keyrum(explore_args=["--must-fail-over=us-east1/ListKeys"])
def test_own_pattern(kms): kms("ListKeys")

def test_label(): assert application.label() == "a"
"""

SEED = "keys: [{id: bc436485-5092-42b8-92a3-0aa8b93536dc, aliases: [alias/seeded]}]"

SUITE = """
import keyrum

def test_first(kms):
    kms("CreateKey")

def test_second(kms, keyrum_cluster):
    with keyrum.Cluster() as own:
        assert (own.endpoint, own.output()) == (keyrum_cluster.endpoint, "")
        own.advance("1d")
        own.settle()
    assert kms("ListKeys")["Keys"] == []
"""

# The rerun holds a lock for as long as it lives, and records its cluster's endpoint.
HANGING = """
import fcntl, os, signal

def test_it(keyrum_cluster):
    if "KEYRUM_EXPLORE_READY_FILE" in os.environ:
        signal.signal(signal.SIGINT, signal.SIG_IGN)
        with open("lock", "w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            print(os.getppid(), keyrum_cluster.facts["regions"]["us-east-1"]["nodes"][0]["pid"], file=lock, flush=True)
            signal.pause()
"""


def test_the_verdict_becomes_the_outcome(pytester: pytest.Pytester) -> None:
    pytester.makeini(
        """
        [pytest]
        addopts = -n 2 --junitxml=junit.xml
        keyrum_regions = eu-west-1
        keyrum_flags = --seed-file seed.yaml --audit audit --account 111122223333
        keyrum_explore_args = --budget 1ms
        """
    )
    pytester.makefile(".yaml", seed=SEED)
    pytester.makeconftest(CONFTEST)
    pytester.makepyfile(test_app=VERDICTS)
    result = pytester.runpytest_subprocess(
        "--keyrum-explore",
        "--keyrum-explore-arg=--fault=throttle",
        "--keyrum-explore-arg=--budget=10m",
        "--keyrum-explore-reports=reports",
        "-rA",
    )
    result.assert_outcomes(passed=3, failed=4, skipped=2)
    for lines in [
        ["*_ TestApp.test_fragile*", "keyrum explore found: *", "*ListKeys*", "*keyrum lab explore *test_fragile*"],
        ["*_ test_unrepeatable _*", "keyrum explore is inconclusive: *"],
        ["*_ test_bad_argument _*", "*the explorer could not run", "*--no-such-flag*"],
        ["SKIPPED *nothing to explore*"],
        ["PASSED *test_robust"],
        ["keyrum explore: 1 passed, 1 with findings, 2 inconclusive, 1 without KMS calls, 1 skipped"],
        ["*: 1 not explored: does not use keyrum_cluster", "*: 1 not explored: fails *", "*: 1 not explored: marked *"],
    ]:
        result.stdout.fnmatch_lines(lines)
    assert len(list(pytester.path.glob("reports/test_app.py-TestApp-test_fragile-a-b-*.html"))) == 1
    assert '<property name="keyrum_explore" value="failed"' in (pytester.path / "junit.xml").read_text()

    replay = next(line for line in result.outlines if "lab explore " in line and "test_fragile" in line)
    replayed = pytester.run(keyrum.find_program(), *shlex.split(replay[replay.index("lab explore ") :]))
    assert replayed.ret == 1
    # The rerun's list of calls includes the one that the explorer failed.
    assert "ListKeys -> 400 ThrottlingException (fault of the explorer)" in f"{replayed.stdout}{replayed.stderr}"


def test_selectors_and_coverage_apply_to_the_whole_suite(pytester: pytest.Pytester) -> None:
    """Catches a pattern or a coverage threshold that one test must meet alone, and a typo that passes silently."""
    pytester.makeini(
        """
        [pytest]
        addopts = --cov=application --cov-fail-under=100
        keyrum_explore_args = --fault=slow --must-fail-over=GenerateRandom,Sign --accept=accepted.txt
        """
    )
    pytester.makefile(".txt", accepted="Verify *")
    pytester.makeconftest(CONFTEST)
    application = "def keys(kms):\n    return kms('ListKeys')['Keys']\ndef label():\n    return 'a'"
    pytester.makepyfile(test_app=SELECTORS, application=application)
    result = pytester.runpytest_subprocess("--keyrum-explore")
    result.assert_outcomes(passed=3, failed=1)
    result.stdout.fnmatch_lines(["keyrum explore is inconclusive: --must-fail-over=us-east1/ListKeys matches no call*"])
    result.stdout.fnmatch_lines(["*inconclusive: --must-fail-over=Sign *", "*warning: --accept line 1 (Verify [*]) *"])
    result.stdout.no_fnmatch_line("keyrum explore: *: --must-fail-over=GenerateRandom *")
    result.stdout.fnmatch_lines(["Required test coverage of 100% reached*"])


@pytest.mark.parametrize(("pattern", "status"), [("us-east1/ListKeys", 1), ("us-east-1/ListKeys", 0)])
def test_a_required_failover_must_match_a_call(pytester: pytest.Pytester, pattern: str, status: int) -> None:
    """Catches a session that succeeds although its `--must-fail-over` pattern matches no call of any test."""
    pytester.makeini(f"[pytest]\nkeyrum_explore_args = --fault=error-after --must-fail-over={pattern}")
    pytester.makeconftest(CONFTEST)
    pytester.makepyfile(
        """
        import pytest
        def test_it(kms): kms("ListKeys")

        @pytest.mark.keyrum(explore_args=["--fault=slow"])
        def test_explored(kms): kms("GenerateRandom", NumberOfBytes=1)
        """
    )
    result = pytester.runpytest_subprocess("--keyrum-explore")
    assert (result.ret, "failed" in result.parseoutcomes()) == (status, False)


def test_a_session_that_explores_nothing_fails(pytester: pytest.Pytester) -> None:
    """Catches a suite that passes the explorer because it has lost its fixture."""
    pytester.makepyfile("def test_it(): pass")
    result = pytester.runpytest_subprocess("--keyrum-explore")
    assert result.ret == pytest.ExitCode.TESTS_FAILED
    result.stdout.fnmatch_lines(["keyrum explore: inconclusive: no test was explored*"])
    assert pytester.runpytest_subprocess("--keyrum-explore", "--collect-only").ret == pytest.ExitCode.OK


def test_a_whole_suite_runs_under_the_explorer(pytester: pytest.Pytester) -> None:
    pytester.makeconftest(CONFTEST)
    pytester.makepyfile(SUITE)
    explorer = [keyrum.find_program(), "lab", "explore", "--fault=throttle", "--call=ListKeys"]
    explorer += ["--json-file=result.json"]
    assert pytester.run(*explorer, "--", sys.executable, "-m", "pytest", "--keyrum-explore").ret == 1
    (finding,) = json.loads((pytester.path / "result.json").read_text())["findings"]
    assert "ListKeys" in finding["replay"]


UNITTEST = """
import unittest, boto3, pytest
from conftest import call

def fragile(*_): boto3.client("kms").list_aliases()
async def async_fragile(*_): fragile()

@pytest.mark.usefixtures("keyrum_cluster")
class Plain(unittest.TestCase):
    @classmethod
    def setUpClass(cls): cls.addClassCleanup(fragile); fragile()
    def setUp(self): self.addCleanup(fragile); fragile()
    tearDown, tearDownClass = fragile, classmethod(fragile)
    def test_it(self): call("ListKeys")

class Async(Plain, unittest.IsolatedAsyncioTestCase):
    async def asyncSetUp(self): self.addAsyncCleanup(async_fragile); fragile()
    asyncTearDown = async_fragile
"""


def test_the_fixtures_of_unittest_get_no_faults(pytester: pytest.Pytester) -> None:
    """Catches a fault in any form of setUp, tearDown or clean-up, and a test method that gets none."""
    pytester.makeconftest(CONFTEST)
    pytester.makepyfile(UNITTEST)
    result = pytester.runpytest_subprocess("--keyrum-explore", "--keyrum-explore-arg=--fault=outage", "-rA")
    result.assert_outcomes(passed=2)
    assert [line.split("/")[1] for line in result.outlines if line.startswith("us-east-1/")] == ["ListKeys"] * 2


OWN_SETUP = """
import boto3
def provision(kms): kms.create_key(Description="application")
def test_it(keyrum_cluster):
    kms = boto3.client("kms")
    key = kms.create_key()["KeyMetadata"]["KeyId"]
    kms.create_alias(AliasName="alias/app", TargetKeyId=key)
    provision(kms)
"""


def test_the_writes_of_a_test_form_one_finding(pytester: pytest.Pytester) -> None:
    """Catches a test's own set-up that is scattered over findings, or that absorbs a finding of the application."""
    pytester.makepyfile(test_app=OWN_SETUP)
    result = pytester.runpytest_subprocess("--keyrum-explore", "--keyrum-explore-arg=--fault=reset,stale-read")
    result.stdout.fnmatch_lines(
        [
            "Finding 1: the test's own calls *",
            "  Code: * test_app.py:5: a retry of CreateKey leaves a duplicate key",
            "* test_app.py:6: a retry of CreateAlias fails with AlreadyExistsException",
            "  Fix: *`with keyrum_cluster.setup():`*",
            "Finding 2: a retry of CreateKey leaves a duplicate key",
            "FAILED: 2 findings; *",
        ]
    )


LOOKUP = """
def list_keys(kms, report):
    try:
        kms("ListKeys")
    except OSError as error:
        report(error)
"""

LOOKUP_TESTS = """
import logging, application
def test_logged(kms): application.list_keys(kms, logging.error)
def test_silent_failure(kms): application.list_keys(kms, str)
"""


def test_a_logged_failure_of_a_lookup_is_no_finding(pytester: pytest.Pytester) -> None:
    """Catches a log that pytest hides from the explorer, and a test's name that passes for a warning."""
    pytester.makeconftest(CONFTEST)
    pytester.makepyfile(test_app=LOOKUP_TESTS, application=LOOKUP)
    result = pytester.runpytest_subprocess("--keyrum-explore", "--keyrum-explore-arg=--fault=outage")
    result.assert_outcomes(passed=1, failed=1)
    result.stdout.fnmatch_lines(["*_ test_silent_failure _*", "keyrum explore found: *ListKeys never succeeded"])


ALL_SERVICES = """
import botocore.config, botocore.exceptions, pytest

def test_it(keyrum_cluster):
    s3 = keyrum_cluster.client("s3", config=botocore.config.Config(retries={"total_max_attempts": 1}, read_timeout=10))
    with keyrum_cluster.outage("us-east-1"):
        with pytest.raises(botocore.exceptions.ClientError, match="ServiceUnavailable"):
            s3.list_buckets()
    with keyrum_cluster.outage("us-east-1", "refused", all_services=True):
        with pytest.raises(botocore.exceptions.ConnectionClosedError):
            s3.list_buckets()
"""


def test_an_outage_of_all_services_applies_in_a_rerun(pytester: pytest.Pytester) -> None:
    """Catches an explorer that forwards requests past the test's outage, or turns its resets into responses."""
    pytester.makepyfile(ALL_SERVICES)
    with socket.create_server(("127.0.0.1", 0)) as upstream:
        flags = f"keyrum_flags=--forward http://127.0.0.1:{upstream.getsockname()[1]}"
        result = pytester.runpytest_subprocess("--keyrum-explore", "-o", flags)
    result.stdout.fnmatch_lines(["keyrum explore: 1 without KMS calls"])


BUCKET_IN_ONE_REGION = """
import boto3, botocore.config, botocore.exceptions

def test_it(keyrum_cluster):
    config = botocore.config.Config(retries={"total_max_attempts": 1})
    try:
        boto3.client("kms", "us-east-1", config=config).list_keys()
    except botocore.exceptions.ClientError:
        boto3.client("kms", "eu-west-1").list_keys()
    try:
        keyrum_cluster.client("s3", "us-east-1", config=config).list_buckets()
    except botocore.exceptions.ClientError as error:
        # Nothing listens at the upstream's address, so this error shows that the request was forwarded.
        assert error.response["Error"]["Code"] == "BadGateway"
"""


@pytest.mark.parametrize(("all_services", "failed"), [("true", 1), ("false", 0)])
def test_the_explorers_outage_fails_forwarded_services(
    pytester: pytest.Pytester, all_services: str, failed: int
) -> None:
    """Catches a failover that passes although it needs another service in the lost Region."""
    pytester.makepyfile(BUCKET_IN_ONE_REGION)
    with socket.socket() as upstream:
        upstream.bind(("127.0.0.1", 0))
        flags = f"keyrum_flags=--forward http://127.0.0.1:{upstream.getsockname()[1]}"
        explorer = ["--fault=outage", "--must-fail-over=ListKeys", f"--all-services={all_services}"]
        arguments = [f"--keyrum-explore-arg={argument}" for argument in explorer]
        result = pytester.runpytest_subprocess("--keyrum-explore", "-o", flags, *arguments)
    result.assert_outcomes(passed=1 - failed, failed=failed)


def test_xdist_is_rejected_under_the_explorer(pytester: pytest.Pytester) -> None:
    pytester.makepyfile("def test_it(keyrum_cluster): pass")
    explorer = [keyrum.find_program(), "lab", "explore"]
    result = pytester.run(*explorer, "--", sys.executable, "-m", "pytest", "-n", "1")
    assert result.ret == 3
    result.stdout.fnmatch_lines(["*workers cannot share the explorer's cluster*"])


@pytest.mark.parametrize("how", [signal.SIGINT, signal.SIGKILL], ids=["SIGINT", "SIGKILL"])
def test_no_process_outlives_pytest(pytester: pytest.Pytester, how: signal.Signals) -> None:
    pytester.makepyfile(HANGING)
    lock = pytester.path / "lock"
    with start_exploration(pytester.path) as parent:
        try:
            wait_until(lambda: lock.exists() and lock.read_text().endswith("\n"))
        finally:
            parent.send_signal(how)
    wait_until(lambda: not _is_locked(lock) and not any(is_running(pid) for pid in lock.read_text().split()))


def test_a_marker_replaces_the_seed_file(pytester: pytest.Pytester) -> None:
    """Catches seed files that accumulate across the options and a marker."""
    pytester.makeini("[pytest]\nkeyrum_explore_args = --seed-file missing.yaml")
    pytester.makefile(".yaml", seed=SEED)
    marker = '@pytest.mark.keyrum(explore_args=["--seed-file=seed.yaml"])'
    pytester.makepyfile(f"import pytest\n{marker}\ndef test_it(keyrum_cluster): pass")
    result = pytester.runpytest_subprocess("--keyrum-explore")
    result.stdout.fnmatch_lines(["keyrum explore: *1 without KMS calls*"])


@pytest.mark.gate
def test_seed_flags_keep_their_meaning() -> None:
    """Catches a lost seed file of the same level, and a Python value that a template's condition would misread."""
    closer = ["--seed-file=b", "--seed-file", "c"]
    assert override(["--seed-file", "a", "--nodes=1"], closer) == ["--nodes=1", *closer]
    assert override(closer, ["--nodes=1"]) == [*closer, "--nodes=1"]
    values = json.loads('{"A": true, "B": ["x", 1]}')
    assert for_seeds([], values) == ["--seed-parameter=A=true", "--seed-parameter=B=x,1"]


@pytest.mark.gate
def test_dev_flags_become_explorer_arguments() -> None:
    flags = "--seed-file s.yaml --audit=a --audit-required --tls-cert c --tls-key k --account 1 --request-quotas=0.1"
    assert cluster_arguments(["--require-waits", *flags.split(), "--seed-file=b=t.yaml"]) == [
        "--seed-file=s.yaml",
        "--seed-file=b=t.yaml",
        "--account=1",
        "--dev-arg=--require-waits",
        "--dev-arg=--request-quotas=0.1",
    ]


def _is_locked(path: Path) -> bool:
    with path.open() as file:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
    return False
