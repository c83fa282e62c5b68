"""The `keyrum_cluster` fixture, which starts one cluster per test session and resets it before each test.

Configure the cluster with keyrum_regions, keyrum_nodes and keyrum_flags in the pytest configuration file.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pytest

from . import _diagnostics
from ._attach import explorer_facts
from ._environment import Override, client_variables, isolated_default_session
from ._program import KeyrumError
from ._pytest_rerun import ExcludeFixtureCalls, configure_rerun
from ._pytest_settings import MARKER_HELP, USED, add_options, dev_flags, item_settings, xdist_worker
from .cluster import Cluster

if TYPE_CHECKING:
    from collections.abc import Generator, Iterator

OVERRIDE = pytest.StashKey[Override]()


def pytest_addoption(parser: pytest.Parser) -> None:
    """Register Keyrum's options."""
    add_options(parser)


@pytest.hookimpl(hookwrapper=True)
def pytest_cmdline_main(config: pytest.Config) -> Generator[None, object, None]:
    """Apply `--keyrum-rerun` before other plugins read their options."""
    if config.getoption("keyrum_rerun"):
        configure_rerun(config)
    yield


def pytest_configure(config: pytest.Config) -> None:
    """Register the marker, and the hooks for running the explorer or for running under it."""
    config.addinivalue_line("markers", MARKER_HELP)
    try:
        explorer = explorer_facts()
    except KeyrumError as error:
        raise pytest.UsageError(str(error)) from error
    if explorer:
        config.pluginmanager.register(ExcludeFixtureCalls(explorer["endpoint"]), "keyrum-fixture-calls")
    elif config.getoption("keyrum_explore"):
        # This module uses pytest's internals, so only sessions that need it import it.
        from ._pytest_explore import ExplorePlugin

        config.pluginmanager.register(ExplorePlugin(), "keyrum-explore")


@pytest.fixture(scope="session")
def _keyrum_run(pytestconfig: pytest.Config) -> Iterator[Cluster]:
    setting = pytestconfig.getini
    cluster = Cluster(setting("keyrum_regions"), int(setting("keyrum_nodes")), flags=dev_flags(pytestconfig))
    if explorer_facts():
        if xdist_worker(pytestconfig):
            pytest.fail("pytest-xdist workers cannot share the explorer's cluster: pass -n 0", pytrace=False)
        # The explorer's cluster is already in use, so the first test needs a reset too.
        cluster.start()
    yield cluster
    cluster.stop()


@pytest.fixture
def keyrum_cluster(_keyrum_run: Cluster, request: pytest.FixtureRequest) -> Iterator[Cluster]:
    """Return the session's Keyrum cluster, reset to its initial state. Each pytest-xdist worker has its own cluster.

    KMS and STS clients that are created during the test use the cluster, unless `keyrum_environment` is false.
    """
    settings = item_settings(request.node)
    if _keyrum_run.is_running:
        _keyrum_run.reset()
    else:
        _keyrum_run.start()
    request.node.stash[USED] = _keyrum_run
    if not settings.environment:
        yield _keyrum_run
        return
    request.node.stash[OVERRIDE] = Override(client_variables(_keyrum_run.endpoint, _keyrum_run.regions[0]))
    with isolated_default_session():
        yield _keyrum_run


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_teardown(item: pytest.Item) -> Generator[None, object, None]:
    """Restore the environment after all fixtures, which may still call KMS or undo their own changes to it."""
    yield
    if OVERRIDE in item.stash:
        item.stash[OVERRIDE].undo()
        del item.stash[OVERRIDE]


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item: pytest.Item, call: pytest.CallInfo[None]) -> Generator[None, Any, None]:
    """Add the cluster's calls, faults and output to the report of a failed test."""
    outcome = yield
    report = outcome.get_result()
    cluster = item.stash.get(USED, None)
    if report.failed and cluster:
        report.sections += _diagnostics.sections(cluster, call.excinfo.value if call.excinfo else None)
