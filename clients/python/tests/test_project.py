"""The project file, keyrum.toml."""

from __future__ import annotations

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

import keyrum
from keyrum._program import find_program

PROJECT = Path(__file__).parents[2] / "project"
DENIAL = "service control policy"

FAILOVER_TEST = """
import boto3, botocore.config, botocore.exceptions

def encrypt():
    config = botocore.config.Config(retries={"total_max_attempts": 1})
    try:
        boto3.client("kms", "us-east-1", config=config).encrypt(KeyId="alias/orders", Plaintext=b"row")
    except (botocore.exceptions.ClientError, botocore.exceptions.BotoCoreError):
        boto3.client("kms", "eu-west-1", config=config).encrypt(KeyId="alias/orders", Plaintext=b"row")

def test_failover(keyrum_cluster):
    with keyrum_cluster.as_role("app"), keyrum_cluster.outage("us-east-1"):
        encrypt()

if __name__ == "__main__":
    encrypt()
"""


@pytest.mark.gate
@pytest.mark.parametrize("has_organization", [True, False])
def test_every_tool_gives_the_same_verdict(pytester: pytest.Pytester, *, has_organization: bool) -> None:
    """Catches a tool that does not load a project's keys, roles and guardrails without being given flags."""
    shutil.copytree(PROJECT, pytester.path, dirs_exist_ok=True)
    if not has_organization:
        pytester.makefile(".toml", keyrum='seed_files = ["keys.tfstate"]')
    test = str(pytester.makepyfile(FAILOVER_TEST))

    question = ["--role=app", "--fault=outage", "--must-fail-over", "--may-fail"]
    for command in [
        [sys.executable, "-m", "pytest"],
        [find_program(), "lab", "explore", *question, "--", sys.executable, str(test)],
        [find_program(), "failover", "check", "--lose=us-east-1"],
    ]:
        result = subprocess.run(command, capture_output=True, text=True, check=False)
        output = result.stdout + result.stderr
        assert (result.returncode, DENIAL in output) == (int(has_organization), has_organization), output
        assert not has_organization or "keyrum.toml" in output


def test_the_fixture_uses_the_project_of_the_root_directory(pytester: pytest.Pytester) -> None:
    """Catches a fixture that depends on the working directory, or whose early clients get another first Region."""
    root = pytester.mkdir("root")
    (root / "keyrum.toml").write_text('regions = ["ap-south-1"]\nenforce_iam = true')
    (root / "pytest.ini").write_text("[pytest]\nkeyrum_enforce_iam = false")
    (root / "test_it.py").write_text(
        "import boto3\n"
        "kms = boto3.client('kms')\n"
        "def test_it(keyrum_cluster):\n"
        "    assert keyrum_cluster.regions == [kms.meta.region_name] == ['ap-south-1']\n"
        "    assert 'enforce_iam overridden' in keyrum_cluster.output()\n"
    )
    pytester.runpytest_subprocess("root").assert_outcomes(passed=1)

    (root / "keyrum.toml").write_text("region = []")
    (root / "test_it.py").write_text("def test_it(keyrum_cluster): ...\ndef test_other(): ...")
    result = pytester.runpytest_subprocess("root")
    result.assert_outcomes(passed=1, errors=1)
    assert "keyrum.toml, line 1" in result.stdout.str()


def test_no_project_gives_an_empty_cluster(monkeypatch: pytest.MonkeyPatch) -> None:
    """Catches a `Cluster` that ignores the project of its working directory, or that cannot do without it."""
    monkeypatch.chdir(PROJECT)
    for flags, count in [([], 1), (["--no-project"], 0)]:
        with keyrum.Cluster(flags=flags) as cluster:
            assert len(cluster.client("kms").list_keys()["Keys"]) == count
