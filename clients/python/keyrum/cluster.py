"""The `Cluster` class, which starts and controls a Keyrum cluster."""

from __future__ import annotations

import atexit
import contextlib
import http.client
import itertools
import json
import os
import subprocess
import sys
import time
import urllib.parse
from collections.abc import Mapping, Sequence
from datetime import timedelta
from pathlib import Path
from typing import TYPE_CHECKING, Any, Callable, Literal, TypeVar, cast

from . import _errors, _flags
from ._attach import explorer_facts, require_enforcement, require_seeds, setup_calls
from ._control import ControlApi, ControlError
from ._environment import endpoint_variables, is_switched_on, session_variables
from ._faults import fault_scope
from ._moto import explain_missing_role
from ._process import POLL_INTERVAL, DevProcess
from ._profiles import profiles
from ._program import KeyrumError, find_program, forward_warnings, warn
from ._project import Project, read_project
from ._protocol import STRICT_VARIABLE, Report, ReportedTest
from ._proxy import bypass_proxy
from ._roles import Roles, Selection
from ._scope import FaultScope, Scope
from ._types import ActiveFault, Call, Credentials, Facts, Node, Nodes, Snapshot, Step

if TYPE_CHECKING:
    from types import TracebackType

__all__ = ["Cluster", "Facts", "Node", "Nodes"]

T = TypeVar("T")

# The explorer takes a name that begins again for a retry.
_test_numbers = itertools.count(1)


class Cluster:
    """A Keyrum cluster in a child process. It stops when the `with` block ends or this process exits or is killed.

    Ctrl-C does not stop the cluster, so clean-up code can still call it.

    Specify a node by Region and ID, such as `us-east-1/2`. Use `us-east-1/leader` for the Region's current leader.

    `answer`, `cut`, `outage`, `lag`, `hold` and `setup` take effect at once, and return a scope. Use the scope in a
    `with` block, or call its `clear` method. Otherwise, a fault lasts until `heal`, `reset` or `restore`.

    Under `keyrum lab explore`, a `Cluster` attaches to the explorer's cluster and ignores its own configuration,
    but fails to start if it requires IAM enforcement or `seed_files`, and that cluster has none.
    """

    def __init__(
        self,
        regions: Sequence[str] = (),
        nodes: int = 1,
        *,
        seed_files: Sequence[str | os.PathLike[str]] = (),
        seed_parameters: Mapping[str, str] | None = None,
        enforce_iam: bool | None = None,
        flags: Sequence[str] = (),
        program: str | os.PathLike[str] | None = None,
        start_limit: float = 60,
        strict: bool | None = None,
    ) -> None:
        """Configure a cluster. Start it with a `with` block or with `start()`.

        The nearest keyrum.toml describes the deployment. `regions` to `enforce_iam` override its settings.

        regions: Region names, by default us-east-1 and eu-west-1. Unsigned requests go to the first Region.
        nodes: the number of nodes in each Region. A Region of three nodes stays available when one is killed.
        seed_files: seed files, templates or cdk.out directories, whose keys and roles exist at the start and after each
            reset. To choose a stack name or Region, write `STACK=FILE`, `@REGION=FILE` or `STACK@REGION=FILE`.
        seed_parameters: the parameters of the templates. The name `STACK:NAME` applies to one stack.
        enforce_iam: reject unknown roles, principals and access keys, instead of treating them as the root user.
        flags: additional flags for `keyrum dev`, such as `["--hold-transient", "2s"]`. `--role` has the
            effect of `as_role`.
        program: the path of the `keyrum` binary. By default, KEYRUM_BIN, this package's copy and PATH are tried.
        start_limit: the startup timeout, in seconds.
        strict: make `stop` raise `AssertionError` if there are notices. This is the default, unless KEYRUM_STRICT is 0.
        """
        flags = [*_flags.for_seeds(seed_files, seed_parameters or {}), *_flags.with_enforcement(flags, enforce_iam)]
        self._has_seed_files = bool(seed_files)
        role = Selection(_flags.setting(flags, "--role"), _flags.setting(flags, "--role-source-arn"))
        if role.role:
            flags = _flags.extract(_flags.extract(flags, "--role")[1], "--role-source-arn")[1]
        self._roles = Roles(self._create_session, role)
        self._flags = ["--nodes", str(nodes), *(["--regions", ",".join(regions)] if regions else []), *flags]
        # A test runner may look for the project file elsewhere than in the working directory.
        self._project_flags: list[str] = []
        self._program = program
        self._start_limit = start_limit
        self._process: DevProcess | None = None
        self._certificate: Path | None = None
        self._forwards = False
        self._facts: Facts | None = None
        self._session: Any = None
        # Counts the starts, resets and restores, each of which invalidates the sessions that STS has issued.
        self._generation = 0
        # The generation in which each access key of `create_session` was issued.
        self._issued: dict[str, int] = {}
        self._is_strict = is_switched_on(STRICT_VARIABLE, default=True) if strict is None else strict
        # The test that uses the cluster. Unless a test runner provides one, it lasts from `start` to `stop`.
        self._test: ReportedTest | None = None
        self._has_runner = False

    def __enter__(self) -> Cluster:
        """Start the cluster."""
        return self.start()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """Stop the cluster. If the block raised an exception, print the report of a failed test."""
        try:
            if isinstance(error, Exception) and self._test and not self._has_runner:
                # The function with the `with` block counts as the test.
                code = trace.tb_frame.f_code if trace else None
                report = self._report([_errors.describe(each, code) for each in _errors.split(error, code)])
                print("" if self._is_attached else report, end="", file=sys.stderr)
        finally:
            self._end_and_stop(raises=error is None)

    def start(self) -> Cluster:
        """Start the cluster and wait until it accepts requests."""
        if self.is_running:
            return self
        self._stop()
        certificate = _flags.setting(self._flags, "--tls-cert")
        self._certificate = Path(certificate).absolute() if certificate else None
        self._forwards = bool(_flags.setting(self._flags, "--forward"))
        facts = explorer_facts()
        if facts and _flags.enforcement(self._flags):
            require_enforcement(ControlApi(facts["endpoint"]))
        if facts and self._has_seed_files:
            require_seeds(facts)
        self._facts = facts
        try:
            if self._facts is None:
                self._process = DevProcess(find_program(self._program), [*self._project_flags, *self._flags])
                self._facts = self._process.wait_until_ready(self._start_limit)
            # A cluster that attaches to the explorer's may have no binary.
            with contextlib.suppress(KeyrumError):
                profiles.program = str(Path(find_program(self._program)).absolute())
            bypass_proxy(self.endpoint)
            self._expire_sessions()
            self._roles.session()
            self._begin_test()
        except BaseException:
            self._stop()
            raise
        return self

    def stop(self) -> None:
        """Stop the cluster. Its data is deleted unless `flags` includes `--data`.

        Prints the notices, such as a fault that affected nothing, to standard error. See also `strict`.
        """
        self._end_and_stop(raises=True)

    def _begin_test(self) -> None:
        # Under the explorer, all clusters are one, and a test runner already reports to it.
        if not self._has_runner and not ReportedTest.explored:
            self._test = ReportedTest(f"keyrum.Cluster {next(_test_numbers)}", self._is_strict)
            atexit.register(self._end_at_exit, os.getpid())
        if self._test and not self._test.is_over:
            # A runner's test is still open if it has killed the previous process.
            self._test.end()
            self._test.begin(self._control)

    def _end_and_stop(self, *, raises: bool) -> None:
        try:
            test = self._end_test()
        finally:
            self._stop()
        if test and raises and not test.has_passed:
            raise AssertionError(test.text.rstrip())

    def _end_at_exit(self, owner: int) -> None:
        # A forked child inherits the handler, but not the cluster.
        if os.getpid() == owner:
            self._end_test()

    def _end_test(self) -> ReportedTest | None:
        """End the test, whose outcome is still unknown. Print its notices and return it, unless it is a runner's."""
        test = self._test
        if test:
            test.end()
        if test and not self._has_runner:
            self._test = None
            test.print_result()
            return test
        return None

    def _stop(self) -> None:
        atexit.unregister(self._end_at_exit)
        self._roles.expire(None)
        process, self._process, self._facts = self._process, None, None
        if process is not None:
            process.stop()

    @property
    def is_running(self) -> bool:
        """Whether the cluster's process is running."""
        return self._is_attached or (self._process is not None and self._process.is_running)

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
        # A test may also apply the variables to its own process, where they would take calls away from moto's mock.
        for_child = "moto" not in sys.modules
        endpoints = endpoint_variables(self.endpoint, self.regions[0], forwards=self._forwards, for_child=for_child)
        return {
            **endpoints,
            "AWS_REGION": self.regions[0],
            "AWS_DEFAULT_REGION": self.regions[0],
            "AWS_ACCESS_KEY_ID": "test",
            "AWS_SECRET_ACCESS_KEY": "test",
            **self._roles.variables(endpoints),
            "KEYRUM_ENDPOINT": self.endpoint,
            # A node's directory is DATA/REGION/node-ID.
            "KEYRUM_DATA": str(Path(node["data"]).parent.parent),
        }

    def as_role(self, role: str | None, source_arn: str | None = None) -> Scope:
        """Run as a role, in a `with` block or until the pytest test or fixture that calls this method has ended.

        The role applies to all boto3 and aiobotocore clients that call this cluster, and to new child processes, also
        after a reset. A client keeps only a session that the code has given it, as with `client(role=...)`.

        role: see `create_session`. With None, the clients have their own credentials again.
        """
        return self._roles.select(role, source_arn)

    def create_session(self, role: str, source_arn: str | None = None) -> Credentials:
        """Return a session of a role, as the AWS service that the role trusts would get it.

        role: a name, `role/NAME`, `ACCOUNT:role/NAME` or an ARN.
        source_arn: the function, task or instance that runs as the role, for a trust policy that tests it.
        """
        return cast("Credentials", self._create_session(role, source_arn)["Credentials"])

    def _create_session(self, role: str, source_arn: str | None, *flags: str) -> dict[str, Any]:
        source = [] if source_arn is None else [f"--source-arn={source_arn}"]
        with explain_missing_role():
            printed = self.command("identity", "create-session", "--json", *source, *flags, "--", role)
        created: dict[str, Any] = json.loads(printed)
        self._issued[created["Credentials"]["AccessKeyId"]] = self._generation
        return created

    def environment_of(self, role: str, source_arn: str | None = None) -> Mapping[str, str]:
        """Return `environment` with a new session of a role, and with that role's URL. See `create_session`."""
        session, path = self._roles.issue(role, source_arn)
        environment = self.environment
        return {**environment, **self._roles.urls(environment, path), **session_variables(session)}

    def client(
        self,
        service: str = "kms",
        region_name: str | None = None,
        *,
        role: str | None = None,
        via_service: str | None = None,
        service_principal: str | None = None,
        source_arn: str | None = None,
        **more: Any,
    ) -> Any:
        """Create a boto3 client for `kms`, `sts` or `iam`, by default in the first Region. `more` goes to boto3.

        role: call as a session of this role. See `create_session`.
        via_service: call through this AWS service, such as `s3`.
        service_principal: call as this AWS service, such as `sns.amazonaws.com`.
        source_arn: the resource for which that service makes the call.
        """
        if self._session is None:
            try:
                import boto3
            except ImportError as error:
                raise KeyrumError("Cluster.client() requires boto3: run `pip install boto3`") from error
            # The default session would use the environment's credentials. Reuse ours, since loading models is slow.
            self._session = boto3.session.Session(aws_access_key_id="test", aws_secret_access_key="test")  # noqa: S106
        # The proxy may have been set after the start.
        bypass_proxy(self.endpoint)
        region_name = region_name or self.regions[0]
        settings = {"region_name": region_name, "endpoint_url": self.endpoint}
        if role is not None:
            session = self.create_session(role)
            settings["aws_access_key_id"] = session["AccessKeyId"]
            settings["aws_secret_access_key"] = session["SecretAccessKey"]
            settings["aws_session_token"] = session["SessionToken"]
        client = self._session.client(service, **{**settings, **more})
        claims = {"via-service": via_service, "service-principal": service_principal, "source-arn": source_arn}
        if headers := {f"x-keyrum-{name}": value for name, value in claims.items() if value is not None}:
            client.meta.events.register("before-call", lambda params, **_: params["headers"].update(headers))
        return client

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
        forward_warnings(done.stderr)
        return done.stdout

    def advance(self, by: str | timedelta | float) -> None:
        """Advance every Region's clock, and wait for due rotations and deletions.

        by: a duration such as `8d`, a `timedelta`, or a number of milliseconds.

        Issues a `RuntimeWarning` if the advance was too long to perform every rotation.
        """
        if isinstance(by, str):
            forward_warnings(self._control_command("clock", "advance", by))
        else:
            duration = by if isinstance(by, timedelta) else timedelta(milliseconds=by)
            body = {"by_ms": _milliseconds(duration)}
            # The cluster limits a long advance itself, but only after a minute.
            warn(self._control.without_timeout().request("POST", "clock/advance", body).get("warning"))

    def kill(self, node: str) -> str:
        """Kill a node as if it had crashed, and return its name, such as `us-east-1/2` for `us-east-1/leader`.

        `restart` or `heal` brings the node back with all acknowledged writes.
        """
        return str(self._control.request("POST", "nodes", {"do": "kill", "node": node})["node"])

    def restart(self, node: str) -> None:
        """Restart a node."""
        self._control.request("POST", "nodes", {"do": "restart", "node": node})

    def pause(self, node: str) -> None:
        """Pause a node. Its connections stay open, but it stops responding."""
        self._control.request("POST", "nodes", {"do": "pause", "node": node})

    def resume(self, node: str) -> None:
        """Resume a paused node."""
        self._control.request("POST", "nodes", {"do": "resume", "node": node})

    def fault(self, words: str) -> FaultScope:
        """Inject any fault, given the words after `keyrum fault`, such as `delay 50ms us-east-1/follower`.

        The scope's end clears the fault, or brings back a killed or paused node. Those two have the number 0, as have
        `flip` and `tear`, which are permanent.
        """
        result = json.loads(self._control_command("fault", words, "--json"))
        return fault_scope(self._control, result if isinstance(result, dict) else {})

    def cut(self, party: str, other: str | None = None) -> FaultScope:
        """Partition a node from all other nodes, a Region from all other Regions, or `party` from `other`."""
        return self._inject_by_command("cut", party, *([] if other is None else [other]))

    def answer(
        self,
        how: str,
        *names: str,
        operations: Sequence[str] = (),
        times: int | None = None,
        share: float | None = None,
        key: str | None = None,
        caller: str | None = None,
        region: str | None = None,
        after_change: bool = False,
    ) -> FaultScope:
        """Inject an error, a delay or a missing response into matching requests.

        For example, `answer("ThrottlingException", "Decrypt", times=3)` throttles the next three Decrypt requests.

        how: an error name, a delay such as `slow=300ms`, `silence` for no response, `reset` to reset the connection,
            or `truncate` to execute the request and send only half of the response body.
        names, operations: the operations to affect. By default, all operations that can return this response.
        times: affect only this many matching requests.
        share: affect only this fraction of matching requests, such as 0.1.
        key, caller, region: affect only requests for this key, from this caller, or in this Region.
        after_change: execute each request before injecting the fault, so that a write takes effect.
        """
        filters = {"times": times, "share": share, "key": key, "caller": caller, "region": region}
        flags = [f"--{name}={value}" for name, value in filters.items() if value is not None]
        flags += ["--after-change"] if after_change else []
        listed = [operations] if isinstance(operations, str) else operations
        return self._inject_by_command("answer", how, *names, *listed, *flags)

    def outage(
        self,
        region: str,
        mode: Literal["unavailable", "503", "refused", "hanging"] = "unavailable",
        *,
        kms_only: bool = False,
        all_services: bool | None = None,
    ) -> FaultScope:
        """Take a Region down, for clients and for the other Regions.

        mode: `unavailable` or `503` responds with HTTP status 503, `refused` resets the connection, and `hanging`
            sends no response.
        kms_only: keep STS, IAM and the forwarded services up. By default they fail too.
        all_services: `False` spares the requests that `--forward` passes to another emulator, such as those of S3.
            `True` requires that flag.
        """
        return self._inject(fault="outage", region=region, mode=mode, kms_only=kms_only, all_services=all_services)

    def lag(self, region: str | None = None) -> FaultScope:
        """Keep new writes invisible, in one Region or in all Regions.

        Requests that depend on a new write fail as they do on AWS. For example, CreateAlias does not find a new key.
        """
        return self._inject(fault="lag", region=region)

    def hold(self, key: str | None = None) -> FaultScope:
        """Hold the messages between Regions, for all keys or only for the key with this ID.

        Keys stay in the Creating and Updating states, and rotations do not finish. `step` delivers one message.
        """
        return self._inject(fault="hold", key=key)

    def arn(self, logical_id: str, region: str | None = None) -> str:
        """Return the ARN of a template's key, alias, role, user or managed policy, given as `Key` or `STACK.Key`.

        region: the Region to prefer if keys or aliases of several Regions have the logical ID.
        """
        return str(self._control.request("POST", "resolve", {"name": logical_id, "region": region})["arn"])

    def step(self) -> Step:
        """Deliver one message between Regions inside a `hold` block, and return a description of the message."""
        return cast("Step", self._control.request("POST", "step"))

    def settle(self) -> None:
        """Wait until every write is visible in all Regions. Fail during a lag, an outage or a hold of all keys."""
        self._control.request("POST", "settle")

    def calls(self, operation: str | None = None, region: str | None = None) -> list[Call]:
        """Return the KMS requests since the last `reset` or `restore`, oldest first. Each retry is one request.

        An unknown operation or an invalid Region is an error. A Region that the cluster does not have, but could start
        on first use, causes a `RuntimeWarning`.
        """
        filters = {name: value for name, value in [("operation", operation), ("region", region)] if value is not None}
        log = self._control.request("GET", f"calls?{urllib.parse.urlencode(filters)}" if filters else "calls")
        if log["dropped"]:
            raise KeyrumError(
                f"the call log is full and has dropped {log['dropped']} matching calls: reset() or restore() empties it"
            )
        if region is not None and not log["calls"] and region not in self.regions:
            # `regions` lacks the Regions that have started on first use.
            running = {node["node"].partition("/")[0] for node in self._control.request("GET", "nodes")["nodes"]}
            if region not in running:
                warn(f"no call can match the Region {region}: use one of the cluster's, {', '.join(sorted(running))}")
        return cast("list[Call]", log["calls"])

    def assert_failover(
        self,
        lose: str | None = None,
        to: str | None = None,
        *,
        keys: Sequence[str] = (),
        principals: Sequence[str] = (),
        operations: Sequence[str] = (),
        accept_keys: Sequence[str] = (),
        accept_aliases: Sequence[str] = (),
        accept_principals: Sequence[str] = (),
        accept_gaps: Sequence[str] = (),
        standby: Mapping[str, str] | None = None,
    ) -> None:
        """Assert that every use of a key survives the loss of a Region, as `keyrum failover check` does.

        lose, to: the Region to lose, and the one that must take over. By default, each Region and any other.
        keys, principals, operations: check only these. A key is an ID, an ARN or an alias, and may contain `*`.
        accept_keys, accept_aliases, accept_principals: these may break, such as keys that are regional on purpose.
        accept_gaps: these parts of the deployment may stay unknown, such as a custom resource. The report names them.
        standby: maps a role to the role that takes over its work.

        Raises `AssertionError` with the report if a use breaks or is unchecked. Raises `KeyrumError` if a name matches
        nothing, or if the cluster has no keys.
        """
        __tracebackhide__ = True
        lists = {
            "keys": keys,
            "principals": principals,
            "operations": operations,
            "accept_keys": accept_keys,
            "accept_aliases": accept_aliases,
            "accept_principals": accept_principals,
            "accept_gaps": accept_gaps,
        }
        selectors = {name: [value] if isinstance(value, str) else list(value) for name, value in lists.items()}
        body = {"lose": lose, "to": to, "standby": dict(standby or {}), **selectors}
        report = self._control.without_timeout().request("POST", "failover/check", body)
        if report["result"] != "ok":
            raise AssertionError(report["text"].rstrip())

    def faults(self) -> list[ActiveFault]:
        """Return the active faults. A fault has one entry for each node or endpoint that it was injected into."""
        return cast("list[ActiveFault]", self._control.request("GET", "faults")["faults"])

    def heal(self) -> None:
        """Clear all injected faults, restart killed nodes and resume paused nodes."""
        self._control.request("DELETE", "faults")

    def reset(self) -> None:
        """Restore the cluster's initial state: delete all keys, clear all faults and start all nodes."""
        deadline = time.monotonic() + self._start_limit
        while True:
            try:
                self._control.request("POST", "reset")
                break
            except ControlError as error:
                # Retry while another reset is in progress.
                if error.status != http.client.CONFLICT or time.monotonic() > deadline:
                    raise KeyrumError(f"failed to reset the cluster: {error}") from None
            time.sleep(POLL_INTERVAL)
        self._expire_sessions()

    def snapshot(self) -> Snapshot:
        """Save the state of all Regions, and return a handle that is valid until `discard` or `stop`."""
        return Snapshot(self._control.request("POST", "snapshots")["snapshot"])

    def restore(self, snapshot: Snapshot) -> None:
        """Return to a saved state, and clear all faults and recorded calls. A snapshot can be restored repeatedly."""
        self._control.request("POST", f"snapshots/{urllib.parse.quote(snapshot, safe='')}/restore")
        self._expire_sessions()

    def discard(self, snapshot: Snapshot) -> None:
        """Delete a snapshot."""
        self._control.request("DELETE", f"snapshots/{urllib.parse.quote(snapshot, safe='')}")

    def setup(self) -> Scope:
        """Mark the calls of a `with` block as set-up calls, into which `keyrum lab explore` injects no faults.

        The block covers the calls of all threads and processes. It has no effect outside `keyrum lab explore`.
        """
        return setup_calls(self._control) if self._is_attached else Scope(lambda _: None)

    def may_fail(self) -> Scope:
        """Declare that a `with` block may fail while KMS is failing, such as an assertion that a response is a success.

        The exception still fails the test. Under a lasting fault, `keyrum lab explore` counts that failure as safe.
        """

        def accept(error: BaseException | None) -> None:
            if error is not None:
                vars(error)[_errors.DECLARED] = {"kind": "may_fail"}
                # The explorer learns of it at once, because the test may catch it and pass.
                if self._is_attached and (test := self._test or ReportedTest.explored) and test.is_open:
                    test.report(_errors.describe(error, None))

        return Scope(accept)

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
            time.sleep(POLL_INTERVAL)

    def output(self) -> str:
        """Return the last 40 lines of the cluster's output."""
        return "" if self._process is None else self._process.output()

    @property
    def _is_attached(self) -> bool:
        return self._facts is not None and self._process is None

    @property
    def _enforces_iam(self) -> bool:
        if (is_enforced := _flags.enforcement(self._flags)) is not None:
            return is_enforced
        choice = Project(self.facts.get("project")).flag
        return bool(read_project(find_program(self._program), [choice]).settings.get("enforce_iam"))

    @property
    def _control(self) -> ControlApi:
        return ControlApi(self.endpoint, self._start_limit, self._certificate)

    def _load(self, start: str, test: ReportedTest | None) -> None:
        """Give the cluster the state `initial`, `current` or that of a snapshot, and begin a runner's test in it."""
        if test and self._test and self._test is not test:
            # The earlier test is still open if its last request has failed.
            self._test.end("skipped")
        self._test = test or self._test

        if test and not test.is_open:
            test.begin(self._control, start)
            if start != "current":
                self._expire_sessions()
        elif start == "initial":
            self.reset()
        elif start != "current":
            self.restore(Snapshot(start))

    def _report(self, errors: list[dict[str, Any]]) -> Report:
        """Return the cluster's report on a failure, followed by what only this process knows."""
        # Only the explorer needs more than the error that the report is about.
        report = (self._test or ReportedTest("")).report_failure(errors if self._is_attached else errors[:1])
        output, project = self.output(), self._facts.get("project") if self._facts else None
        own = {"project": [project] if project and project not in output else [], "dev": output.splitlines()}
        report.sections += [(title, lines) for title, lines in own.items() if lines]
        return report

    def _expire_sessions(self) -> None:
        self._generation += 1
        self._roles.expire(self.endpoint)

    def _control_command(self, *arguments: str) -> str:
        """Run a command whose arguments the CLI parses. The explorer must see the request, so it goes by HTTP there."""
        return self.command(*arguments, *(["--endpoint", self.endpoint] if self._is_attached else []))

    def _inject(self, **fault: str | bool | None) -> FaultScope:
        """Inject a fault through the control API. Members that are None are omitted."""
        body = {name: value for name, value in fault.items() if value is not None}
        return fault_scope(self._control, self._control.request("POST", "faults", body))

    def _inject_by_command(self, kind: str, *arguments: str) -> FaultScope:
        return fault_scope(self._control, json.loads(self._control_command("fault", kind, "--json", *arguments)))


def _milliseconds(duration: timedelta) -> int:
    """Return a positive duration in milliseconds, rounded up."""
    if duration <= timedelta(0):
        raise KeyrumError(f"the clock can only move forward, but the duration is {duration.total_seconds()} s")
    return -(-duration // timedelta(milliseconds=1))
