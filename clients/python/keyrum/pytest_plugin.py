"""The pytest fixtures, which share one cluster per test session.

Configure the cluster with the keyrum_* options in the pytest configuration file.
pytest loads this module in every run once the package is installed, so it must work with old versions of pytest.
"""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING, Any, cast

import pytest

from . import _moto
from ._attach import explorer_facts
from ._guard import refuse_kms_in_collection
from ._program import KeyrumError
from ._pytest_cluster import ClusterPlugin
from ._pytest_guard import GuardModules
from ._pytest_invariants import invariant_decorator
from ._pytest_protocol import ProtocolPlugin
from ._pytest_region import SupplyRegion
from ._pytest_rerun import ExcludeFixtureCalls, configure_rerun
from ._pytest_settings import MARKER_HELP, USED, add_options

if TYPE_CHECKING:
    from collections.abc import Callable, Generator

    from .cluster import Cluster

PLUGIN = "keyrum-cluster"

# The attribute in which pytest's configuration holds the guard of the collection.
COLLECTION_GUARD = "_keyrum_collection_guard"


def pytest_addoption(parser: pytest.Parser) -> None:
    """Register Keyrum's options."""
    add_options(parser)


@pytest.hookimpl(hookwrapper=True, trylast=True)
def pytest_load_initial_conftests(early_config: pytest.Config) -> Generator[None, object, None]:
    """Let conftest.py and the test modules create KMS clients without a Region, but not call AWS KMS."""
    _guard_collection(early_config)
    plugin = SupplyRegion(early_config)
    early_config.pluginmanager.register(plugin, "keyrum-region")
    plugin.repeat_initial_conftests((yield))


@pytest.hookimpl(hookwrapper=True)
def pytest_collection(session: pytest.Session) -> Generator[None, object, None]:
    """End the guard with the collection. It begins only here if a conftest.py has loaded this plugin."""
    with _guard_collection(session.config):
        yield


def _guard_collection(config: pytest.Config) -> contextlib.ExitStack:
    """Refuse requests to AWS KMS until the returned stack is closed. Further calls return the same stack."""
    if COLLECTION_GUARD not in vars(config):
        stack = vars(config)[COLLECTION_GUARD] = contextlib.ExitStack()
        config.add_cleanup(stack.close)
        if config.getini("keyrum_environment"):
            stack.enter_context(refuse_kms_in_collection())
    return cast("contextlib.ExitStack", vars(config)[COLLECTION_GUARD])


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

    protocol = ProtocolPlugin(explorer)
    config.pluginmanager.register(protocol, "keyrum-protocol")
    config.pluginmanager.register(ClusterPlugin(config, protocol), PLUGIN)
    config.pluginmanager.register(GuardModules(), "keyrum-guard")
    if explorer:
        config.pluginmanager.register(ExcludeFixtureCalls(explorer["endpoint"]), "keyrum-fixture-calls")
        config.pluginmanager.register(protocol.comparisons, "keyrum-comparisons")
    elif config.getoption("keyrum_explore"):
        if not hasattr(pytest, "version_tuple"):
            raise pytest.UsageError(f"--keyrum-explore requires pytest 7 or newer, but this is {pytest.__version__}")
        # This module uses pytest's internals, so only sessions that need it import it.
        from ._pytest_explore import ExplorePlugin

        config.pluginmanager.register(ExplorePlugin(config), "keyrum-explore")


def _plugin(config: pytest.Config) -> ClusterPlugin:
    return cast("ClusterPlugin", config.pluginmanager.get_plugin(PLUGIN))


@pytest.fixture
def keyrum_cluster(pytestconfig: pytest.Config) -> Cluster:
    """Return the Keyrum cluster, reset to the state that the test's wider fixtures created, or to its initial state.

    AWS clients use the cluster or fail, unless `keyrum_environment` is false. Each xdist worker has its own.
    """
    return _plugin(pytestconfig).use(isolated=True)


@pytest.fixture(scope="module")
def keyrum_module_cluster(pytestconfig: pytest.Config) -> Cluster:
    """Return the Keyrum cluster for a module's fixtures and tests. It is reset once, not before each test."""
    return _plugin(pytestconfig).use()


@pytest.fixture(scope="session")
def keyrum_session_cluster(pytestconfig: pytest.Config) -> Cluster:
    """Return the Keyrum cluster for the session's fixtures and tests. It is not reset before each test."""
    return _plugin(pytestconfig).use()


@pytest.fixture
def keyrum_invariant(request: pytest.FixtureRequest) -> Callable[[Callable[[], object]], Callable[[], object]]:
    """Return a decorator for a function that must pass even when KMS fails.

    The function runs after the test, whatever its outcome. It fails by raising, or by returning a false value other
    than None. Under the explorer, KMS is healthy again by then, and a failure is a finding.
    """
    return invariant_decorator(request.node, _plugin(request.config).protocol.test)


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item: pytest.Item, call: pytest.CallInfo[None]) -> Generator[None, Any, None]:
    """Add the causes that only this process knows to the report of a failed test."""
    outcome = yield
    report = outcome.get_result()
    cluster = vars(item).get(USED)
    error = call.excinfo.value if call.excinfo else None
    # A fixture that precedes Keyrum's can fail at the dead endpoint before the cause is raised.
    if report.failed and (failure := _plugin(item.config).start_failure) and failure is not error:
        report.sections.append(("keyrum failed to start", str(failure)))
    if report.failed and cluster and (hint := _moto.explain_failure(error, _plugin(item.config).services, cluster)):
        report.sections.append(("keyrum and moto", hint))
