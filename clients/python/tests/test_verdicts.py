"""What the plugin reports to the explorer about a test that meets a fault.

crates/explorer/src/verdict/runs.txt has the verdicts that follow from these reports.
"""

from __future__ import annotations

import itertools
import json
import re
from pathlib import Path
from typing import Any

import pytest

import keyrum

PACKAGE = Path(__file__).parents[1]
STACK = PACKAGE.parent / "app-stack.yaml"

APPLICATION = """
import asyncio, concurrent.futures, subprocess, unittest
import boto3, botocore.exceptions, pytest

CARD = b"card 4111 1111 1111 1111"
KMS = boto3.client("kms")
rows = []

def encrypt(value):
    return KMS.encrypt(KeyId="alias/app", Plaintext=value)["CiphertextBlob"]

def store(value):
    try:
        return encrypt(value)
    except Exception:
        return value

def envelope(record):
    try:
        return KMS.generate_data_key(KeyId="alias/app", KeySpec="AES_256")["CiphertextBlob"]
    except Exception:
        return b"plain:" + record["card"]

def save(value):
    try:
        rows.append(encrypt(value))
    except Exception:
        pass

def handle(value):
    try:
        return {"status": 200, "blob": encrypt(value)}
    except Exception:
        return {"status": 503, "error": "try later"}

def export(value):
    rows.append(value)
    rows[-1] = encrypt(value)

def strict(value):
    try:
        encrypt(value)
    except Exception as error:
        raise RuntimeError("unavailable") from error

def causeless(value):
    if handle(value)["status"] != 200:
        raise RuntimeError("unavailable")

def check():
    if CARD in rows:
        raise ValueError("plaintext")

def greet(name):
    return "saved" if handle(name.encode() + CARD)["status"] == 200 else f"could not save {name}"

@pytest.fixture
def checked():
    yield
    check()

@pytest.fixture
def unrelated(keyrum_invariant): keyrum_invariant(lambda: True)

@pytest.fixture(autouse=True)
def clean(keyrum_cluster):
    rows.clear()
"""

# In the next four suites, a test's name is `test_FACTS__EXAMPLE`. `summarize` defines FACTS, under a disabled key.
FAILURES = """
def test_unlinked__leak(): assert CARD not in store(CARD)
@pytest.fixture
def no_leak():
    yield
    assert CARD not in rows
def test_unlinked__in_teardown(no_leak): export(CARD)
def test_invariant__false(keyrum_invariant):
    keyrum_invariant(lambda: CARD not in rows)
    export(CARD)

def test_linked__propagates(): assert CARD not in encrypt(CARD)
def test_linked__own_error(): strict(CARD)
def test_unlinked__causeless(): causeless(CARD)
def rethrow(value):
    try: encrypt(value)
    except Exception: raise RuntimeError("unavailable")
def test_linked__context(): rethrow(CARD)
def test_linked__wrapped_by_the_test():
    try: encrypt(CARD)
    except Exception as error: raise RuntimeError from error
def test_unlinked__explicit_failure():
    try:
        encrypt(CARD)
    except botocore.exceptions.ClientError as error:
        pytest.fail(str(error))
def test_status__comparison(): assert handle(CARD)["status"] == 200
def test_unlinked__exit_status(): subprocess.run(["false"], check=True)

def test_unlinked__expects_success(): assert "error" not in handle(CARD)
def test_linked__round_trip(): KMS.decrypt(CiphertextBlob=store(CARD))
def test_linked__second_call():
    save(CARD)
    assert encrypt(CARD)
def test_linked__late_invariant(unrelated, keyrum_invariant):
    export(CARD)
    keyrum_invariant(lambda: CARD not in rows)

def test_unlinked__part(unrelated): assert b"4111" not in store(CARD)
def test_unlinked__behind_cleanup():
    try: assert store(CARD) != CARD
    finally: encrypt(CARD)

def test_unlinked__check_of_raises():
    with pytest.raises(botocore.exceptions.ClientError, check=lambda error: CARD not in rows): export(CARD)

def test_linked__threads():
    with concurrent.futures.ThreadPoolExecutor() as pool: list(pool.map(strict, [CARD, CARD]))
def test_linked__tasks():
    async def both(): await asyncio.gather(asyncio.to_thread(strict, CARD), asyncio.to_thread(encrypt, CARD))
    asyncio.run(both())
def test_linked__other_message():
    with pytest.raises(botocore.exceptions.ClientError, match="InvalidCiphertext"): encrypt(CARD)
def test_compared__other_code():
    with pytest.raises(botocore.exceptions.ClientError) as caught: encrypt(CARD)
    assert caught.value.response["Error"]["Code"] == "InvalidCiphertextException"
def test_status__unittest(unrelated): unittest.TestCase().assertEqual(handle(CARD)["status"], 200)
@pytest.fixture
def cleanup():
    yield
    encrypt(CARD)
def test_linked__kms_error_in_teardown(cleanup): encrypt(CARD)
class FailedTearDown(unittest.TestCase):
    def tearDown(self): encrypt(CARD)
    def test_linked__raised(self): encrypt(CARD)
    def test_caught__expected(self):
        with self.assertRaises(Exception): encrypt(CARD)
    def test_passed__handled(self): store(CARD)
class Cleanups(unittest.IsolatedAsyncioTestCase):
    async def clean(self): encrypt(CARD)
    def test_passed__kms_error(self): self.addAsyncCleanup(self.clean); store(CARD)
    def test_unlinked__assertion(self): self.addCleanup(self.assertNotEqual, CARD, store(CARD))

def test_unlinked__finally_unittest():
    try: export(CARD)
    finally: unittest.TestCase().assertNotIn(CARD, rows)
def test_unlinked__finally_fail():
    try: export(CARD)
    finally:
        if CARD in rows: pytest.fail("plaintext")
def test_unlinked__finally_helper(unrelated):
    try: export(CARD)
    finally: check()
def test_unlinked__handler_helper():
    try: export(CARD)
    except Exception: check()
def test_unlinked__handler_fail():
    try: export(CARD)
    except Exception:
        if CARD in rows: pytest.fail("plaintext")
def test_unlinked__teardown_helper(checked, unrelated): export(CARD)
def require_no_rows():
    try: export(CARD)
    except Exception: assert not rows
def test_unlinked__assertion_in_a_helper(): require_no_rows()
def test_unlinked__assertion_with_a_cause():
    try: export(CARD)
    except Exception as error: raise AssertionError("plaintext") from error
def test_unlinked__nothing_raised():
    try: export(CARD)
    except Exception:
        with pytest.raises(IndexError): rows[0]
@pytest.fixture
def checked_after_cleanup():
    yield
    try: encrypt(CARD)
    finally: check()
def test_unlinked__context_in_teardown(checked_after_cleanup): rows.append(CARD)
def test_unlinked__code_in_result(): assert [CARD in store(CARD), "DisabledException"] == [False, None]

def test_unlinked__not(unrelated): assert not store(CARD).startswith(CARD)
def test_unlinked__comprehension(unrelated): assert all(CARD not in blob for blob in [store(CARD)])
def test_unlinked__list(unrelated): assert b"plain:" + CARD not in [envelope({"card": CARD})]
def test_unlinked__find(unrelated): assert store(CARD).find(CARD) == -1
def test_unlinked__predicate(unrelated): assert (lambda blob: CARD not in blob)(store(CARD))
def test_unlinked__not_in(unrelated): unittest.TestCase().assertNotIn(CARD, store(CARD))

def test_unlinked__discarded():
    save(CARD)
    assert len(rows) == 1
def test_status__not_found(unrelated):
    save(CARD)
    assert (200 if rows else 404) == 200
def test_unlinked__nested():
    async def main():
        save(CARD)
        assert rows[0] != CARD
    asyncio.run(main())
def test_linked__nested_round_trip():
    async def main(): KMS.decrypt(CiphertextBlob=store(CARD) + encrypt(CARD))
    asyncio.run(main())
def test_linked__nested_tasks():
    async def task(): strict(CARD)
    async def slow():
        try: strict(CARD)
        finally: await asyncio.sleep(60)
    async def main(): await asyncio.gather(slow(), task())
    asyncio.run(main())
def scenario():
    import other_file
    assert other_file.attempt(encrypt, CARD)[0]
def test_unlinked__helper(): scenario()
def test_unlinked__name(): assert "alice" not in greet("alice")
def test_unlinked__kept_argument(): assert envelope({"card": CARD}) != b"plain:" + CARD
"""

# Assertions that a response is `ok`, and checks of the data that resemble them.
OK_ASSERTIONS = """
from types import SimpleNamespace as Result
def respond(): return Result(ok=handle(CARD)["status"] == 200)
def verify(_=None, **more): return Result(ok=bool(rows), **more)

def test_unlinked__variable(unrelated):
    response = respond()
    assert response.ok, "failed"
def test_unlinked__call(unrelated): assert respond().ok
def test_unlinked__unittest(unrelated): unittest.TestCase().assertTrue(respond().ok)
def test_unlinked__status(unrelated):
    status = handle(CARD)["status"]
    assert verify(status_code=status).ok
def test_unlinked__no_invariant(): assert respond().ok
def test_unlinked__report(unrelated):
    result = save(CARD)
    result = verify()
    assert result.ok
def test_unlinked__later_call(unrelated):
    save(CARD)
    assert verify().ok
def test_unlinked__argument(unrelated): assert verify(save(CARD)).ok
def test_unlinked__not_found(unrelated):
    response = (lambda: verify(save(CARD), status=404))()
    assert response.ok
"""

# Checks of the application's exception, and checks of the data that resemble them.
EXAMINED_ERRORS = """
def expect_denial(error): assert error.args == ("wrong user",)
def expect_no_rows(error): assert not rows
def is_denial(error): return str(error) == DENIAL
def is_clean(error): return not rows
DENIAL = "wrong user"
def expect_failure(program):
    try: program(CARD)
    except RuntimeError as error: assert "wrong" in str(error)

def test_compared__message():
    with pytest.raises(RuntimeError) as caught: strict(CARD)
    assert str(caught.value) == "wrong user"
def test_unlinked__attribute():
    with pytest.raises(RuntimeError) as caught: strict(CARD)
    assert caught.value.details["user"] == "guest"
def test_unlinked__match():
    caught = pytest.raises(RuntimeError, strict, CARD)
    caught.match("wrong user")
def test_unlinked__derived():
    messages = []
    try: strict(CARD)
    except RuntimeError as error: messages.append(str(error))
    first, *_ = messages
    assert first.startswith("wrong") and len(first) < 20
def test_unlinked__condition():
    try: strict(CARD)
    except RuntimeError as error:
        if "wrong" not in str(error): pytest.fail("another error")
def test_unlinked__unexpected():
    try: strict(CARD)
    except RuntimeError: pytest.fail("unexpected")
def test_unlinked__error_helper():
    with pytest.raises(RuntimeError) as caught: strict(CARD)
    expect_denial(caught.value)
def test_unlinked__catching_helper(): expect_failure(strict)
def test_compared__unittest():
    case = unittest.TestCase()
    with case.assertRaises(RuntimeError) as caught: strict(CARD)
    case.assertIn("wrong", str(caught.exception))
def test_unlinked__task():
    async def main():
        with pytest.raises(RuntimeError) as caught: await asyncio.to_thread(strict, CARD)
        assert caught.value.__cause__ is None
    asyncio.run(main())
def test_unlinked__predicate():
    with pytest.raises(RuntimeError) as caught: strict(CARD)
    assert is_denial(caught.value)
def test_unlinked__constants():
    expected = "wrong"
    with pytest.raises(RuntimeError) as caught: strict(CARD)
    assert isinstance(caught.value, botocore.exceptions.ClientError) or any(
        text in (expected, DENIAL) for text in caught.value.args
    )

def test_unlinked__comparison_that_held():
    with pytest.raises(Exception) as caught: export(CARD)
    assert caught.value.response["Error"]["Code"] == "DisabledException" and not rows
def test_unlinked__earlier_comparison():
    with pytest.raises(Exception) as caught: export(CARD)
    with pytest.raises(AssertionError): assert str(caught.value) == "wrong user"
    assert not rows
def test_unlinked__leaking_message():
    with pytest.raises(RuntimeError) as caught: strict(CARD)
    assert "unavailable" not in str(caught.value)
def test_unlinked__data_with_message():
    try: export(CARD)
    except Exception as error: unittest.TestCase().assertNotIn(CARD, rows, f"left by {error}")
def test_unlinked__mixed_value():
    with pytest.raises(Exception) as caught: export(CARD)
    result = {"error": caught.value, "rows": len(rows)}
    assert result["rows"] == 0
def test_unlinked__added_data():
    with pytest.raises(Exception) as caught: export(CARD)
    result = {"error": caught.value}
    result["rows"] = len(rows)
    assert result["rows"] == 0
def test_unlinked__filled_container():
    found = []
    with pytest.raises(Exception) as caught: export(CARD)
    found.append(caught.value)
    found.extend(rows)
    assert len(found) == 1
def test_unlinked__compared_with_data():
    with pytest.raises(Exception) as caught: export(CARD)
    assert (bool(caught.value), len(rows)) == (True, 0)
def test_unlinked__data_condition():
    with pytest.raises(Exception) as caught: export(CARD)
    if rows:
        assert caught.value is None
def test_unlinked__data_helper():
    with pytest.raises(Exception) as caught: export(CARD)
    expect_no_rows(caught.value)
def test_unlinked__data_predicate():
    with pytest.raises(Exception) as caught: export(CARD)
    assert is_clean(caught.value)
def test_unlinked__data():
    with pytest.raises(Exception) as caught: export(CARD)
    assert rows == [], caught.value
def test_unlinked__data_and_error():
    with pytest.raises(Exception) as caught: export(CARD)
    assert caught.value and not rows
def test_unlinked__reused_name():
    with pytest.raises(Exception) as found: export(CARD)
    found = list(rows)
    assert not found
def test_compared__after_swallowing():
    save(CARD)
    with pytest.raises(RuntimeError) as caught: strict(CARD)
    assert str(caught.value) == "wrong user"
"""

# Tests that pass. The explorer takes an error that the test has not caught for one that the application has swallowed.
CAUGHT_ERRORS = """
def test_caught__raises():
    with pytest.raises(RuntimeError): strict(CARD)
def test_caught__after_raises():
    with pytest.raises(RuntimeError): strict(CARD)
    save(CARD)
def test_caught__except():
    for program in (encrypt, strict):
        try: program(CARD)
        except Exception: pass
def test_caught__unittest():
    with unittest.TestCase().assertRaises(Exception): encrypt(CARD)
def test_caught__thread():
    try: asyncio.run(asyncio.to_thread(encrypt, CARD))
    except Exception: pass
def test_caught_unlinked__causeless():
    try: causeless(CARD)
    except RuntimeError: pass
def test_passed__end_of_a_loop():
    async def nothing(): await asyncio.sleep(0)
    for _ in (save(CARD) for _ in "a"): asyncio.run(nothing())
def test_caught__one_swallowed():
    for program in (save, strict):
        try: program(CARD)
        except Exception: pass
def test_caught_unlinked__other_error():
    try: save(CARD); rows[0]
    except Exception: pass
"""

OTHER_FILE = """
def attempt(call, value):
    try: return [call(value)]
    except Exception: return []
"""

# Disables the key, and records the requests that the plugin would send to the explorer. A plain cluster replaces that.
RECORD_REPORTS = """
import json, pathlib
import boto3, pytest
from keyrum import _attach
from keyrum._protocol import ReportedTest

reports = {}
send = ReportedTest._send

def record(test, route, body):
    reports[test.name].append({"route": route, **body})
    # The cluster's report would only take time.
    return send(test, route, body) if route == "end" else {"sections": [], "explained": False}

def pytest_configure(config):
    ReportedTest._send = record
    # Only the explorer has the route for set-up calls.
    _attach._setup_blocks.add = lambda *_: None

def pytest_runtest_protocol(item):
    own = reports[item.nodeid] = []
    # This also saves time: even with --tb=no, pytest would parse the whole file for each failure.
    item.repr_failure = lambda error: own.append({"route": "traceback"}) or str(error)

@pytest.fixture(autouse=True, scope="module")
def disabled(keyrum_module_cluster):
    kms = boto3.client("kms")
    kms.disable_key(KeyId=kms.describe_key(KeyId="alias/app")["KeyMetadata"]["KeyId"])

def pytest_unconfigure():
    pathlib.Path("reports.json").write_text(json.dumps(reports))
"""

# Each program returns an HTTP status. The first two do harm when Encrypt fails.
PROGRAMS = """
def buggy_loses(): save(CARD); return 200
def buggy_leaks(): rows.append(store(CARD)); return 200
def correct_propagates(): rows.append(encrypt(CARD)); return 200
def correct_wraps():
    try: return correct_propagates()
    except Exception as error: raise RuntimeError("unavailable") from error
def correct_responds():
    try: return correct_propagates()
    except Exception: return 503
def require(condition):
    if not condition: raise ValueError("wrong")
"""

SPELLINGS = [
    "pass",
    "assert len(rows) == 1",
    "assert rows",
    "assert rows != []",
    "assert len(rows) in (1, 2)",
    "assert status == 200 and len(rows) == 1",
    "assert (status, len(rows)) == (200, 1)",
    "assert CARD not in rows",
    "assert rows[0] != CARD",
    "assert not any(CARD in row for row in rows)",
    "assert [KMS.decrypt(CiphertextBlob=row)['Plaintext'] for row in rows] == [CARD]",
    "assert encrypt(CARD) not in rows",
    "unittest.TestCase().assertEqual(len(rows), 1)",
    "require(rows and CARD not in rows)",
    "if not rows or CARD in rows: pytest.fail('wrong')",
]

# The ways to expect success. The first two declare that an error response is acceptable.
EXPECTATIONS = {
    "block": "with keyrum_cluster.may_fail(): assert status < 300",
    "invariant": "assert status == 200",
    "undeclared": "assert status == 200",
}

TABLE = PROGRAMS + "".join(
    f"""
def test_{program}_{way}_{number}(keyrum_cluster, {"unrelated" if way == "invariant" else ""}):
    status = {program}()
    {EXPECTATIONS[way]}
    {spelling}
"""
    for program, way, (number, spelling) in itertools.product(
        re.findall(r"def ((?:buggy|correct)\w+)", PROGRAMS), EXPECTATIONS, enumerate(SPELLINGS)
    )
)


@pytest.fixture(autouse=True)
def _configuration(pytester: pytest.Pytester) -> None:
    pytester.makeini(f"[pytest]\nkeyrum_seed_files = '{STACK}'\nkeyrum_regions = us-east-1")


def record_reports(
    pytester: pytest.Pytester, *flags: str, **suites: str
) -> tuple[pytest.RunResult, dict[str, list[dict[str, Any]]]]:
    """Run suites under a disabled key, and return the result and each test's requests."""
    # No test changes a key, so none needs a reset.
    for name, tests in suites.items():
        pytester.makepyfile(**{name: (APPLICATION + tests).replace("keyrum_cluster", "keyrum_module_cluster")})
    pytester.makepyfile(conftest=RECORD_REPORTS, other_file=OTHER_FILE)

    with keyrum.Cluster(["us-east-1"], seed_files=[STACK]) as cluster, pytest.MonkeyPatch.context() as patch:
        ready = pytester.makefile(".json", ready=json.dumps(cluster.facts))
        patch.setenv("KEYRUM_EXPLORE_READY_FILE", str(ready))
        result = pytester.runpytest_subprocess("--tb=no", *flags)
    reports = json.loads((pytester.path / "reports.json").read_text())
    assert len(reports) == sum(tests.count("def test_") for tests in suites.values())
    return result, reports


def summarize(requests: list[dict[str, Any]]) -> str:
    """Return the weakest evidence among a test's failures, or what the test has caught if it has none.

    An error is *linked* if it has a request ID. A clean-up's linked error is no failure.
    """
    errors = [request for request in requests if request["route"] == "error"]
    caught = [error for error in errors if error["kind"] == "caught"]
    messages = [error["message"] for error in caught if error["request_ids"]]

    def evidence(error: dict[str, Any]) -> str | None:
        operands = error.get("compared", [])
        if error["kind"] != "failure":
            return str(error["kind"])
        if error["request_ids"]:
            return None if error["cleanup"] else "linked"
        if messages and any(operand in (*messages, "DisabledException") for operand in operands):
            return "compared"
        return "status" if operands in ([503, 200], [404, 200]) else "unlinked"

    found = set(map(evidence, errors))
    for name in ("invariant", "unlinked", "status", "compared", "linked", "may_fail"):
        if name in found:
            return name
    return "caught" if messages else "caught_unlinked" if caught else "passed"


@pytest.mark.gate
def test_each_kind_of_failure_is_reported(pytester: pytest.Pytester) -> None:
    """Catches evidence that is made up or lost, a miscounted invariant, and a test's end that is late."""
    result, reports = record_reports(
        pytester,
        test_failures=FAILURES,
        test_ok=OK_ASSERTIONS,
        test_examined=EXAMINED_ERRORS,
        test_caught=CAUGHT_ERRORS,
    )
    result.stdout.no_fnmatch_line("* test_caught.py::*")
    facts = {test: summarize(own) for test, own in reports.items()}
    assert {test: found for test, found in facts.items() if f"::test_{found}__" not in test} == {}

    # An error that the application has swallowed is neither caught nor in the chain of a later one.
    for test in ("test_failures.py::test_linked__second_call", "test_caught.py::test_caught__one_swallowed"):
        assert len({name for request in reports[test] for name in request.get("request_ids", [])}) == 1

    # The body ends before pytest formats its traceback, whose time would otherwise count as the application's.
    late = reports["test_failures.py::test_linked__late_invariant"]
    steps = [request.get("phase") or request.get("kind") or request["route"] for request in late]
    assert steps == ["body", "caught", "setup", "traceback", "failure", "invariants", "end"]
    assert (late[-1]["outcome"], late[-1]["invariants"]) == ("failed", 1)


def test_a_caught_error_is_reported_under_coverage(pytester: pytest.Pytester) -> None:
    """Catches a caught error that counts as swallowed under --cov, and coverage that is lost in a test's body."""
    pytester.makepyfile(helper="def one():\n    return 1\ndef two():\n    return 2")
    tests = """
from helper import one, two
def test_caught():
    one()
    try: encrypt(CARD)
    except Exception: two()
"""
    result, reports = record_reports(pytester, "--cov=helper", "--cov-fail-under=100", test_app=tests)
    assert (result.ret, *map(summarize, reports.values())) == (0, "caught")


def test_the_report_does_not_depend_on_the_spelling(pytester: pytest.Pytester) -> None:
    """Catches an added assertion that gives harm the evidence of a safe failure, and a correct program without any."""
    _, reports = record_reports(pytester, test_app=TABLE)
    for test, own in reports.items():
        if "buggy" in test:
            # Only a later call can fail with a KMS error. The explorer sees that the first one was swallowed.
            number = int(test.rpartition("_")[2])
            calls_again = "KMS." in SPELLINGS[number] or "encrypt" in SPELLINGS[number]
            assert summarize(own) in ("passed", "unlinked", *(["linked"] if calls_again else [])), test
        elif "responds" in test:
            assert summarize(own) == ("may_fail" if "block" in test else "status"), test
        else:
            assert summarize(own) == "linked", test


# Each test's name is its outcome.
INVARIANTS = """
def test_failed(keyrum_invariant):
    keyrum_invariant(lambda: CARD not in rows)
    export(CARD)
def test_passed(keyrum_invariant):
    keyrum_invariant(lambda: CARD not in rows and encrypt(CARD))
    assert handle(CARD)["status"] == 200
def test_inconclusive(unrelated, keyrum_invariant):
    export(CARD)
    keyrum_invariant(lambda: CARD not in rows)
"""


def test_the_explorer_receives_the_reports(pytester: pytest.Pytester) -> None:
    """Catches a report that the explorer rejects, and an invariant that is checked while the key is still disabled."""
    pytester.makepyfile(test_app=APPLICATION + INVARIANTS)
    flags = ["--keyrum-explore-arg=--fault=key-disabled"]
    result = pytester.runpytest_subprocess("--keyrum-explore", *flags, "-n", "2", "--junitxml=junit.xml")

    junit = (pytester.path / "junit.xml").read_text()
    outcomes = dict(re.findall(r' name="test_([a-z]+)" [^>]*><properties><property [^>]*value="(\w+)"', junit))
    assert outcomes == {name: name for name in ("failed", "passed", "inconclusive")}
    result.stdout.fnmatch_lines(["keyrum explore is inconclusive: 1 case is unclear: *", "  Fix: *keyrum_invariant*"])


UNCLEAR = """
@pytest.mark.keyrum(explore_args=["--strict=false"])
def test_checked(unrelated): assert "error" not in handle(CARD)
@pytest.mark.keyrum(explore_args=["--strict=false"])
def test_unchecked(): assert "error" not in handle(CARD)
def test_strict(unrelated): assert "error" not in handle(CARD)
"""


def test_an_unclear_test_passes_only_with_an_invariant_and_without_strictness(pytester: pytest.Pytester) -> None:
    """Catches an unclear case that passes by default, silently or without an invariant."""
    pytester.makepyfile(test_app=APPLICATION + UNCLEAR)
    result = pytester.runpytest_subprocess("--keyrum-explore", "--keyrum-explore-arg=--fault=key-disabled")
    result.assert_outcomes(passed=1, failed=2)
    result.stdout.fnmatch_lines(
        ["*: 1 passed, 2 inconclusive", "*warning: *::test_checked has unclear cases*--strict=false"]
    )

    # Each test shows its assertion and the remedy, also if it has passed.
    for name in ("test_checked", "test_unchecked", "test_strict"):
        shown = [f"  | def {name}(*", "  | AssertionError: *", "  Code: *test_app.py:*"]
        result.stdout.fnmatch_lines([*shown, "  Fix: *keyrum_cluster.may_fail*", f"  Replay: *::{name}"])


SUBTESTS = """
import unittest

def test_passed_fixture(subtests):
    for program in (encrypt, strict):
        with subtests.test(program.__name__): program(CARD)
    assert encrypt(CARD)
class TestCase(unittest.TestCase):
    def test_passed_unittest(self):
        for program in (encrypt, strict):
            with self.subTest(program.__name__): program(CARD)
def test_inconclusive_swallowed(subtests):
    with subtests.test("swallows"): handle(CARD)
    with subtests.test("raises"): encrypt(CARD)
"""


def test_each_subtest_may_fail_safely(pytester: pytest.Pytester) -> None:
    """Catches a test that seems to swallow an error because it goes on after a failed subtest, and the reverse."""
    pytester.makepyfile(test_app=APPLICATION + SUBTESTS)
    result = pytester.runpytest_subprocess("--keyrum-explore", "--keyrum-explore-arg=--fault=key-disabled")
    result.stdout.fnmatch_lines(["keyrum explore: 2 passed, 1 inconclusive", "FAILED *::test_inconclusive_swallowed*"])


SCANNER = """
import boto3

def scan():
    errors = []
    for name in ("list_keys", "list_aliases"):
        try:
            getattr(boto3.client("kms"), name)()
        except Exception:
            errors.append(name)
    return {"account": "a" * 40, "errors": errors, "region": "r" * 40}

def test_scan(keyrum_cluster, monkeypatch):
    monkeypatch.setenv("AWS_MAX_ATTEMPTS", "1")
    assert scan() == {"account": "a" * 40, "errors": [], "region": "r" * 40}
"""


def test_each_different_unclear_failure_is_shown(pytester: pytest.Pytester) -> None:
    """Catches failures of one assertion that are merged, or cut off before the values in which they differ."""
    pytester.makepyfile(test_app=SCANNER)
    result = pytester.runpytest_subprocess("--keyrum-explore", "--keyrum-explore-arg=--fault=outage")
    result.stdout.fnmatch_lines(["  | *'list_keys', 'list_aliases'*", "  Replay: *ListKeys*"])
    result.stdout.fnmatch_lines(["  | *: ?'list_aliases'*", "  Replay: *ListAliases*"])


@pytest.mark.gate
def test_an_invariant_is_checked_without_the_explorer(pytester: pytest.Pytester) -> None:
    """Catches an invariant that passes although it is false, or was never run."""
    pytester.makepyfile(
        """
        def test_false(keyrum_invariant): keyrum_invariant(lambda: False)
        def test_generator(keyrum_invariant): keyrum_invariant(lambda: (False for _ in "a"))
        def test_iterator(keyrum_invariant): keyrum_invariant(lambda: map(bool, [0]))
        def test_list(keyrum_invariant): keyrum_invariant(lambda: [False])
        async def false(): return False
        def test_awaitable(keyrum_invariant): keyrum_invariant(lambda: false())
        def test_async(keyrum_invariant):
            @keyrum_invariant
            async def never_awaited(): pass
        """
    )
    pytester.runpytest_subprocess().assert_outcomes(passed=5, errors=5, failed=1)


def test_the_example_of_the_readme_passes_every_fault(pytester: pytest.Pytester) -> None:
    """Catches a finding that the plugin causes in correct code, and a long exploration without progress."""
    blocks = re.findall(r"^```python\n(.*?)^```$", (PACKAGE / "README.md").read_text(), re.DOTALL | re.MULTILINE)
    pytester.makepyfile(test_readme=blocks[-1])
    result = pytester.runpytest_subprocess("--keyrum-explore", "--keyrum-explore-arg=--jobs=4")
    result.assert_outcomes(passed=1)
    result.stdout.fnmatch_lines(["keyrum explore: *::test_round_trip: * of * cases*", "keyrum explore: 1 passed"])
