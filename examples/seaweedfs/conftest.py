"""Starts SeaweedFS, a real S3 server, with Keyrum as its KMS. Needs `weed` on the PATH."""

import contextlib
import json
import socket
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import boto3
import pytest
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError

import keyrum

LOOPBACK = "127.0.0.1"
REGION = "us-east-1"
START_SECONDS_MAX = 120

# Each part of SeaweedFS listens on one port for HTTP, and on one for gRPC.
PARTS = ["master", "volume", "filer", "s3"]
PORT_FLAGS = [f"{part}.{port}" for part in PARTS for port in ["port", "port.grpc"]]


def s3_settings(keyrum_endpoint: str) -> dict[str, Any]:
    """Return the contents of SeaweedFS's `-s3.config` file: one S3 user, and Keyrum as the KMS provider."""
    provider = {
        "type": "aws",
        "endpoint": keyrum_endpoint,
        "region": REGION,
        "access_key": "test",
        "secret_key": "test",
        # A cached data key could hide a disabled key or an outage.
        "cache_enabled": False,
    }
    user = {"name": "test", "credentials": [{"accessKey": "test", "secretKey": "test"}], "actions": ["Admin"]}
    return {"identities": [user], "kms": {"default_provider": "keyrum", "providers": {"keyrum": provider}}}


def free_ports() -> dict[str, int]:
    """Return a different free port for each of SeaweedFS's port flags."""
    with contextlib.ExitStack() as listeners:
        return {
            flag: listeners.enter_context(socket.create_server((LOOPBACK, 0))).getsockname()[1] for flag in PORT_FLAGS
        }


@contextlib.contextmanager
def run_seaweedfs(directory: Path, ports: dict[str, int]) -> Iterator["subprocess.Popen[bytes]"]:
    """Run SeaweedFS on loopback and without telemetry, with its settings, data and log in the directory."""
    command = ["weed", "server", "-dir=.", f"-ip={LOOPBACK}", f"-ip.bind={LOOPBACK}", "-master.telemetry=false"]
    command += ["-s3", "-s3.config=s3.json", "-s3.port.iceberg=0"]
    command += ["-s3.localSocket=s3.sock", "-filer.localSocket=filer.sock"]
    command += [f"-{flag}={port}" for flag, port in ports.items()]

    with (directory / "log").open("w") as log:
        server = subprocess.Popen(command, cwd=directory, stdout=log, stderr=log)
    try:
        yield server
    finally:
        # A graceful stop takes half a minute. No flag moves the gRPC sockets out of /tmp.
        server.kill()
        server.wait()
        for part in PARTS:
            grpc_socket = f"/tmp/seaweedfs-{part}-grpc-{ports[f'{part}.port.grpc']}.sock"  # noqa: S108
            Path(grpc_socket).unlink(missing_ok=True)


def accepts_objects(s3: Any) -> bool:
    """Create the bucket `orders` unless it exists, and return whether an unencrypted write to it succeeds."""
    try:
        if not s3.list_buckets().get("Buckets"):
            s3.create_bucket(Bucket="orders")
        s3.put_object(Bucket="orders", Key="ready", Body=b"ready")
    except (BotoCoreError, ClientError):
        return False
    return True


@pytest.fixture(scope="session")
def s3(keyrum_session_cluster: keyrum.Cluster, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Any]:
    """Return a client, without retries, of a SeaweedFS server that has the bucket `orders`."""
    directory, ports = tmp_path_factory.mktemp("seaweedfs"), free_ports()
    (directory / "s3.json").write_text(json.dumps(s3_settings(keyrum_session_cluster.endpoint)))
    client = boto3.Session("test", "test", region_name=REGION).client(
        "s3",
        endpoint_url=f"http://{LOOPBACK}:{ports['s3.port']}",
        config=Config(retries={"total_max_attempts": 1}, proxies={}),
    )

    with run_seaweedfs(directory, ports) as server:
        deadline = time.monotonic() + START_SECONDS_MAX
        while not accepts_objects(client):
            if server.poll() is not None or time.monotonic() > deadline:
                pytest.fail(f"SeaweedFS did not start:\n{(directory / 'log').read_text()}")
            time.sleep(0.2)
        yield client
