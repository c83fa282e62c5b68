"""The one cluster of a pytest process, and the state in which each test and fixture finds it.

A *shared fixture* has a wider scope than one test, and uses the cluster. A snapshot is saved after its set-up. Each
snapshot includes the earlier ones, so the shared fixtures form a stack with the widest scope at the bottom.
"""

from __future__ import annotations

import contextlib
import functools
import importlib.util
import os
from collections.abc import Generator
from dataclasses import dataclass
from typing import Any

import pytest

from ._attach import explorer_facts
from ._credentials import ClusterCredentials
from ._environment import (
    DefaultIdentity,
    configured_endpoints,
    isolated_default_session,
    keyrum_endpoints,
    other_emulators,
)
from ._fixture_environment import FixtureEnvironment
from ._foreign import ForeignIdentity
from ._guard import refuse_aws_in_test
from ._moto import ServiceUse, is_moto_active
from ._profiles import DEAD_ENDPOINT
from ._program import KeyrumError
from ._protocol import ReportedTest
from ._pytest_protocol import ProtocolPlugin
from ._pytest_settings import (
    USED,
    dev_flags,
    enforces_iam,
    first_region,
    item_settings,
    project_flags,
    seed_files,
    sets_environment,
    uses_cluster,
    xdist_worker,
)
from ._redirect import (
    complete_child_environments,
    default_region,
    keep_children_from_aws,
    prefer_selected_identity,
    redirect_clients,
)
from ._roles import Selection
from ._services import SERVICES, is_aws
from ._types import Snapshot
from .cluster import Cluster

SCOPES = ("function", "class", "module", "package", "session")


@dataclass(eq=False)
class SharedFixture:
    """A shared fixture, with its snapshot or the reason why it has none."""

    definition: Any
    request: Any
    saved: Snapshot | KeyrumError | None = None


def _keep_from_aws(stack: contextlib.ExitStack) -> None:
    stack.enter_context(refuse_aws_in_test())
    stack.enter_context(keep_children_from_aws())


class ClusterPlugin:
    """Starts the cluster on first use, resets it, and points AWS clients at it while a test uses it."""

    def __init__(self, config: pytest.Config, protocol: ProtocolPlugin) -> None:
        self._config = config
        self.protocol = protocol
        # The endpoints that the cluster has had. A test can stop the cluster, and the next start picks another port.
        self._endpoints: list[str] = []
        self._shared: list[SharedFixture] = []
        # The shared fixture whose state the cluster has, and the fixture whose set-up or teardown is running.
        self._loaded: SharedFixture | None = None
        self._running: SharedFixture | None = None
        # Whether a test has used the cluster since the last set-up of a shared fixture.
        self._has_test_changes = False
        # The roles that last beyond a test, because a fixture with a wider scope has selected them.
        self._shared_roles: list[Selection] = []
        self._item: Any = None
        self.services = ServiceUse()
        self._is_redirecting = False
        self._is_prepared = False
        self._has_environment = False
        # The variables of the running test and its function-scoped fixtures.
        self._test_environment: FixtureEnvironment | None = None
        # The endpoints of the user's configuration, whose KMS and STS clients are redirected.
        self._configured: set[str] = set()
        # The AWS endpoint that the environment gave KMS clients before the variables were set.
        self._replaced_url = ""
        # Why the cluster has failed to start for the running test.
        self.start_failure: Exception | None = None
        self._after_test = contextlib.ExitStack()

    def use(self, *, isolated: bool = False) -> Cluster:
        """Prepare the cluster for the running test or fixture, and point all clients at it until the test ends."""
        # This reports an invalid marker.
        item_settings(self._item)
        self._redirect_test()
        if isolated and not self._has_environment and "keyrum_cluster" not in self._item.fixturenames:
            # `_precede_fixture` could not foresee this `getfixturevalue`, and has not reset the cluster.
            self._is_prepared = False

        try:
            return self._prepare(isolated=isolated)
        finally:
            self._set_environment()
            self._has_environment = self._is_prepared

    def pytest_collection_finish(self, session: pytest.Session) -> None:
        """Read the default identity before any fixture can change it."""
        if any(map(uses_cluster, session.items)):
            _ = self._default_identity

    @pytest.hookimpl(hookwrapper=True)
    def pytest_runtest_setup(self, item: pytest.Item) -> Generator[None, object, None]:
        """Redirect clients before the first fixture of a test that uses the cluster."""
        self._item = item
        self.protocol.prepare(item)
        self.services.has_test_called_sts = False
        self._is_redirecting = self._is_prepared = self._has_environment = False
        self._test_environment = self.start_failure = None
        self._configured, self._replaced_url = set(), ""
        if uses_cluster(item):
            self._redirect_test()
        yield

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_call(self) -> None:
        """Prepare the cluster for a test whose fixtures were all set up for earlier tests."""
        if self._is_redirecting and not self._has_environment:
            self.use()

    @pytest.hookimpl(hookwrapper=True)
    def pytest_runtest_teardown(self, item: pytest.Item, nextitem: pytest.Item | None) -> Generator[None, object, None]:
        """Restore the environment after all fixtures, which may still call KMS or undo their own changes to it."""
        yield
        self._after_test.close()
        self._end_roles(self._own_roles())

        is_reset_next = "keyrum_cluster" in getattr(nextitem, "fixturenames", ())
        self.protocol.keeps_faults = self._loaded in self._shared and not is_reset_next

    @pytest.hookimpl(hookwrapper=True)
    def pytest_fixture_setup(self, fixturedef: Any, request: Any) -> Generator[None, object, None]:
        """Point a fixture at the cluster, and save a snapshot after the set-up of a shared fixture."""
        fixture = None if fixturedef.scope == "function" else SharedFixture(fixturedef, request)
        outer, self._running = self._running, fixture or self._running
        teardown = contextlib.ExitStack()
        if fixture:
            # Finalizers run in reverse order, so this one follows the fixture's own.
            request.addfinalizer(teardown.close)
        earlier_roles = self._own_roles()
        # A function-scoped fixture can call `getfixturevalue` for a wider one, which the test's variables are not for.
        suspended = self._test_environment if fixture and not self._has_environment else None
        if suspended:
            suspended.withdraw()

        if any(shared.definition.argname in fixturedef.argnames for shared in self._shared):
            # If this fails, `pytest_runtest_call` tries again and reports the error.
            with contextlib.suppress(KeyrumError):
                self.use()
        elif not fixture and fixturedef.argname != "keyrum_cluster":
            self._precede_fixture()
        yield

        self._running = outer
        if suspended:
            self._set_environment(is_early=not self._has_environment)
        if fixture:
            roles = [role for role in self._own_roles() if role not in earlier_roles]
            self._shared_roles += roles
            teardown.callback(self._end_roles, roles)
        if fixture and fixture in self._shared:
            self._save(fixture)
            environment = sets_environment(self._item)
            request.addfinalizer(lambda: self._begin_teardown(fixture, teardown, environment=environment))
        elif fixture and self._is_redirecting and sets_environment(self._item):
            # The set-up could not reach AWS, so the teardown must not either, even after a test without Keyrum.
            request.addfinalizer(lambda: _keep_from_aws(teardown))

    def pytest_unconfigure(self) -> None:
        """Stop the cluster."""
        self._after_test.close()
        if self._endpoints:
            self._cluster._stop()

    @functools.cached_property
    def _cluster(self) -> Cluster:
        setting = self._config.getini
        seeds, flags = seed_files(self._config), dev_flags(self._config)
        regions, nodes = setting("keyrum_regions"), int(setting("keyrum_nodes"))
        cluster = Cluster(regions, nodes, seed_files=seeds, flags=flags, strict=False)
        cluster._has_runner = True
        return cluster

    @functools.cached_property
    def _default_identity(self) -> DefaultIdentity:
        # The explorer makes up access keys for every command but a rerun.
        has_explorer_keys = bool(explorer_facts()) and not self._config.getoption("keyrum_rerun")
        return DefaultIdentity(prefers_role=has_explorer_keys or enforces_iam(self._config))

    @functools.cached_property
    def _foreign_identity(self) -> ForeignIdentity:
        return ForeignIdentity(self._cluster, self._default_identity)

    def _precede_fixture(self) -> None:
        """Give the cluster and its variables to a function-scoped fixture that runs before Keyrum's."""
        if self._is_redirecting and not self._has_environment and sets_environment(self._item):
            if not self.start_failure:
                # Keyrum's fixture tries again and reports the error, unless this fixture skips the test.
                with contextlib.suppress(Exception, pytest.fail.Exception):
                    self._prepare()
            self._set_environment(is_early=True)

    def _own_roles(self) -> list[Selection]:
        """Return the roles that the running test or fixture has selected. The first selection is that of the flags."""
        selections = self._cluster._roles.selections[1:] if self._endpoints else []
        return [role for role in selections if role not in self._shared_roles]

    def _end_roles(self, roles: list[Selection]) -> None:
        if roles:
            self._cluster._roles.remove(roles)

    def _prepare(self, *, isolated: bool = False) -> Cluster:
        """Load the state that the running shared fixture or test starts from, unless that is already done."""
        if self._running:
            if self._running not in self._shared:
                self._push(self._running)
        elif not self._is_prepared:
            names = self._item.fixturenames
            if isolated or "keyrum_cluster" in names:
                requested = [shared for shared in self._shared if shared.definition.argname in names]
                self._loaded = None
                self._load(requested[-1] if requested else None, self.protocol.test)
                # The test's changes must not reach any other test.
                self._loaded = None
            else:
                self._load(self._shared[-1] if self._shared else None, self.protocol.test)
            self._is_prepared = self._has_test_changes = True
            vars(self._item)[USED] = self._cluster
        return self._cluster

    def _push(self, fixture: SharedFixture) -> None:
        # Narrower fixtures must not outlive their scope in this snapshot. pytest sets them up again on request.
        for shared in self._shared[::-1]:
            if SCOPES.index(shared.definition.scope) < SCOPES.index(fixture.definition.scope):
                shared.definition.finish(shared.request)
        # The changes of earlier tests must not become part of this fixture's snapshot.
        if self._has_test_changes:
            self._loaded, self._has_test_changes = None, False
        self._load(self._shared[-1] if self._shared else None)
        self._shared.append(fixture)
        self._loaded = fixture
        self._is_prepared = self._has_environment = False

    def _save(self, fixture: SharedFixture) -> None:
        try:
            fixture.saved = self._cluster.snapshot()
        except KeyrumError as error:
            name = fixture.definition.argname
            fixture.saved = KeyrumError(f"cannot save the cluster's state after the fixture {name}: {error}")

    def _load(self, fixture: SharedFixture | None, test: ReportedTest | None = None) -> None:
        """Return to the snapshot of a shared fixture, or to the initial state, and begin the test that needs it."""
        cluster = self._cluster
        is_loaded = fixture is not None and fixture is self._loaded and cluster.is_running
        saved = fixture.saved if fixture and not is_loaded else None
        if isinstance(saved, KeyrumError):
            raise saved
        if explorer_facts():
            if xdist_worker(self._config):
                pytest.fail("pytest-xdist workers cannot share the explorer's cluster: pass -n 0", pytrace=False)
            # The explorer's cluster is already in use, so the first test needs a reset too.
            self._start()
        is_new = not cluster.is_running
        self._start()

        cluster._load(saved or ("current" if is_loaded or is_new else "initial"), test)
        self._loaded = fixture

    def _start(self) -> None:
        self.start_failure = None
        try:
            self._cluster._project_flags = project_flags(self._config)
            self._cluster.start()
        except Exception as error:
            self.start_failure = error
            raise
        finally:
            self._endpoint()

    def _begin_teardown(self, fixture: SharedFixture, teardown: contextlib.ExitStack, *, environment: bool) -> None:
        """Give a fixture's teardown its keys and the cluster, even if the last test did not use Keyrum."""
        teardown.callback(self._end_teardown, fixture, self._running)
        self._running = fixture
        # This restarts a cluster that a test has stopped, on another port.
        with contextlib.suppress(KeyrumError):
            self._load(fixture)
        if environment:
            self._redirect(teardown)
            self._point_at_cluster(self._open_environment(teardown))

    def _end_teardown(self, fixture: SharedFixture, outer: SharedFixture | None) -> None:
        self._running = outer
        self._shared.remove(fixture)
        if isinstance(fixture.saved, str):
            # A cluster that a test has stopped has no snapshots.
            with contextlib.suppress(KeyrumError):
                self._cluster.discard(fixture.saved)

    def _redirect_test(self) -> None:
        if not self._is_redirecting:
            if sets_environment(self._item):
                self._redirect(self._after_test)
            self._is_redirecting = True

    def _redirect(self, stack: contextlib.ExitStack) -> None:
        _keep_from_aws(stack)
        if not importlib.util.find_spec("botocore"):
            return
        self._configured |= configured_endpoints()
        kept, outer = other_emulators(os.environ), keyrum_endpoints()

        def endpoint() -> str:
            self._prepare()
            return self._endpoint()

        def is_replaced(service: str, url: str) -> bool:
            self.services.record(service, is_aws=is_aws(url))
            if SERVICES[service].yields:
                variable = SERVICES[service].endpoint_variable
                is_keyrum = url in self._endpoints or url == outer.get(variable)
                return is_keyrum or (is_aws(url) and variable not in kept and not is_moto_active())
            return url in self._endpoints or is_aws(url) or url in self._configured

        credentials = ClusterCredentials(self._cluster, self._default_identity)
        stack.enter_context(default_region(first_region(self._config)))
        stack.enter_context(redirect_clients(endpoint, is_replaced, credentials, lambda: self._replaced_url))

    def _set_environment(self, *, is_early: bool = False) -> None:
        """Set the variables for the running test or shared fixture, until the test ends."""
        if not sets_environment(self._item):
            return

        if self._running:
            self._point_at_cluster(self._open_environment(self._after_test))
        else:
            self._test_environment = self._test_environment or self._open_environment(self._after_test)
            self._point_at_cluster(self._test_environment, is_early=is_early)

    def _open_environment(self, stack: contextlib.ExitStack) -> FixtureEnvironment:
        # A wider fixture may have configured an endpoint since the test began.
        self._configured |= configured_endpoints()
        environment = FixtureEnvironment(self._cluster._roles, self._foreign_identity)
        stack.callback(environment.close)
        stack.enter_context(complete_child_environments(self._default_identity, environment.missing_variables))
        stack.enter_context(prefer_selected_identity(self._default_identity))
        stack.enter_context(isolated_default_session())
        return environment

    def _point_at_cluster(self, environment: FixtureEnvironment, *, is_early: bool = False) -> None:
        cluster = self._cluster
        region = cluster.regions[0] if cluster.is_running else first_region(self._config)
        environment.point_at(self._endpoint(), region, forwards=cluster._forwards, is_early=is_early)
        if is_aws(environment.replaced_url):
            self._replaced_url = environment.replaced_url

    def _endpoint(self) -> str:
        """Return the cluster's endpoint, its last one if a test has stopped it, or a dead one after a failed start."""
        if self._cluster.is_running:
            endpoint = self._cluster.endpoint
        elif self._endpoints and not self.start_failure:
            endpoint = self._endpoints[-1]
        else:
            endpoint = DEAD_ENDPOINT

        if self._endpoints[-1:] != [endpoint]:
            self._endpoints.append(endpoint)
        return endpoint
