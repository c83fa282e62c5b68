"""Clients that exist before a test starts, and fixtures with wider scopes, in a run of their own."""

from __future__ import annotations

import pytest

# Requests that are not addressed to the cluster fail before they are sent, with their URL and access key.
APPLICATION = """
import os, re
import boto3, botocore.httpsession

class Elsewhere(BaseException): pass

send = botocore.httpsession.URLLib3Session.send

def guard(self, request):
    if not re.match(r"http://127.0.0.1:\\d\\d+/", request.url):
        raise Elsewhere(request.url, request.headers["Authorization"])
    return send(self, request)

botocore.httpsession.URLLib3Session.send = guard
kms = boto3.client("kms")
"""

MIXED = """
import os
import boto3, pytest
from application import Elsewhere, kms
from botocore.config import Config

CLIENTS = [
    kms,
    boto3.client("kms", endpoint_url="https://vpce-1.kms.eu-west-1.vpce.amazonaws.com"),
    boto3.client("kms", config=Config(use_fips_endpoint=True, proxies={"http": "http://127.0.0.1:1"})),
    boto3.Session(profile_name="role").client("kms"),
    boto3.Session(profile_name="local").client("kms"),
]
other = boto3.client("kms", endpoint_url="http://127.0.0.1:1")

@pytest.fixture(scope="module")
def alias():
    kms.create_alias(AliasName="alias/a", TargetKeyId=kms.create_key()["KeyMetadata"]["KeyId"])
    yield "alias/a"
    kms.delete_alias(AliasName="alias/a")

def untouched():
    assert "AWS_ENDPOINT_URL_KMS" not in os.environ
    with pytest.raises(Elsewhere, match="kms.eu-west-1.amazonaws.com.*Credential=mine/"):
        kms.list_keys()

def test_before(): untouched()

def test_redirected(alias, keyrum_cluster):
    for client in CLIENTS:
        assert client.meta.endpoint_url == keyrum_cluster.endpoint
        client.describe_key(KeyId=alias)
    assert [call["access_key"][:4] for call in keyrum_cluster.calls()] == ["mine", "mine", "mine", "ASIA", "test"]
    assert other.meta.endpoint_url == "http://127.0.0.1:1"

@pytest.mark.keyrum(environment=False)
def test_opted_out(keyrum_cluster): untouched()

def test_after(): untouched()
"""

CONFIG = """
[default]
region = eu-west-1
aws_access_key_id = mine
aws_secret_access_key = secret
[profile role]
region = eu-west-1
role_arn = arn:aws:iam::000000000000:role/app
source_profile = default
[profile local]
region = eu-west-1
endpoint_url = http://127.0.0.1:2
"""

ROLE_CONFIG = """
[profile keys]
aws_access_key_id = mine
aws_secret_access_key = secret
[profile app]
region = us-east-1
role_arn = arn:aws:iam::000000000000:role/app
source_profile = keys
[profile chained]
region = us-east-1
role_arn = arn:aws:iam::000000000000:role/chained
source_profile = app
[profile mfa]
region = us-east-1
role_arn = arn:aws:iam::000000000000:role/app
source_profile = keys
mfa_serial = arn:aws:iam::000000000000:mfa/me
"""

# Both libraries run the same tests. `Sync` hides the coroutines of an aiobotocore client.
ROLES = """
import asyncio, json
import aiobotocore.session, boto3, botocore.credentials, botocore.session, pytest
from botocore.exceptions import ClientError, NoRegionError

loop = asyncio.new_event_loop()

class Sync:
    def __init__(self, service, profile, **settings):
        self.context = aiobotocore.session.AioSession(profile=profile).create_client(service, **settings)
        self.client = loop.run_until_complete(self.context.__aenter__())
    def __getattr__(self, name):
        return lambda **values: loop.run_until_complete(getattr(self.client, name)(**values))

def blocking(service, profile, **settings):
    return boto3.Session(profile_name=profile).client(service, **settings)

def refresh():
    issued = STS.assume_role(RoleArn="arn:aws:iam::000000000000:role/app", RoleSessionName="own")["Credentials"]
    names = {"access_key": "AccessKeyId", "secret_key": "SecretAccessKey", "token": "SessionToken"}
    return {"expiry_time": issued["Expiration"].isoformat(), **{name: issued[field] for name, field in names.items()}}

STS, own = blocking("sts", "keys", region_name="us-east-1"), botocore.session.Session()
own._credentials = botocore.credentials.DeferredRefreshableCredentials(refresh, "sts-assume-role")
OWN_REFRESH = own.create_client("kms", "us-east-1")
CLIENTS = [
    {"app": new("kms", "app"), "chained": new("sts", "chained"), "mfa": new("kms", "mfa"), "keys": new("kms", "keys")}
    | {"default": new("kms", None, region_name="us-east-1")}
    for new in (blocking, Sync)
]
each_library = pytest.mark.parametrize("clients", CLIENTS)

def create_roles(cluster):
    def policy(**statement):
        return json.dumps({"Version": "2012-10-17", "Statement": [{"Effect": "Allow", **statement}]})
    iam = cluster.client("iam")
    for name, trusted in [("app", "root"), ("chained", "role/app")]:
        trust = policy(Principal={"AWS": f"arn:aws:iam::000000000000:{trusted}"}, Action="sts:AssumeRole")
        iam.create_role(RoleName=name, AssumeRolePolicyDocument=trust)
    iam.put_role_policy(RoleName="app", PolicyName="list", PolicyDocument=policy(Action="kms:ListKeys", Resource="*"))

@each_library
def test_the_role_is_kept_after_each_reset(keyrum_cluster, clients):
    for _ in range(2):
        create_roles(keyrum_cluster)
        for kms in (clients["app"], OWN_REFRESH):
            kms.list_keys()
            with pytest.raises(ClientError, match="assumed-role/app/.* not authorized"):
                kms.create_key()
        assert len({call["access_key"] for call in keyrum_cluster.calls()}) == 2
        assert ":assumed-role/chained/" in clients["chained"].get_caller_identity()["Arn"]
        with pytest.raises(ClientError, match="AccessDenied.*MFA|AccessDenied.*MultiFactor"):
            clients["mfa"].list_keys()
        keyrum_cluster.reset()

@pytest.mark.parametrize("new", [blocking, Sync])
def test_a_profile_that_the_test_selects(keyrum_cluster, monkeypatch, new):
    create_roles(keyrum_cluster)
    monkeypatch.setenv("AWS_PROFILE", "app")
    assert ":assumed-role/app/" in new("sts", None).get_caller_identity()["Arn"]

@each_library
@pytest.mark.parametrize("name", ["app", "default"])
def test_a_rejected_session_is_replaced(keyrum_cluster, monkeypatch, clients, name):
    create_roles(keyrum_cluster)
    monkeypatch.setenv("AWS_PROFILE", "app")
    clients[name].list_keys()
    keyrum_cluster.answer("ExpiredTokenException", "ListKeys", times=1)
    # The suite has turned retries off.
    with pytest.raises(ClientError, match="ExpiredToken"):
        clients[name].list_keys()
    clients[name].list_keys()
    first, rejected, renewed = (call["access_key"] for call in keyrum_cluster.calls())
    assert first == rejected != renewed

@each_library
def test_static_keys_and_a_missing_region(keyrum_cluster, clients):
    clients["keys"].list_keys()
    assert [(call["access_key"], call["region"]) for call in keyrum_cluster.calls()] == [("mine", "us-east-1")]

@each_library
def test_nothing_of_the_cluster_remains(clients):
    assert getattr(clients["app"], "client", clients["app"])._request_signer._credentials.refresh_needed()
    with pytest.raises(NoRegionError):
        clients["keys"].list_keys()
"""

LATE_IMPORT = """
import asyncio

def test_it(keyrum_cluster):
    import aiobotocore.session

    async def list_keys():
        async with aiobotocore.session.get_session().create_client("kms", endpoint_url="http://127.0.0.1:1") as kms:
            await kms.list_keys()

    asyncio.run(list_keys())
    assert len(keyrum_cluster.calls()) == 1
"""

ENFORCED = """
import boto3, botocore.credentials, botocore.session, keyrum, pytest
from botocore.exceptions import ClientError

role, session = boto3.Session(profile_name="app").client("kms"), botocore.session.Session()
session._credentials = botocore.credentials.DeferredRefreshableCredentials(None, "sso")
sso = session.create_client("kms", "us-east-1")

def test_it(keyrum_cluster):
    with keyrum_cluster.setup(), pytest.raises(ClientError, match="AccessDenied.*AssumeRole"):
        role.list_keys()
    with pytest.raises(keyrum.KeyrumError, match="'sso' credentials"):
        sso.list_keys()
    keyrum_cluster.client().list_keys()
"""

SELECTED_ROLE = """
import os, subprocess, sys
import boto3, pytest

def test_it(keyrum_cluster, monkeypatch, tmp_path):
    show = "echo ${AWS_ACCESS_KEY_ID:-none}"
    assert subprocess.getoutput(show) == "test"
    assert subprocess.check_output(show, shell=True, env={**os.environ, "AWS_PROFILE": "app"}) == b"none\\n"
    assert boto3.client("sts").get_caller_identity()["Arn"].endswith(":root")
    with monkeypatch.context() as patch:
        patch.setenv("AWS_PROFILE", "app")
        assert ":assumed-role/app/" in boto3.client("sts").get_caller_identity()["Arn"]
        child = "import boto3; print(boto3.client('sts').get_caller_identity()['Arn'])"
        with keyrum_cluster.may_fail():
            printed = subprocess.check_output([sys.executable, "-c", child])
        assert b":assumed-role/app/" in printed
        assert os.system('test -z "$AWS_ACCESS_KEY_ID"') == 0
    assert subprocess.getoutput(show) == "test"

    (tmp_path / "token").write_text("token")
    monkeypatch.setenv("AWS_ROLE_ARN", "arn:aws:iam::000000000000:role/web")
    monkeypatch.setenv("AWS_WEB_IDENTITY_TOKEN_FILE", str(tmp_path / "token"))
    assert boto3.Session().get_credentials().method == "assume-role-with-web-identity"
    assert subprocess.getoutput(show) == "none"
"""

WITHOUT_REGION = """
import pytest
from application import kms
from botocore.exceptions import NoRegionError

def test_used(keyrum_cluster):
    kms.list_keys()
    assert keyrum_cluster.calls()[0]["region"] == "us-east-1"

def test_other():
    with pytest.raises(NoRegionError):
        kms.list_keys()
"""

SCOPES = """
import boto3, pytest

def create(name):
    kms = boto3.client("kms")
    kms.create_alias(AliasName=f"alias/{name}", TargetKeyId=kms.create_key()["KeyMetadata"]["KeyId"])

def names():
    return {alias["AliasName"][6:] for alias in boto3.client("kms").list_aliases()["Aliases"] if "TargetKeyId" in alias}

@pytest.fixture(scope="session")
def session(keyrum_session_cluster): create("session")

@pytest.fixture(scope="module")
def client(): return boto3.client("kms")

@pytest.fixture(scope="module")
def module(keyrum_module_cluster):
    create("module")
    yield
    assert "module" in names()
"""

FIRST_MODULE = """
from conftest import create, names

def test_changes(client, module, keyrum_cluster):
    create("test")
    assert len(client.list_keys()["Keys"]) == 2

def test_restored(module, keyrum_cluster): assert names() == {"module"}
def test_late_session_fixture(session, module, keyrum_cluster): assert names() == {"session", "module"}
def test_without_shared_fixtures(keyrum_cluster): assert names() == set()
def test_shared(module): create("shared")
def test_not_reset(module): assert names() == {"session", "module", "shared"}
def test_without_keyrum(): pass
"""

SECOND_MODULE = """
from conftest import create, names

def test_next_module(session, keyrum_module_cluster): assert names() == {"session"}
def test_shared(keyrum_module_cluster): create("shared")
def test_late_module_fixture(module, keyrum_cluster): assert names() == {"session", "module"}
"""


@pytest.mark.gate
def test_existing_clients_use_the_cluster_only_in_its_tests(
    pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("AWS_CONFIG_FILE", str(pytester.makefile(".ini", aws=CONFIG)))
    pytester.makepyfile(application=APPLICATION, conftest="import application", test_it=MIXED)
    pytester.runpytest_subprocess().assert_outcomes(passed=4)


def test_blocking_and_async_clients_keep_their_roles(
    pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Catches an aiobotocore client that calls its own endpoint, and a role that becomes root or is not renewed."""
    monkeypatch.setenv("AWS_CONFIG_FILE", str(pytester.makefile(".ini", aws=ROLE_CONFIG)))
    # A request that escapes the fixture fails here, instead of reaching AWS.
    monkeypatch.setenv("AWS_ENDPOINT_URL", "http://127.0.0.1:1")
    monkeypatch.setenv("AWS_MAX_ATTEMPTS", "1")
    pytester.makepyfile(ROLES)
    pytester.runpytest_subprocess().assert_outcomes(passed=12)
    pytester.runpytest_subprocess(pytester.makepyfile(late=LATE_IMPORT)).assert_outcomes(passed=1)


def test_a_role_that_the_test_selects_replaces_the_supplied_keys(
    pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Catches a child process or a web identity that acts as root, because AWS_ACCESS_KEY_ID takes precedence."""
    monkeypatch.setenv("AWS_CONFIG_FILE", str(pytester.makefile(".ini", aws=ROLE_CONFIG)))
    monkeypatch.setenv("AWS_ENDPOINT_URL", "http://127.0.0.1:1")
    pytester.makepyfile(SELECTED_ROLE)
    # The test must pass both alone and under the explorer, with every fault at its AssumeRole calls.
    pytester.runpytest_subprocess("--keyrum-explore", "--keyrum-explore-arg=--jobs=4").assert_outcomes(passed=1)


def test_enforcement_applies_to_the_fixture_and_to_the_explorer(
    pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Catches a cluster that lacks `keyrum_enforce_iam`, and credentials of an unknown identity that act as root."""
    monkeypatch.setenv("AWS_CONFIG_FILE", str(pytester.makefile(".ini", aws=ROLE_CONFIG)))
    monkeypatch.setenv("AWS_ENDPOINT_URL", "http://127.0.0.1:1")
    pytester.makeini("[pytest]\nkeyrum_enforce_iam = true\n")
    pytester.makepyfile(ENFORCED)
    result = pytester.runpytest_subprocess("--keyrum-explore", "--keyrum-explore-arg=--fault=throttle")
    result.assert_outcomes(passed=1)
    result.stdout.fnmatch_lines(["keyrum explore: 1 passed*"])


@pytest.mark.parametrize("conftest", ["", "import application"])
def test_a_client_without_a_region_works_only_in_runs_that_use_keyrum(pytester: pytest.Pytester, conftest: str) -> None:
    pytester.makepyfile(application=APPLICATION, conftest=conftest, test_it=WITHOUT_REGION)
    pytester.runpytest_subprocess("--import-mode=importlib").assert_outcomes(passed=2)
    result = pytester.runpytest_subprocess("-k", "other")
    result.assert_outcomes(errors=1)
    result.stdout.fnmatch_lines(["*NoRegionError*"])


@pytest.mark.gate
def test_the_keys_of_wider_fixtures_last_for_their_scope(pytester: pytest.Pytester) -> None:
    pytester.makepyfile(conftest=SCOPES, test_a=FIRST_MODULE, test_b=SECOND_MODULE)
    pytester.runpytest_subprocess().assert_outcomes(passed=10)


def test_the_plugin_works_without_the_api_of_pytest_7(pytester: pytest.Pytester) -> None:
    pytester.makepyfile(
        old="import pytest\ndel pytest.StashKey, pytest.Config, pytest.Parser, pytest.version_tuple",
        test_it="def test_it(keyrum_cluster): pass",
    )
    pytester.runpytest_subprocess("-p", "old", "-p", "no:xdist").assert_outcomes(passed=1)
    result = pytester.runpytest_subprocess("-p", "old", "-p", "no:xdist", "--keyrum-explore")
    result.stderr.fnmatch_lines(["*requires pytest 7*"])
