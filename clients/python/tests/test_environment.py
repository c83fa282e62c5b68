"""The environment that the fixture gives to the application's own clients."""

from __future__ import annotations

import os
import sys
from pathlib import Path
from types import ModuleType

import boto3
import pytest
from botocore.handlers import BUILTIN_HANDLERS

from keyrum._environment import Override, client_variables, isolated_default_session
from keyrum._profiles import DEAD_ENDPOINT, ProfileReader
from keyrum._program import KeyrumError
from keyrum._services import ENDPOINT_VARIABLES

KEYS = "aws_access_key_id = mine\naws_secret_access_key = secret\n"
ENDPOINT = "http://127.0.0.1:4599"


@pytest.mark.gate
@pytest.mark.parametrize(
    ("variables", "config", "credentials", "expected"),
    [
        ({}, "", "", ("us-east-1", "test")),
        ({"AWS_SESSION_TOKEN": "stale"}, "", "", ("us-east-1", "test")),
        ({"AWS_ACCESS_KEY_ID": "mine", "AWS_SECRET_ACCESS_KEY": "secret"}, "", "", ("us-east-1", "mine")),
        ({"AWS_DEFAULT_REGION": "eu-west-1"}, "", "", ("eu-west-1", "test")),
        ({"AWS_REGION": "eu-west-1"}, "", "", ("eu-west-1", "test")),
        ({"AWS_IGNORE_CONFIGURED_ENDPOINT_URLS": "true"}, "", "", ("us-east-1", "test")),
        ({}, "[default]\nregion = eu-west-1\nignore_configured_endpoint_urls = true\n", "", ("eu-west-1", "test")),
        ({}, "", f"[default]\n{KEYS}", ("us-east-1", "mine")),
        ({}, "[profile app]\nregion = eu-west-1\n", f"[app]\n{KEYS}", ("us-east-1", "test")),
        ({"AWS_PROFILE": "app"}, "[profile app]\nregion = eu-west-1\n", f"[app]\n{KEYS}", ("eu-west-1", "mine")),
        ({"AWS_PROFILE": "my app"}, f'[profile "my app"]\n{KEYS}', "", ("us-east-1", "mine")),
    ],
)
def test_only_missing_settings_are_supplied(
    monkeypatch: pytest.MonkeyPatch,
    tmp_path: Path,
    variables: dict[str, str],
    config: str,
    credentials: str,
    expected: tuple[str, str],
) -> None:
    (tmp_path / "config").write_text(config)
    (tmp_path / "credentials").write_text(credentials)
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    override = Override(client_variables(ENDPOINT, "us-east-1"))
    try:
        session = boto3.Session()
        assert session.client("sts").meta.endpoint_url == ENDPOINT
        assert (session.region_name, session.get_credentials().access_key) == expected
        assert session.get_credentials().token is None
    finally:
        override.undo()


@pytest.mark.gate
def test_fips_and_dual_stack_are_turned_off(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """Catches a setting with which the SDK of a child process rejects the cluster's endpoint."""
    monkeypatch.setenv("AWS_USE_FIPS_ENDPOINT", "true")
    (tmp_path / "config").write_text("[default]\nuse_dualstack_endpoint = true\n")
    variables = client_variables(ENDPOINT, "us-east-1")
    assert variables["AWS_USE_FIPS_ENDPOINT"] == variables["AWS_USE_DUALSTACK_ENDPOINT"] == "false"


@pytest.mark.gate
@pytest.mark.parametrize("other", [None, "AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_IAM", "profile", "moto"])
def test_iam_is_redirected_unless_another_emulator_has_it(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, other: str
) -> None:
    monkeypatch.setenv("AWS_ENDPOINT_URL_KMS", "http://127.0.0.1:5000")
    if other == "profile":
        (tmp_path / "config").write_text("[default]\nendpoint_url = http://127.0.0.1:5000\n")
    elif other and other != "moto":
        monkeypatch.setenv(other, "http://127.0.0.1:5000")

    # The exporter's tests need moto, so it is installed.
    if other != "moto":
        monkeypatch.delitem(sys.modules, "moto", raising=False)
        monkeypatch.setattr("importlib.util.find_spec", lambda _: None)
    assert client_variables(ENDPOINT, "us-east-1").get("AWS_ENDPOINT_URL_IAM") == (None if other else ENDPOINT)


@pytest.mark.gate
@pytest.mark.parametrize("obstacle", [None, "no upstream", "AWS_ENDPOINT_URL", "endpoint_url", "services", "moto"])
def test_a_forwarding_cluster_serves_all_services(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, obstacle: str | None
) -> None:
    """Catches an S3 client that calls AWS despite --forward, or that is taken from the user's emulator or mock."""
    monkeypatch.setitem(sys.modules, "moto", ModuleType("moto"))
    if obstacle != "moto":
        monkeypatch.delitem(sys.modules, "moto")
    if obstacle == "AWS_ENDPOINT_URL":
        monkeypatch.setenv(obstacle, "http://127.0.0.1:5000")
    elif obstacle in ("endpoint_url", "services"):
        (tmp_path / "config").write_text(f"[default]\n{obstacle} = mine\n[services mine]\ns3 =\n endpoint_url = mine")

    variables = client_variables(ENDPOINT, "us-east-1", forwards=obstacle != "no upstream")
    assert variables.get("AWS_ENDPOINT_URL") == (None if obstacle else ENDPOINT)


@pytest.mark.gate
@pytest.mark.parametrize("setting", ["role_arn", "credential_process", "sso_session"])
def test_a_credential_source_counts_without_being_resolved(tmp_path: Path, setting: str) -> None:
    (tmp_path / "config").write_text(f"[default]\n{setting} = unresolvable\n")
    assert "AWS_ACCESS_KEY_ID" not in client_variables(ENDPOINT, "us-east-1")


@pytest.mark.gate
def test_a_malformed_file_is_left_to_the_sdk(tmp_path: Path) -> None:
    (tmp_path / "config").write_text("not a profile")
    assert client_variables(ENDPOINT, "us-east-1")["AWS_REGION"] == "us-east-1"


def test_the_binary_is_asked_again_only_after_a_change(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """Catches a process for each test or for each session's keys, and a response that outlives its profile."""
    reader = ProfileReader()
    monkeypatch.setenv("AWS_SESSION_TOKEN", "first")
    first = reader.ask(os.environ)
    monkeypatch.setenv("AWS_SESSION_TOKEN", "second")
    assert reader.ask(os.environ) is first

    (tmp_path / "config").write_text("[default]\nregion = eu-west-1\n[profile app]\nregion = ap-south-1\n")
    assert reader.ask(os.environ)["profile"]["region"] == "eu-west-1"
    monkeypatch.setenv("AWS_PROFILE", "app")
    assert reader.ask_about_profile(os.environ)["profile"]["region"] == "ap-south-1"


def test_no_client_reaches_aws_without_the_binary(monkeypatch: pytest.MonkeyPatch) -> None:
    """Catches variables that stay as they are, or that are guessed for a running cluster, if the binary is missing."""
    monkeypatch.setenv("KEYRUM_BIN", "missing")
    endpoints = ProfileReader().ask(os.environ, DEAD_ENDPOINT)["endpoints"]
    assert endpoints == dict.fromkeys(ENDPOINT_VARIABLES, DEAD_ENDPOINT)
    with pytest.raises(KeyrumError, match="missing is not an executable file"):
        ProfileReader().ask(os.environ, ENDPOINT)


@pytest.mark.gate
@pytest.mark.parametrize("exists", [False, True])
def test_the_default_session_does_not_keep_test_credentials(monkeypatch: pytest.MonkeyPatch, exists: bool) -> None:
    session = boto3.Session(region_name="eu-west-1") if exists else None
    monkeypatch.setattr(boto3, "DEFAULT_SESSION", session)
    override = Override(client_variables(ENDPOINT, "us-east-1"))
    with isolated_default_session():
        meta = boto3.client("sts").meta
    override.undo()
    assert (meta.endpoint_url, meta.region_name) == (ENDPOINT, "eu-west-1" if exists else "us-east-1")
    assert boto3.DEFAULT_SESSION is session
    assert session is None or session.get_credentials() is None


@pytest.mark.gate
def test_default_sessions_share_only_their_models(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """Catches models that are loaded again in every test, and models from another test's search path."""

    def model_and_session() -> tuple[object, object]:
        with isolated_default_session():
            client = boto3.client("kms", "us-east-1")
            return client.meta.service_model.metadata, boto3.DEFAULT_SESSION

    monkeypatch.setattr(boto3, "DEFAULT_SESSION", None)
    first, second = model_and_session(), model_and_session()
    assert first[0] is second[0]
    assert first[1] is not second[1]

    monkeypatch.setenv("AWS_DATA_PATH", str(tmp_path))
    assert model_and_session()[0] is not first[0]


def test_default_sessions_share_no_added_handler(monkeypatch: pytest.MonkeyPatch) -> None:
    """Catches a handler that reaches the next test, and one of botocore's list, such as moto's, that is missed."""
    called: list[str] = []

    def create_client() -> None:
        with isolated_default_session():
            boto3.setup_default_session(region_name="us-east-1")
            boto3.DEFAULT_SESSION.events.register("creating-client-class", lambda **_: called.append("test"))
            boto3.client("kms")

    create_client()
    added = ("creating-client-class", lambda **_: called.append("library"))
    monkeypatch.setattr("botocore.handlers.BUILTIN_HANDLERS", [*BUILTIN_HANDLERS, added])
    create_client()
    assert called == ["test", "library", "test"]
