"""The pytest plugin: fixtures for a broker, unique topics and groups, faults, a movable clock and the sweep.

pytest loads this module in every run where exactlog is installed, so it imports the broker only when a fixture needs
it.
"""

import re
import sys
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING, Any
from uuid import uuid4

import pytest

from exactlog.testing.plain_imports import PlainImports
from exactlog.testing.sweep.cases import Case, case_id, select_cases
from exactlog.testing.sweep.missed_faults import MissedFaults, note_missed_fault

if TYPE_CHECKING:
    from collections.abc import Generator, Iterator

    from exactlog.testing.broker import Broker
    from exactlog.testing.clock import MovableClock
    from exactlog.testing.faults import Faults
    from exactlog.testing.sweep.fixture import Sweep

TEST_PART_LENGTH_MAX = 60

_running = pytest.StashKey["dict[str, Broker]"]()  # keyed by fixture name
_early_broker = pytest.StashKey["Broker"]()
_sweep = pytest.StashKey["Sweep"]()

_SWEEP_CONFIG = {"group.consumer.heartbeat.interval.ms": 500, "group.consumer.assignment.interval.ms": 0}


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.getgroup("exactlog").addoption(
        "--exactlog-env",
        action="append",
        default=[],
        metavar="NAME",
        type=_variable_name,
        help="An environment variable to set to the broker's HOST:PORT before the application is imported. Repeatable.",
    )


@pytest.hookimpl(hookwrapper=True)  # a wrapper precedes pytest-django, which imports the settings in this hook
def pytest_load_initial_conftests(early_config: pytest.Config) -> "Generator[None, Any]":
    finder = PlainImports()
    sys.meta_path.insert(0, finder)
    early_config.add_cleanup(partial(sys.meta_path.remove, finder))
    if names := early_config.known_args_namespace.exactlog_env:
        from exactlog.testing.broker import Broker  # noqa: PLC0415  slow to import

        # It runs from now on, because an application may connect when it is imported.
        broker = early_config.stash[_early_broker] = Broker().start()
        early_config.add_cleanup(broker.stop)
        early_config.add_cleanup(_set_variables(names, broker).undo)
    yield


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line(
        "markers", "exactlog_sweep(faults, requests, occurrences): choose the cases of a fault sweep"
    )
    config.pluginmanager.register(MissedFaults())
    if config.getoption("exactlog_env"):
        config.addinivalue_line("usefixtures", "exactlog_broker")  # any test may reach it through the variables


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    if "exactlog_sweep" not in metafunc.fixturenames:
        return
    try:
        cases = _cases_of(metafunc.definition)
    except (TypeError, ValueError) as error:
        usage = "the marker exactlog_sweep takes faults=, requests= and occurrences="
        raise pytest.fail.Exception(f"{metafunc.definition.name}: {usage}: {error}", pytrace=False) from None
    metafunc.parametrize("exactlog_sweep", cases, ids=case_id, indirect=True)


@pytest.fixture(scope="session")
def exactlog_options() -> dict[str, Any]:
    """The arguments of `Broker` for all broker fixtures. Override it in the top `conftest.py`."""
    return {}


@pytest.fixture(scope="session")
def exactlog_broker(request: pytest.FixtureRequest) -> "Iterator[Broker]":
    """A broker on a free port, shared by the session (one per xdist worker)."""
    early = request.config.stash.get(_early_broker, None)
    if early is None:
        broker = _new_broker(request)
    elif request.getfixturevalue("exactlog_options"):  # they were unknown when the early broker started
        early.stop()
        broker = _new_broker(request, port=early.port)
        broker._predecessor = early._identity  # noqa: SLF001  as in a reset, so that connected clients continue
    else:
        broker = early
    with _reported(request, broker):
        yield broker


@pytest.fixture
def exactlog_own_broker(request: pytest.FixtureRequest) -> "Iterator[Broker]":
    """A broker for this test only. Use it to kill the broker, move its clock or count its contents."""
    with _reported(request, _new_broker(request)) as broker:
        yield broker


@pytest.fixture
def exactlog_sweep(request: pytest.FixtureRequest) -> "Iterator[Sweep]":
    """Runs the test once without a fault, and once for each fault that a worker must survive."""
    from exactlog.testing.sweep.fixture import Sweep  # noqa: PLC0415  slow to import

    config = {**_SWEEP_CONFIG, **(request.getfixturevalue("exactlog_options").get("config") or {})}
    with _reported(request, _new_broker(request, data_dir=None, port=0, config=config)) as broker:
        variables = _set_variables(request.config.getoption("exactlog_env"), broker)
        request.node.stash[_sweep] = Sweep(broker, request.param)
        yield request.node.stash[_sweep]
        del request.node.stash[_sweep]
        variables.undo()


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
def pytest_fixture_setup(request: pytest.FixtureRequest) -> None:
    """End the faults that a test's own fixtures add to the shared broker. Those of wider fixtures continue."""
    if request.scope == "function":
        _remove_new_faults_later(request)


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_call(item: pytest.Item) -> None:
    """Undo a test's faults and kills of the shared broker. An outage that a fixture began continues."""
    _remove_new_faults_later(item)
    broker = item.config.stash.get(_running, {}).get("exactlog_broker")
    if broker is not None and broker._thread is not None:  # noqa: SLF001  it is running
        item.addfinalizer(broker.start)


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> "Generator[None, Any]":
    """Add the brokers' state and a sweep's events to a failed test's report, and skip a case that tested nothing."""
    outcome = yield
    report: pytest.TestReport = outcome.get_result()
    if report.when == "call" and (sweep := item.stash.get(_sweep, None)) is not None:
        if report.failed:
            report.sections.append(("exactlog_sweep events", str(sweep._timeline)))  # noqa: SLF001
        elif report.passed and (reason := sweep._skip_reason()):  # noqa: SLF001
            report.outcome = "skipped"
            report.longrepr = (str(item.path), (item.location[1] or 0) + 1, f"Skipped: {reason}")
            if (case := sweep._case) is not None:  # noqa: SLF001
                note_missed_fault(report, case, fault_count=len(_cases_of(item)) - 1, reason=reason)
    if report.failed and report.when == "call":
        requested = getattr(item, "fixturenames", ())
        running = item.config.stash.get(_running, {})
        report.sections += [(name, _description(broker)) for name, broker in running.items() if name in requested]


def _cases_of(test: pytest.Item) -> list[Case | None]:
    marker = test.get_closest_marker("exactlog_sweep")
    return select_cases(*marker.args, **marker.kwargs) if marker else select_cases()


def _variable_name(text: str) -> str:
    if not text or "=" in text:
        raise pytest.UsageError(f"--exactlog-env takes only the name of a variable, not {text!r}")
    return text


def _set_variables(names: list[str], broker: "Broker") -> pytest.MonkeyPatch:
    variables = pytest.MonkeyPatch()
    for name in names:
        variables.setenv(name, broker.bootstrap_servers)
    return variables


def _remove_new_faults_later(owner: pytest.FixtureRequest | pytest.Item) -> None:
    broker = owner.config.stash.get(_running, {}).get("exactlog_broker")
    if broker is not None:
        owner.addfinalizer(partial(broker.faults._keep_only, broker.faults.orders))  # noqa: SLF001


def _new_broker(request: pytest.FixtureRequest, **overrides: object) -> "Broker":
    from exactlog.testing.broker import Broker  # noqa: PLC0415  slow to import

    return Broker(**{**request.getfixturevalue("exactlog_options"), **overrides})


@contextmanager
def _reported(request: pytest.FixtureRequest, broker: "Broker") -> "Iterator[Broker]":
    """Run a fixture's broker, and include it in the reports of failed tests."""
    with broker:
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
