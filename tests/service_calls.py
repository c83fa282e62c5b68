"""Tests the KMS calls of forwarded S3, Secrets Manager and SSM, with boto3 against moto's server: `make test-forward`.

Usage: KEYRUM_BIN=KEYRUM PYTHONPATH=clients/python pytest tests/service_calls.py
"""

# The tests have fixed credentials, and open only the URLs of their own servers.
# ruff: noqa: S101, S310

from __future__ import annotations

import base64
import contextlib
import http.client
import itertools
import json
import logging
import os
import socket
import subprocess
import sys
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import boto3
import pytest
from botocore.config import Config
from botocore.exceptions import ClientError, ReadTimeoutError
from moto.server import ThreadedMotoServer

from keyrum import Cluster, find_program

US, EU, ACCOUNT = "us-east-1", "eu-west-1", "123456789012"
SERVICES = ("s3", "secretsmanager", "ssm")
BUCKET = "data"

# The outcomes of a request to each of the three services.
OK = ["ok"] * 3
DISABLED = ["KMS.DisabledException", "DecryptionFailure", "InvalidKeyId"]
DENIED = ["AccessDenied", "AccessDeniedException", "AccessDeniedException"]
NO_KEY = ["KMS.NotFoundException", "InvalidParameterException", "InvalidKeyId"]
ABSENT = ["NoSuchKey", "ResourceNotFoundException", "ParameterNotFound"]

SESSION = boto3.Session("test", "test")


def error_of(call: Callable[..., Any], **request: Any) -> dict[str, Any]:
    """Return the response to a call that must fail."""
    with pytest.raises(ClientError) as raised:
        call(**request)
    return dict(raised.value.response)


def outcome(call: Callable[..., Any], **request: Any) -> str:
    """Return `ok`, or the code of a call's error."""
    try:
        call(**request)
    except ClientError as error:
        return str(error.response["Error"]["Code"])
    return "ok"


def allow(action: str | list[str], resource: str | list[str], **like: str) -> dict[str, Any]:
    """Return a statement. In the names of its conditions, `__` stands for a colon."""
    conditions = {name.replace("__", ":"): value for name, value in like.items()}
    statement = {"Effect": "Allow", "Action": action, "Resource": resource}
    return {**statement, "Condition": {"StringLike": conditions}} if like else statement


class Aws:
    """A cluster in front of moto. Keyword arguments named `who` go to `client`."""

    def __init__(self, cluster: Cluster, upstream: str) -> None:
        self.cluster, self.upstream = cluster, upstream
        self.kms = self.client("kms")
        self.s3, self.secrets, self.ssm = map(self.client, SERVICES)

    def client(self, service: str, region: str = US, *, timeout: float = 60, **settings: Any) -> Any:
        """Return a client without retries."""
        signature = settings.pop("signature", "s3v4" if service == "s3" else None)
        config = Config(retries={"total_max_attempts": 1}, read_timeout=timeout, signature_version=signature)
        settings.setdefault("endpoint_url", self.cluster.endpoint)
        return SESSION.client(service, region, config=config, **settings)

    def control(self, path: str, body: dict[str, Any] | None = None) -> Any:
        """Call the control API."""
        data = None if body is None else json.dumps(body).encode()
        url = f"{self.cluster.endpoint}/_keyrum/{path}"
        with urllib.request.urlopen(urllib.request.Request(url, data, {"content-type": "application/json"})) as reply:
            return json.load(reply)

    def notices(self) -> str:
        """Return the notices since the last reset."""
        return "\n".join(self.control("calls").get("unjudged", []))

    @contextlib.contextmanager
    def calls(self) -> Iterator[list[Any]]:
        """Collect the KMS calls of a block."""
        before = len(self.cluster.calls())
        calls: list[Any] = []
        yield calls
        calls.extend(self.cluster.calls()[before:])

    def key(self, region: str = US, alias: str | None = None, **settings: Any) -> str:
        """Create a key, and return its ARN."""
        kms = self.client("kms", region)
        arn = str(kms.create_key(**settings)["KeyMetadata"]["Arn"])
        if alias:
            kms.create_alias(AliasName=alias, TargetKeyId=arn)
        return arn

    def role(self, name: str, *statements: dict[str, Any]) -> dict[str, Any]:
        """Create a role with these statements, and return the `who` of its session."""
        trust = {"Effect": "Allow", "Principal": {"AWS": ACCOUNT}, "Action": "sts:AssumeRole"}
        document, iam = {"Version": "2012-10-17"}, self.client("iam")
        role = iam.create_role(RoleName=name, AssumeRolePolicyDocument=json.dumps({**document, "Statement": [trust]}))
        policy = json.dumps({**document, "Statement": [allow("s3:*", "*"), *statements]})
        iam.put_role_policy(RoleName=name, PolicyName="own", PolicyDocument=policy)
        return self.assume(role["Role"]["Arn"])

    def assume(self, arn: str, **who: Any) -> dict[str, Any]:
        """Return the `who` of a role's session."""
        session = self.client("sts", **who).assume_role(RoleArn=arn, RoleSessionName="test")["Credentials"]
        return {
            "aws_access_key_id": session["AccessKeyId"],
            "aws_secret_access_key": session["SecretAccessKey"],
            "aws_session_token": session["SessionToken"],
        }

    def put(self, name: str, key: str, body: bytes = b"x", **more: Any) -> Any:
        """Write an object under a key."""
        return self.s3.put_object(
            Bucket=BUCKET, Key=name, Body=body, ServerSideEncryption="aws:kms", SSEKMSKeyId=key, **more
        )

    def write(self, name: str, key: str | None = None, bucket: str = BUCKET, **who: Any) -> list[str]:
        """Write an object, a secret and a SecureString under a key, or else under the AWS managed keys."""
        s3, secrets, ssm = (self.client(service, **who) for service in SERVICES)
        of_s3, of_secret, of_ssm = ({member: key} if key else {} for member in ("SSEKMSKeyId", "KmsKeyId", "KeyId"))
        return [
            outcome(s3.put_object, Bucket=bucket, Key=name, Body=b"x", ServerSideEncryption="aws:kms", **of_s3),
            outcome(secrets.create_secret, Name=name, SecretString="x", **of_secret),
            outcome(ssm.put_parameter, Name=name, Value="x", Type="SecureString", **of_ssm),
        ]

    def reads(self, name: str, bucket: str = BUCKET, **who: Any) -> list[Callable[[], Any]]:
        """Return the three calls that read what `write` has written."""
        s3, secrets, ssm = (self.client(service, **who) for service in SERVICES)
        return [
            lambda: s3.get_object(Bucket=bucket, Key=name),
            lambda: secrets.get_secret_value(SecretId=name),
            lambda: ssm.get_parameter(Name=name, WithDecryption=True),
        ]

    def read(self, name: str, bucket: str = BUCKET, **who: Any) -> list[str]:
        """Read what `write` has written."""
        return [outcome(read) for read in self.reads(name, bucket, **who)]


@pytest.fixture(scope="module")
def upstream() -> Iterator[str]:
    """Run moto's server, and yield its URL."""
    logging.getLogger("werkzeug").setLevel(logging.ERROR)
    server = ThreadedMotoServer("127.0.0.1", 0, verbose=False)
    server.start()
    yield f"http://127.0.0.1:{server.get_host_and_port()[1]}"
    server.stop()


def start(upstream: str, *flags: str) -> Cluster:
    """Return a cluster that forwards to moto, in moto's account."""
    return Cluster(regions=[US, EU], flags=["--forward", upstream, "--account", ACCOUNT, *flags], strict=False)


def emptied(cluster: Cluster, upstream: str) -> Aws:
    """Empty Keyrum and moto, and create the bucket."""
    urllib.request.urlopen(f"{cluster.endpoint}/_localstack/state/reset", b"").close()
    aws = Aws(cluster, upstream)
    aws.s3.create_bucket(Bucket=BUCKET)
    return aws


@pytest.fixture(scope="module")
def cluster(upstream: str) -> Iterator[Cluster]:
    """Run the cluster that most tests share."""
    with start(upstream) as cluster:
        yield cluster


@pytest.fixture
def aws(cluster: Cluster, upstream: str) -> Aws:
    """Return the shared cluster, without data."""
    return emptied(cluster, upstream)


def test_a_disabled_key_stops_reads_and_writes(aws: Aws) -> None:
    """Catches data that ignores its key, metadata that needs it, and a refused write that is stored."""
    key = aws.key()
    assert aws.write("a", key) + aws.read("a") == OK * 2

    aws.kms.disable_key(KeyId=key)
    assert aws.read("a") == DISABLED
    assert aws.write("b", key) == ["KMS.DisabledException", "InvalidParameterException", "InvalidKeyId"]
    assert outcome(aws.secrets.put_secret_value, SecretId="a", SecretString="y") == "EncryptionFailure"
    assert outcome(aws.ssm.put_parameter, Name="a", Value="y", Overwrite=True) == "InvalidKeyId"
    aws.s3.head_object(Bucket=BUCKET, Key="a")
    aws.s3.get_object_tagging(Bucket=BUCKET, Key="a")
    aws.ssm.get_parameter(Name="a")

    aws.kms.enable_key(KeyId=key)
    assert aws.read("a") + aws.read("b") == OK + ABSENT
    assert not aws.notices()


def test_a_checksum_needs_the_key(aws: Aws) -> None:
    """Catches a HeadObject that returns an SSE-KMS object's checksum without a Decrypt, or that loses its length."""
    key = aws.key()
    aws.put("a", key, b"12345", ChecksumAlgorithm="SHA256")
    aws.s3.put_object(Bucket=BUCKET, Key="plain", Body=b"x")

    def head(name: str, **who: Any) -> str:
        return outcome(aws.client("s3", **who).head_object, Bucket=BUCKET, Key=name, ChecksumMode="ENABLED")

    with aws.calls() as calls:
        assert aws.s3.head_object(Bucket=BUCKET, Key="a", ChecksumMode="ENABLED")["ContentLength"] == len("12345")
        assert [head("plain"), head("missing")] == ["ok", "404"]
    seen = [(call["operation"], call["encryption_context"]) for call in calls]
    assert seen == [("Decrypt", {"aws:s3:arn": "arn:aws:s3:::data/a"})]

    assert head("a", **aws.role("bare")) == "403"
    aws.kms.disable_key(KeyId=key)
    assert [head("a"), head("plain")] == ["400", "ok"]

    aws.s3.get_object_attributes(Bucket=BUCKET, Key="a", ObjectAttributes=["ETag"])
    aws.s3.get_object_attributes(Bucket=BUCKET, Key="plain", ObjectAttributes=["Checksum"])
    assert not aws.notices()
    aws.s3.get_object_attributes(Bucket=BUCKET, Key="a", ObjectAttributes=["ETag", "Checksum"])
    assert "GetObjectAttributes" in aws.notices()


def test_an_upload_with_a_checksum_needs_the_key_to_complete(aws: Aws) -> None:
    """Catches a CompleteMultipartUpload without its Decrypt, and a refused one that cannot be repeated."""
    key = aws.key()
    where = {"Bucket": BUCKET, "Key": "a"}
    settings = {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": key, "ChecksumAlgorithm": "CRC32"}
    upload = {**where, "UploadId": aws.s3.create_multipart_upload(**where, **settings)["UploadId"]}
    etag = aws.s3.upload_part(**upload, PartNumber=1, Body=b"x", ChecksumAlgorithm="CRC32")["ETag"]
    parts = {"Parts": [{"PartNumber": 1, "ETag": etag}]}

    aws.kms.disable_key(KeyId=key)
    assert outcome(aws.s3.complete_multipart_upload, **upload, MultipartUpload=parts) == "KMS.DisabledException"
    aws.kms.enable_key(KeyId=key)
    assert outcome(aws.s3.complete_multipart_upload, **upload, MultipartUpload=parts) == "ok"
    assert outcome(aws.s3.head_object, **where) == "ok"


def test_the_calls_are_those_of_aws(aws: Aws) -> None:
    """Catches a call with the wrong operation, service or context, and a quiet seal that is listed."""
    key = aws.key()
    with aws.calls() as calls:
        aws.write("a", key)
        aws.read("a")
        aws.ssm.put_parameter(Name="/b/c", Value="x", Type="SecureString", Tier="Advanced")
        aws.put("b", key, BucketKeyEnabled=True)

    secret = aws.secrets.get_secret_value(SecretId="a")
    new_arn, parameters = f"{secret['ARN'][:-6]}XXXXXX", f"arn:aws:ssm:{US}:{ACCOUNT}:parameter"
    check = {"SecretARN": new_arn, "SecretVersionId": "RequestToValidateKeyAccess"}
    expected = [
        ("s3", "GenerateDataKey", {"aws:s3:arn": "arn:aws:s3:::data/a"}),
        ("secretsmanager", "GenerateDataKey", check),
        ("secretsmanager", "Decrypt", check),
        ("secretsmanager", "GenerateDataKey", {"SecretARN": new_arn, "SecretVersionId": secret["VersionId"]}),
        ("ssm", "Encrypt", {"PARAMETER_ARN": f"{parameters}/a"}),
        ("s3", "Decrypt", {"aws:s3:arn": "arn:aws:s3:::data/a"}),
        ("secretsmanager", "Decrypt", {"SecretARN": secret["ARN"], "SecretVersionId": secret["VersionId"]}),
        ("ssm", "Decrypt", {"PARAMETER_ARN": f"{parameters}/a"}),
        ("ssm", "GenerateDataKey", {"PARAMETER_ARN": f"{parameters}/b/c"}),
        ("s3", "GenerateDataKey", {"aws:s3:arn": "arn:aws:s3:::data"}),
    ]
    seen = [(call["decision"]["via_service"], call["operation"], call["encryption_context"]) for call in calls]
    assert seen == [(f"{service}.{US}.amazonaws.com", *rest) for service, *rest in expected]


def test_a_role_needs_its_own_permissions(aws: Aws) -> None:
    """Catches calls that are not the caller's, with a session or a role URL, and managed keys that need a policy."""
    key = aws.key()
    assert aws.write("a", key) + aws.write("managed") == OK * 2
    bare = aws.role("bare")
    reader = aws.role("reader", allow("kms:Decrypt", key, kms__ViaService=f"s*.{US}.amazonaws.com"))

    assert aws.read("a", **bare) + aws.read("managed", **bare) + aws.write("own", **bare) == DENIED + OK * 2
    assert aws.read("a", **reader) + aws.write("b", key, **reader) == OK + DENIED
    for role, expected in (("bare", DENIED), ("reader", OK)):
        url = aws.cluster.environment_of(role)["AWS_ENDPOINT_URL_KMS"]
        assert "/_keyrum/role/" in url
        assert aws.read("a", endpoint_url=url) == expected


def test_an_error_leads_to_its_call(aws: Aws) -> None:
    """Catches an error whose request ID is not the failed call's, so that a test's report lacks the cause."""
    assert aws.write("a", aws.key()) == OK
    for read in aws.reads("a", **aws.role("bare")):
        with aws.calls() as calls:
            request_id = error_of(read)["ResponseMetadata"]["RequestId"]
        assert [call["request_id"] for call in calls] == [request_id]
        assert "role/bare" in "".join(aws.control("diagnosis", {"request_ids": [request_id]})["causes"])


@pytest.mark.parametrize(
    ("answer", "expected"),
    [
        ("ThrottlingException", ["SlowDown", "ThrottlingException", "ThrottlingException"]),
        ("KMSInternalException", ["KMS.KMSInternalException", "InternalServiceError", "InternalServerError"]),
        ("reset", ["KMS.KMSInternalException", "InternalServiceError", "InternalServerError"]),
        ("truncate", ["KMS.KMSInternalException", "InternalServiceError", "InternalServerError"]),
    ],
)
def test_a_fault_of_kms_is_the_services_error(aws: Aws, answer: str, expected: list[str]) -> None:
    """Catches a fault that spares the services, and one that breaks the client's own connection."""
    key = aws.key()
    aws.write("a", key)
    with aws.cluster.answer(answer, "Decrypt", "Encrypt", "GenerateDataKey"):
        assert aws.read("a") + aws.write("b", key) == expected * 2
    assert aws.read("b") == ABSENT


def test_an_outage_of_kms_spares_only_plain_data(aws: Aws) -> None:
    """Catches a managed key or unseen data that survives the outage, and plain data that does not."""
    aws.write("managed")
    aws.write("direct", endpoint_url=aws.upstream)
    with aws.cluster.outage(US, kms_only=True):
        failed = ["KMS.ServiceUnavailable", "InternalServiceError", "InternalServerError"]
        assert aws.read("managed") + aws.read("direct") == failed * 2
        aws.s3.put_object(Bucket=BUCKET, Key="plain", Body=b"x")
        aws.s3.get_object(Bucket=BUCKET, Key="plain")


@pytest.mark.parametrize("size", [1, 1 << 20])
def test_a_hanging_decrypt_holds_no_connection(aws: Aws, size: int) -> None:
    """Catches hanging reads that use up the 256 connections to the upstream, or that never get their object."""
    aws.put("a", aws.key(), bytes(size))
    aws.s3.put_object(Bucket=BUCKET, Key="plain", Body=b"x")
    url = urllib.parse.urlsplit(aws.s3.generate_presigned_url("get_object", {"Bucket": BUCKET, "Key": "a"}))
    readers = [http.client.HTTPConnection(url.netloc, timeout=60) for _ in range(260)]

    with contextlib.ExitStack() as stack, aws.cluster.answer("slow=5m", "Decrypt"):
        for count, reader in enumerate(readers, 1):
            stack.callback(reader.close)
            reader.request("GET", f"{url.path}?{url.query}")
            if count % 20 == 0:
                aws.cluster.wait_for(lambda: len(aws.cluster.calls("Decrypt")) == count, within=60)  # noqa: B023
        aws.s3.get_object(Bucket=BUCKET, Key="plain")

        for reader in readers[1:]:
            reader.close()
        aws.cluster.heal()
        assert readers[0].getresponse().read() == bytes(size)


def test_a_hanging_kms_makes_requests_hang(aws: Aws) -> None:
    """Catches a request that passes or fails although KMS has not responded, and a write that takes effect late."""
    key = aws.key()
    aws.write("a", key)
    with aws.cluster.outage(US, "hanging", kms_only=True):
        for read in aws.reads("a", timeout=1):
            with pytest.raises(ReadTimeoutError):
                read()
        with pytest.raises(ReadTimeoutError):
            aws.write("b", key, timeout=1)
    assert aws.read("a") + aws.read("b") == OK + ABSENT


def test_data_stays_under_the_key_of_its_write(aws: Aws) -> None:
    """Catches data that follows an alias, and UpdateSecret that changes the wrong versions."""
    old, new = aws.key(alias="alias/app"), aws.key()
    aws.write("before", "alias/app")
    first = aws.secrets.create_secret(Name="moved", SecretString="1", KmsKeyId=old)["VersionId"]
    for value in "23":
        aws.secrets.put_secret_value(SecretId="moved", SecretString=value)
    aws.kms.update_alias(AliasName="alias/app", TargetKeyId=new)
    aws.secrets.update_secret(SecretId="moved", KmsKeyId=new)
    aws.write("after", "alias/app")

    versions = [{}, {"VersionStage": "AWSPREVIOUS"}, {"VersionId": first}]
    for key, expected, oldest in ((new, OK + DISABLED, "ok"), (old, DISABLED + OK, "DecryptionFailure")):
        aws.kms.disable_key(KeyId=key)
        assert aws.read("before") + aws.read("after") == expected
        outcomes = [outcome(aws.secrets.get_secret_value, SecretId="moved", **version) for version in versions]
        assert outcomes == ["ok", "ok", oldest]
        aws.kms.enable_key(KeyId=key)


def test_data_that_keyrum_has_not_sealed_needs_its_key(aws: Aws) -> None:
    """Catches data that a restore makes unreadable or frees of its key, and direct writes that are not judged."""
    key, snapshot = aws.key(), aws.cluster.snapshot()
    erased = aws.key()
    aws.write("earlier", key)
    aws.write("managed")
    aws.write("erased", erased)
    aws.write("direct", key, endpoint_url=aws.upstream)

    aws.cluster.restore(snapshot)
    assert aws.read("earlier") + aws.read("managed") + aws.read("erased") + aws.read("direct") == OK * 4
    assert [(call["operation"], call["status"]) for call in aws.cluster.calls()] == [("Decrypt", 200)] * 9
    assert f"erased {erased}" in aws.notices()

    aws.cluster.restore(snapshot)
    aws.kms.disable_key(KeyId=key)
    with aws.calls() as calls:
        assert aws.read("earlier") + aws.read("direct") == DISABLED * 2
    assert [(call["operation"], call["error"]) for call in calls] == [("Decrypt", "DisabledException")] * 6


def test_only_a_key_that_no_region_has_is_a_placeholder(aws: Aws) -> None:
    """Catches a placeholder that fails or passes silently, and another Region's key or a deleted one that passes."""
    unknown = "key/12345678-1234-1234-1234-123456789012"
    for number, key in enumerate(["test-key", "alias/none", f"arn:aws:kms:{US}:111122223333:{unknown}"]):
        assert aws.write(f"p{number}", key) + aws.read(f"p{number}") == OK * 2
        assert f"no Region has the key {key}" in aws.control("diagnosis", {})["report"]
    assert aws.cluster.calls() == []
    assert aws.control("review", {})["notices"] == []

    standby = aws.key(EU, "alias/standby")
    assert aws.write("a", standby) + aws.write("a", "alias/standby") + aws.read("a") == NO_KEY * 2 + ABSENT

    deleted = aws.key()
    aws.write("b", deleted)
    aws.kms.schedule_key_deletion(KeyId=deleted, PendingWindowInDays=7)
    assert aws.write("c", deleted) == ["KMS.KMSInvalidStateException", "PreconditionNotMetException", "InvalidKeyId"]
    aws.cluster.advance("8d")
    assert aws.write("c", deleted) == NO_KEY
    assert "ok" not in aws.read("b")


def test_a_deleted_key_is_neither_erased_nor_a_placeholder(aws: Aws) -> None:
    """Catches data that outlives its key's deletion after a restore, and writes under an unused, deleted key."""
    key, unused = aws.key(), aws.key(alias="alias/gone")
    aws.write("a", key)
    aws.cluster.restore(aws.cluster.snapshot())

    aws.kms.delete_alias(AliasName="alias/gone")
    for deleted in (key, unused):
        aws.kms.schedule_key_deletion(KeyId=deleted, PendingWindowInDays=7)
    aws.cluster.advance("8d")
    assert "ok" not in aws.read("a")
    assert aws.write("b", unused) + aws.write("b", "alias/gone") == NO_KEY * 2


def test_a_parameter_is_judged_by_its_own_version(aws: Aws) -> None:
    """Catches an invalid parameter under another name than the asked one, and a seal that outlives its parameter."""
    old, new = aws.key(), aws.key()
    secure = {"Name": "/p", "Value": "x", "Type": "SecureString", "Overwrite": True}
    aws.ssm.put_parameter(**secure, KeyId=new)
    aws.ssm.delete_parameter(Name="/p")
    aws.client("ssm", endpoint_url=aws.upstream).put_parameter(**secure, KeyId=old)
    aws.ssm.put_parameter(**secure, KeyId=new)

    aws.kms.disable_key(KeyId=old)
    found = aws.ssm.get_parameters(Names=["/p", "/p:1"], WithDecryption=True)
    assert ([value["Version"] for value in found["Parameters"]], found["InvalidParameters"]) == ([2], ["/p:1"])


@pytest.mark.parametrize(("value", "placeholder", "disabled"), [("true", NO_KEY, DISABLED), ("false", OK, OK)])
def test_the_flag_takes_effect(upstream: str, value: str, placeholder: list[str], disabled: list[str]) -> None:
    """Catches a value of `--service-calls` that is ignored."""
    with start(upstream, f"--service-calls={value}") as cluster:
        aws = emptied(cluster, upstream)
        key = aws.key()
        aws.write("a", key)
        aws.kms.disable_key(KeyId=key)
        assert aws.write("b", "alias/none") + aws.read("a") == placeholder + disabled
        assert ("names a KMS key" in aws.notices()) == (value == "false")


def test_what_cannot_be_judged_gets_a_notice(aws: Aws) -> None:
    """Catches a request that fails, or passes silently, although Keyrum cannot judge it."""
    key = aws.key()
    aws.write("a", key)
    aws.kms.disable_key(KeyId=key)
    function = aws.assume(f"arn:aws:iam::{ACCOUNT}:role/function", endpoint_url=aws.upstream)
    assert aws.read("a", **function) == OK
    assert "does not know the caller" in aws.notices()

    aws.client("secretsmanager", "ap-south-1").create_secret(Name="far", SecretString="x")
    assert "does not have the Region ap-south-1" in aws.notices()

    direct = aws.client("secretsmanager", endpoint_url=aws.upstream)
    direct.create_secret(Name="unseen", SecretString="x", KmsKeyId=key, AddReplicaRegions=[{"Region": EU}])
    aws.client("secretsmanager", EU).get_secret_value(SecretId="unseen")
    assert "did not see the replica" in aws.notices()

    aws.s3.put_bucket_versioning(Bucket=BUCKET, VersioningConfiguration={"Status": "Enabled"})
    rules = [{"Status": "Enabled", "Prefix": "", "Destination": {"Bucket": "arn:aws:s3:::copy"}}]
    aws.s3.put_bucket_replication(Bucket=BUCKET, ReplicationConfiguration={"Role": "copier", "Rules": rules})
    assert "S3's replication" in aws.notices()

    fields = {**aws.s3.generate_presigned_post(BUCKET, "form")["fields"], 'file"; filename="a': "x"}
    parts = [f'--B\r\nContent-Disposition: form-data; name="{name}"\r\n\r\n{text}\r\n' for name, text in fields.items()]
    form, headers = f"{''.join(parts)}--B--\r\n".encode(), {"Content-Type": "multipart/form-data; boundary=B"}
    urllib.request.urlopen(urllib.request.Request(f"{aws.cluster.endpoint}/{BUCKET}", form, headers)).close()
    assert "form upload" in aws.notices()

    for name in ("first", "after-a-reset"):
        aws.client("sqs").create_queue(QueueName=name, Attributes={"KmsMasterKeyId": key})
        assert "only S3, Secrets Manager and SSM" in aws.notices()
        aws.cluster.reset()


def test_an_asymmetric_key_has_each_services_error(aws: Aws) -> None:
    """Catches KMS's complaint about the encryption context, which no service passes on."""
    key = aws.key(KeySpec="RSA_2048", KeyUsage="ENCRYPT_DECRYPT")
    assert aws.write("a", key) == ["KMS.InvalidKeyUsageException", "InvalidRequestException", "InvalidKeyId"]


def test_a_batch_reports_each_failure(aws: Aws) -> None:
    """Catches a batch that reveals an unreadable value, or that fails whole although AWS's does not."""
    key = aws.key()
    aws.write("/p/own", key)
    aws.write("/p/managed")
    names, bare = ["/p/own", "/p/managed"], aws.role("bare")

    batch = aws.client("secretsmanager", **bare).batch_get_secret_value(SecretIdList=names)
    assert [value["Name"] for value in batch["SecretValues"]] == ["/p/managed"]
    assert [(error["SecretId"], error["ErrorCode"]) for error in batch["Errors"]] == [(names[0], DENIED[1])]
    assert outcome(aws.client("ssm", **bare).get_parameters, Names=names, WithDecryption=True) == DENIED[2]

    aws.kms.disable_key(KeyId=key)
    found = aws.ssm.get_parameters(Names=names, WithDecryption=True)
    assert ([value["Name"] for value in found["Parameters"]], found["InvalidParameters"]) == (names[1:], names[:1])
    assert outcome(aws.ssm.get_parameters_by_path, Path="/p", WithDecryption=True) == "InvalidKeyId"
    assert outcome(aws.ssm.get_parameter_history, Name="/p/own", WithDecryption=True) == "InvalidKeyId"


def test_the_upstream_reports_a_missing_resource(aws: Aws) -> None:
    """Catches an error of KMS in place of the one about the bucket, the source or the secret."""
    key = aws.key()
    aws.kms.disable_key(KeyId=key)
    encrypted = {"Key": "a", "ServerSideEncryption": "aws:kms", "SSEKMSKeyId": key}
    assert outcome(aws.s3.put_object, Bucket="absent", **encrypted) == "NoSuchBucket"
    assert outcome(aws.s3.copy_object, Bucket=BUCKET, CopySource="data/absent", **encrypted) == "NoSuchKey"
    assert outcome(aws.secrets.update_secret, SecretId="absent", KmsKeyId=key) == "ResourceNotFoundException"
    assert not aws.notices()


def test_a_buckets_rule_applies_at_once(aws: Aws) -> None:
    """Catches a rule that is ignored or remembered for too long, and a seal that outlives its object."""
    key, where = aws.key(), {"Bucket": BUCKET, "Key": "a b//c+%"}
    aws.s3.put_object(**where, Body=b"x")
    rule = {"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "aws:kms", "KMSMasterKeyID": key}}
    aws.s3.put_bucket_encryption(Bucket=BUCKET, ServerSideEncryptionConfiguration={"Rules": [rule]})
    aws.s3.put_object(**where, Body=b"x")

    aws.kms.disable_key(KeyId=key)
    assert outcome(aws.s3.get_object, **where, Range="bytes=0-0") == DISABLED[0]
    assert outcome(aws.s3.put_object, **where, Body=bytes(16 << 20)) == DISABLED[0]
    assert outcome(aws.s3.put_object, Bucket=BUCKET, Key="b", ServerSideEncryption="AES256") == "ok"

    own_key = {"Bucket": BUCKET, "Key": "own", "SSECustomerAlgorithm": "AES256", "SSECustomerKey": "k" * 32}
    assert [outcome(call, **own_key) for call in (aws.s3.put_object, aws.s3.get_object)] == ["ok", "ok"]

    aws.s3.delete_bucket_encryption(Bucket=BUCKET)
    aws.s3.put_object(Bucket=BUCKET, Key="c")
    aws.client("s3", endpoint_url=aws.upstream).put_object(**where, Body=b"x")
    assert outcome(aws.s3.get_object, **where) == "ok"


def context_for(tenant: str) -> dict[str, str]:
    """Return the argument that gives an object an encryption context."""
    return {"SSEKMSEncryptionContext": base64.b64encode(json.dumps({"tenant": tenant}).encode()).decode()}


def test_uploads_copies_and_versions_keep_their_seals(aws: Aws) -> None:
    """Catches an upload, a copy or an old version that loses its key or its writer's context."""
    key, other = aws.key(), aws.key()
    aws.s3.put_bucket_versioning(Bucket=BUCKET, VersioningConfiguration={"Status": "Enabled"})
    where, encrypted = {"Bucket": BUCKET, "Key": "a"}, {"ServerSideEncryption": "aws:kms", **context_for("a")}
    source = {"Bucket": BUCKET, "Key": "a b", "VersionId": aws.put("a b", other)["VersionId"]}
    aws.s3.put_object(Bucket=BUCKET, Key="a b", Body=b"plain")

    with aws.calls() as calls:
        upload = {"UploadId": aws.s3.create_multipart_upload(**where, **encrypted, SSEKMSKeyId=key)["UploadId"]}
        aws.s3.upload_part(**where, **upload, PartNumber=1, Body=b"x")
        part = aws.s3.upload_part_copy(**where, **upload, PartNumber=1, CopySource=source)["CopyPartResult"]
        parts = {"Parts": [{"PartNumber": 1, "ETag": part["ETag"]}]}
        aws.s3.complete_multipart_upload(**where, **upload, MultipartUpload=parts)
        aws.s3.copy_object(Bucket=BUCKET, Key="copy", CopySource=source, **encrypted, SSEKMSKeyId=key)
    generate, decrypt, of_source = ("GenerateDataKey", key), ("Decrypt", key), ("Decrypt", other)
    seen = [(call["operation"], call["decision"]["key_arn"]) for call in calls]
    assert seen == [generate, decrypt, of_source, decrypt, of_source, generate]

    s3 = aws.client("s3", **aws.role("tenant", allow("kms:Decrypt", "*", kms__EncryptionContext__tenant="a")))
    assert [outcome(s3.get_object, Bucket=BUCKET, Key=name) for name in ("a", "copy", "a b")] == OK
    assert outcome(s3.get_object, **source) == "AccessDenied"
    assert outcome(s3.copy_object, Bucket=BUCKET, Key="leak", CopySource=source) == "AccessDenied"
    assert not aws.notices()


def test_concurrent_overwrites_keep_their_own_seals(aws: Aws) -> None:
    """Catches a read that is judged by another write's seal, or that overtakes the seal of its own write."""
    keys, numbers = [aws.key(), aws.key()], itertools.count()
    aws.put("a", keys[0], b"0 first", **context_for("a"))
    reader = aws.role("reader", allow("kms:Decrypt", keys[0], kms__EncryptionContext__tenant="a"))
    clients = [aws.client("s3", **reader) for _ in range(16)]

    def work(s3: Any) -> None:
        for _ in range(15):
            number = next(numbers)
            # moto itself can fail a request that races with an overwrite.
            with contextlib.suppress(ClientError):
                aws.put("a", keys[number % 2], f"{number % 2} {number}".encode(), **context_for("a"))
            try:
                assert s3.get_object(Bucket=BUCKET, Key="a")["Body"].read().startswith(b"0")
            except ClientError as error:
                is_motos = error.response["ResponseMetadata"]["HTTPStatusCode"] == 500
                assert is_motos or keys[1] in str(error)  # noqa: PT017

    with ThreadPoolExecutor(len(clients)) as pool:
        list(pool.map(work, clients))
    decrypts = aws.cluster.calls("Decrypt")
    assert {call["status"] for call in decrypts} == {200, 400}
    assert all("tenant" in (call["encryption_context"] or {}) for call in decrypts)


@pytest.mark.parametrize("host", ["localhost", "s3.localhost.localstack.cloud"])
def test_a_bucket_can_be_in_the_host(aws: Aws, host: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Catches a request in virtual-hosted style that is not judged, or whose object gets another name."""
    resolve = socket.getaddrinfo
    monkeypatch.setattr(socket, "getaddrinfo", lambda _, *rest: resolve("127.0.0.1", *rest))
    config = Config(retries={"total_max_attempts": 1}, s3={"addressing_style": "virtual"})
    s3 = SESSION.client("s3", EU, endpoint_url=aws.cluster.endpoint.replace("127.0.0.1", host), config=config)
    key, where = aws.key(), {"Bucket": BUCKET, "Key": "in/host"}

    s3.put_object(**where, Body=b"x", ServerSideEncryption="aws:kms", SSEKMSKeyId=key)
    [call] = aws.cluster.calls("GenerateDataKey", US)
    assert call["encryption_context"] == {"aws:s3:arn": "arn:aws:s3:::data/in/host"}
    with aws.cluster.outage(US):
        assert outcome(s3.list_objects_v2, Bucket=BUCKET) == "ServiceUnavailable"
    aws.kms.disable_key(KeyId=key)
    assert [outcome(client.get_object, **where) for client in (s3, aws.s3)] == [DISABLED[0]] * 2


def test_a_presigned_url_acts_as_its_signer(aws: Aws) -> None:
    """Catches a URL that escapes its signer's permissions, and one without SigV4 that AWS would reject."""
    aws.put("a", aws.key(), ACL="public-read")
    where = {"Bucket": BUCKET, "Key": "a"}
    assert urllib.request.urlopen(aws.s3.generate_presigned_url("get_object", where)).read() == b"x"
    for url, expected in (
        (aws.client("s3", **aws.role("bare")).generate_presigned_url("get_object", where), (403, True)),
        (aws.client("s3", signature="s3").generate_presigned_url("get_object", where), (400, False)),
        (f"{aws.cluster.endpoint}/{BUCKET}/a", (400, False)),
    ):
        with pytest.raises(urllib.error.HTTPError) as raised:
            urllib.request.urlopen(url)
        assert (raised.value.status, b"role/bare" in raised.value.read()) == expected


def test_a_bucket_is_lost_with_its_region(aws: Aws) -> None:
    """Catches a failover that passes although it switches only its client's Region, and not its bucket."""
    s3 = aws.client("s3", EU)
    s3.create_bucket(Bucket="standby", CreateBucketConfiguration={"LocationConstraint": EU})
    s3.put_object(Bucket=BUCKET, Key="a", Body=b"x")
    with aws.cluster.outage(US):
        assert aws.write("b", aws.key(EU), "standby", region=EU) == OK
        assert outcome(s3.get_object, Bucket=BUCKET, Key="a") == "ServiceUnavailable"
        assert outcome(s3.copy_object, Bucket="standby", Key="a", CopySource="data/a") == "ServiceUnavailable"


def test_a_replica_secret_has_its_own_key(aws: Aws) -> None:
    """Catches a replica that needs its primary's key or Region, and a failover check that its managed key breaks."""
    home, standby, replica = aws.key(), aws.key(EU), aws.client("secretsmanager", EU)
    for name, key in (("own", {"KmsKeyId": standby}), ("default", {})):
        aws.secrets.create_secret(Name=name, SecretString="1", KmsKeyId=home, AddReplicaRegions=[{"Region": EU, **key}])
        aws.secrets.put_secret_value(SecretId=name, SecretString="2")
    assert aws.secrets.describe_secret(SecretId="own")["ReplicationStatus"][0]["KmsKeyId"] == standby
    assert [secret.get("KmsKeyId") for secret in replica.list_secrets()["SecretList"]] == [standby, None]

    # moto refuses this, so the replica keeps its key.
    aws.secrets.replicate_secret_to_regions(SecretId="own", AddReplicaRegions=[{"Region": EU}])
    as_role = aws.client("secretsmanager", EU, **aws.role("home", allow("kms:Decrypt", home)))
    with aws.cluster.outage(US):
        assert [outcome(replica.get_secret_value, SecretId=name) for name in ("own", "default")] == ["ok", "ok"]
        assert [outcome(as_role.get_secret_value, SecretId=name) for name in ("own", "default")] == [DENIED[1], "ok"]

    report = aws.control("failover/check", {"accept_keys": [home, standby]})
    assert (report["result"], "alias/aws/secretsmanager is not checked" in report["text"]) == ("ok", True)


def test_replication_never_fails_the_write(aws: Aws) -> None:
    """Catches a write that fails or hangs for its replica, and a refused replication that looks successful."""
    standby, replica = aws.key(EU), aws.client("secretsmanager", EU)
    aws.secrets.create_secret(Name="a", SecretString="1")
    aws.secrets.replicate_secret_to_regions(SecretId="a", AddReplicaRegions=[{"Region": EU, "KmsKeyId": standby}])

    def has_status(status: str) -> bool:
        return bool(aws.secrets.describe_secret(SecretId="a")["ReplicationStatus"][0]["Status"] == status)

    aws.client("kms", EU).disable_key(KeyId=standby)
    aws.secrets.put_secret_value(SecretId="a", SecretString="2")
    aws.cluster.wait_for(lambda: has_status("Failed"))
    aws.client("kms", EU).enable_key(KeyId=standby)
    missing = error_of(replica.get_secret_value, SecretId="a")
    assert missing["Error"]["Code"] == "ResourceNotFoundException"
    assert missing["ResponseMetadata"]["RequestId"] == aws.cluster.calls("GenerateDataKey", EU)[-1]["request_id"]
    assert replica.get_secret_value(SecretId="a", VersionStage="AWSPREVIOUS")["SecretString"] == "1"

    with aws.cluster.outage(EU, "hanging", kms_only=True):
        aws.client("secretsmanager", timeout=10).put_secret_value(SecretId="a", SecretString="3")
    assert replica.get_secret_value(SecretId="a")["SecretString"] == "3"
    aws.cluster.wait_for(lambda: has_status("InSync"))


EXPLORED = """
import boto3, botocore.config, botocore.exceptions, pytest

ONCE = botocore.config.Config(retries={"total_max_attempts": 1})

def test_it(keyrum_cluster):
    secrets = keyrum_cluster.client("secretsmanager", config=ONCE)
    with keyrum_cluster.setup():
        key = keyrum_cluster.client().create_key()["KeyMetadata"]["Arn"]
        secrets.delete_secret(SecretId="explored", ForceDeleteWithoutRecovery=True)
        secrets.create_secret(Name="explored", SecretString="x", KmsKeyId=key)
    assert secrets.get_secret_value(SecretId="explored")["SecretString"] == "x"

    s3 = keyrum_cluster.client("s3", "eu-west-1", config=ONCE)
    with keyrum_cluster.outage("us-east-1"), pytest.raises(botocore.exceptions.ClientError, match="Unavailable"):
        s3.list_objects_v2(Bucket="data")
"""


def test_the_explorer_sees_the_calls(aws: Aws, tmp_path: Path) -> None:
    """Catches calls that bypass the explorer or are made twice, and an error that it cannot trace to its fault."""
    (tmp_path / "test_it.py").write_text(EXPLORED)
    report = tmp_path / "report.json"
    faults = [f"--fault={fault}" for fault in ("reset", "key-disabled")]
    explorer = [find_program(), "lab", "explore", f"--forward={aws.upstream}", f"--account={ACCOUNT}", *faults]
    pytest_command = [sys.executable, "-m", "pytest", "-p", "keyrum.pytest_plugin", "test_it.py"]
    search_path = os.pathsep.join(str(Path(entry).absolute()) for entry in sys.path)
    environment = {**os.environ, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTHONPATH": search_path}

    command = [*explorer, f"--regions={US},{EU}", f"--json-file={report}", "--", *pytest_command]
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
    assert report.exists(), done.stdout + done.stderr
    [call] = json.loads(report.read_text())["calls"]
    assert (call["id"].rsplit("/", 1)[0], call["times"]) == (f"{US}/Decrypt", 1)
    verdicts = {fault: case["verdict"] for fault, case in call["cases"].items()}
    assert verdicts == {"reset": "failed", "key-disabled": "failed-safely"}
