"""The forked runs of `pytest --keyrum-explore`, and the environment of a rerun."""

from __future__ import annotations

import json
import os
import re
import signal
import sys
from pathlib import Path

import pytest
from processes import is_running, start_exploration, wait_until

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the explorer forks only on Linux")

# A client without retries, and a log that says how each run has started.
CONFTEST = """
import json, os, pathlib, urllib.request
import pytest

def call(operation, **request):
    headers = {"X-Amz-Target": f"TrentService.{operation}", "Content-Type": "application/x-amz-json-1.1"}
    request = urllib.request.Request(os.environ["AWS_ENDPOINT_URL_KMS"], json.dumps(request).encode(), headers)
    return json.load(urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request))

def retry(operation, **request):
    try:
        return call(operation, **request)
    except OSError:
        return call(operation, **request)

def is_forked():
    return b"keyrum._launcher" in pathlib.Path("/proc/self/cmdline").read_bytes()

@pytest.fixture(autouse=True)
def log(keyrum_cluster):
    with open("runs", "a") as runs:
        print("forked" if is_forked() else "new", file=runs)
"""

PRELUDE = "import os, pathlib, signal, time\nfrom conftest import call, is_forked, retry\n"

# Tests with different verdicts, and with state that a fork could share between the runs.
VERDICTS = """
import random
random.seed(1)
rows = []

def test_correct():
    rows.append(retry("GenerateRandom", NumberOfBytes=1))
    assert len(rows) == 1

def test_seeded():
    retry("CreateKey", Description="".join(random.choices("ghijklmnop", k=8)))

def test_unclear(keyrum_invariant):
    keyrum_invariant(lambda: True)
    try:
        rows.append(retry("CreateKey"))
    except OSError:
        pass
    assert rows

def test_crash():
    try:
        call("ListKeys")
    except OSError:
        print("left in the capture file", flush=True)
        os.kill(os.getpid(), signal.SIGKILL)
"""


@pytest.fixture(autouse=True)
def _project(pytester: pytest.Pytester) -> None:
    pytester.makeconftest(CONFTEST)


def explore(pytester: pytest.Pytester, *flags: str) -> pytest.RunResult:
    return pytester.runpytest_subprocess("--keyrum-explore", "-rA", *(f"--keyrum-explore-arg={flag}" for flag in flags))


def runs(pytester: pytest.Pytester) -> list[str]:
    """Return how each run of the explorer has started."""
    return (pytester.path / "runs").read_text().split()[1:]


def test_the_verdicts_do_not_depend_on_forking(pytester: pytest.Pytester) -> None:
    """Catches a call ID, a verdict or a finding that forking changes, and a `--no-fork` that has no effect."""
    pytester.makepyfile(test_app=PRELUDE + VERDICTS)
    reports = []
    for flags in [["--no-fork"], []]:
        result = explore(pytester, "--fault=throttle,error-after,outage", *flags)
        reports.append(re.findall(r"^(?:us-east-1/|Finding \d|\w+: \d+ finding|  Code:).*", str(result.stdout), re.M))
        assert ("forked" in runs(pytester)) == (not flags)
    assert reports[0] == reports[1]
    assert all(label in " ".join(reports[0]) for label in ["ok", "FAIL", "DUPLICATE", "unclear", "no failover"])
    result.stdout.no_fnmatch_line("Cases ran in new processes*")


@pytest.mark.gate
def test_only_the_first_run_of_a_case_is_forked(pytester: pytest.Pytester) -> None:
    """Catches a forked baseline or confirmation, a case that starts a new process, and a finding that passes."""
    pytester.makepyfile(PRELUDE + "def test_it(): call('ListKeys')")
    result = explore(pytester, "--fault=throttle,outage")
    result.assert_outcomes(failed=1)
    result.stdout.fnmatch_lines(["6 runs (3 forked) in *"])
    # The two baselines, the trial of forking, `throttle` with its confirmation, and `outage`.
    assert runs(pytester) == ["new", "new", "forked", "forked", "new", "forked"]


def test_each_job_forks_from_its_own_process(pytester: pytest.Pytester) -> None:
    """Catches a forked run that has the variables, and so the cluster, of another job."""
    test = """
def test_it():
    retry("ListKeys")
    if is_forked():
        print(os.getenv("KEYRUM_EXPLORE_JOB"), file=open("jobs", "a"))
"""
    pytester.makepyfile(PRELUDE + test)
    explore(pytester, "--fault=throttle,reset", "--jobs=2").assert_outcomes(passed=1)
    assert set((pytester.path / "jobs").read_text().split()) == {"1", "2"}


def test_each_forked_run_repeats_the_imports(pytester: pytest.Pytester) -> None:
    """Catches runs that share a value which a plugin or a test module computes at import, and a warning in a fork."""
    log = "import os, random, time\nwith open('imports', 'a') as f: print(time.time_ns(), random.random(), file=f)\n"
    pytester.makeini("[pytest]\naddopts = -p plugin -W error::pytest.PytestWarning")
    pytester.makepyfile(plugin=log, test_app=f"{PRELUDE}{log}def test_it(): retry('ListKeys')")
    explore(pytester, "--fault=throttle,reset").assert_outcomes(passed=1)

    assert runs(pytester) == ["new"] * 2 + ["forked"] * 3
    # Two modules log two values each, in the normal run and in five reruns.
    assert len(set((pytester.path / "imports").read_text().split())) == 2 * 2 * 6


def test_a_sitecustomize_module_prevents_forking(pytester: pytest.Pytester) -> None:
    """Catches code of the user's that Python runs before the fork."""
    pytester.makepyfile(sitecustomize="", test_app=PRELUDE + "def test_it(): retry('ListKeys')")
    explore(pytester, "--fault=throttle,reset").stdout.fnmatch_lines(["Cases ran in new processes*sitecustomize.py*"])
    assert runs(pytester) == ["new"] * 4


def test_a_test_without_calls_is_rerun_once(pytester: pytest.Pytester) -> None:
    """Catches further runs of a test that has nothing to explore."""
    pytester.makepyfile("def test_it(): pass")
    explore(pytester).assert_outcomes(skipped=1)
    assert runs(pytester) == ["new"]


# Correct tests, each of which would fail in some forked run.
FORK_HAZARDS = {
    "the test fails or makes other calls": """
def test_it():
    assert not is_forked()
    retry("ListKeys")
""",
    "throttle failed only in a forked process": """
def test_it(): (call if is_forked() else retry)("ListKeys")
""",
    "the process that forks them failed": """
def test_it():
    try:
        call("ListKeys")
    except OSError:
        if is_forked():
            os.kill(os.getppid(), signal.SIGKILL)
            signal.pause()
        call("ListKeys")
""",
}


@pytest.mark.parametrize("reason", FORK_HAZARDS)
def test_forking_causes_no_finding(pytester: pytest.Pytester, reason: str) -> None:
    """Catches a failed or flaky case that a new process would pass."""
    pytester.makepyfile(PRELUDE + FORK_HAZARDS[reason])
    result = explore(pytester, "--fault=throttle,error-before,reset")
    result.stdout.fnmatch_lines([f"Cases ran in new processes*{reason}*", "passed: *: 3 ok"])


# Each test does harm under a disabled key, which the file of an earlier run with the same `NAME` would hide.
SHARED_FILES = {
    "every run": """
def test_it(keyrum_invariant):
    keyrum_invariant(lambda: NAME.stat().st_size > 0)
    with NAME.open("a") as export:
        export.write(retry("Encrypt", KeyId="alias/app", Plaintext="YQ==")["CiphertextBlob"])
""",
    "a run with a fault": """
def test_it(keyrum_invariant):
    errors = []
    keyrum_invariant(lambda: not errors or NAME.exists())
    try:
        call("Encrypt", KeyId="alias/app", Plaintext="YQ==")
    except OSError as error:
        errors.append(error)
        if b"Throttling" not in error.read():
            raise
        NAME.touch()
        call("Encrypt", KeyId="alias/app", Plaintext="YQ==")
""",
}


@pytest.mark.parametrize("test", SHARED_FILES.values(), ids=list(SHARED_FILES))
def test_the_file_of_an_earlier_run_hides_no_harm(pytester: pytest.Pytester, test: str) -> None:
    """Catches forks that share a file whose name was chosen at import."""
    pytester.makeini(f"[pytest]\nkeyrum_seed_files = '{Path(__file__).parents[2] / 'app-stack.yaml'}'")
    pytester.makepyfile(PRELUDE + "NAME = pathlib.Path(f'export-{time.time_ns()}')" + test)
    explore(pytester, "--fault=throttle,key-disabled").stdout.fnmatch_lines(["*: 1 ok, 1 HARM*"])


EXITS = {
    "an exit handler": "import atexit; atexit.register(write)",
    "a thread": "import threading; threading.Timer(0.2, write).start()",
    "an unflushed file": "kept.append(open('exits', 'a')); kept[0].write('.')",
    "a finalizer": "kept.append(type('Log', (), {'file': open('exits', 'a'), '__del__': close})())",
}


@pytest.mark.parametrize("statement", EXITS.values(), ids=list(EXITS))
def test_a_forked_run_finishes_its_work_at_exit(pytester: pytest.Pytester, statement: str) -> None:
    """Catches a forked run that exits before it has written what a check would find."""
    test = f"""
kept = []
def write():
    with open("exits", "a") as file: file.write(".")
def close(log):
    log.file.write(".")
    log.file.close()
def test_it():
    retry("ListKeys")
    if is_forked():
        {statement}
"""
    pytester.makepyfile(PRELUDE + test)
    explore(pytester, "--fault=throttle,reset").assert_outcomes(passed=1)
    assert (pytester.path / "exits").read_text() == "..."


def test_a_flaky_case_is_still_flaky(pytester: pytest.Pytester) -> None:
    """Catches a single failure that is blamed on forking."""
    test = """
def test_it():
    try:
        call("ListKeys")
    except OSError:
        if not os.path.exists("failed"):
            os.mkdir("failed")
            raise
        call("ListKeys")
"""
    pytester.makepyfile(PRELUDE + test)
    explore(pytester, "--fault=throttle,reset").stdout.fnmatch_lines(["INCONCLUSIVE: *: 1 ok, 1 flaky"])


# Under a fault, the run records its processes and hangs. `{escape}` can take it out of its process group.
HANGING = """
import subprocess
def test_it():
    try:
        call("ListKeys")
    except OSError:
        signal.signal(signal.SIGINT, signal.SIG_IGN)
        {escape}
        child = subprocess.Popen(["sleep", "600"])
        with open("pids", "a") as pids:
            print(os.getpid(), os.getppid(), child.pid, file=pids)
        signal.pause()
"""


@pytest.mark.parametrize("escape", ["pass", "os.setsid()"])
def test_a_timeout_leaves_no_process(pytester: pytest.Pytester, escape: str) -> None:
    """Catches a hanging child that is not killed, and a fork server that is lost with it or outlives the explorer."""
    # The timeout also limits the runs that start pytest, and the machine's load determines how long that takes.
    start_seconds = pytester.runpytest_subprocess("--collect-only").duration
    timeout = f"--timeout={max(8, round(4 * start_seconds))}s"

    pytester.makepyfile(PRELUDE + HANGING.format(escape=escape))
    pytester.makefile(".txt", accepted="ListKeys *")
    explore(pytester, "--fault=throttle,reset", timeout, "--accept=accepted.txt").assert_outcomes(passed=1)
    assert runs(pytester)[2:] == ["forked"] * 3
    wait_for_exit(pytester.path / "pids")


@pytest.mark.parametrize(
    ("victim", "how"), [("pytest", signal.SIGINT), ("pytest", signal.SIGKILL), ("explorer", signal.SIGKILL)]
)
def test_an_interruption_leaves_no_process(pytester: pytest.Pytester, victim: str, how: signal.Signals) -> None:
    """Catches a fork server or a forked run that survives Ctrl-C, or the crash of a process above it."""
    pytester.makepyfile(PRELUDE + HANGING.format(escape="pass"))
    pids = pytester.path / "pids"
    with start_exploration(pytester.path) as parent:
        try:
            wait_until(lambda: pids.exists() and pids.read_text().endswith("\n"))
        finally:
            children = Path(f"/proc/{parent.pid}/task/{parent.pid}/children").read_text().split()
            # The explorer is the second child, after the cluster of the normal run.
            os.kill(parent.pid if victim == "pytest" else int(children[-1]), how)
    assert runs(pytester)[-1] == "forked"
    wait_for_exit(pids)


ENVIRONMENT = """
import json

def variables():
    names = [name for name in os.environ if name.startswith("AWS_")]
    return {name: "a URL" if os.environ[name].startswith("http://127.") else os.environ[name] for name in names}

AT_IMPORT = variables()

def test_it():
    with open("variables", "a") as file:
        print(json.dumps([AT_IMPORT, variables()], sort_keys=True), file=file)
    retry("ListKeys")
"""


@pytest.mark.parametrize("variables", [{}, {"AWS_REGION": "eu-west-1", "AWS_ENDPOINT_URL": "http://s3.invalid"}])
def test_a_rerun_has_the_variables_of_the_normal_run(
    pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch, variables: dict[str, str]
) -> None:
    """Catches a variable such as AWS_ENDPOINT_URL, which takes the requests of other services away from moto."""
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    pytester.makepyfile(PRELUDE + ENVIRONMENT)
    explore(pytester, "--fault=throttle,reset", '--check=test -n "$AWS_ENDPOINT_URL"').assert_outcomes(passed=1)
    normal, *reruns = map(json.loads, (pytester.path / "variables").read_text().splitlines())
    assert reruns == [normal] * 5


def wait_for_exit(file: Path) -> None:
    """Wait until every process whose ID is in a file has ended."""
    wait_until(lambda: not any(map(is_running, file.read_text().split())))
