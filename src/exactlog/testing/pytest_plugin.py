"""The pytest plugin: fixtures for a broker, unique topics and groups, fault injection and a movable clock.

pytest loads this module in every run where exactlog is installed, so it imports the broker only when a fixture needs
it.
"""

import re
from typing import TYPE_CHECKING, Any
from uuid import uuid4

import pytest

if TYPE_CHECKING:
    from collections.abc import Generator, Iterator

    from exactlog.testing.broker import Broker
    from exactlog.testing.clock import MovableClock
    from exactlog.testing.faults import Faults

TEST_PART_LENGTH_MAX = 60

_running = pytest.StashKey["dict[str, Broker]"]()  # keyed by fixture name


@pytest.fixture(scope="session")
def exactlog_options() -> dict[str, Any]:
    """The arguments of `Broker` for both broker fixtures. Override it in the top `conftest.py`."""
    return {}


@pytest.fixture(scope="session")
def exactlog_broker(request: pytest.FixtureRequest) -> "Iterator[Broker]":
    """A broker on a free port, shared by the session (one per xdist worker)."""
    yield from _broker(request)


@pytest.fixture
def exactlog_own_broker(request: pytest.FixtureRequest) -> "Iterator[Broker]":
    """A broker for this test only. Use it to kill the broker, move its clock or count its contents."""
    yield from _broker(request)


@pytest.fixture
def exactlog_topic(exactlog_broker: "Broker", request: pytest.FixtureRequest) -> str:
    """The name of a new single-partition topic on `exactlog_broker`, unique to this test."""
    name = _unique_name(request)
    exactlog_broker.create_topic(name)
    return name


@pytest.fixture
def exactlog_group(request: pytest.FixtureRequest) -> str:
    """A consumer group id unique to this test. The group is created when a consumer joins it."""
    return _unique_name(request)


@pytest.fixture
def exactlog_faults(exactlog_broker: "Broker") -> "Iterator[Faults]":
    """Fault injection for `exactlog_broker`. The faults are cleared after the test."""
    yield exactlog_broker.faults
    exactlog_broker.faults.clear()


@pytest.fixture
def exactlog_clock(exactlog_own_broker: "Broker") -> "MovableClock":
    """The clock of `exactlog_own_broker`. The shared broker's clock is not offered, because it cannot move back."""
    return exactlog_own_broker.clock


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_call(item: pytest.Item) -> None:
    """Restart the shared broker after a test that leaves it killed. An outage that a fixture began continues."""
    broker = item.config.stash.get(_running, {}).get("exactlog_broker")
    if broker is not None and broker._thread is not None:  # noqa: SLF001  it is running
        item.addfinalizer(broker.start)


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> "Generator[None, Any, None]":
    """Add a summary of the brokers' topics and groups to the report of a failed test."""
    outcome = yield
    report: pytest.TestReport = outcome.get_result()
    if report.failed and report.when == "call":
        requested = getattr(item, "fixturenames", ())
        running = item.config.stash.get(_running, {})
        report.sections += [(name, _description(broker)) for name, broker in running.items() if name in requested]


def _broker(request: pytest.FixtureRequest) -> "Iterator[Broker]":
    from exactlog.testing.broker import Broker  # noqa: PLC0415  slow to import

    with Broker(**request.getfixturevalue("exactlog_options")) as broker:
        running = request.config.stash.setdefault(_running, {})
        running[str(request.fixturename)] = broker
        yield broker
        del running[str(request.fixturename)]


def _description(broker: "Broker") -> str:
    from exactlog.core.model.errors import ExactlogError  # noqa: PLC0415  keeps the plugin quick to load

    try:
        return broker.describe()
    except ExactlogError as error:
        return str(error)


def _unique_name(request: pytest.FixtureRequest) -> str:
    test_part = re.sub(r"[^a-zA-Z0-9._-]", "-", request.node.name)[:TEST_PART_LENGTH_MAX]
    return f"{test_part}-{uuid4().hex[:8]}"
