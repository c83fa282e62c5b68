"""Measure the CPU time of `pytest --keyrum-explore` with and without forking, and print it as JSON.

The part `fixture` of the benchmarks runs this script with the binary in KEYRUM_BIN. It needs Linux, pytest, boto3 and
moto, and uses the Python package of this checkout. Its argument lists the modules that the test imports, such as
`boto3, moto`. They determine how long Python takes to start.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path

from cpu_time import adopt_orphans, children_cpu_seconds

PACKAGE = Path(__file__).resolve().parents[1] / "clients" / "python" / "keyrum"

# How often each way is measured. The two take turns.
TURNS = 3

# A correct test of an application that encrypts with KMS. It follows the imports of its project.
TEST = """

def test_round_trip(keyrum_cluster):
    kms = boto3.client("kms")
    with keyrum_cluster.setup():
        key = kms.create_key()["KeyMetadata"]["KeyId"]
    kms.describe_key(KeyId=key)
    data_key = kms.generate_data_key(KeyId=key, KeySpec="AES_256")
    assert kms.decrypt(CiphertextBlob=data_key["CiphertextBlob"])["Plaintext"] == data_key["Plaintext"]
    kms.encrypt(KeyId=key, Plaintext=b"card 4111")
"""

# These faults give the test 15 cases, in none of which it waits long.
FAULTS = "--fault=throttle,error-before,reset,key-disabled"


def explore(directory: Path, *flags: str) -> tuple[float, list[str]]:
    """Explore the test. Return the CPU seconds of all processes, and the rows of the matrix with the summary."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith("AWS_")}
    # Every start would otherwise compile the package again.
    environment.pop("PYTHONDONTWRITEBYTECODE", None)
    environment |= {"PYTHONPATH": str(directory), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    command = [sys.executable, "-m", "pytest", "-p", "keyrum.pytest_plugin", "-rA", "--keyrum-explore"]
    command += [f"--keyrum-explore-arg={flag}" for flag in (FAULTS, *flags)]

    before = children_cpu_seconds()
    result = subprocess.run(command, cwd=directory, env=environment, capture_output=True, text=True, check=False)
    if result.returncode:
        sys.exit(f"the exploration did not pass:\n{result.stdout}{result.stderr}")
    return children_cpu_seconds() - before, re.findall(r"^(?:us-east-1/|passed: ).*", result.stdout, re.MULTILINE)


def main() -> None:
    """Print the median CPU seconds of both ways, and the number of cases."""
    adopt_orphans()
    forked, new = [], []
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        (directory / "test_app.py").write_text(f"import {sys.argv[1]}\n{TEST}")
        # The copy keeps Python's bytecode out of the checkout.
        shutil.copytree(PACKAGE, directory / "keyrum")
        for _ in range(TURNS):
            new_seconds, new_matrix = explore(directory, "--no-fork")
            forked_seconds, matrix = explore(directory)
            if matrix != new_matrix:
                sys.exit(f"forking has changed the result from {new_matrix} to {matrix}")
            new.append(new_seconds)
            forked.append(forked_seconds)

    cases = int(re.findall(r"(\d+) cases", matrix[-1])[0])
    print(json.dumps({"cases": cases, "forked": statistics.median(forked), "new": statistics.median(new)}))


if __name__ == "__main__":
    main()
