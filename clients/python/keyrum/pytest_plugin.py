"""The `keyrum_cluster` fixture, which starts one cluster per test session and resets it before each test.

Configure the cluster with keyrum_regions, keyrum_nodes and keyrum_flags in the pytest configuration file.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pytest

from .cluster import Cluster

if TYPE_CHECKING:
    from collections.abc import Generator, Iterator

USED = pytest.StashKey[Cluster]()


def pytest_addoption(parser: pytest.Parser) -> None:
    """Register the fixture's configuration options."""
    parser.addini("keyrum_regions", "Regions of the keyrum_cluster fixture", type="args", default=[])
    parser.addini("keyrum_nodes", "Number of nodes per Region in the keyrum_cluster fixture", default="1")
    parser.addini("keyrum_flags", "Extra `keyrum dev` flags for the keyrum_cluster fixture", type="args", default=[])


@pytest.fixture(scope="session")
def _keyrum_run(pytestconfig: pytest.Config) -> Iterator[Cluster]:
    setting = pytestconfig.getini
    cluster = Cluster(setting("keyrum_regions"), int(setting("keyrum_nodes")), flags=setting("keyrum_flags"))
    yield cluster
    cluster.stop()


@pytest.fixture
def keyrum_cluster(_keyrum_run: Cluster, request: pytest.FixtureRequest) -> Cluster:
    """Return the session's Keyrum cluster, reset to its initial state. Each pytest-xdist worker has its own cluster."""
    if _keyrum_run.is_running:
        _keyrum_run.reset()
    else:
        _keyrum_run.start()
    request.node.stash[USED] = _keyrum_run
    return _keyrum_run


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, Any, None]:
    """Add the end of the cluster's output to the report of a failed test."""
    outcome = yield
    report = outcome.get_result()
    cluster = item.stash.get(USED, None)
    if report.failed and cluster:
        report.sections.append(("keyrum dev", cluster.output()))
