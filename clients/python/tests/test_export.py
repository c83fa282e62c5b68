"""`python -m keyrum.export`, against moto and against Keyrum."""

from __future__ import annotations

import json
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from types import SimpleNamespace
from typing import Any

import boto3
import botocore.endpoint
import botocore.handlers
import pytest
from moto import mock_aws

import keyrum
from keyrum import export

US, EU = "us-east-1", "eu-west-1"
ROOT = {"AWS": "arn:aws:iam::000000000000:root"}
Json = dict[str, Any]
Hook = Callable[[str, Callable[..., Any]], None]


def document(*statements: Json) -> str:
    return json.dumps({"Version": "2012-10-17", "Statement": [{"Effect": "Allow", **each} for each in statements]})


def allow(action: str) -> str:
    return document({"Action": action, "Resource": "*"})


def create_role(iam: Any, name: str, **more: Any) -> str:
    trust = document({"Principal": {"Service": "lambda.amazonaws.com"}, "Action": "sts:AssumeRole"})
    return str(iam.create_role(RoleName=name, AssumeRolePolicyDocument=trust, **more)["Role"]["Arn"])


def deploy(client: Callable[..., Any]) -> str:
    """Create at least two of everything that is listed in pages, and return the ID of the multi-Region key."""
    iam, kms = client("iam", region_name=US), client("kms", region_name=US)
    policy = iam.create_policy(PolicyName="use", PolicyDocument=allow("kms:Sign"))["Policy"]["Arn"]
    iam.create_policy_version(PolicyArn=policy, PolicyDocument=allow("kms:Encrypt"), SetAsDefault=True)
    roles = [create_role(iam, "app", PermissionsBoundary=policy), create_role(iam, "batch")]
    iam.attach_role_policy(RoleName="app", PolicyArn=policy)
    iam.put_role_policy(RoleName="app", PolicyName="read", PolicyDocument=allow("kms:Decrypt"))
    iam.create_group(GroupName="devs")
    iam.create_user(UserName="dev")
    iam.add_user_to_group(GroupName="devs", UserName="dev")

    tags = [{"TagKey": name, "TagValue": "é"} for name in ("a", "b")]
    key = str(kms.create_key(MultiRegion=True, Tags=tags)["KeyMetadata"]["KeyId"])
    kms.enable_key_rotation(KeyId=key)
    kms.replicate_key(KeyId=key, ReplicaRegion=EU)
    for number, role in enumerate(roles):
        kms.create_alias(AliasName=f"alias/{number}", TargetKeyId=key)
        kms.create_grant(KeyId=key, GranteePrincipal=role, Operations=["Decrypt"])
    kms.create_key(KeySpec="ECC_NIST_P256", KeyUsage="SIGN_VERIFY")
    return key


@pytest.fixture(scope="module")
def started() -> Iterator[keyrum.Cluster]:
    with keyrum.Cluster(regions=[US, EU]) as cluster:
        yield cluster


@pytest.fixture
def cluster(started: keyrum.Cluster, monkeypatch: pytest.MonkeyPatch) -> keyrum.Cluster:
    started.reset()
    for name, value in {"ENDPOINT_URL": started.endpoint, "ACCESS_KEY_ID": "test", "SECRET_ACCESS_KEY": "t"}.items():
        monkeypatch.setenv(f"AWS_{name}", value)
    return started


@pytest.fixture
def key(cluster: keyrum.Cluster) -> str:
    key = deploy(cluster.client)
    cluster.settle()
    return key


@pytest.fixture(autouse=True)
def _no_backoff(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep boto3's retries, without the waits between them."""
    monkeypatch.setattr(botocore.endpoint, "time", SimpleNamespace(sleep=lambda _: None))


@pytest.fixture
def hook() -> Iterator[Hook]:
    """Return a function that registers a botocore event handler for the sessions that are created afterward."""
    before = list(botocore.handlers.BUILTIN_HANDLERS)
    yield lambda event, handler: botocore.handlers.BUILTIN_HANDLERS.append((event, handler))
    botocore.handlers.BUILTIN_HANDLERS[:] = before


def respond(status: int, body: Json) -> tuple[Any, Json]:
    """Return the value with which a `before-call` handler replaces a response."""
    return SimpleNamespace(status_code=status), body


def run(capsys: pytest.CaptureFixture[str], regions: str = f"{US},{EU}") -> tuple[Json, str]:
    """Return an export without its time, and the text on standard error."""
    status = export.main(["--regions", regions])
    output = capsys.readouterr()
    assert status == 0, output.err
    exported = json.loads(output.out)
    del exported["ExportedAt"]
    return exported, output.err


def key_in(exported: Json, region: int, key: str) -> Json:
    keys: list[Json] = exported["Regions"][region]["Keys"]
    return next(each for each in keys if each["KeyId"] == key)


def failures(part: Json) -> list[tuple[str, str]]:
    return [(entry["Operation"], entry["Code"]) for entry in part.get("Unreadable", [])]


def assert_complete(exported: Json, key: str) -> None:
    """Assert that an export has everything that `deploy` creates."""
    assert exported["KeyrumExport"] == 1
    assert "Unreadable" not in json.dumps(exported)

    iam = exported["Iam"]
    app, batch = iam["RoleDetailList"]
    (policy,) = iam["Policies"]
    assert [version["Document"] for version in policy["PolicyVersionList"]] == [json.loads(allow("kms:Encrypt"))]
    assert app["RolePolicyList"] == [{"PolicyName": "read", "PolicyDocument": json.loads(allow("kms:Decrypt"))}]
    assert app["AttachedManagedPolicies"] == [{"PolicyName": "use", "PolicyArn": policy["Arn"]}]
    assert iam["UserDetailList"][0]["GroupList"] == [group["GroupName"] for group in iam["GroupDetailList"]] == ["devs"]

    primary = key_in(exported, 0, key)
    assert "ECC_NIST_P256" in [each["KeyMetadata"]["KeySpec"] for each in exported["Regions"][0]["Keys"]]
    aliases = [alias["AliasName"] for alias in exported["Regions"][0]["Aliases"] if alias["TargetKeyId"] == key]
    assert aliases == ["alias/0", "alias/1"]
    assert {grant["GranteePrincipal"] for grant in primary["Grants"]} == {app["Arn"], batch["Arn"]}
    assert primary["Tags"] == [{"TagKey": "a", "TagValue": "é"}, {"TagKey": "b", "TagValue": "é"}]
    assert primary["Rotation"]["KeyRotationEnabled"]
    assert f"{exported['Account']}:root" in primary["Policy"]
    assert key_in(exported, 1, key)["KeyMetadata"]["MultiRegionConfiguration"]["MultiRegionKeyType"] == "REPLICA"


def test_an_export_of_moto_has_everything(capsys: pytest.CaptureFixture[str]) -> None:
    """Catches a reliance on the responses of Keyrum, and output that does not start with the account."""
    with mock_aws():
        key = deploy(boto3.Session().client)
        exported, messages = run(capsys)

    assert_complete(exported, key)
    assert messages.startswith("Exporting account 123456789012 as arn:aws:")
    assert "{0}: {1} of {1} keys".format(US, len(exported["Regions"][0]["Keys"])) in messages
    assert messages.count("control policies") == 1


def test_a_policy_keeps_its_default_version_from_any_page(capsys: pytest.CaptureFixture[str], hook: Hook) -> None:
    """Catches a policy whose document a later page replaces, and an AWS managed policy that is dropped though used."""

    def policy(name: str, version: int) -> Json:
        versions = [{"VersionId": f"v{version}", "IsDefaultVersion": version == 2}]
        return {"Arn": f"arn:aws:iam::aws:policy/{name}", "PolicyVersionList": versions}

    role = {"Arn": "role", "PermissionsBoundary": {"PermissionsBoundaryArn": "arn:aws:iam::aws:policy/Used"}}
    pages = [
        {"IsTruncated": True, "Marker": "second", "Policies": [policy("Used", 2), policy("Unused", 2)]},
        {"IsTruncated": False, "Policies": [policy("Used", 1)], "RoleDetailList": [role]},
    ]
    with mock_aws():
        hook("before-call.iam", lambda **_: respond(200, pages.pop(0)))
        assert run(capsys, US)[0]["Iam"]["Policies"] == [policy("Used", 2)]


def test_a_failure_on_a_later_page_drops_the_whole_list(capsys: pytest.CaptureFixture[str], hook: Hook) -> None:
    """Catches a partial list that passes for a complete one, and an empty page that ends a list."""

    def empty_first_page(params: Json, **_: Any) -> Any:
        if b"Marker" not in params["body"]:
            return respond(200, {"Truncated": True, "NextMarker": "second"})
        # moto did not issue that marker, so it gets a request for its first page.
        params["body"] = b"{}"
        return None

    def throttled_second_page(params: Json, **_: Any) -> Any:
        return empty_first_page(params) or respond(400, {"Error": {"Code": "ThrottlingException", "Message": "no"}})

    with mock_aws():
        key = deploy(boto3.Session().client)
        hook("before-call.kms.ListKeys", empty_first_page)
        hook("before-call.kms.ListGrants", throttled_second_page)
        hook("before-call.iam", lambda **_: respond(403, {"Error": {"Code": "AccessDenied", "Message": "no"}}))
        exported, _ = run(capsys)

    assert "Grants" not in key_in(exported, 0, key)
    assert failures(key_in(exported, 0, key)) == [("ListGrants", "ThrottlingException")]
    assert list(exported["Iam"]) == ["Unreadable"]


def test_short_pages_and_throttling_change_nothing(
    cluster: keyrum.Cluster, key: str, capsys: pytest.CaptureFixture[str], hook: Hook
) -> None:
    """Catches a list that ends after its first page, and a throttled call that is not retried."""
    expected, _ = run(capsys)
    assert_complete(expected, key)
    boundary = expected["Iam"]["RoleDetailList"][0]["PermissionsBoundary"]
    assert boundary["PermissionsBoundaryArn"] == expected["Iam"]["Policies"][0]["Arn"]

    def one_item_per_page(params: Json, model: Any, **_: Any) -> None:
        params.update({name: 1 for name in ("Limit", "MaxItems") if name in model.input_shape.members})

    hook("before-parameter-build", one_item_per_page)
    with (
        cluster.answer("ThrottlingException", "ListKeys", times=7),
        cluster.answer("ThrottlingException", "GetKeyPolicy", times=7),
    ):
        assert run(capsys)[0] == expected


@pytest.mark.gate
@pytest.mark.usefixtures("key")
def test_the_printed_policy_has_exactly_the_calls_of_an_export(
    cluster: keyrum.Cluster, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, hook: Hook
) -> None:
    """Catches a call that the policy does not allow, a needless permission, and a call that writes."""
    assert export.main(["--print-policy"]) == 0
    policy = capsys.readouterr().out
    create_role(cluster.client("iam"), "exporter")
    cluster.client("iam").put_role_policy(RoleName="exporter", PolicyName="export", PolicyDocument=policy)
    session = cluster.create_session("exporter")
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", session["AccessKeyId"])
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", session["SecretAccessKey"])
    monkeypatch.setenv("AWS_SESSION_TOKEN", session["SessionToken"])

    called = set()
    hook("before-call", lambda model, **_: called.add(f"{model.service_model.service_name}:{model.name}"))
    exported, messages = run(capsys)

    assert "assumed-role/exporter" in messages
    assert "Unreadable" not in json.dumps(exported)
    assert sorted(called) == json.loads(policy)["Statement"][0]["Action"]
    assert all(action.split(":")[1].startswith(("Get", "List", "Describe")) for action in called)


@pytest.mark.gate
def test_denied_keys_and_parts_of_keys_are_recorded(
    cluster: keyrum.Cluster, capsys: pytest.CaptureFixture[str]
) -> None:
    """Catches a denial that stops the export, or that becomes a missing key or an empty policy."""

    def key_that_allows(*actions: str) -> str:
        policy = document({"Principal": ROOT, "Action": ["kms:PutKeyPolicy", *actions], "Resource": "*"})
        return str(cluster.client().create_key(Policy=policy)["KeyMetadata"]["KeyId"])

    closed, partial = key_that_allows(), key_that_allows("kms:DescribeKey", "kms:List*", "kms:GetKeyRotationStatus")
    exported, messages = run(capsys)

    assert sorted(key_in(exported, 0, closed)) == ["KeyArn", "KeyId", "Unreadable"]
    assert failures(key_in(exported, 0, closed)) == [("DescribeKey", "AccessDeniedException")]
    assert failures(key_in(exported, 0, partial)) == [("GetKeyPolicy", "AccessDeniedException")]
    assert "Policy" not in key_in(exported, 0, partial)
    assert key_in(exported, 0, partial)["Grants"] == []
    assert f"key/{partial}: GetKeyPolicy: AccessDeniedException" in messages
    assert "--print-policy" in messages


def test_an_aws_managed_key_may_deny_its_tags_and_rotation(
    cluster: keyrum.Cluster, capsys: pytest.CaptureFixture[str], hook: Hook
) -> None:
    """Catches a warning that no permission can remove, and the same denial ignored for the account's own key."""
    managed = cluster.client().describe_key(KeyId="alias/aws/s3")["KeyMetadata"]["KeyId"]
    own = cluster.client().create_key()["KeyMetadata"]["KeyId"]
    denial = {"Error": {"Code": "AccessDeniedException", "Message": "no"}}
    for operation in "ListResourceTags", "GetKeyRotationStatus":
        hook(f"before-call.kms.{operation}", lambda **_: respond(400, denial))
    exported, messages = run(capsys)

    assert key_in(exported, 0, managed)["Tags"] == []
    assert managed not in messages
    assert f"{own}: ListResourceTags" in messages


def test_a_region_that_is_down_or_omitted_is_named(
    cluster: keyrum.Cluster, key: str, capsys: pytest.CaptureFixture[str]
) -> None:
    """Catches an unreachable Region that stops the export or looks empty, and a replica that is silently left out."""
    with cluster.outage(EU, "refused"):
        exported, _ = run(capsys, f"{EU},{US}")
    assert sorted(exported["Regions"][0]) == ["Region", "Unreadable"]
    assert [operation for operation, _ in failures(exported["Regions"][0])] == ["ListAliases", "ListKeys"]
    assert "Policy" in key_in(exported, 1, key)

    assert f"multi-Region keys also exist in {EU}" in run(capsys, US)[1]


def test_a_key_that_is_deleted_meanwhile_is_omitted(
    cluster: keyrum.Cluster, key: str, capsys: pytest.CaptureFixture[str]
) -> None:
    """Catches a deleted key that stays unchecked, and an alias without its key."""
    with cluster.answer("NotFoundException", "DescribeKey", key=key):
        exported, _ = run(capsys)
    assert key not in json.dumps(exported)


@pytest.mark.gate
@pytest.mark.usefixtures("key")
def test_a_problem_with_credentials_writes_no_export(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, hook: Hook
) -> None:
    """Catches a traceback, and an export in which everything is unreadable because a session has expired."""

    def error_of(*arguments: str) -> str:
        assert export.main(["--regions", US, *arguments]) == 1
        output = capsys.readouterr()
        assert not output.out
        return output.err

    hook("before-call.kms.ListGrants", lambda **_: respond(400, {"Error": {"Code": "ExpiredTokenException"}}))
    assert "credentials have expired" in error_of()
    assert "(typo) could not be found" in error_of("--profile", "typo")
    monkeypatch.delenv("AWS_ACCESS_KEY_ID")
    assert "no AWS credentials" in error_of()


@pytest.mark.usefixtures("key")
def test_ctrl_c_ends_a_hanging_export(cluster: keyrum.Cluster) -> None:
    """Catches a traceback, a partial export, and an exit that waits for calls that get no response."""
    # A shell starts background jobs with SIGINT ignored, and child processes inherit that.
    restore = "import runpy, signal; signal.signal(signal.SIGINT, signal.default_int_handler)"
    main = f"{restore}; runpy.run_module('keyrum.export', run_name='__main__')"
    command = [sys.executable, "-c", main, "--regions", US]
    with (
        cluster.answer("silence", "DescribeKey"),
        subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as child,
    ):
        cluster.wait_for(lambda: cluster.faults()[0]["effect_count"], within=60)
        child.send_signal(signal.SIGINT)
        output, messages = child.communicate(timeout=30)

    assert (child.returncode, output) == (130, "")
    assert messages.endswith("interrupted; the export is incomplete\n")
