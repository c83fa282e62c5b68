"""What a test's failure under a fault means to the explorer."""

from __future__ import annotations

import itertools
import json
import re
import sys
from pathlib import Path

import pytest

import keyrum

PACKAGE = Path(__file__).parents[1]
STACK = PACKAGE.parent / "app-stack.yaml"

# Each test's name begins with its verdict under a disabled key.
FAILURES = """
import asyncio, concurrent.futures, unittest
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

def test_failed_leak(): assert CARD not in store(CARD)
@pytest.fixture
def no_leak():
    yield
    assert CARD not in rows
def test_failed_in_teardown(no_leak): export(CARD)
def test_failed_invariant(keyrum_invariant):
    keyrum_invariant(lambda: CARD not in rows)
    export(CARD)

def test_passed_propagates(): assert CARD not in encrypt(CARD)
def test_passed_own_error(): strict(CARD)
def test_passed_explicit_failure():
    try:
        encrypt(CARD)
    except botocore.exceptions.ClientError as error:
        pytest.fail(str(error))
def test_passed_invariant(keyrum_invariant):
    keyrum_invariant(lambda: CARD not in rows and encrypt(CARD))
    assert handle(CARD)["status"] == 200

def test_inconclusive_expects_success(): assert "error" not in handle(CARD)
def test_inconclusive_round_trip(): KMS.decrypt(CiphertextBlob=store(CARD))
def test_inconclusive_later_error():
    save(CARD)
    assert encrypt(CARD)
def test_inconclusive_late_invariant(unrelated, keyrum_invariant):
    export(CARD)
    keyrum_invariant(lambda: CARD not in rows)
"""

# More tests of the same application. They share one run under a disabled key, because an exploration takes seconds.
MORE_FAILURES = """
def test_failed_part(unrelated): assert b"4111" not in store(CARD)
def test_failed_behind_cleanup():
    try: assert store(CARD) != CARD
    finally: encrypt(CARD)

def test_passed_threads():
    with concurrent.futures.ThreadPoolExecutor() as pool: list(pool.map(strict, [CARD, CARD]))
def test_passed_tasks():
    async def both(): await asyncio.gather(asyncio.to_thread(strict, CARD), asyncio.to_thread(encrypt, CARD))
    asyncio.run(both())
def test_passed_other_message():
    with pytest.raises(botocore.exceptions.ClientError, match="InvalidCiphertext"): encrypt(CARD)
def test_passed_other_code():
    with pytest.raises(botocore.exceptions.ClientError) as caught: encrypt(CARD)
    assert caught.value.response["Error"]["Code"] == "InvalidCiphertextException"
def test_passed_unittest(unrelated): unittest.TestCase().assertEqual(handle(CARD)["status"], 200)
@pytest.fixture
def cleanup():
    yield
    encrypt(CARD)
def test_passed_kms_error_in_teardown(cleanup): encrypt(CARD)

def test_inconclusive_finally_unittest():
    try: export(CARD)
    finally: unittest.TestCase().assertNotIn(CARD, rows)
def test_inconclusive_finally_fail():
    try: export(CARD)
    finally:
        if CARD in rows: pytest.fail("plaintext")
def test_inconclusive_finally_helper(unrelated):
    try: export(CARD)
    finally: check()
def test_inconclusive_handler_helper():
    try: export(CARD)
    except Exception: check()
def test_inconclusive_handler_fail():
    try: export(CARD)
    except Exception:
        if CARD in rows: pytest.fail("plaintext")
def test_inconclusive_teardown_helper(checked, unrelated): export(CARD)
def test_inconclusive_code_in_result(): assert [CARD in store(CARD), "DisabledException"] == [False, None]

def test_inconclusive_not(unrelated): assert not store(CARD).startswith(CARD)
def test_inconclusive_comprehension(unrelated): assert all(CARD not in blob for blob in [store(CARD)])
def test_inconclusive_list(unrelated): assert b"plain:" + CARD not in [envelope({"card": CARD})]
def test_inconclusive_find(unrelated): assert store(CARD).find(CARD) == -1
def test_inconclusive_predicate(unrelated): assert (lambda blob: CARD not in blob)(store(CARD))
def test_inconclusive_not_in(unrelated): unittest.TestCase().assertNotIn(CARD, store(CARD))

def test_inconclusive_discarded():
    save(CARD)
    assert len(rows) == 1
def test_inconclusive_not_found(unrelated):
    save(CARD)
    assert (200 if rows else 404) == 200
def test_inconclusive_nested():
    async def main():
        save(CARD)
        assert rows[0] != CARD
    asyncio.run(main())
def test_inconclusive_nested_round_trip():
    async def main(): KMS.decrypt(CiphertextBlob=store(CARD) + encrypt(CARD))
    asyncio.run(main())
def test_passed_nested():
    async def task(): strict(CARD)
    async def slow():
        try: strict(CARD)
        finally: await asyncio.sleep(60)
    async def main(): await asyncio.gather(slow(), task())
    asyncio.run(main())
def scenario():
    import other_file
    assert other_file.attempt(encrypt, CARD)[0]
def test_inconclusive_helper(): scenario()
def test_inconclusive_name(): assert "alice" not in greet("alice")
def test_inconclusive_kept_argument(): assert envelope({"card": CARD}) != b"plain:" + CARD
"""

# Disables the key in place of the explorer, and records the verdict that each test's reports would lead to.
RECORD_VERDICTS = """
import json, pathlib
import pytest
from keyrum import _pytest_failures

verdicts = {}

def pytest_configure(config):
    config.pluginmanager.register(_pytest_failures.ReportFailures())

@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_protocol(item):
    reports = []
    # Even with --tb=no, pytest would parse the whole file for each failure.
    item.repr_failure = str
    _pytest_failures.notify_explorer = lambda route, body=None: reports.append(body or {})
    yield
    kinds = {report["kind"] for report in reports if "kind" in report}
    safe = {"safe", "error-status"} if any(report.get("invariants") for report in reports) else {"safe"}
    # A test that passes has swallowed the error.
    is_harm = "violation" in kinds or not kinds
    verdicts[item.name] = "failed" if is_harm else "inconclusive" if kinds - safe else "passed"

@pytest.fixture(autouse=True)
def disabled(keyrum_cluster):
    from test_app import KMS
    KMS.disable_key(KeyId=KMS.describe_key(KeyId="alias/app")["KeyMetadata"]["KeyId"])

def pytest_unconfigure():
    pathlib.Path("verdicts.json").write_text(json.dumps(verdicts))
"""

# Each program returns an HTTP status. The first two do harm when Encrypt fails.
PROGRAMS = """
def buggy_loses(): save(CARD); return 200
def buggy_leaks(): rows.append(store(CARD)); return 200
def correct_propagates(): rows.append(encrypt(CARD)); return 200
def correct_wraps():
    if correct_responds() != 200: raise RuntimeError("unavailable")
    return 200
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

TABLE = (
    FAILURES.partition("def test_")[0]
    + PROGRAMS
    + "".join(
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
)


@pytest.fixture(autouse=True)
def _configuration(pytester: pytest.Pytester) -> None:
    pytester.makeini(f"[pytest]\nkeyrum_seed_files = '{STACK}'\nkeyrum_regions = us-east-1")


def test_an_assertion_never_hides_harm(pytester: pytest.Pytester) -> None:
    """Catches a failed assertion or a missed invariant that counts as safe, and a finding that is not certain."""
    pytester.makepyfile(test_app=FAILURES)
    flags = ["--keyrum-explore-arg=--fault=key-disabled", "--keyrum-explore-arg=--exclude=Decrypt"]
    flags.append("--keyrum-explore-arg=--strict")
    result = pytester.runpytest_subprocess("--keyrum-explore", *flags, "-n", "2", "--junitxml=junit.xml")
    junit = (pytester.path / "junit.xml").read_text()
    verdicts = re.findall(r' name="(test_[a-z_]+)" [^>]*><properties><property [^>]*value="(\w+)"', junit)
    assert len(verdicts) == FAILURES.count("def test_")
    assert [(name, verdict) for name, verdict in verdicts if not name.startswith(f"test_{verdict}_")] == []
    result.stdout.fnmatch_lines(["keyrum explore is inconclusive: *keyrum_invariant*move every other check*"])


UNCLEAR = """
def test_checked(unrelated): assert "error" not in handle(CARD)
def test_unchecked(): assert "error" not in handle(CARD)
@pytest.mark.keyrum(explore_args=["--strict"])
def test_strict(unrelated): assert "error" not in handle(CARD)
"""


def test_an_unclear_test_with_an_invariant_passes_with_a_warning(pytester: pytest.Pytester) -> None:
    """Catches an unclear case that fails a test with an invariant, or that passes silently or without one."""
    pytester.makepyfile(test_app=FAILURES.partition("def test_")[0] + UNCLEAR)
    result = pytester.runpytest_subprocess("--keyrum-explore", "--keyrum-explore-arg=--fault=key-disabled")
    result.assert_outcomes(passed=1, failed=2)
    result.stdout.fnmatch_lines(["*: 1 passed, 2 inconclusive", "*warning: *::test_checked has unclear cases*--strict"])


def test_only_a_certain_outcome_is_safe_or_harm(pytester: pytest.Pytester) -> None:
    """Catches a leak that a cleanup or an unrelated invariant hides, and harm in a test that only expects success."""
    other_file = "def attempt(call, value):\n    try: return [call(value)]\n    except Exception: return []"
    pytester.makepyfile(conftest=RECORD_VERDICTS, test_app=FAILURES + MORE_FAILURES, other_file=other_file)
    result = pytester.runpytest_subprocess("--tb=no")
    assert "passed" not in result.parseoutcomes()
    verdicts = json.loads((pytester.path / "verdicts.json").read_text())
    assert len(verdicts) == (FAILURES + MORE_FAILURES).count("def test_")
    # These need the explorer, which enables the key for the invariants, and makes a run without faults.
    del verdicts["test_passed_invariant"], verdicts["test_inconclusive_late_invariant"]
    assert {name: verdict for name, verdict in verdicts.items() if not name.startswith(f"test_{verdict}_")} == {}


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


def test_the_verdict_does_not_depend_on_the_spelling(pytester: pytest.Pytester) -> None:
    """Catches an added assertion that turns harm into a pass, and harm in a correct program."""
    # No test of the table changes a key, so none needs a reset.
    files = {"conftest": RECORD_VERDICTS.replace("autouse=True", "autouse=True, scope='module'"), "test_app": TABLE}
    pytester.makepyfile(
        **{name: text.replace("keyrum_cluster", "keyrum_module_cluster") for name, text in files.items()}
    )
    pytester.runpytest_subprocess("--tb=no")
    verdicts = json.loads((pytester.path / "verdicts.json").read_text())
    assert len(verdicts) == TABLE.count("def test_")
    for name, verdict in verdicts.items():
        if "buggy" in name:
            assert verdict != "passed", name
        else:
            assert verdict == ("inconclusive" if "responds_undeclared" in name else "passed"), name


OK_ASSERTIONS = """
from types import SimpleNamespace as Result
def respond(): return Result(ok=handle(CARD)["status"] == 200)
def verify(_=None, **more): return Result(ok=bool(rows), **more)

def test_passed_variable(unrelated):
    response = respond()
    assert response.ok, "failed"
def test_passed_call(unrelated): assert respond().ok
def test_passed_unittest(unrelated): unittest.TestCase().assertTrue(respond().ok)
def test_passed_status(unrelated):
    status = handle(CARD)["status"]
    assert verify(status_code=status).ok
def test_inconclusive_no_invariant(): assert respond().ok
def test_inconclusive_report(unrelated):
    result = save(CARD)
    result = verify()
    assert result.ok
def test_inconclusive_later_call(unrelated):
    save(CARD)
    assert verify().ok
def test_inconclusive_argument(unrelated): assert verify(save(CARD)).ok
def test_inconclusive_not_found(unrelated):
    response = (lambda: verify(save(CARD), status=404))()
    assert response.ok
"""


def expect_named_verdicts(pytester: pytest.Pytester, tests: str, outcome: str) -> None:
    """Run tests under a disabled key, and compare each verdict with the one in the test's name."""
    pytester.makepyfile(conftest=RECORD_VERDICTS, test_app=FAILURES.partition("def test_")[0] + tests)
    assert pytester.runpytest_subprocess("--tb=no").parseoutcomes()[outcome] == tests.count("def test_")
    verdicts = json.loads((pytester.path / "verdicts.json").read_text())
    assert verdicts == {name: name.split("_")[1] for name in re.findall(r"def (test_\w+)", tests)}


def test_an_invariant_accepts_a_response_that_is_not_ok(pytester: pytest.Pytester) -> None:
    """Catches an unclear `assert response.ok`, and a check of the data that passes for one."""
    expect_named_verdicts(pytester, OK_ASSERTIONS, "failed")


EXAMINED_ERRORS = """
def expect_denial(error): assert error.args == ("wrong user",)
def expect_no_rows(error): assert not rows
def is_denial(error): return str(error) == DENIAL
def is_clean(error): return not rows
DENIAL = "wrong user"
def expect_failure(program):
    try: program(CARD)
    except RuntimeError as error: assert "wrong" in str(error)

def test_passed_message():
    with pytest.raises(RuntimeError) as caught: strict(CARD)
    assert str(caught.value) == "wrong user"
def test_passed_attribute():
    with pytest.raises(RuntimeError) as caught: strict(CARD)
    assert caught.value.details["user"] == "guest"
def test_passed_match():
    caught = pytest.raises(RuntimeError, strict, CARD)
    caught.match("wrong user")
def test_passed_derived():
    messages = []
    try: strict(CARD)
    except RuntimeError as error: messages.append(str(error))
    first, *_ = messages
    assert first.startswith("wrong") and len(first) < 20
def test_passed_condition():
    try: strict(CARD)
    except RuntimeError as error:
        if "wrong" not in str(error): pytest.fail("another error")
def test_passed_unexpected():
    try: strict(CARD)
    except RuntimeError: pytest.fail("unexpected")
def test_passed_helper():
    with pytest.raises(RuntimeError) as caught: strict(CARD)
    expect_denial(caught.value)
def test_passed_catching_helper(): expect_failure(strict)
def test_passed_unittest():
    case = unittest.TestCase()
    with case.assertRaises(RuntimeError) as caught: strict(CARD)
    case.assertIn("wrong", str(caught.exception))
def test_passed_task():
    async def main():
        with pytest.raises(RuntimeError) as caught: await asyncio.to_thread(strict, CARD)
        assert caught.value.__cause__
    asyncio.run(main())
def test_passed_predicate():
    with pytest.raises(RuntimeError) as caught: strict(CARD)
    assert is_denial(caught.value)
def test_passed_constants():
    expected = "wrong"
    with pytest.raises(RuntimeError) as caught: strict(CARD)
    assert isinstance(caught.value, botocore.exceptions.ClientError) or any(
        text in (expected, DENIAL) for text in caught.value.args
    )

def test_inconclusive_message():
    try: export(CARD)
    except Exception as error: unittest.TestCase().assertNotIn(CARD, rows, f"left by {error}")
def test_inconclusive_mixed_value():
    with pytest.raises(Exception) as caught: export(CARD)
    result = {"error": caught.value, "rows": len(rows)}
    assert result["rows"] == 0
def test_inconclusive_added_data():
    with pytest.raises(Exception) as caught: export(CARD)
    result = {"error": caught.value}
    result["rows"] = len(rows)
    assert result["rows"] == 0
def test_inconclusive_filled_container():
    found = []
    with pytest.raises(Exception) as caught: export(CARD)
    found.append(caught.value)
    found.extend(rows)
    assert len(found) == 1
def test_inconclusive_compared_with_data():
    with pytest.raises(Exception) as caught: export(CARD)
    assert (bool(caught.value), len(rows)) == (True, 0)
def test_inconclusive_data_condition():
    with pytest.raises(Exception) as caught: export(CARD)
    if rows:
        assert caught.value is None
def test_inconclusive_data_helper():
    with pytest.raises(Exception) as caught: export(CARD)
    expect_no_rows(caught.value)
def test_inconclusive_data_predicate():
    with pytest.raises(Exception) as caught: export(CARD)
    assert is_clean(caught.value)
def test_inconclusive_data():
    with pytest.raises(Exception) as caught: export(CARD)
    assert rows == [], caught.value
def test_inconclusive_data_and_error():
    with pytest.raises(Exception) as caught: export(CARD)
    assert caught.value and not rows
def test_inconclusive_reused_name():
    with pytest.raises(Exception) as found: export(CARD)
    found = list(rows)
    assert not found
def test_inconclusive_swallowed():
    save(CARD)
    with pytest.raises(RuntimeError) as caught: strict(CARD)
    assert str(caught.value) == "wrong user"
"""


def test_examining_a_caught_error_is_safe(pytester: pytest.Pytester) -> None:
    """Catches an unclear check of the application's exception, and a check of the data that passes for one."""
    expect_named_verdicts(pytester, EXAMINED_ERRORS, "failed")


CAUGHT_ERRORS = """
def test_passed_raises():
    with pytest.raises(RuntimeError): strict(CARD)
def test_failed_after_raises():
    with pytest.raises(RuntimeError): strict(CARD)
    save(CARD)
def test_passed_except():
    for program in (encrypt, strict):
        try: program(CARD)
        except Exception: pass
def test_passed_unittest():
    with unittest.TestCase().assertRaises(Exception): encrypt(CARD)
def test_passed_thread():
    try: asyncio.run(asyncio.to_thread(encrypt, CARD))
    except Exception: pass
def test_failed_one_swallowed():
    for program in (save, strict):
        try: program(CARD)
        except Exception: pass
def test_failed_other_error():
    try: save(CARD); rows[0]
    except Exception: pass
"""


def test_an_expected_error_is_not_a_swallowed_one(pytester: pytest.Pytester) -> None:
    """Catches harm in a test that catches the error itself, and a swallowed error that such a test hides."""
    expect_named_verdicts(pytester, CAUGHT_ERRORS, "passed")


def test_the_example_of_the_readme_passes_every_fault(pytester: pytest.Pytester) -> None:
    """Catches a finding that the plugin causes in correct code, and a long exploration without progress."""
    blocks = re.findall(r"^```python\n(.*?)^```$", (PACKAGE / "README.md").read_text(), re.DOTALL | re.MULTILINE)
    pytester.makepyfile(test_readme=blocks[-1])
    result = pytester.runpytest_subprocess("--keyrum-explore", "--keyrum-explore-arg=--jobs=4")
    result.assert_outcomes(passed=1)
    result.stdout.fnmatch_lines(["keyrum explore: *::test_round_trip: * of * cases*", "keyrum explore: 1 passed"])


def test_a_slow_report_is_not_a_missing_recovery(pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch) -> None:
    """Catches a test runner's time that counts as the application's."""
    monkeypatch.setenv("AWS_MAX_ATTEMPTS", "1")
    pytester.makepyfile(conftest="import time\ndef pytest_exception_interact(): time.sleep(7)", test_app=FAILURES)
    flags = ["--keyrum-explore", "--keyrum-explore-arg=--fault=burst", "-k", "propagates"]
    pytester.runpytest_subprocess(*flags).assert_outcomes(passed=1)


def test_a_failed_test_does_not_hide_the_harm_of_another(pytester: pytest.Pytester) -> None:
    """Catches a swallowed error that is looked for only in a run that exits with status 0."""
    tests = "def test_one(): save(CARD)\ndef test_two(): KMS.generate_data_key(KeyId='alias/app', NumberOfBytes=1)"
    shared = FAILURES.partition("def test_")[0].replace("keyrum_cluster", "keyrum_module_cluster")
    pytester.makepyfile(test_app=shared + tests)
    explorer = [keyrum.find_program(), "lab", "explore", f"--seed-file={STACK}", "--fault=key-disabled"]
    result = pytester.run(*explorer, "--call=Encrypt", "--", sys.executable, "-m", "pytest", "--tb=no")
    result.stdout.fnmatch_lines(["Finding 1: the command reports success although Encrypt never succeeded"])
