"""Write crates/keyrum/hot_functions.ld, which lists the functions that the commonest requests run.

The argument is the binary of `make run`, in its target directory. The script needs Valgrind and readelf.
"""

# ruff: noqa: S607

from __future__ import annotations

import base64
import collections
import http.client
import json
import re
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

SCRIPT = Path(__file__).resolve().parents[1] / "crates" / "keyrum" / "hot_functions.ld"

CLIENTS = 8
ROUNDS = 250

# A function is hot if at least one round in two calls it.
CALLS_MIN = CLIENTS * ROUNDS // 2

# Instances of a generic function differ only in their hashes. Together, they may be this many times as large as the hot
# ones among them, or fill one page.
DILUTION_MAX = 5
PAGE_BYTES = 4096

# The linker scans all sections once for each library, so one with fewer hot functions is left out.
FUNCTIONS_MIN = 4

HEADERS = {
    "Content-Type": "application/x-amz-json-1.1",
    "User-Agent": "hot-functions",
    "X-Amz-Date": "20260101T000000Z",
    "Authorization": "AWS4-HMAC-SHA256 Credential=test/20260101/us-east-1/kms/aws4_request, "
    f"SignedHeaders=host;x-amz-date, Signature={'0' * 64}",
}


def send_requests(address: str) -> None:
    """Send the requests of one client."""
    connection = http.client.HTTPConnection(address)

    def call(operation: str, **members: object) -> bytes:
        headers = HEADERS | {"X-Amz-Target": f"TrentService.{operation}"}
        connection.request("POST", "/", json.dumps(members).encode(), headers)
        response = connection.getresponse()
        if response.status != http.HTTPStatus.OK:
            sys.exit(f"{operation} failed: {response.read().decode()}")
        return response.read()

    key = json.loads(call("CreateKey"))["KeyMetadata"]["KeyId"]
    for _ in range(ROUNDS):
        encrypted = json.loads(call("Encrypt", KeyId=key, Plaintext=base64.b64encode(bytes(1024)).decode()))
        call("Decrypt", CiphertextBlob=encrypted["CiphertextBlob"])
        call("GenerateDataKey", KeyId=key, KeySpec="AES_256", EncryptionContext={"tenant": "42"})


def record_profile(binary: Path, directory: Path) -> str:
    """Return callgrind's profile of a test cluster that serves the clients."""
    profile, ready = directory / "profile", directory / "ready.json"
    command = ["valgrind", "--quiet", "--tool=callgrind", "--demangle=no", "--instr-atstart=no", "--separate-recs=1"]
    command += [f"--callgrind-out-file={profile}", str(binary)]
    command += ["dev", "--ephemeral", "--nodes=1", "--port=0", f"--ready-file={ready}"]

    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as cluster:
        try:
            while not ready.exists():
                if cluster.poll() is not None:
                    sys.exit("the cluster did not start; see its error above")
                time.sleep(0.1)
            address = json.loads(ready.read_text())["endpoint"].removeprefix("http://")

            subprocess.run(["callgrind_control", "--instr=on", str(cluster.pid)], capture_output=True, check=True)
            with ThreadPoolExecutor(CLIENTS) as clients:
                list(clients.map(send_requests, [address] * CLIENTS))
        finally:
            cluster.terminate()
    return profile.read_text()


def hot_symbols(profile: str) -> set[str]:
    """Return the symbols that were called often. A profile spells each one once, and otherwise gives its number."""
    names = dict(re.findall(r"^c?fn=\((\d+)\) (.+)", profile, re.MULTILINE))
    calls: collections.Counter[str] = collections.Counter()
    for number, count in re.findall(r"^cfn=\((\d+)\).*\ncalls=(\d+)", profile, re.MULTILINE):
        calls[names[number]] += int(count)
    return {name for name, count in calls.items() if count >= CALLS_MIN}


def hot_patterns(library: Path, hot: set[str]) -> set[str]:
    """Return a library's hot symbols without their hashes, which depend on the compiler and the checkout."""
    listing = subprocess.run(["readelf", "-sW", library], capture_output=True, text=True, check=False).stdout
    all_bytes: collections.Counter[str] = collections.Counter()
    hot_bytes: collections.Counter[str] = collections.Counter()
    for size, symbol in re.findall(r" (\w+) FUNC .* \d+ (\S+)$", listing, re.MULTILINE):
        pattern = re.sub(r"Cs[0-9a-zA-Z]{9,11}_", "Cs*_", re.sub(r"17h[0-9a-f]{16}E.*", "17h*", symbol))
        all_bytes[pattern] += int(size, 0)
        if symbol in hot:
            hot_bytes[pattern] += int(size, 0)
    return {name for name, size in hot_bytes.items() if all_bytes[name] <= max(PAGE_BYTES, DILUTION_MAX * size)}


def main() -> None:
    """Profile the binary, and write the linker script."""
    binary = Path(sys.argv[1]).resolve()
    if not (binary.parent / "deps").is_dir():
        sys.exit(f"{binary} is not in its target directory; run `make hot-functions`")

    print("Profiling the requests, which takes about a minute")
    with tempfile.TemporaryDirectory() as directory:
        hot = hot_symbols(record_profile(binary, Path(directory)))

    standard = Path(subprocess.check_output(["rustc", "--print=target-libdir"], text=True).strip())
    patterns: dict[str, set[str]] = collections.defaultdict(set)
    for library in [*binary.parent.glob("deps/*.rlib"), *standard.glob("*.rlib")]:
        patterns[library.name.partition("-")[0]] |= hot_patterns(library, hot)

    lines = ["/* `make hot-functions` generates this file. */", "SECTIONS { .text.hot : {"]
    patterns = {name: found for name, found in patterns.items() if len(found) >= FUNCTIONS_MIN}
    for name in sorted(patterns):
        lines += [f"*/{name}-*:*(", *(f"  .text.{pattern}" for pattern in sorted(patterns[name])), ")"]
    SCRIPT.write_text("\n".join([*lines, "} } INSERT BEFORE .text;", ""]))
    print(f"Wrote {sum(map(len, patterns.values()))} functions to {SCRIPT}")


if __name__ == "__main__":
    main()
