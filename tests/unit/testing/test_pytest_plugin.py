import subprocess
import sys

import pytest

HEAVY = ("msgspec", "asyncio", "exactlog.node", "exactlog.broker", "exactlog.testing.broker", "click", "uvloop")


def test_importing_the_plugin_imports_nothing_heavy():
    program = f"""
import pytest, sys
before = set(sys.modules)
import exactlog.testing.pytest_plugin
print(sorted((set(sys.modules) - before) & set({HEAVY!r})))
"""

    shown = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)

    assert shown.stdout.strip() == "[]"


def test_package_imports_its_modules_lazily():
    program = "import exactlog.testing, sys; print('exactlog.testing.broker' in sys.modules)"

    shown = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)

    assert shown.stdout.strip() == "False"


def test_unknown_package_attribute_raises_attribute_error():
    import exactlog.testing

    with pytest.raises(AttributeError, match="'Breaker'"):
        _ = exactlog.testing.Breaker


@pytest.fixture
def run_suite(tmp_path):
    """Return a function that runs pytest on a user's test file and returns the output."""

    def run(text, *options):
        suite = tmp_path / "test_suite.py"
        suite.write_text(text)
        options = ("-q", "-p", "no:randomly", "-p", "no:cacheprovider", *options)
        ran = subprocess.run(
            [sys.executable, "-m", "pytest", *options, suite], cwd=tmp_path, capture_output=True, text=True, check=False
        )
        return ran.stdout + ran.stderr

    return run


WITHOUT_ASYNC_PLUGINS = ("-p", "no:asyncio", "-p", "no:anyio")


def test_fixtures_work_in_a_users_test_suite(run_suite):
    shown = run_suite(
        """
import pytest

seen = []

@pytest.mark.parametrize("n", [1, 2])
def test_topic(exactlog_broker, exactlog_topic, n):
    assert exactlog_broker.metrics()["exactlog_topics"] == n
    assert exactlog_topic.startswith(f"test_topic-{n}-")
    seen.append(exactlog_topic)

def test_names_differ(exactlog_topic, exactlog_group):
    assert exactlog_topic not in seen
    assert exactlog_group.startswith("test_names_differ-")
    assert exactlog_group != exactlog_topic
""",
        *WITHOUT_ASYNC_PLUGINS,
    )

    assert "3 passed" in shown, shown


@pytest.mark.slow
def test_faults_fixture_uses_the_shared_broker_and_is_cleared_after_each_test(run_suite):
    shown = run_suite(
        """
def test_order(exactlog_broker, exactlog_faults):
    exactlog_faults.drop("Produce")
    assert exactlog_broker.faults is exactlog_faults
    assert len(exactlog_faults.orders) == 1

def test_next(exactlog_broker):
    assert exactlog_broker.faults.orders == ()
"""
    )

    assert "2 passed" in shown, shown


@pytest.mark.slow
def test_clock_fixture_advances_only_the_per_test_broker(run_suite):
    shown = run_suite(
        """
import time

def test_move(exactlog_broker, exactlog_own_broker, exactlog_clock):
    exactlog_clock.advance_ms(3_600_000)
    assert exactlog_own_broker is not exactlog_broker
    assert exactlog_own_broker.clock.now_ms() > time.time() * 1000 + 3_000_000
    assert exactlog_broker.clock.now_ms() < time.time() * 1000 + 3_000_000
    exactlog_own_broker.create_topic("mine")

def test_next(exactlog_own_broker):
    assert exactlog_own_broker.metrics()["exactlog_topics"] == 0
"""
    )

    assert "2 passed" in shown, shown


@pytest.mark.slow
def test_shared_broker_is_restarted_after_a_test_that_killed_it(run_suite):
    shown = run_suite(
        """
def test_fails_during_an_outage(exactlog_broker):
    exactlog_broker.produce("orders", "a")
    exactlog_broker.kill()
    assert False

def test_next(exactlog_broker):
    assert len(exactlog_broker.records("orders")) == 1
"""
    )

    assert "1 failed, 1 passed" in shown, shown


@pytest.mark.slow
def test_each_xdist_worker_has_its_own_broker(run_suite):
    shown = run_suite(
        """
import pytest

@pytest.mark.parametrize("n", range(4))
def test_worker(exactlog_broker, exactlog_topic, worker_id, n):
    print(exactlog_broker.port)
    exactlog_broker.kill()
    exactlog_broker.restart()
""",
        "-n2",
    )

    assert "4 passed" in shown, shown


@pytest.mark.slow
def test_failure_report_includes_the_brokers_state(run_suite):
    shown = run_suite(
        """
def test_fails(exactlog_broker):
    exactlog_broker.create_topic("orders", partitions=9)
    assert False

def test_of_another_broker(exactlog_own_broker):
    exactlog_own_broker.kill()
    assert False

def test_without_a_broker():
    assert False

def test_passes(exactlog_broker):
    pass
"""
    )

    first, second, third = (shown.split(f"_ {name} _")[1].split("\n__")[0] for name in FAILING)
    assert "exactlog_broker" in first
    assert "1 topics, 0 groups" in first
    assert "topic orders: 0: not used yet" in first
    assert "and 1 more" in first
    assert "the broker is not running" in second
    assert "1 topics" not in second
    assert "topics" not in third.split("short test summary")[0]


@pytest.mark.slow
def test_faults_end_with_their_test_and_the_broker_is_not_recompiled(run_suite):
    shown = run_suite(
        """
import sys
import pytest

pytest.register_assert_rewrite("exactlog.node")  # as pytest does for every module of an installed wheel

@pytest.fixture(scope="module")
def lasting(exactlog_broker):
    return exactlog_broker.faults.delay("Fetch", 1)

@pytest.fixture
def brief(exactlog_broker):
    exactlog_broker.faults.drop("EndTxn")

def test_adds(exactlog_broker, brief, lasting):
    exactlog_broker.faults.drop("Produce")
    assert len(exactlog_broker.faults.orders) == 3

def test_next(exactlog_broker, lasting):
    assert exactlog_broker.faults.orders == (lasting,)
    assert type(sys.modules["exactlog.node.node"].__loader__).__name__ == "SourceFileLoader"
"""
    )

    assert "2 passed" in shown, shown


@pytest.mark.slow
@pytest.mark.parametrize(("options", "arguments"), [({}, ()), ({"config": {"num.partitions": 3}}, ("-n2",))])
def test_env_option_names_a_running_broker_before_any_import(run_suite, tmp_path, options, arguments):
    (tmp_path / "conftest.py").write_text(f"""
import os
import pytest
from confluent_kafka import Producer

ADDRESS = os.environ["KAFKA"]
PRODUCER = Producer({{"bootstrap.servers": ADDRESS}})
PRODUCER.list_topics(timeout=30)

@pytest.fixture(scope="session")
def exactlog_options():
    return {options}
""")
    shown = run_suite(
        f"""
import os
import pytest
from conftest import ADDRESS, PRODUCER

def test_without_a_fixture():
    PRODUCER.produce("orders", b"a")
    assert PRODUCER.flush(30) == 0
    assert len(PRODUCER.list_topics(timeout=30).topics["orders"].partitions) == {3 if options else 1}

@pytest.mark.exactlog_sweep(faults=[])
def test_sweep(exactlog_sweep):
    assert os.environ["KAFKA"] == exactlog_sweep.broker.bootstrap_servers != ADDRESS

def test_address(exactlog_broker):
    assert ADDRESS == os.environ["KAFKA"] == os.environ["OTHER"] == exactlog_broker.bootstrap_servers
""",
        *("--exactlog-env", "KAFKA", "--exactlog-env=OTHER", *arguments),
    )

    assert "2 passed, 1 skipped in" in shown, shown


FAILING = ("test_fails", "test_of_another_broker", "test_without_a_broker")
