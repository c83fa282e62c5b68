"""Measure the CPU time of one more Go test under Keyrum and under moto's server, and of an explored case, as JSON.

The part `fixture` of the benchmarks runs this script with the binary in KEYRUM_BIN. It needs Debian, Go and moto's
server. A test's figure is the difference between a long suite and a short one, summed over the test binary and its
server. A case's figure is the time of a whole exploration, with its start and its runs without faults, divided by the
number of its cases. All figures are in milliseconds.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from cpu_time import adopt_orphans, children_cpu_seconds

BENCHES = Path(__file__).resolve().parent

# How often each figure is measured. The measurements take turns.
TURNS = 3

# The number of tests in the short suite and in the long one.
SHORT, LONG = 5, 205


def run_tests(binary: Path, name: str, count: int, **variables: str) -> str:
    """Run one test `count` times in one process, and return the output."""
    command = [str(binary), "-test.v", f"-test.run=^{name}$", f"-test.count={count}"]
    environment = os.environ | variables
    result = subprocess.run(command, cwd=binary.parent, env=environment, capture_output=True, text=True, check=False)
    if result.returncode:
        sys.exit(f"{name} did not pass:\n{result.stdout}{result.stderr}")
    return result.stdout


def run_against_moto(binary: Path, count: int) -> None:
    """Start moto's server, run the tests against it, and stop it."""
    with socket.create_server(("127.0.0.1", 0)) as probe:
        address = probe.getsockname()
    command = [sys.executable, "-m", "moto.server", "--port", str(address[1])]
    server = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    try:
        while not is_listening(address):
            if server.poll() is not None:
                sys.exit(f"moto's server did not start; try: {' '.join(command)}")
            time.sleep(0.1)
        run_tests(binary, "TestMoto", count, MOTO_PORT=str(address[1]))
    finally:
        server.terminate()
        server.wait()


def is_listening(address: tuple[str, int]) -> bool:
    """Return whether a server accepts connections."""
    with socket.socket() as client:
        return client.connect_ex(address) == 0


def suite_cpu_ms(binary: Path, server: str, count: int) -> float:
    """Return the CPU time of a suite and of its server."""
    before = children_cpu_seconds()
    if server == "moto":
        run_against_moto(binary, count)
    else:
        run_tests(binary, "TestKeyrum", count)
    return (children_cpu_seconds() - before) * 1000


def case_cpu_ms(binary: Path) -> float:
    """Explore the test, and return the CPU time per case."""
    before = children_cpu_seconds()
    # A lost response to CreateKey leaves a duplicate key, which would be a finding.
    output = run_tests(binary, "TestKeyrum", 1, KEYRUM_EXPLORE="--exclude=CreateKey")
    cases = int(re.findall(r"(\d+) cases", output)[-1])
    return (children_cpu_seconds() - before) * 1000 / cases


def main() -> None:
    """Print the median of each figure."""
    adopt_orphans()
    costs: dict[str, list[float]] = {"keyrum": [], "moto": [], "case": []}
    with tempfile.TemporaryDirectory() as name:
        module = Path(name)
        binary = module / "bench.test"
        shutil.copy(BENCHES / "go" / "round_trip_test.go", module)
        subprocess.run([BENCHES.parent / "clients" / "go" / "sdk.sh", module], stdout=sys.stderr, check=True)
        build = ["go", "test", "-c", "-o", str(binary)]
        subprocess.run(build, cwd=module, stdout=sys.stderr, check=True)

        for _ in range(TURNS):
            for server in ("keyrum", "moto"):
                short, long = (suite_cpu_ms(binary, server, count) for count in (SHORT, LONG))
                costs[server].append((long - short) / (LONG - SHORT))
            costs["case"].append(case_cpu_ms(binary))

    print(json.dumps({name: statistics.median(turns) for name, turns in costs.items()}))


if __name__ == "__main__":
    main()
