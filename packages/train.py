"""Exercise a keyrum binary as its users do, to record a profile for the compiler. Usage: train.py BINARY.

boto3 builds and signs every request. It is too slow to load a server, so frequent requests are then repeated on
several connections. Any failed call or unclean exit fails the training, because a killed process writes no profile.
Asymmetric keys get few calls, because their arithmetic would dominate the profile.
"""

from __future__ import annotations

import contextlib
import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from http.client import HTTPConnection
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import boto3
from botocore.config import Config

HOME, STANDBY = "us-east-1", "eu-west-1"
ROOT = {"AccessKeyId": "test", "SecretAccessKey": "test"}
CONTEXT = {"tenant": "example", "table": "orders"}
CONNECTIONS = 16
TIMEOUT_SECONDS = 120


class Client:
    """An SDK client that can repeat its last request."""

    def __init__(self, url: str, service: str, region: str = HOME, keys: dict[str, str] = ROOT) -> None:
        self.sdk = boto3.client(
            service,
            region,
            endpoint_url=url,
            aws_access_key_id=keys["AccessKeyId"],
            aws_secret_access_key=keys["SecretAccessKey"],
            aws_session_token=keys.get("SessionToken"),
            config=Config(retries={"total_max_attempts": 1}, proxies={}),
        )
        self.sdk.meta.events.register("before-send", self._remember)

    def _remember(self, request: Any, **_: Any) -> None:
        self._request = request

    def repeat(self, rounds: int, reads: str | None = None) -> None:
        """Send the last request on all connections at once, `rounds` times, optionally in another read mode."""
        request = self._request
        headers = {**request.headers, **({"x-keyrum-consistency": reads} if reads else {})}
        address = urlsplit(request.url).netloc
        connections = [HTTPConnection(address, timeout=TIMEOUT_SECONDS) for _ in range(CONNECTIONS)]
        for _ in range(rounds):
            for connection in connections:
                connection.request("POST", "/", request.body, headers)
            for connection in connections:
                response = connection.getresponse()
                body = response.read()
                if response.status != 200:
                    sys.exit(f"train.py: {headers['X-Amz-Target']!r} failed with {response.status}: {body!r}")
        for connection in connections:
            connection.close()


def run(*arguments: str) -> None:
    """Run a keyrum command, and show its output only if it fails."""
    result = subprocess.run([sys.argv[1], *arguments], capture_output=True, text=True, check=False)
    if result.returncode:
        sys.exit(f"train.py: `keyrum {' '.join(arguments)}` failed:\n{result.stdout}{result.stderr}")


@contextlib.contextmanager
def serve(directory: Path, *arguments: str) -> Iterator[str]:
    """Run a cluster, and yield its endpoint."""
    ready = directory / f"{arguments[0]}.json"
    command = [sys.argv[1], *arguments, f"--ready-file={ready}"]
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL) as process:
        try:
            deadline = time.monotonic() + TIMEOUT_SECONDS
            while not ready.exists():
                if process.poll() is not None or time.monotonic() > deadline:
                    sys.exit(f"train.py: `keyrum {arguments[0]}` did not start")
                time.sleep(0.1)
            yield json.loads(ready.read_text())["endpoint"]
        finally:
            process.terminate()
    if process.returncode:
        sys.exit(f"train.py: `keyrum {arguments[0]}` exited with {process.returncode}")


def policy(**statement: Any) -> str:
    """Return a policy with one Allow statement."""
    return json.dumps({"Version": "2012-10-17", "Statement": [{"Effect": "Allow", **statement}]})


def application(url: str, key: str) -> Client:
    """Return the client of a role that may use the key, partly through a policy and partly through a grant."""
    iam = Client(url, "iam").sdk
    trust = policy(Principal={"AWS": "000000000000"}, Action="sts:AssumeRole")
    role = iam.create_role(RoleName="app", AssumeRolePolicyDocument=trust)["Role"]["Arn"]
    condition = {"StringEquals": {"kms:EncryptionContext:tenant": CONTEXT["tenant"]}}
    document = policy(Action=["kms:Encrypt", "kms:GenerateDataKey*"], Resource=key, Condition=condition)
    iam.put_role_policy(RoleName="app", PolicyName="kms", PolicyDocument=document)
    Client(url, "kms").sdk.create_grant(KeyId=key, GranteePrincipal=role, Operations=["Decrypt", "DescribeKey"])
    session = Client(url, "sts").sdk.assume_role(RoleArn=role, RoleSessionName="app")["Credentials"]
    return Client(url, "kms", keys=session)


def use_key(client: Client, name: str, rounds: int) -> None:
    """Encrypt and decrypt, directly and with data keys."""
    for size, reads in ((32, None), (300, "lease"), (3000, None)):
        blob = client.sdk.encrypt(KeyId=name, Plaintext=os.urandom(size), EncryptionContext=CONTEXT)["CiphertextBlob"]
        client.repeat(rounds, reads)
        client.sdk.decrypt(CiphertextBlob=blob, EncryptionContext=CONTEXT)
        client.repeat(rounds, reads)
    client.sdk.generate_data_key(KeyId=name, KeySpec="AES_256", EncryptionContext=CONTEXT)
    client.repeat(rounds)
    client.sdk.describe_key(KeyId=name)
    client.repeat(rounds)


def manage_keys(client: Client, rounds: int) -> None:
    """Create, list, change and delete keys of several kinds."""
    kms = client.sdk
    for parameters in ({}, {"Description": "orders", "Tags": [{"TagKey": "team", "TagValue": "payments"}]}):
        key = kms.create_key(**parameters)["KeyMetadata"]["KeyId"]
        client.repeat(2 * rounds)
    kms.tag_resource(KeyId=key, Tags=[{"TagKey": "stage", "TagValue": "test"}])
    client.repeat(rounds)
    kms.put_key_policy(KeyId=key, Policy=kms.get_key_policy(KeyId=key)["Policy"])
    for change in (kms.enable_key_rotation, kms.disable_key, kms.schedule_key_deletion, kms.cancel_key_deletion):
        change(KeyId=key)
    for listing in (kms.list_keys, kms.list_aliases):
        listing()
        client.repeat(1)
    key = kms.create_key(KeySpec="HMAC_256", KeyUsage="GENERATE_VERIFY_MAC")["KeyMetadata"]["KeyId"]
    kms.generate_mac(KeyId=key, Message=b"message", MacAlgorithm="HMAC_SHA_256")
    client.repeat(rounds)


def sign(kms: Any) -> None:
    """Use each kind of signing key once, so that the compiler does not treat its code as unused."""
    for spec, algorithm in (
        ("RSA_2048", "RSASSA_PSS_SHA_256"),
        ("ECC_NIST_P256", "ECDSA_SHA_256"),
        ("ECC_NIST_P521", "ECDSA_SHA_512"),
        ("ECC_SECG_P256K1", "ECDSA_SHA_256"),
        ("ML_DSA_65", "ML_DSA_SHAKE_256"),
    ):
        key = kms.create_key(KeySpec=spec, KeyUsage="SIGN_VERIFY")["KeyMetadata"]["KeyId"]
        request = {"KeyId": key, "Message": b"message", "SigningAlgorithm": algorithm}
        kms.verify(**request, Signature=kms.sign(**request)["Signature"])


def move_primaries(url: str, kms: Any, count: int) -> None:
    """Replicate and rotate multi-Region keys, and move their primaries."""
    keys = [kms.create_key(MultiRegion=True)["KeyMetadata"]["KeyId"] for _ in range(count)]
    for change, parameters in (
        (kms.replicate_key, {"ReplicaRegion": STANDBY}),
        (kms.rotate_key_on_demand, {}),
        (kms.update_primary_region, {"PrimaryRegion": STANDBY}),
    ):
        for key in keys:
            change(KeyId=key, **parameters)
        run("test", "settle", f"--endpoint={url}")


def exercise(url: str, rounds: int) -> None:
    """Run every workload against an empty cluster."""
    root = Client(url, "kms")
    key = root.sdk.create_key()["KeyMetadata"]
    root.sdk.create_alias(AliasName="alias/orders", TargetKeyId=key["KeyId"])
    use_key(root, key["KeyId"], rounds)
    use_key(root, key["Arn"], rounds)
    use_key(application(url, key["Arn"]), "alias/orders", rounds)
    manage_keys(root, rounds)
    move_primaries(url, root.sdk, rounds)


def train(directory: Path) -> None:
    """Run each of the three run modes."""
    # The developer's own settings must not reach the clusters or the clients.
    for name in [name for name in os.environ if name.startswith(("AWS_", "KEYRUM_"))]:
        del os.environ[name]
    os.environ.update(TMPDIR=str(directory), AWS_CONFIG_FILE=os.devnull)
    topology = directory / "topology.toml"
    nodes = "nodes = [{ id = 1 }, { id = 2 }, { id = 3 }]"
    regions = "".join(f'[[region]]\nname = "{name}"\n{nodes}\n' for name in (HOME, STANDBY))
    topology.write_text(f'port = 0\ncredentials = "any"\ntest_clock = true\n{regions}')
    print("train.py: a cluster of processes", flush=True)
    with serve(directory, "cluster", "up", f"--config={topology}", f"--data={directory / 'data'}") as url:
        exercise(url, 150)
    print("train.py: a test suite's cluster", flush=True)
    with serve(directory, "dev", "--ephemeral", "--port=0") as url:
        sign(Client(url, "kms").sdk)
        for _ in range(10):
            exercise(url, 5)
            run("test", "reset", f"--endpoint={url}")
    print("train.py: simulations", flush=True)
    run("lab", "sim", "--seed=1", "--seeds=6")


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    with tempfile.TemporaryDirectory() as temporary:
        train(Path(temporary))
