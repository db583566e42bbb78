"""The settings of a processor's retry topics, and a step that another worker has added."""

import pytest

from exactlog.eos import ConfigError
from tests.conformance.eos import processors, test_processor_delays
from tests.conformance.eos.processors import ORDERS, configure, copy, fail_at_two, group_offsets, invoices, processor
from tests.conformance.eos.test_processor_retry_steps import FIRST, OTHERS, SECOND
from tests.http.support import with_client
from tests.support.waiting import TIMEOUT_S, wait_until

broker = processors.broker
start = processors.start
clock = test_processor_delays.clock
delayed = test_processor_delays.delayed

DAY_MS = 86_400_000
PAST_THE_DELAY_MS = test_processor_delays.HALF_HOUR_MS + 60_000
WEEK = {"retention.ms": str(7 * DAY_MS)}


def retention_ms(broker, topic):
    found = with_client(broker.bootstrap_servers, lambda client: client.describe_topic(topic))
    return next(int(each.value) for each in found.configs if each.name == "retention.ms")


@pytest.mark.parametrize(
    ("name", "config", "expected_ms"),
    [
        ("refunds", {"retention.ms": DAY_MS}, 7 * DAY_MS + 70_000),
        ("refunds", {"retention.ms": 9 * DAY_MS}, 9 * DAY_MS + 70_000),
        ("refunds", {"retention.ms": -1}, -1),
        ("refunds", {"retention.ms": DAY_MS, "cleanup.policy": "compact"}, -1),
        ("^refunds", {"retention.ms": DAY_MS}, -1),
    ],
)
def test_new_retry_topics_get_the_longest_retention_plus_the_steps(broker, caplog, name, config, expected_ms):
    configure(broker, "orders", WEEK)
    broker.create_topic("refunds", config=config)

    processor(broker, topics=["orders", name], retry_delays_s=[10, 60]).run(follow=False)

    assert [retention_ms(broker, each) for each in (FIRST, SECOND)] == [expected_ms] * 2
    assert "topic alter" not in caplog.text


def test_existing_retry_topic_keeps_its_retention_and_the_command_is_logged_once(broker, caplog):
    configure(broker, "orders", WEEK)
    broker.create_topic(FIRST, config={"retention.ms": -1})
    worker = processor(broker, retry_delays_s=[10])

    for _ in range(2):
        worker.run(follow=False)

    assert retention_ms(broker, FIRST) == -1
    assert caplog.text.count(f"`exactlog topic alter {FIRST} -c retention.ms={7 * DAY_MS + 10_000}`") == 1


@pytest.mark.parametrize(
    ("existing_ms", "warnings"), [(7 * DAY_MS - 1, 1), (7 * DAY_MS, 0), (7 * DAY_MS + 600_000, 0), (8 * DAY_MS, 1)]
)
def test_retry_topic_whose_retention_differs_only_by_changed_steps_gets_no_warning(
    broker, caplog, existing_ms, warnings
):
    configure(broker, "orders", WEEK)
    broker.create_topic(FIRST, config={"retention.ms": existing_ms})

    processor(broker, retry_delays_s=[10, 60]).run(follow=False)

    assert caplog.text.count("exactlog topic alter") == warnings


def test_compacted_retry_topic_stops_the_run_before_any_record(broker):
    broker.create_topic(FIRST, config={"cleanup.policy": "compact,delete", "retention.ms": -1})

    with pytest.raises(ConfigError) as caught:
        processor(broker, retry_delays_s=[0]).run(follow=False)

    assert f"topic alter {FIRST} -c cleanup.policy=delete" in caught.value.hint
    assert invoices(broker) == []


def test_compacted_delayed_topic_runs(broker, delayed, clock):
    configure(broker, "timeouts", {"cleanup.policy": "compact"})
    broker.produce("timeouts", "timeout", key="k")
    clock.ahead_ms = PAST_THE_DELAY_MS

    processor(broker, retry_delays_s=[0], **delayed).run(follow=False)

    assert invoices(broker) == [*ORDERS, b"timeout"]


def add_step_with_a_retry(broker, topic):
    """Do what a worker of a newer release does, while the older one keeps all partitions."""
    broker.create_topic(topic)
    broker.produce(topic, "payment")
    broker.produce("timeouts", "timeout")


@pytest.mark.parametrize(("steps", "added"), [([], FIRST), ([1], SECOND)])
def test_running_workers_timeout_waits_for_an_added_step_until_a_restart(
    broker, start, delayed, clock, *, steps, added
):
    worker = start(retry_delays_s=steps, **delayed)
    broker.wait_until_consumed("billing", "orders", timeout_s=TIMEOUT_S)
    add_step_with_a_retry(broker, added)
    clock.ahead_ms = PAST_THE_DELAY_MS

    wait_until(lambda: added in str(worker.status().waiting_for))

    assert "restart" in worker.status().waiting_for
    assert (invoices(broker), group_offsets(broker, added)) == (ORDERS, {})
    worker.stop()
    worker.result()
    processor(broker, retry_delays_s=steps, **delayed).run(follow=False)
    assert invoices(broker) == [*ORDERS, b"payment", b"timeout"]


def test_running_workers_timeout_passes_an_added_step_without_retries(broker, start, delayed, clock):
    start(fail_at_two, dead_letter_topic="failed", retries=0, **delayed)
    broker.wait_until_consumed("billing", "orders", timeout_s=TIMEOUT_S)
    broker.create_topic(FIRST)
    broker.produce("timeouts", "timeout")
    clock.ahead_ms = PAST_THE_DELAY_MS

    broker.wait_until_consumed("billing", "timeouts", timeout_s=TIMEOUT_S)

    assert invoices(broker) == [*OTHERS, b"timeout"]


def test_run_without_follow_leaves_a_timeout_behind_an_added_step_to_the_next_run(broker, delayed, clock):
    def add_step(order, transaction):
        if order.value() == b"0":
            broker.create_topic(FIRST)
            broker.produce(FIRST, "payment")
        copy(order, transaction)

    broker.produce("timeouts", "timeout")
    clock.ahead_ms = PAST_THE_DELAY_MS

    processor(broker, add_step, **delayed).run(follow=False)
    assert invoices(broker) == ORDERS
    processor(broker, **delayed).run(follow=False)
    assert invoices(broker) == [*ORDERS, b"payment", b"timeout"]
