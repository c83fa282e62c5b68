"""A cluster by hand, with the real SDK."""

from __future__ import annotations

import functools
import json
import os
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest
from botocore.exceptions import ClientError

import keyrum


def test_a_cluster_starts_is_used_and_ends_within_a_second() -> None:
    def once() -> float:
        began = time.monotonic()
        with keyrum.Cluster() as cluster:
            kms = cluster.client()
            key = kms.create_key()["KeyMetadata"]["KeyId"]
            sealed = kms.encrypt(KeyId=key, Plaintext=b"hello")["CiphertextBlob"]
            assert kms.decrypt(CiphertextBlob=sealed)["Plaintext"] == b"hello"
            process = cluster.facts["regions"]["us-east-1"]["nodes"][0]["pid"]
        took = time.monotonic() - began
        assert not _is_there(process)
        return took

    # A busy machine takes longer now and then, and a slow start takes longer always.
    assert any(once() < 1 for _ in range(20))


def test_a_region_goes_on_without_its_leader() -> None:
    with keyrum.Cluster(regions=["us-east-1", "eu-west-1"], nodes=3, strict=False) as cluster:
        kms = cluster.client("kms", region_name="us-east-1")
        key = kms.create_key(MultiRegion=True)["KeyMetadata"]["KeyId"]
        cluster.kill("us-east-1/leader")
        assert cluster.wait_for(lambda: kms.describe_key(KeyId=key))
        cluster.heal()

        cluster.pause("us-east-1/1")
        cluster.resume("us-east-1/1")
        cluster.restart("us-east-1/1")
        cluster.cut("us-east-1", "eu-west-1")
        assert "cut from eu-west-1" in cluster.command("fault", "status")
        cluster.heal()
        kms.replicate_key(KeyId=key, ReplicaRegion="eu-west-1")
        there = cluster.client("kms", region_name="eu-west-1")
        assert there.describe_key(KeyId=key)["KeyMetadata"]["Arn"].startswith("arn:aws:kms:eu-west-1:")


@pytest.mark.gate
def test_time_passes_when_it_is_told_to() -> None:
    with keyrum.Cluster(regions=["us-east-1"]) as cluster:
        kms = cluster.client()
        key = kms.create_key()["KeyMetadata"]["KeyId"]
        kms.schedule_key_deletion(KeyId=key, PendingWindowInDays=7)
        cluster.advance("8d")
        with pytest.raises(kms.exceptions.NotFoundException):
            kms.describe_key(KeyId=key)


@pytest.mark.gate
def test_an_sdk_retries_what_it_is_told_to() -> None:
    with keyrum.Cluster(regions=["us-east-1"]) as cluster:
        kms = cluster.client()
        cluster.answer("ThrottlingException", "ListKeys", times=2)
        assert kms.list_keys()["ResponseMetadata"]["RetryAttempts"] == 2
        # The change is made, the SDK tries again, and there are two keys.
        cluster.answer("KMSInternalException", "CreateKey", times=1, after_change=True)
        kms.create_key()
        assert len(kms.list_keys()["Keys"]) == 2
        with pytest.raises(keyrum.KeyrumError, match="did you mean Decrypt"):
            cluster.answer("ThrottlingException", "decrypt")


@pytest.mark.gate
def test_seed_files_are_required_of_the_explorer() -> None:
    """Catches a test that the explorer runs without its roles, and therefore as the root user."""
    program = "import keyrum; keyrum.Cluster(seed_files=['app.yaml']).start()"
    command = [keyrum.find_program(), "lab", "explore", "--", sys.executable, "-c", program]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    assert "pass --seed-file" in result.stdout + result.stderr


@pytest.mark.parametrize("enforce_iam", [False, True])
def test_an_unknown_role_is_marked_or_rejected(
    enforce_iam: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Catches an `enforce_iam` that has no effect, also under the explorer, and a call that hides its unknown role."""
    role = "arn:aws:iam::000000000000:role/typo"
    with keyrum.Cluster(enforce_iam=enforce_iam) as cluster:
        assume = functools.partial(cluster.client("sts").assume_role, RoleArn=role, RoleSessionName="test")
        (tmp_path / "ready.json").write_text(json.dumps(cluster.facts))
        monkeypatch.setenv("KEYRUM_EXPLORE_READY_FILE", str(tmp_path / "ready.json"))
        if enforce_iam:
            with keyrum.Cluster(enforce_iam=True), pytest.raises(ClientError, match="AccessDenied"):
                assume()
            return
        with pytest.raises(keyrum.KeyrumError, match="--enforce-iam"):
            keyrum.Cluster(enforce_iam=True).start()
        session = assume()["Credentials"]
        cluster.client(
            aws_access_key_id=session["AccessKeyId"],
            aws_secret_access_key=session["SecretAccessKey"],
            aws_session_token=session["SessionToken"],
        ).list_keys()
        cluster.client().list_keys()
        assert [call["undeclared_role"] for call in cluster.calls()] == [role, None]


@pytest.mark.gate
def test_what_cannot_be_done_is_said(capfd: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(keyrum.KeyrumError, match="nowhere"):
        keyrum.Cluster(regions=["nowhere"]).start()
    with pytest.raises(keyrum.KeyrumError, match="nothing/here is not an executable file"):
        keyrum.Cluster(program="nothing/here").start()
    cluster = keyrum.Cluster(flags=["--client-context=us-esat-1:aws:SecureTransport=true"])
    with pytest.raises(keyrum.KeyrumError, match="not started"):
        cluster.client()
    with pytest.raises(ZeroDivisionError), cluster:  # noqa: PT012
        with pytest.raises(keyrum.KeyrumError, match="there is no node us-east-1/9"):
            cluster.kill("us-east-1/9")
        with pytest.raises(TimeoutError):
            cluster.wait_for(lambda: False, within=0.01)
        raise ZeroDivisionError
    assert "us-esat-1" in capfd.readouterr().err


@pytest.mark.gate
def test_a_missing_program_is_named(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.delenv("KEYRUM_BIN")
    monkeypatch.setenv("PATH", str(tmp_path))
    script = tmp_path / "keyrum"
    script.write_text("#!/bin/sh\n")
    script.chmod(0o755)
    monkeypatch.setattr("keyrum._program.INSIDE", tmp_path / "bin" / "keyrum")
    with pytest.raises(keyrum.KeyrumError, match="KEYRUM_BIN"):
        keyrum.find_program()


@pytest.mark.gate
def test_no_cluster_outlives_its_process() -> None:
    code = "import keyrum; print(keyrum.Cluster().start().facts['regions']['us-east-1']['nodes'][0]['pid']); input()"
    with subprocess.Popen([sys.executable, "-uc", code], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as user:
        assert user.stdout is not None
        cluster = int(user.stdout.readline())
        user.send_signal(signal.SIGKILL)
    deadline = time.monotonic() + 10
    while _is_there(cluster):
        assert time.monotonic() < deadline, "the cluster goes on"
        time.sleep(0.01)


def _is_there(process: int) -> bool:
    try:
        os.kill(process, 0)
    except ProcessLookupError:
        return False
    return True
