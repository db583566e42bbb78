"""Shared by all tests: the tiers (docs/contributors/tests.md), Hypothesis profiles, and fixtures for real peers."""

import gc
import os
import signal
from collections.abc import Generator, Iterator
from pathlib import Path
from typing import Any

import pytest
from _pytest._code.code import ExceptionChainRepr
from hypothesis import HealthCheck, find, settings, strategies

# pytest shows the values of an assertion only in the modules that are registered before their import.
# ruff: noqa: E402
pytest.register_assert_rewrite(*(f"tests.{folder.name}" for folder in Path(__file__).parent.glob("*/")))

from demo.environment import isolate
from exactlog import compiled
from exactlog.cli.commands.serve import COMPILED_THROW_WARNING
from exactlog.cli.process_memory import collect_rarely
from exactlog.testing import Broker, pytest_plugin
from tests.peers import PROJECT
from tests.peers.apache_cassandra import ApacheCassandra, cassandra_jars
from tests.peers.apache_kafka import ApacheKafka, kafka_jars
from tests.peers.gate import fail_skip_in_ci, in_ci, skip_without_peer
from tests.peers.go_programs import build_go_program
from tests.peers.java_options import QUICK_START, start_spark_quickly
from tests.peers.postgresql import PostgreSQL, postgresql_programs
from tests.support.broker_fixtures import CHECKS_REPLICAS
from tests.support.commit_engine import ENGINES, use_engine
from tests.support.compiled_broker import skip_tests_that_patch_compiled_code
from tests.support.epoch_steps import distinct_epoch_steps  # noqa: F401  a fixture
from tests.support.hung_tests import HungTests
from tests.support.leaks import Leaks
from tests.support.leftover_clients import LeftoverClients
from tests.support.missing_packages import CassandraModule, skip_without
from tests.support.own_process import OwnProcess
from tests.support.parts import PARTS_BY_NAME, is_outside, select_part
from tests.support.patience import patient_deadlines  # noqa: F401  a fixture
from tests.support.scheduling import GroupScheduling, offer_groups_file, write_groups
from tests.support.shards import ShardScheduling, configure_shards, is_sharded
from tests.support.shared_brokers import SharedBrokers
from tests.support.standstill import brokers_of, tell_standstill
from tests.support.tiers import select_tier, tier_of_run
from tests.support.waiting import WaitTimeoutError

LONG_TIMEOUT_SECONDS = 3_600  # each property runs thousands of examples
PEER_TIMEOUT_SECONDS = 900  # the first run downloads and builds the peer
ONE_DAY_MS = "86400000"

# A busy machine must not fail a property, so there are no deadlines. `quick` and `full` have a fixed seed, and `long`
# draws a new one. Hypothesis also takes constants from the imported modules, so only the blob repeats a failure.
settings.register_profile(
    "quick",
    max_examples=15,
    derandomize=True,
    deadline=None,
    print_blob=True,
    suppress_health_check=[HealthCheck.too_slow],
)
settings.register_profile("full", settings.get_profile("quick"), max_examples=100)
settings.register_profile("long", settings.get_profile("quick"), max_examples=5_000, derandomize=False)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--full", action="store_true", help="also run the tests marked slow or peer (make test-full)")
    parser.addoption("--long", action="store_true", help="as --full, and the exhaustive matrices (make test-long)")
    parser.addoption("--part", choices=PARTS_BY_NAME, help="as --full, but only this part (make test-full PART=NAME)")
    parser.addoption("--engine", choices=ENGINES, help="the commit.engine of brokers whose test does not set one")


def pytest_configure(config: pytest.Config) -> None:
    isolate(os.environ)
    tier = tier_of_run(config)
    options = [] if tier == "quick" else [f"--{tier}"]
    if engine := config.getoption("--engine"):
        use_engine(engine)
        options.append(f"--engine={engine}")
    if os.environ.get(compiled.CHOOSE_BUILD) == "broker":
        if not compiled.is_broker_compiled():
            raise pytest.UsageError(compiled.describe_broker_form())
        skip_tests_that_patch_compiled_code()
        # `serve` has the same filter.
        config.addinivalue_line("filterwarnings", f"ignore:{COMPILED_THROW_WARNING}:DeprecationWarning")
    config.pluginmanager.register(SharedBrokers())
    config.pluginmanager.register(LeftoverClients())
    config.pluginmanager.register(Leaks())
    config.pluginmanager.register(HungTests())
    config.pluginmanager.register(OwnProcess(*options))
    configure_shards(config)
    start_spark_quickly()
    ApacheKafka.java_options = QUICK_START
    # Test records have old timestamps, so Kafka's retention must not run.
    ApacheKafka.usual_properties = {"log.initial.task.delay.ms": ONE_DAY_MS}
    settings.load_profile(os.environ.get("HYPOTHESIS_PROFILE", tier))


def pytest_configure_node(node: Any) -> None:
    node.workerinput["is_sharded"] = is_sharded(node.config)
    offer_groups_file(node)


def pytest_xdist_make_scheduler(config: pytest.Config, log: Any) -> GroupScheduling | ShardScheduling:
    return ShardScheduling(config, log) if is_sharded(config) else GroupScheduling(config, log)


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    part = PARTS_BY_NAME.get(config.getoption("--part"))
    return True if part is not None and is_outside(collection_path, part) else None


def pytest_pycollect_makemodule(module_path: Path, parent: pytest.Collector) -> pytest.Module | None:
    return CassandraModule.from_parent(parent, path=module_path) if "cassandra" in module_path.name else None


@pytest.hookimpl(tryfirst=True)  # before `-m` and `-k`, so that they do not change which cases are sampled
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    tier = tier_of_run(config)
    selected = select_tier(items, tier)
    if name := config.getoption("--part"):
        selected = select_part(selected, PARTS_BY_NAME[name])
    config.hook.pytest_deselected(items=[item for item in items if item not in selected])
    items[:] = [item for item in items if item in selected]
    for item in items:
        if tier == "long":
            item.add_marker(pytest.mark.timeout(LONG_TIMEOUT_SECONDS), append=False)
        elif item.get_closest_marker("peer") and not item.get_closest_marker("timeout"):
            item.add_marker(pytest.mark.timeout(PEER_TIMEOUT_SECONDS))
        # Tests that share an expensive fixture run in one worker, so that a run starts it once.
        for fixture, group in (("apache_kafka", "kafka"), ("spark", "spark")):
            if fixture in getattr(item, "fixturenames", ()) and not item.get_closest_marker("xdist_group"):
                item.add_marker(pytest.mark.xdist_group(group))
    write_groups(config, items)


def pytest_runtest_setup() -> None:
    """Give each test, and the processes that it starts, Python's default handling of Ctrl-C.

    A run that is started with `&` ignores SIGINT, and libraries that earlier tests used may have replaced the handler.
    """
    signal.signal(signal.SIGINT, signal.default_int_handler)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGINT})


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Exclude the collected tests from garbage collection, because scanning them pauses every in-process broker."""
    # Hypothesis's first run asks the collector who refers to its generator. On Python 3.14, that fails after a freeze.
    find(strategies.booleans(), bool)
    gc.disable()
    try:
        return (yield)
    finally:
        collect_rarely()
        gc.enable()


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(
    collector: pytest.Collector,
) -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    report = yield
    if tier_of_run(collector.config) != "quick":
        fail_skip_in_ci(report)
    return report


@pytest.hookimpl(wrapper=True, tryfirst=True)  # outermost, so that it sees which skips are expected failures
def pytest_runtest_makereport(
    item: pytest.Item, call: pytest.CallInfo[None]
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Add the broker's state to the report of a test that timed out, and fail a skipped test of a full run in CI."""
    report = yield
    if tier_of_run(item.config) != "quick":
        fail_skip_in_ci(report)
    if call.excinfo is not None and call.excinfo.errisinstance((TimeoutError, WaitTimeoutError, pytest.fail.Exception)):
        for broker in brokers_of(getattr(item, "funcargs", {})):
            standstill = tell_standstill(broker)
            report.sections.append(("broker state", standstill))
            if in_ci() and isinstance(report.longrepr, ExceptionChainRepr) and report.longrepr.reprcrash is not None:
                report.longrepr.reprcrash.message += f"\n{standstill}"  # CI keeps only the last lines of a run
    return report


@pytest.fixture(scope="session")
def exactlog_options() -> dict[str, Any]:
    return {"config": CHECKS_REPLICAS}


@pytest.fixture(scope="module")
def exactlog_broker(request: pytest.FixtureRequest) -> Iterator[Broker]:
    """The plugin's shared broker, but only for one test file.

    No broker may outlive its file. An idle one still writes, so it would run into the patches of unrelated tests.
    """
    yield from pytest_plugin.exactlog_broker.__wrapped__(request)


@pytest.fixture
def transactions_only(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make the clients of this process treat every served broker as one without direct appends."""
    monkeypatch.setattr("exactlog.client.wire.direct_writer._has_feature", lambda _: False)


@pytest.fixture(scope="session")
def apache_kafka() -> Iterator[ApacheKafka]:
    """A real Apache Kafka, started once for the whole run. Tests that use it are marked `peer`."""
    with skip_without_peer():
        kafka_jars()
    with ApacheKafka() as broker:
        yield broker


@pytest.fixture(scope="module")
def apache_cassandra() -> Iterator[ApacheCassandra]:
    """A real Apache Cassandra, started for one test file, because it uses 500 MB. Its tests are marked `peer`."""
    skip_without("cassandra")
    with skip_without_peer():
        cassandra_jars()
    with ApacheCassandra() as node:
        yield node


@pytest.fixture(scope="module")
def postgresql() -> Iterator[PostgreSQL]:
    """A real PostgreSQL, started for one test file. Its tests are marked `peer`, and each creates its own database."""
    with skip_without_peer():
        postgresql_programs()
    with PostgreSQL() as server:
        yield server


@pytest.fixture(scope="session")
def loadgen() -> Path:
    """The Go load generator (franz-go), built once. Tests that use it are marked `peer`."""
    with skip_without_peer():
        return build_go_program(PROJECT / "bench" / "programs" / "loadgen")
