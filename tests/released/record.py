#!/usr/bin/env python3
"""Records a small data directory of a release, for the test in tests/e2e/cluster/released_data.rs.

    tests/released/record.py VERSION BINARY [--three-nodes]

Writes the directory to data/VERSION.tar.gz, because Git keeps neither its file modes nor its empty directories.
data/VERSION.json lists KMS calls, with the response fields that every later version must return too.
With --three-nodes, the first Region has three nodes, and the files are named VERSION-three-nodes.
"""

import argparse
import base64
import contextlib
import http.client
import json
import signal
import subprocess
import tarfile
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

DATA = Path(__file__).resolve().parent / "data"
FIRST, SECOND = "us-east-1", "eu-west-1"
MESSAGE = base64.b64encode(b"written by a release").decode()


def topology(first_region_nodes: int) -> str:
    """Return the topology of two Regions, of which the second has one node."""
    nodes = ", ".join(f"{{ id = {node} }}" for node in range(1, first_region_nodes + 1))
    return f"""
port = 0
credentials = "any"
test_clock = true
snapshot_entries = 5
region = [{{ name = "{FIRST}", nodes = [{nodes}] }}, {{ name = "{SECOND}", nodes = [{{ id = 1 }}] }}]
"""


def wait_for(what: str, condition: Callable[[], object]) -> None:
    """Wait up to a minute until the condition holds."""
    deadline = time.monotonic() + 60
    while not condition():
        if time.monotonic() > deadline:
            raise SystemExit(f"timed out waiting for {what}")
        time.sleep(0.1)


class Recorder:
    """Runs a release in a directory, and collects the calls that the test repeats."""

    def __init__(self, binary: Path, directory: Path) -> None:
        self.binary = binary
        self.directory = directory
        self.address = ""
        self.calls: list[dict[str, Any]] = []

    @contextlib.contextmanager
    def running(self, *command: str, stop: signal.Signals) -> Iterator[None]:
        """Run a cluster for the duration of the block."""
        ready = self.directory / f"{command[0]}.json"
        arguments = [str(self.binary), *command, "--data", "data", "--ready-file", ready.name]
        with subprocess.Popen(arguments, cwd=self.directory, stdout=subprocess.DEVNULL) as process:
            try:
                wait_for("the cluster", ready.exists)
                self.address = json.loads(ready.read_text())["endpoint"].removeprefix("http://")
                yield
            finally:
                process.send_signal(stop)

    def call(self, operation: str, region: str = FIRST, **request: Any) -> Any:
        """Return the response to a KMS call, which must succeed."""
        credential = f"000000000000/20270101/{region}/kms/aws4_request"
        headers = {
            "Authorization": f"AWS4-HMAC-SHA256 Credential={credential}, SignedHeaders=host, Signature=0",
            "Content-Type": "application/x-amz-json-1.1",
            "X-Amz-Target": f"TrentService.{operation}",
        }
        with contextlib.closing(http.client.HTTPConnection(self.address, timeout=60)) as connection:
            connection.request("POST", "/", json.dumps(request), headers)
            response = connection.getresponse()
            body = response.read().decode()
        if response.status != http.HTTPStatus.OK:
            raise SystemExit(f"{operation} failed in {region}: {body}")
        return json.loads(body or "{}")

    def record(self, operation: str, field: str, region: str = FIRST, **request: Any) -> None:
        """Record a call, and one field of its response."""
        value = self.call(operation, region, **request)[field]
        self.calls.append({"region": region, "operation": operation, "request": request, "response": {field: value}})

    def create_key(self, **request: Any) -> str:
        """Return the ID of a new key."""
        return str(self.call("CreateKey", **request)["KeyMetadata"]["KeyId"])

    def record_ciphertext(self, *regions: str, **request: Any) -> None:
        """Encrypt in the first Region, and record the decryption in each of these Regions."""
        ciphertext = self.call("Encrypt", Plaintext=MESSAGE, **request)["CiphertextBlob"]
        for region in regions:
            self.record("Decrypt", "Plaintext", region, CiphertextBlob=ciphertext, **request)


def write_keys(kms: Recorder, alias: str) -> None:
    """Create and use keys of several kinds. None expires or rotates by itself, so the responses never change."""
    kms.call("CreateAlias", AliasName=alias, TargetKeyId=kms.create_key())
    kms.record_ciphertext(FIRST, KeyId=alias, EncryptionContext={"order": "42"})

    rsa = kms.create_key(KeySpec="RSA_2048", KeyUsage="ENCRYPT_DECRYPT")
    kms.record_ciphertext(FIRST, KeyId=rsa, EncryptionAlgorithm="RSAES_OAEP_SHA_256")

    ecc = kms.create_key(KeySpec="ECC_NIST_P256", KeyUsage="SIGN_VERIFY")
    signed = {"KeyId": ecc, "Message": MESSAGE, "SigningAlgorithm": "ECDSA_SHA_256"}
    kms.record("Verify", "SignatureValid", Signature=kms.call("Sign", **signed)["Signature"], **signed)

    hmac = kms.create_key(KeySpec="HMAC_256", KeyUsage="GENERATE_VERIFY_MAC")
    kms.record("GenerateMac", "Mac", KeyId=hmac, Message=MESSAGE, MacAlgorithm="HMAC_SHA_256")

    key = kms.create_key(MultiRegion=True)
    kms.call("ReplicateKey", KeyId=key, ReplicaRegion=SECOND)
    wait_for("the replica", lambda: any(listed["KeyId"] == key for listed in kms.call("ListKeys", SECOND)["Keys"]))
    wait_for("the enabled replica", lambda: kms.call("DescribeKey", SECOND, KeyId=key)["KeyMetadata"]["Enabled"])
    kms.record_ciphertext(FIRST, SECOND, KeyId=key)

    kms.call("RotateKeyOnDemand", KeyId=key)
    wait_for("the rotation", lambda: kms.call("ListKeyRotations", SECOND, KeyId=key)["Rotations"])
    kms.record_ciphertext(FIRST, SECOND, KeyId=key)


def record_key_lists(kms: Recorder) -> None:
    """Record the keys of each Region."""
    for region in (FIRST, SECOND):
        kms.record("ListKeys", "Keys", region)


def without_owner(member: tarfile.TarInfo) -> tarfile.TarInfo:
    """Remove the name and ID of the user who recorded a file."""
    member.uid = member.gid = 0
    member.uname = member.gname = ""
    return member


def main() -> None:
    """Record the release that the arguments name."""
    parser = argparse.ArgumentParser(description="Records a small data directory of a release.")
    parser.add_argument("version")
    parser.add_argument("binary", type=Path)
    parser.add_argument("--three-nodes", action="store_true", help="give the first Region three nodes")
    arguments = parser.parse_args()
    recording = arguments.version + ("-three-nodes" if arguments.three_nodes else "")
    if (DATA / f"{recording}.json").exists():
        parser.error(f"{recording} is already recorded, and later versions must open that data")

    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        (directory / "topology.toml").write_text(topology(3 if arguments.three_nodes else 1))
        kms = Recorder(arguments.binary.resolve(), directory)

        # The first keys end up in snapshots, and the others only in the logs of a killed process.
        with kms.running("cluster", "up", "--config", "topology.toml", stop=signal.SIGTERM):
            write_keys(kms, "alias/snapshot")
            wait_for("a snapshot", lambda: list(directory.glob(f"data/{FIRST}/**/*.snap")))
            if arguments.three_nodes:
                record_key_lists(kms)

        if not arguments.three_nodes:
            with kms.running("dev", "--port", "0", "--nodes", "1", stop=signal.SIGKILL):
                write_keys(kms, "alias/log")
                record_key_lists(kms)

            # This file describes the killed process, with its ID and this machine's paths.
            (directory / "data/run.json").unlink()

        with tarfile.open(DATA / f"{recording}.tar.gz", "w:gz", format=tarfile.USTAR_FORMAT) as archive:
            archive.add(directory / "data", "data", filter=without_owner)

    lines = ",\n".join(map(json.dumps, kms.calls))
    (DATA / f"{recording}.json").write_text(f"[\n{lines}\n]\n")
    print(f"Wrote {recording}.tar.gz and {recording}.json to {DATA}")


if __name__ == "__main__":
    main()
