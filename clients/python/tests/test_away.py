"""A test that uses Keyrum sends nothing to AWS, and signs with no real secret."""

from __future__ import annotations

import json

import pytest

import keyrum
from keyrum._services import ENDPOINT_VARIABLES

# A failed look-up shows that a request has passed the guard, and keeps it on this machine.
CONFTEST = """
import os, socket, subprocess
import pytest

class Left(BaseException):
    pass

resolve = socket.getaddrinfo
def local_only(host, *more, **keywords):
    if host != "127.0.0.1":
        raise Left(host)
    return resolve(host, *more, **keywords)
socket.getaddrinfo = local_only

def in_child(name, **settings):
    return subprocess.check_output(f"echo ${name}", shell=True, text=True, **settings).strip()
"""

GUARDED = """
import asyncio, os
import boto3, keyrum, pytest
from botocore.config import Config
from conftest import Left, in_child

s3, tagging = boto3.client("s3", "us-east-1"), boto3.client("resourcegroupstaggingapi", "us-east-1")
kms, copied = boto3.client("kms", "us-east-1"), dict(os.environ)

with pytest.raises(keyrum.KeyrumError, match="still importing"):
    kms.list_keys()

@pytest.fixture(scope="module")
def wider():
    yield in_child("AWS_ENDPOINT_URL")
    with pytest.raises(keyrum.KeyrumError, match="was not sent"):
        s3.list_buckets()

def test_refused(wider, keyrum_cluster):
    assert wider.startswith("http://127.0.0.1:1/")
    proxied = boto3.client("sqs", config=Config(proxies={"https": "http://127.0.0.1:3"}))
    for call in (s3.list_buckets, proxied.list_queues):
        with pytest.raises(keyrum.KeyrumError, match="amazonaws.com was not sent"):
            call()

def test_async(keyrum_cluster):
    import aiobotocore.session

    async def call():
        async with aiobotocore.session.get_session().create_client("s3") as client:
            await client.list_buckets()

    with pytest.raises(keyrum.KeyrumError, match="was not sent"):
        asyncio.run(call())

def test_tagging(keyrum_cluster):
    keyrum_cluster.client().create_key(Tags=[{"TagKey": "team", "TagValue": "orders"}])
    assert tagging.get_tag_keys()["TagKeys"] == ["team"]

def test_children(keyrum_cluster):
    assert os.environ["AWS_SECRET_ACCESS_KEY"] == "test"
    for env in (None, {}, copied):
        assert in_child("AWS_SECRET_ACCESS_KEY", env=env) == "test"
        for name in ("AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_IAM"):
            assert in_child(name, env=env) == keyrum_cluster.endpoint

def test_children_of_os(keyrum_cluster):
    # Catches a child that keeps AWS's endpoints because `subprocess` does not start it.
    command = ["sh", "-c", 'test "$AWS_ENDPOINT_URL $AWS_ENDPOINT_URL_IAM" = "$0 $0"', keyrum_cluster.endpoint]
    assert os.waitpid(os.posix_spawn("/bin/sh", command, os.environ), 0)[1] == 0
    assert os.waitpid(os.posix_spawnp("sh", command, copied), 0)[1] == 0
    assert os.spawnvp(os.P_WAIT, "sh", command) == 0
    assert os.spawnve(os.P_WAIT, "/bin/sh", command, {}) == 0

def test_without_the_fixture():
    assert os.environ["AWS_SECRET_ACCESS_KEY"] == "real"
    with pytest.raises(Left):
        s3.list_buckets()
    with pytest.raises(keyrum.KeyrumError, match="Add keyrum_cluster"):
        kms.list_keys()

@pytest.mark.keyrum(environment=False)
@pytest.mark.parametrize("fixture", ["keyrum_cluster", "tmp_path"])
def test_way_out(request, fixture):
    request.getfixturevalue(fixture)
    assert os.environ["AWS_SECRET_ACCESS_KEY"] == "real"
    for call in (s3.list_buckets, kms.list_keys):
        with pytest.raises(Left):
            call()
"""

FORGETFUL = """
import boto3, botocore.stub, keyrum, moto, pytest

class TestRight:
    def test_it(self, keyrum_cluster): pass

class TestForgetful:
    def test_refused(self):
        with pytest.raises(keyrum.KeyrumError, match="Add keyrum_cluster"):
            boto3.client("kms", "us-east-1").list_keys()

    def test_mocked(self):
        with moto.mock_aws():
            boto3.client("kms", "us-east-1").create_key()
        with botocore.stub.Stubber(kms := boto3.client("kms", "us-east-1")) as stub:
            stub.add_response("list_keys", {})
            kms.list_keys()
"""

UNRELATED = """
import boto3, pytest
from conftest import Left

def test_it():
    with pytest.raises(Left):
        boto3.client("kms", "us-east-1").list_keys()
"""

IMPORTED = """
import contextlib, ctypes, os, pickle, subprocess
from os import execv, execve, posix_spawn, posix_spawnp, system as shell
import keyrum, pytest

initial, late = dict(os.environ), []

def check(url):
    return ["sh", "-c", f'test "$AWS_ENDPOINT_URL $AWS_ENDPOINT_URL_IAM" = "{url} {url}"']

def in_fork(start, *arguments):
    if not (child := os.fork()):
        with contextlib.suppress(BaseException):
            start(*arguments)
        os._exit(9)
    return os.waitpid(child, 0)[1]

@pytest.fixture(scope="module")
def wider():
    return shell('echo "$AWS_ENDPOINT_URL" | grep -q ^http://127.0.0.1:1/')

def test_wider_fixture(wider, keyrum_cluster):
    assert wider == 0

def test_system(keyrum_cluster, run=shell):
    before = dict(os.environ)
    assert run(check(keyrum_cluster.endpoint)[2]) == 0
    assert os.environ == before
    assert pickle.loads(pickle.dumps(os.system)) is shell

def test_exec(keyrum_cluster):
    command = check(keyrum_cluster.endpoint)
    assert in_fork(execv, "/bin/sh", command) == 0
    for env in ({}, initial, {b"AWS_ENDPOINT_URL": b"https://aws.amazonaws.com"}):
        assert in_fork(execve, "/bin/sh", command, env) == 0
    with pytest.raises(FileNotFoundError):
        execve("/missing", command, env := {})
    assert env == {}

def test_spawn(keyrum_cluster):
    for start in (posix_spawn, posix_spawnp):
        with pytest.raises(keyrum.KeyrumError, match="was not started.*os.posix_spawn"):
            start("/bin/sh", check(""), {})
        printed = subprocess.check_output(["env", "-0"], text=True)
        complete = dict(pair.split("=", 1) for pair in printed.split(chr(0)) if pair)
        assert os.waitpid(start("/bin/sh", check(keyrum_cluster.endpoint), complete), 0)[1] == 0

def test_an_earlier_child_leaves_nothing(keyrum_cluster, monkeypatch):
    late.extend([os.system, os.posix_spawn])
    assert shell("true") == 0
    monkeypatch.setenv("AWS_ENDPOINT_URL", "http://127.0.0.1:3")
    assert subprocess.call('test "$KEYRUM_ENDPOINT" = ""', shell=True) == 0
    monkeypatch.undo()
    assert shell("true") == 0

def test_without_the_fixture():
    assert not ctypes.CDLL(None).getenv(b"AWS_ENDPOINT_URL")
    for run in (shell, late[0]):
        assert run(check("")[2]) == 0
    for start in (posix_spawn, late[1]):
        assert os.waitpid(start("/bin/sh", check(""), {}), 0)[1] == 0
"""

PROFILES = """
[default]
aws_access_key_id = AKIADEFAULT
aws_secret_access_key = real
[profile real]
region = eu-west-1
aws_access_key_id = AKIAREAL
aws_secret_access_key = real
[profile keys]
aws_access_key_id = 111122223333
aws_secret_access_key = mine
"""

CALLER = """
import boto3
from conftest import in_child

def test_it(keyrum_cluster):
    session = boto3.Session()
    account = session.client("sts").get_caller_identity()["Account"]
    print("<", account, session.region_name, session.get_credentials().secret_key, in_child("AWS_PROFILE"), ">")
"""


@pytest.fixture(autouse=True)
def _project(pytester: pytest.Pytester, _no_aws_configuration: None) -> None:
    pytester.makeconftest(CONFTEST)


@pytest.mark.gate
def test_a_request_reaches_the_cluster_or_fails(pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch) -> None:
    """Catches a request or a secret that leaves by an import, a client or a child, and a lasting guard."""
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "AKIAREAL")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "real")
    pytester.runpytest_subprocess(pytester.makepyfile(GUARDED)).assert_outcomes(passed=8)


def test_a_forgetful_test_is_guarded_on_its_own(pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch) -> None:
    """Catches a guard that depends on the selected tests, that breaks a mock, or that reaches another module."""
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "AKIAREAL")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "real")
    pytester.makepyfile(test_forgetful=FORGETFUL, test_unrelated=UNRELATED)
    pytester.runpytest_subprocess("test_forgetful.py::TestForgetful", "test_unrelated.py").assert_outcomes(passed=3)


@pytest.mark.gate
def test_an_imported_name_starts_no_child_for_aws(pytester: pytest.Pytester) -> None:
    """Catches a child of `from os import system`, or the like, that keeps AWS's endpoints or those of an ended test."""
    pytester.runpytest_subprocess(pytester.makepyfile(IMPORTED)).assert_outcomes(passed=6)


@pytest.mark.parametrize(
    ("profile", "enforces", "expected"),
    [
        (None, True, "*< 000000000000 us-east-1 test  >*"),
        ("real", False, "*< 000000000000 eu-west-1 test  >*"),
        ("real", True, "*unset AWS_PROFILE, or pass --role*"),
        ("keys", True, "*< 111122223333 us-east-1 mine keys >*"),
    ],
)
def test_only_a_foreign_profile_is_overridden(
    pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch, profile: str | None, enforces: bool, expected: str
) -> None:
    """Catches a real profile that stays usable or silently acts as the root user, and a made-up one that is lost."""
    monkeypatch.setenv("AWS_CONFIG_FILE", str(pytester.makefile(".ini", aws=PROFILES)))
    if profile:
        monkeypatch.setenv("AWS_PROFILE", profile)
    flags = "--enforce-iam" if enforces else ""
    result = pytester.runpytest_subprocess(pytester.makepyfile(CALLER), "-s", f"-okeyrum_flags={flags}")
    result.stdout.fnmatch_lines([expected])


@pytest.mark.gate
def test_the_package_knows_the_services_of_the_binary() -> None:
    """Catches a service that Keyrum serves, but whose clients the fixture does not redirect."""
    with keyrum.Cluster(["us-east-1"]) as cluster:
        printed = json.loads(cluster.command("env", "--json"))
    assert {name for name in printed if name.startswith("AWS_ENDPOINT_URL")} == set(ENDPOINT_VARIABLES)
