"""Measure the CPU time of one more pytest test under Keyrum, under moto's `mock_aws` and at best, and print it as JSON.

The part `fixture` of the benchmarks runs this script with the binary in KEYRUM_BIN, and the packaged one, if there is
one, in PACKAGED_BIN. It needs Linux, pytest, boto3 and moto, and uses the Python package of this checkout. Each figure
is the difference between a long suite and a short one, summed over pytest and its cluster, in milliseconds per test.

The *floor* is what pytest and boto3 need on their own. Its suite has no plugin, and its tests share boto3's default
session. They call a server with fixed responses in this process, whose time is not counted.
"""

from __future__ import annotations

import base64
import json
import os
import resource
import shutil
import statistics
import subprocess
import sys
import tempfile
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

PACKAGE = Path(__file__).resolve().parents[1] / "clients" / "python" / "keyrum"

# How often each suite is measured. The suites take turns.
TURNS = 3

# The number of tests in the short suite and in the long one.
SHORT, LONG = 5, 105

# How many keys, and how many roles, the seed file has.
SEEDED = 500

SUITE = """
import os
import boto3, pytest
{fixture}

@pytest.mark.parametrize("number", range(int(os.environ["TESTS"])))
def test_round_trip(number, aws):
    kms = boto3.client("kms", "us-east-1")
    key = kms.create_key()["KeyMetadata"]["KeyId"]
    ciphertext = kms.encrypt(KeyId=key, Plaintext=b"card 4111")["CiphertextBlob"]
    assert kms.decrypt(CiphertextBlob=ciphertext)["Plaintext"] == b"card 4111"
"""

CLUSTER_FIXTURE = """
@pytest.fixture
def aws(keyrum_cluster):
    pass
"""

MOTO_FIXTURE = """
import moto

@pytest.fixture
def aws():
    with moto.mock_aws():
        yield
"""

FLOOR_FIXTURE = """
os.environ.update(AWS_ENDPOINT_URL_KMS="{endpoint}", AWS_ACCESS_KEY_ID="test", AWS_SECRET_ACCESS_KEY="test")

@pytest.fixture
def aws():
    pass
"""

# The floor's response to all three operations. boto3 parses only the fields of the operation that it has called.
FIXED_RESPONSE = json.dumps(
    {
        "KeyMetadata": {"KeyId": "1234abcd-12ab-34cd-56ef-1234567890ab"},
        "CiphertextBlob": base64.b64encode(b"ciphertext").decode(),
        "Plaintext": base64.b64encode(b"card 4111").decode(),
    }
).encode()

WITH_KEYRUM = ["-p", "keyrum.pytest_plugin", "test_keyrum.py"]

BINARY = os.environ["KEYRUM_BIN"]

# The binary and the arguments of pytest for each figure.
SUITES = {
    "floor": (BINARY, ["test_floor.py"]),
    "moto": (BINARY, ["test_moto.py"]),
    "keyrum": (BINARY, WITH_KEYRUM),
    "seeded": (BINARY, [*WITH_KEYRUM, "-o", "keyrum_seed_files=stack.json"]),
}
if "PACKAGED_BIN" in os.environ:
    SUITES["packaged"] = (os.environ["PACKAGED_BIN"], WITH_KEYRUM)


class FixedResponses(BaseHTTPRequestHandler):
    """The floor's server, which keeps its connections open as a cluster does."""

    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_POST(self) -> None:
        """Discard a request, and send `FIXED_RESPONSE` in one packet."""
        self.rfile.read(int(self.headers["Content-Length"]))
        self.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s" % (len(FIXED_RESPONSE), FIXED_RESPONSE))


def template() -> str:
    """Return a CloudFormation template with `SEEDED` keys and roles."""
    statement = {"Effect": "Allow", "Principal": {"Service": "lambda.amazonaws.com"}, "Action": "sts:AssumeRole"}
    trust = {"Version": "2012-10-17", "Statement": [statement]}
    resources: dict[str, object] = {}
    for number in range(SEEDED):
        resources[f"Key{number}"] = {"Type": "AWS::KMS::Key", "Properties": {}}
        resources[f"Role{number}"] = {"Type": "AWS::IAM::Role", "Properties": {"AssumeRolePolicyDocument": trust}}
    return json.dumps({"Resources": resources})


def suite_cpu_ms(directory: Path, binary: str, arguments: list[str], tests: int) -> float:
    """Run a suite, and return the CPU time of pytest and of the cluster, for which pytest waits."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith("AWS_")}
    # Every start would otherwise compile the package again.
    environment.pop("PYTHONDONTWRITEBYTECODE", None)
    environment |= {"KEYRUM_BIN": binary, "TESTS": str(tests), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    command = [sys.executable, "-m", "pytest", "-q", *arguments]

    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    result = subprocess.run(command, cwd=directory, env=environment, capture_output=True, text=True, check=False)
    if result.returncode:
        sys.exit(f"the suite did not pass:\n{result.stdout}{result.stderr}")
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return (after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime) * 1000


def main() -> None:
    """Print the median CPU milliseconds of one more test in each suite."""
    costs: dict[str, list[float]] = {name: [] for name in SUITES}
    server = ThreadingHTTPServer(("127.0.0.1", 0), FixedResponses)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    floor_fixture = FLOOR_FIXTURE.format(endpoint=f"http://127.0.0.1:{server.server_port}")

    with tempfile.TemporaryDirectory() as temporary:
        directory = Path(temporary)
        (directory / "pytest.ini").touch()
        (directory / "stack.json").write_text(template())
        (directory / "test_keyrum.py").write_text(SUITE.format(fixture=CLUSTER_FIXTURE))
        (directory / "test_moto.py").write_text(SUITE.format(fixture=MOTO_FIXTURE))
        (directory / "test_floor.py").write_text(SUITE.format(fixture=floor_fixture))
        # The copy keeps Python's bytecode out of the checkout. The first run writes it.
        shutil.copytree(PACKAGE, directory / "keyrum")
        suite_cpu_ms(directory, BINARY, WITH_KEYRUM, 1)

        for _ in range(TURNS):
            for name, (binary, arguments) in SUITES.items():
                short, long = (suite_cpu_ms(directory, binary, arguments, tests) for tests in (SHORT, LONG))
                costs[name].append((long - short) / (LONG - SHORT))

    print(json.dumps({name: statistics.median(turns) for name, turns in costs.items()}))


if __name__ == "__main__":
    main()
