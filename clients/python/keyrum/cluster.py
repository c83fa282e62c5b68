"""The `Cluster` class, which runs `keyrum dev` as a child process."""

from __future__ import annotations

import contextlib
import http.client
import json
import os
import subprocess
import sys
import tempfile
import time
import urllib.parse
import uuid
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, BinaryIO, Callable, TypedDict, TypeVar, cast

from ._program import KeyrumError, find_program

if TYPE_CHECKING:
    from types import TracebackType

T = TypeVar("T")

# How many lines of the cluster's output to show after a failure.
LINES_SHOWN = 40

# The polling interval, in seconds.
LOOK_EVERY = 0.005


class Node(TypedDict):
    """One node's ID, addresses, data directory and process ID."""

    id: int
    api: str
    peer: str
    admin: str
    data: str
    pid: int


class Nodes(TypedDict):
    """A Region's nodes."""

    nodes: list[Node]


class Facts(TypedDict):
    """The addresses of the cluster's endpoint and nodes."""

    endpoint: str
    regions: dict[str, Nodes]


class Cluster:
    """A Keyrum cluster in a child process. It stops when the `with` block ends or this process exits or is killed.

    Specify a node by Region and ID, such as `us-east-1/2`. Use `us-east-1/leader` for the Region's current leader.
    """

    def __init__(
        self,
        regions: Sequence[str] = (),
        nodes: int = 1,
        *,
        flags: Sequence[str] = (),
        program: str | os.PathLike[str] | None = None,
        start_limit: float = 60,
    ) -> None:
        """Configure a cluster. Start it with a `with` block or with `start()`.

        regions: Region names, by default us-east-1 and eu-west-1. Unsigned requests go to the first Region.
        nodes: the number of nodes in each Region. A Region of three nodes stays available when one is killed.
        flags: additional flags for `keyrum dev`, such as `["--seed", "seed.yaml"]`.
        program: the path of the `keyrum` binary. By default, KEYRUM_BIN, this package's copy and PATH are tried.
        start_limit: the startup timeout, in seconds.
        """
        self._flags = ["--nodes", str(nodes), *(["--regions", ",".join(regions)] if regions else []), *flags]
        self._program = program
        self._start_limit = start_limit
        self._process: subprocess.Popen[bytes] | None = None
        # An unlinked temporary file, so that nothing is left behind if this process is killed.
        self._output: BinaryIO | None = None
        self._facts: Facts | None = None
        self._session: Any = None

    def __enter__(self) -> Cluster:
        """Start the cluster."""
        return self.start()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """Stop the cluster, and print the end of its output if the block raised an exception."""
        if error is not None:
            print(f"The cluster's output ends with:\n{self.output()}", file=sys.stderr)
        self.stop()

    def start(self) -> Cluster:
        """Start the cluster and wait until it accepts requests."""
        if self.is_running:
            return self
        self.stop()
        program = find_program(self._program)
        # Keyrum removes the ready file when it stops.
        ready = Path(tempfile.gettempdir(), f"keyrum-{uuid.uuid4()}.json")
        command = [program, "dev", "--port", "0", "--ready-file", str(ready), "--until-stdin-closes"]
        place = [] if "--data" in self._flags else ["--ephemeral"]
        self._output = tempfile.TemporaryFile()  # noqa: SIM115
        # Keyrum stops when its standard input closes, which happens when this process exits.
        self._process = subprocess.Popen(
            [*command, *place, *self._flags], stdin=subprocess.PIPE, stdout=self._output, stderr=self._output
        )
        deadline = time.monotonic() + self._start_limit
        while not ready.exists():
            ended = self._process.poll() is not None
            if ended or time.monotonic() > deadline:
                said = self.output()
                self.stop()
                why = "failed to start" if ended else f"was not ready within {self._start_limit} s (start_limit)"
                raise KeyrumError(f"the Keyrum cluster {why}. Its output ends with:\n{said}")
            time.sleep(LOOK_EVERY)
        self._facts = cast("Facts", json.loads(ready.read_text()))
        return self

    def stop(self) -> None:
        """Stop the cluster. Its data is deleted unless `flags` includes `--data`."""
        process, self._process, self._facts = self._process, None, None
        if process is None:
            return
        process.terminate()
        try:
            process.wait(timeout=10)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()
        if process.stdin:
            process.stdin.close()
        if self._output:
            self._output.close()
            self._output = None

    @property
    def is_running(self) -> bool:
        """Whether the cluster's process is running."""
        return self._process is not None and self._process.poll() is None

    @property
    def facts(self) -> Facts:
        """The addresses of the cluster's endpoint and nodes."""
        if self._facts is None:
            raise KeyrumError("the cluster is not started: use it in a `with` block, or call start() first")
        return self._facts

    @property
    def endpoint(self) -> str:
        """The endpoint URL, which serves all Regions."""
        return self.facts["endpoint"]

    @property
    def regions(self) -> list[str]:
        """The names of the cluster's Regions."""
        return list(self.facts["regions"])

    @property
    def environment(self) -> Mapping[str, str]:
        """Environment variables that point a child process's AWS clients and `keyrum` commands at this cluster."""
        node = self.facts["regions"][self.regions[0]]["nodes"][0]
        return {
            "AWS_ENDPOINT_URL_KMS": self.endpoint,
            "AWS_ENDPOINT_URL_STS": self.endpoint,
            "AWS_REGION": self.regions[0],
            "AWS_DEFAULT_REGION": self.regions[0],
            "AWS_ACCESS_KEY_ID": "test",
            "AWS_SECRET_ACCESS_KEY": "test",
            # A node's directory is DATA/REGION/node-ID.
            "KEYRUM_DATA": str(Path(node["data"]).parent.parent),
        }

    def client(self, service: str = "kms", region_name: str | None = None, **more: Any) -> Any:
        """Create a boto3 client for `kms` or `sts`, by default in the first Region. `more` is passed to boto3."""
        if self._session is None:
            try:
                import boto3
            except ImportError as error:
                raise KeyrumError("Cluster.client() requires boto3: run `pip install boto3`") from error
            # The default session would use the environment's credentials. Reuse ours, since loading models is slow.
            self._session = boto3.session.Session(aws_access_key_id="test", aws_secret_access_key="test")  # noqa: S106
        region_name = region_name or self.regions[0]
        return self._session.client(service, **{"region_name": region_name, "endpoint_url": self.endpoint, **more})

    def command(self, *arguments: str) -> str:
        """Run a `keyrum` command against this cluster, such as `("fault", "delay", "50ms", "us-east-1")`."""
        program = find_program(self._program)
        done = subprocess.run(
            [program, *arguments],
            env={**os.environ, **self.environment},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            check=False,
        )
        if done.returncode != 0:
            raise KeyrumError(
                done.stderr.strip() or f"keyrum {' '.join(arguments)} exited with status {done.returncode}"
            )
        return done.stdout

    def advance(self, by: str) -> None:
        """Advance every Region's clock by a duration such as `8d`, and wait for due rotations and deletions."""
        self.command("clock", "advance", by)

    def kill(self, node: str) -> None:
        """Kill a node as if it had crashed. `restart` or `heal` brings it back with all acknowledged writes."""
        self.command("cluster", "kill", node)

    def restart(self, node: str) -> None:
        """Restart a node."""
        self.command("cluster", "restart", node)

    def pause(self, node: str) -> None:
        """Pause a node. Its connections stay open, but it stops responding."""
        self.command("cluster", "pause", node)

    def resume(self, node: str) -> None:
        """Resume a paused node."""
        self.command("cluster", "resume", node)

    def cut(self, party: str, other: str | None = None) -> None:
        """Partition a node from all other nodes, a Region from all other Regions, or `party` from `other`."""
        self.command("fault", "cut", party, *([other] if other else []))

    def answer(
        self,
        how: str,
        *operations: str,
        times: int | None = None,
        share: float | None = None,
        key: str | None = None,
        caller: str | None = None,
        region: str | None = None,
        after_change: bool = False,
    ) -> None:
        """Inject an error, a delay or a missing response into matching requests, until `heal` or `reset`.

        For example, `answer("ThrottlingException", "Decrypt", times=3)` throttles the next three Decrypt requests.

        how: an error name, a delay such as `slow=300ms`, or `silence` for no response.
        operations: the operations to affect. By default, all operations that can return this response.
        times: affect only this many matching requests.
        share: affect only this fraction of matching requests, such as 0.1.
        key, caller, region: affect only requests for this key, from this caller, or in this Region.
        after_change: execute each request before injecting the fault, so that a write takes effect.
        """
        asked = {"times": times, "share": share, "key": key, "caller": caller, "region": region}
        flags = [f"--{name}={value}" for name, value in asked.items() if value is not None]
        flags += ["--after-change"] if after_change else []
        self.command("fault", "answer", how, *operations, *flags)

    def heal(self) -> None:
        """Clear all injected faults, restart killed nodes and resume paused nodes."""
        self.command("fault", "heal")

    def reset(self) -> None:
        """Restore the cluster's initial state: delete all keys, clear all faults and start all nodes."""
        deadline = time.monotonic() + self._start_limit
        status, answer = self._post("/_keyrum/reset")
        # Retry while another reset is in progress.
        while status == http.client.CONFLICT and time.monotonic() < deadline:
            time.sleep(LOOK_EVERY)
            status, answer = self._post("/_keyrum/reset")
        if status != http.client.OK:
            raise KeyrumError(f"failed to reset the cluster: {answer.strip()}")

    def wait_for(self, condition: Callable[[], T], within: float = 10) -> T:
        """Poll `condition` until it returns a true value, and return that value. Time out after `within` seconds.

        AWS client errors are retried, because requests can fail until a new leader is elected.
        """
        deadline = time.monotonic() + within
        while True:
            failed: Exception | None = None
            try:
                value = condition()
                if value:
                    return value
            except Exception as error:
                if not type(error).__module__.startswith("botocore."):
                    raise
                failed = error
            if time.monotonic() > deadline:
                raise TimeoutError(f"the condition was not met within {within} s") from failed
            time.sleep(LOOK_EVERY)

    def output(self) -> str:
        """Return the last 40 lines of the cluster's output."""
        if self._output is None:
            return ""
        # A positional read leaves the file offset, at which Keyrum writes, unchanged.
        file = self._output.fileno()
        said = os.pread(file, os.fstat(file).st_size, 0)
        return "\n".join(said.decode(errors="replace").splitlines()[-LINES_SHOWN:])

    def _post(self, path: str) -> tuple[int, str]:
        # Avoid urllib's opener, which would use a proxy from the environment.
        address = urllib.parse.urlsplit(self.endpoint).netloc
        connection = http.client.HTTPConnection(address, timeout=self._start_limit)
        with contextlib.closing(connection):
            connection.request("POST", path)
            answer = connection.getresponse()
            return answer.status, answer.read().decode()
