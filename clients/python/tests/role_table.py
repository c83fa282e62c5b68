"""The ways to create a client, crossed with the ways to select a role. `test_roles.py` runs this file as a project.

`as_role` and its flag apply to every client. A selection in the environment applies to default credentials, and that of
`environment_of` also to other processes. The remaining clients have asked for the root user, with explicit keys.
"""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
import urllib.request
from collections.abc import Mapping
from typing import Any, Callable

import aiobotocore.session
import boto3
import pytest

import keyrum

KEYS = {"aws_access_key_id": "made-up", "aws_secret_access_key": "made-up"}
KEY_VARIABLES = {name.upper(): value for name, value in KEYS.items()}

# The variables that the usual fixture for moto sets.
MOTO_VARIABLES = {**KEY_VARIABLES, "AWS_SESSION_TOKEN": "made-up", "AWS_SECURITY_TOKEN": "made-up"}

IMPORTED = boto3.client("sts")


def name_in(arn: str) -> str:
    return "root" if arn.endswith(":root") else arn.split("/")[1]


def caller(client: Any) -> str:
    return name_in(client.get_caller_identity()["Arn"])


async def async_caller(**settings: str) -> str:
    async with aiobotocore.session.get_session().create_client("sts", **settings) as client:
        return name_in((await client.get_caller_identity())["Arn"])


def child_caller(env: Mapping[str, str] | None = None, **settings: str) -> str:
    code = f"import boto3; print(boto3.client('sts', **{settings}).get_caller_identity()['Arn'], end='')"
    return name_in(subprocess.check_output([sys.executable, "-c", code], env=env, text=True))


def after(variables: Mapping[str, str], find: Callable[[], str] = child_caller) -> str:
    with pytest.MonkeyPatch.context() as patch:
        for name, value in variables.items():
            patch.setenv(name, value)
        return find()


def unsigned_caller() -> str:
    url = f"{os.environ['AWS_ENDPOINT_URL_STS']}/?Action=GetCallerIdentity"
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url) as response:
        return name_in(response.read().decode().partition("<Arn>")[2].partition("</Arn>")[0])


class Clients:
    """The rows of the table, in groups. The clients that exist before a selection are created here."""

    def __init__(self, cluster: keyrum.Cluster) -> None:
        with cluster.as_role(None):
            iam = cluster.client("iam")
            iam.create_user(UserName="ada")
            key = iam.create_access_key(UserName="ada")["AccessKey"]
            iam.create_service_linked_role(AWSServiceName="rds.amazonaws.com")
            earlier, earlier_with_keys = boto3.client("sts"), boto3.client("sts", **KEYS)
            copied = dict(os.environ)
        user_keys = {"aws_access_key_id": key["AccessKeyId"], "aws_secret_access_key": key["SecretAccessKey"]}

        self.default: dict[str, Callable[[], str]] = {
            "imported": lambda: caller(IMPORTED),
            "earlier": lambda: caller(earlier),
            "new": lambda: caller(boto3.client("sts")),
            "new session": lambda: caller(boto3.Session().client("sts")),
            "aiobotocore": lambda: asyncio.run(async_caller()),
            "child": child_caller,
        }
        self.at_url: dict[str, Callable[[], str]] = {
            "child with keys in its code": lambda: child_caller(None, **KEYS),
            "child after moto's fixture": lambda: after(MOTO_VARIABLES),
            "earlier after moto's fixture": lambda: after(MOTO_VARIABLES, lambda: caller(earlier)),
            "new after moto's fixture": lambda: after(MOTO_VARIABLES, lambda: caller(boto3.Session().client("sts"))),
            "aiobotocore after moto's fixture": lambda: after(MOTO_VARIABLES, lambda: asyncio.run(async_caller())),
            "new with keys and the variable's URL": lambda: caller(
                boto3.client("sts", endpoint_url=os.environ["AWS_ENDPOINT_URL_STS"], **KEYS)
            ),
            "unsigned request": unsigned_caller,
        }
        self.explicit: dict[str, Callable[[], str]] = {
            "cluster.client": lambda: caller(cluster.client("sts")),
            "earlier with keys": lambda: caller(earlier_with_keys),
            "new with keys": lambda: caller(boto3.client("sts", **KEYS)),
            "new with keys and endpoint": lambda: caller(boto3.client("sts", endpoint_url=cluster.endpoint, **KEYS)),
            "profile with keys": lambda: caller(boto3.Session(profile_name="keys").client("sts")),
            "aiobotocore with keys": lambda: asyncio.run(async_caller(**KEYS)),
            "child with a copied environment": lambda: child_caller({**copied, **KEY_VARIABLES}),
            "child with cluster.environment": lambda: child_caller({**copied, **cluster.environment, **KEY_VARIABLES}),
            "child after a fixture with the endpoint": lambda: after(
                {**MOTO_VARIABLES, "AWS_ENDPOINT_URL_STS": cluster.endpoint}
            ),
        }
        self.user = boto3.client("sts", **user_keys)
        self.session = cluster.client("sts", role="AWSServiceRoleForRDS")

    def check(self, *, default: str, at_url: str, explicit: str) -> None:
        groups = [(self.default, default), (self.at_url, at_url), (self.explicit, explicit)]
        found = {row: find() for rows, _ in groups for row, find in rows.items()}
        assert found == {row: expected for rows, expected in groups for row in rows}
        assert caller(self.user) == ("ada" if explicit == "root" else explicit)
        assert caller(self.session) == "AWSServiceRoleForRDS"


@pytest.fixture
def clients(keyrum_cluster: keyrum.Cluster) -> Clients:
    return Clients(keyrum_cluster)


def test_role_of_the_suite(clients: Clients) -> None:
    clients.check(default="app", at_url="app", explicit="app")


def test_as_role(keyrum_cluster: keyrum.Cluster, clients: Clients) -> None:
    keyrum_cluster.as_role("app")
    clients.check(default="app", at_url="app", explicit="app")


def test_no_selection_remains(clients: Clients) -> None:
    clients.check(default="root", at_url="root", explicit="root")


def test_as_role_none(keyrum_cluster: keyrum.Cluster, clients: Clients) -> None:
    with keyrum_cluster.as_role("app"), keyrum_cluster.as_role(None):
        clients.check(default="root", at_url="root", explicit="root")


def test_environment_of(keyrum_cluster: keyrum.Cluster, clients: Clients, monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in keyrum_cluster.environment_of("app").items():
        monkeypatch.setenv(name, value)
    clients.check(default="app", at_url="app", explicit="root")


def test_environment_of_under_as_role_none(
    keyrum_cluster: keyrum.Cluster, clients: Clients, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name, value in keyrum_cluster.environment_of("app").items():
        monkeypatch.setenv(name, value)
    earlier = dict(os.environ)
    with keyrum_cluster.as_role(None):
        clients.check(default="app", at_url="root", explicit="root")
        assert child_caller(earlier, **KEYS) == "root"
    assert unsigned_caller() == "app"


def test_only_the_url_of_a_selection_ends(keyrum_cluster: keyrum.Cluster) -> None:
    url = keyrum_cluster.environment_of("app")["AWS_ENDPOINT_URL_STS"]
    lasting = boto3.client("sts", endpoint_url=url, **KEYS)
    with keyrum_cluster.as_role("app"):
        scoped = boto3.client("sts", endpoint_url=os.environ["AWS_ENDPOINT_URL_STS"], **KEYS)
    assert (caller(lasting), caller(scoped)) == ("app", "root")


def test_profile(clients: Clients, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("AWS_PROFILE", "app")
    clients.check(default="app", at_url="root", explicit="root")
