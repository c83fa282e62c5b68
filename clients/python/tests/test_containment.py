"""No call leaves the cluster, whatever the order of fixtures, the start method, the outer cluster and the proxy are."""

from __future__ import annotations

import os
import signal
import subprocess
import sys

import boto3
import pytest
from processes import is_running, wait_until

import keyrum
from keyrum._profiles import profiles

# Nothing listens on these ports. The first one takes the place of AWS.
ELSEWHERE, PROXY = "http://127.0.0.1:2", "http://127.0.0.1:3"

CONFTEST = """
import os, subprocess, sys
import pytest

def variables():
    return {name: value for name, value in os.environ.items() if name.startswith("AWS_") or "proxy" in name.lower()}

def in_child(expression, **settings):
    command = [sys.executable, "-c", f"import boto3; print({expression})"]
    return subprocess.check_output(command, text=True, **settings).strip()

BEFORE = variables()

@pytest.fixture
def child_url():
    return subprocess.getoutput("echo $AWS_ENDPOINT_URL_KMS")
"""

ORDER = """
import os, subprocess
import boto3, pytest
from conftest import BEFORE, variables

@pytest.fixture(scope="module")
def wider(): return variables()

@pytest.fixture(scope="module")
def wider_on_request(): return variables()

@pytest.fixture
def requesting(request): return request.getfixturevalue("wider_on_request")

@pytest.fixture
def key(): return boto3.client("kms").create_key()["KeyMetadata"]["KeyId"]

@pytest.fixture
def configured(monkeypatch):
    monkeypatch.delenv("AWS_ENDPOINT_URL_KMS")
    monkeypatch.setenv("AWS_ENDPOINT_URL_STS", "http://127.0.0.1:4")
    for name, value in [("DEFAULT_REGION", "eu-west-1"), ("ACCESS_KEY_ID", "mine"), ("SECRET_ACCESS_KEY", "test")]:
        monkeypatch.setenv(f"AWS_{name}", value)

def test_first(wider, requesting, child_url, key, keyrum_cluster):
    assert wider == requesting == BEFORE
    assert child_url == keyrum_cluster.endpoint
    keyrum_cluster.client().describe_key(KeyId=key)

def test_configured(configured, child_url, keyrum_cluster):
    assert child_url == os.environ["AWS_ENDPOINT_URL_STS"] == keyrum_cluster.endpoint
    assert (os.environ["AWS_DEFAULT_REGION"], os.environ["AWS_REGION"]) == ("eu-west-1", "eu-west-1")
    assert os.environ["AWS_ACCESS_KEY_ID"] == "mine"

def test_cleared(keyrum_cluster, monkeypatch):
    for name in ("AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_KMS"):
        monkeypatch.delenv(name)
    for env in (None, {}):
        url = subprocess.check_output("echo $AWS_ENDPOINT_URL_KMS", shell=True, text=True, env=env)
        assert url.strip() == keyrum_cluster.endpoint

@pytest.fixture
def choosing(monkeypatch):
    assert subprocess.getoutput("echo $AWS_REGION") == "us-east-1"
    monkeypatch.setenv("AWS_DEFAULT_REGION", os.environ.get("AWS_DEFAULT_REGION", "eu-west-1"))
    monkeypatch.setenv("AWS_ENDPOINT_URL", "http://127.0.0.1:4")
    return boto3.client("iam").meta.endpoint_url

@pytest.fixture
def no_emulator(monkeypatch):
    monkeypatch.delenv("AWS_ENDPOINT_URL")
    monkeypatch.setattr("importlib.util.find_spec", lambda name: name != "moto")

def test_chosen(no_emulator, choosing, keyrum_cluster):
    assert (choosing, boto3.client("kms").meta.region_name) == ("http://127.0.0.1:4", "eu-west-1")

def test_stray_child(keyrum_cluster):
    for stray in ("https://kms.us-east-1.amazonaws.com", os.environ["KEYRUM_ENDPOINT"]):
        url = subprocess.check_output("echo $AWS_ENDPOINT_URL_KMS", shell=True, env={"AWS_ENDPOINT_URL_KMS": stray})
        assert url.decode().strip() == keyrum_cluster.endpoint

def test_untouched(child_url):
    assert (child_url, variables()) == ("", BEFORE)

def test_only_a_wider_cluster(child_url, keyrum_module_cluster):
    assert child_url == keyrum_module_cluster.endpoint
"""

FAILED_START = """
import unittest
import boto3, keyrum, pytest
from conftest import BEFORE, variables

kms = boto3.client("kms", "us-east-1")

@pytest.fixture
def earlier(child_url):
    yield
    assert child_url == kms.meta.endpoint_url == "http://127.0.0.1:1"
    with pytest.raises(keyrum.KeyrumError, match="missing.yaml"):
        kms.create_key()
    print("<closed>")

@pytest.fixture
def server(): raise ConnectionRefusedError

@pytest.fixture
def skipping(): pytest.skip()

def test_function(earlier, keyrum_cluster): pass

@pytest.mark.keyrum(enviroment=True)
def test_invalid_marker(earlier, keyrum_cluster): pass

@pytest.mark.usefixtures("earlier", "keyrum_cluster")
class TestCase(unittest.TestCase):
    def tearDown(self): kms.create_key()
    def test_it(self): pass

def test_server(server, keyrum_cluster): pass
def test_skipped(skipping, keyrum_cluster): pass
def test_untouched(): assert (kms.meta.endpoint_url, variables()) == (BEFORE["AWS_ENDPOINT_URL"], BEFORE)
"""

ROLE = """
import json
import boto3

def create_role(iam):
    trust = {"Effect": "Allow", "Principal": {"Service": "lambda.amazonaws.com"}, "Action": "sts:AssumeRole"}
    iam.create_role(RoleName="app", AssumeRolePolicyDocument=json.dumps({"Statement": trust}))

def caller():
    return boto3.client("sts").get_caller_identity()["Arn"]
"""

FORK_SERVER = """
import multiprocessing, os
from concurrent.futures import ProcessPoolExecutor
from role import caller, create_role

def in_child(*call):
    with ProcessPoolExecutor(1, multiprocessing.get_context("forkserver")) as pool:
        return pool.submit(*call).result()

def test_before():
    assert in_child(os.getenv, "AWS_ENDPOINT_URL_KMS") is None

def test_role(keyrum_cluster):
    create_role(keyrum_cluster.client("iam"))
    with keyrum_cluster.as_role("app"):
        assert ":assumed-role/app/" in in_child(caller)
    assert in_child(caller).endswith(":root")

def test_after():
    assert in_child(os.getenv, "AWS_ENDPOINT_URL_KMS") is None
    assert in_child(os.getppid) != os.getpid()
"""

OUTER = """
import os
import boto3, pytest
from role import create_role

existing = boto3.client("iam", "us-east-1")

@pytest.mark.parametrize("new", [False, True])
def test_it(keyrum_cluster, new):
    with keyrum_cluster.setup():
        create_role(boto3.client("iam") if new else existing)
        keyrum_cluster.client("iam").get_role(RoleName="app")
    assert os.environ["AWS_ENDPOINT_URL_IAM"] == keyrum_cluster.endpoint
    boto3.client("kms").list_keys()
"""

BEHIND_PROXY = """
import os
import boto3, pytest
from botocore.exceptions import ProxyConnectionError
from conftest import BEFORE, in_child, variables

existing, LIST = boto3.client("kms", "us-east-1"), "boto3.client('kms').list_keys()['Keys']"

def test_it(keyrum_cluster, monkeypatch):
    for kms in (existing, boto3.client("kms"), keyrum_cluster.client()):
        kms.list_keys()
    assert in_child(LIST) == "[]"
    monkeypatch.setenv("no_proxy", "internal")
    assert in_child(LIST) == in_child(LIST, env=dict(os.environ)) == "[]"
    with pytest.raises(ProxyConnectionError):
        boto3.client("kms", endpoint_url="http://127.0.0.2:2").list_keys()

def test_untouched(): assert variables() == BEFORE
"""

LATE_IMPORT = """
import asyncio

def test_it(keyrum_cluster, monkeypatch):
    import aiobotocore.session

    async def caller():
        async with aiobotocore.session.get_session().create_client("sts") as sts:
            return (await sts.get_caller_identity())["Arn"]

    monkeypatch.setenv("AWS_PROFILE", "app")
    assert ":assumed-role/app/" in asyncio.run(caller())
"""

PROFILES = """
[profile keys]
aws_access_key_id = mine
aws_secret_access_key = secret
[profile app]
role_arn = arn:aws:iam::000000000000:role/app
source_profile = keys
"""

INTERRUPTED = """
import os, signal, time
import pytest

@pytest.fixture
def key(keyrum_cluster):
    yield
    # A cluster that had received the signal would not survive this.
    keyrum_cluster.reset()
    keyrum_cluster.client().create_key()
    print("<cleaned up>")

def test_it(key):
    signal.signal(signal.SIGINT, signal.default_int_handler)
    os.killpg(0, signal.SIGINT)
    time.sleep(60)
"""

ORPHAN = """
import os, keyrum
cluster = keyrum.Cluster(["us-east-1"]).start()
if os.fork():
    print(cluster.facts["regions"]["us-east-1"]["nodes"][0]["pid"], flush=True)
os.read(0, 1)
"""


@pytest.fixture(autouse=True)
def _project(pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch, _no_aws_configuration: None) -> None:
    for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("AWS_ENDPOINT_URL", ELSEWHERE)
    monkeypatch.setenv("AWS_MAX_ATTEMPTS", "1")
    pytester.makepyfile(conftest=CONFTEST, role=ROLE)


@pytest.mark.gate
def test_the_order_of_fixtures_does_not_matter(pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch) -> None:
    """Catches an earlier fixture without the variables, a wider fixture with them, and variables that stay behind."""
    monkeypatch.setenv("KEYRUM_ENDPOINT", "http://127.0.0.1:5")
    pytester.runpytest_subprocess(pytester.makepyfile(ORDER)).assert_outcomes(passed=7)


def test_a_failed_start_leaves_a_dead_endpoint(pytester: pytest.Pytester) -> None:
    """Catches a fixture that calls AWS for lack of a cluster, and a report that hides why there is none."""
    result = pytester.runpytest_subprocess(pytester.makepyfile(FAILED_START), "-s", "-okeyrum_seed_files=missing.yaml")
    result.assert_outcomes(passed=1, skipped=1, errors=4)
    assert str(result.stdout).count("<closed>") == 3
    result.stdout.fnmatch_lines(["*setup of test_server*", "*- keyrum failed to start -*", "*missing.yaml*"])


@pytest.mark.parametrize("selected", ["test_", "not before"])
def test_a_fork_server_neither_hides_nor_keeps_the_variables(pytester: pytest.Pytester, selected: str) -> None:
    """Catches a child with the endpoint or role that was in effect when the process started its first child."""
    result = pytester.runpytest_subprocess(pytester.makepyfile(test_children=FORK_SERVER), "-k", selected)
    result.assert_outcomes(passed=3 if selected == "test_" else 2)


@pytest.mark.parametrize("options", [[], ["--keyrum-explore", "--keyrum-explore-arg=--fault=throttle"]])
def test_iam_does_not_go_to_an_outer_cluster(
    pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch, options: list[str]
) -> None:
    """Catches the variables of `keyrum env` being taken for another emulator's, also where moto is installed."""
    monkeypatch.delenv("AWS_ENDPOINT_URL")
    monkeypatch.delenv("AWS_MAX_ATTEMPTS")
    outer = [keyrum.find_program(), "dev", "--ephemeral", "--nodes=1", "--port=0", "--"]
    pytester.run(*outer, sys.executable, "-m", "pytest", pytester.makepyfile(OUTER), *options).assert_outcomes(passed=2)


def test_only_other_hosts_go_to_the_proxy(pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch) -> None:
    """Catches a client or child that sends the cluster's requests to the proxy, and a proxy that is turned off."""
    monkeypatch.setenv("HTTP_PROXY", PROXY)
    pytester.runpytest_subprocess(pytester.makepyfile(BEHIND_PROXY)).assert_outcomes(passed=2)


@pytest.mark.gate
def test_a_plain_cluster_bypasses_the_proxy(monkeypatch: pytest.MonkeyPatch) -> None:
    """Catches clients that reach a cluster only with the fixture's variables."""
    monkeypatch.setenv("http_proxy", PROXY)
    with keyrum.Cluster(["us-east-1"]) as cluster:
        boto3.Session("test", "test").client("kms", "us-east-1", endpoint_url=cluster.endpoint).list_keys()
        cluster.client().list_keys()
        assert cluster.environment["no_proxy"] == "127.0.0.1"


@pytest.mark.gate
@pytest.mark.parametrize(
    ("environment", "expected"),
    [
        ({"NO_PROXY": "a"}, []),
        ({"ALL_PROXY": PROXY}, ["127.0.0.1", "127.0.0.1"]),
        ({"Http_Proxy": PROXY, "NO_PROXY": "a"}, ["a,127.0.0.1", "a,127.0.0.1"]),
        ({"https_proxy": PROXY, "NO_PROXY": "a", "no_proxy": "b, 127.0.0.1"}, ["a,127.0.0.1", "b, 127.0.0.1"]),
        ({"http_proxy": PROXY, "no_proxy": "*"}, ["*", "*"]),
    ],
)
def test_no_proxy_is_extended(environment: dict[str, str], expected: list[str]) -> None:
    """Catches a spelling that is overlooked, and an exemption of the user's that is lost."""
    assert list(profiles.ask(environment, "http://127.0.0.1:4599")["proxy"].values()) == expected


def test_a_library_that_the_test_imports_uses_its_profile(
    pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Catches an aiobotocore client that is the root user only if no earlier test has imported that library."""
    monkeypatch.setenv("AWS_CONFIG_FILE", str(pytester.makefile(".ini", aws=PROFILES)))
    pytester.runpytest_subprocess(pytester.makepyfile(LATE_IMPORT)).assert_outcomes(passed=1)


def test_the_teardown_has_the_cluster_after_ctrl_c(pytester: pytest.Pytester) -> None:
    """Catches a cluster in the process group that the terminal signals."""
    command = [sys.executable, "-m", "pytest", "-s", str(pytester.makepyfile(INTERRUPTED))]
    done = subprocess.run(command, capture_output=True, text=True, check=False, start_new_session=True)
    assert (done.returncode, "<cleaned up>" in done.stdout) == (pytest.ExitCode.INTERRUPTED, True), done.stdout


def test_a_forked_child_does_not_keep_the_cluster_of_a_killed_process() -> None:
    """Catches a copy of the cluster's standard input in an orphan, such as a worker of a pool."""
    with subprocess.Popen([sys.executable, "-c", ORPHAN], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as user:
        assert user.stdout is not None
        cluster = user.stdout.readline().decode().strip()
        assert is_running(cluster)
        user.send_signal(signal.SIGKILL)
        wait_until(lambda: not is_running(cluster))
