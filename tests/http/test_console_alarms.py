"""The overview lists the groups that need help, and no others."""
# ruff: noqa: F401, F811  the fixtures are imported

import re
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from confluent_kafka import Consumer, Producer
from confluent_kafka import TopicPartition as Position
from confluent_kafka.admin import AdminClient

from exactlog.cli.main import main
from exactlog.cli.unread import count_lost
from exactlog.client import TopicPartition
from exactlog.eos import Processor
from exactlog.http.console import group_alarms
from exactlog.http.operations import letter_index
from exactlog.testing import Broker, Security
from tests.http.support import Http, commit_offset, transact, with_client
from tests.http.test_console_forms import WIDTHS, in_browser
from tests.http.test_console_lists import text_of
from tests.http.test_console_schemas import check_screen, press
from tests.http.test_corrected_letters import correction, redrive
from tests.http.test_late_groups import (
    MINUTE_MS,
    broker,
    check_command_agrees,
    console_url,
    fail,
    http,
    ignore,
    is_reported,
    produce,
    running,
    shop,
    waiting,
)
from tests.security.support import QUICK, USERS, acl, connected
from tests.support.job_queues import ENABLE, JobQueue, add_processor_letter, configure
from tests.support.raw_client import RawClient
from tests.support.waiting import TIMEOUT_S, wait_until


def alarms(http):
    """Return the text of each listed group's problems."""
    section = http.get("/").body.decode().partition('id="alarms"')[2].partition("</section>")[0]
    rows = re.findall(r"<bdi>(.*?)</bdi></a></th>(.*?)</tr>", section, re.DOTALL)
    return {group: " ".join(re.sub("<.*?>", "", problems).split()) for group, problems in rows}


def start_and_stop(broker, http, group, **options):
    """Let a processor handle one order."""
    processor = shop(broker, group, **options)
    produce(broker, f"{group}-orders")
    with running(processor):
        wait_until(lambda: is_reported(http, group) and not waiting(http, group)[f"{group}-orders"]["unread"])


def lose_records(broker, group, topic):
    broker.produce(topic, "tea")
    commit_offset(broker, group, topic, 0)
    with_client(broker.bootstrap_servers, lambda client: client.delete_records({TopicPartition(topic, 0): 1}))


def open_transaction(broker, topic):
    producer = Producer({**broker.client_config(), "transactional.id": "stuck", "transaction.timeout.ms": 900_000})
    producer.init_transactions(60)
    producer.begin_transaction()
    producer.produce(topic, b"tea")
    producer.flush(60)
    return producer


@in_browser
@pytest.mark.parametrize("width", WIDTHS)
def test_overview_lists_three_of_twenty_groups(broker, http, page, expect, *, width, tmp_path):
    start_and_stop(broker, http, "dead")
    produce(broker, "dead-orders")
    start_and_stop(broker, http, "billing", handle=fail, retries=0, dead_letter_topic="failed")
    lose_records(broker, "audit", "clicks")
    nightly = shop(broker, "nightly")
    produce(broker, "nightly-orders")
    nightly.run(follow=False)
    produce(broker, "nightly-orders")
    for number in range(15):
        commit_offset(broker, f"slow-{number}", "dead-orders", 0)
    broker.clock.advance_ms(6 * MINUTE_MS)
    page.set_viewport_size({"width": width, "height": 900})

    with running(shop(broker, "healthy")):
        produce(broker, "healthy-timeouts")
        wait_until(lambda: is_reported(http, "healthy"))
        page.goto("/")

        expect(page.locator("#alarms tbody th")).to_have_text(["dead", "audit", "billing"])
        expect(page.locator("#alarms tbody td")).to_contain_text(
            ["late by 6 min", "records lost", "1 dead letter waits"]
        )
        expect(page.locator("#unattended summary")).to_have_text("Processors with unread records and no worker: 2")
        expect(page.locator("#alarms tbody tr").last).to_be_in_viewport(ratio=1)
        assert page.evaluate("document.documentElement.scrollWidth") <= width
        check_screen(page, tmp_path / "overview")
    press(page, "1 dead letter waits", "link")
    expect(page.locator("tbody .reason")).to_contain_text("the provider is down")
    page.go_back()
    redrive(broker, "billing", "failed")
    expect(page.locator("#alarms")).not_to_contain_text("dead letter")
    press(page, "dead", "link")
    expect(page.locator("h1")).to_have_text("dead")


@in_browser
def test_restart_moves_a_dead_processor_to_the_neutral_count_and_keeps_other_alarms(browser, expect):
    with Broker(http=True) as broker, browser.new_context() as context:
        http = Http(broker.http_url)
        for group in ("dead", "finished"):
            start_and_stop(broker, http, group)
        produce(broker, "dead-orders")
        transact(broker, "aborted", "finished-orders", "no record", end="abort")
        add_processor_letter(broker, "failed", b"tea", group="finished")
        lose_records(broker, "audit", "clicks")
        broker.restart()

        page = context.new_page()
        page.goto(broker.http_url)

        expect(page.locator("#alarms tbody th")).to_have_text(["audit", "finished"])
        page.get_by_text("Processors with unread records and no worker: 1").click()
        expect(page.locator("#unattended a")).to_have_text(["dead"])


@in_browser
def test_open_transaction_counts_after_seconds_for_a_member_and_after_minutes_without(broker, http, page, expect):
    broker.produce("orders", "tea")
    for group in ("live", "stopped"):
        commit_offset(broker, group, "orders", 1)
    with Consumer(
        {**broker.client_config(), "group.id": "live", "session.timeout.ms": 900_000, "max.poll.interval.ms": 900_000}
    ) as consumer:
        consumer.subscribe(["orders"])
        wait_until(lambda: consumer.poll(0.1) or consumer.assignment())
        assert alarms(http) == {}
        producer = open_transaction(broker, "orders")
        broker.clock.advance_ms(10_000)
        assert alarms(http) == {"live": "waiting on a transaction"}
        broker.clock.advance_ms(5 * MINUTE_MS)
        assert list(alarms(http)) == ["live", "stopped"]

        page.goto("/")
        page.get_by_role("link", name="waiting on a transaction").first.click()
        expect(page.locator("h1")).to_contain_text("stuck")
        producer.commit_transaction(60)
        wait_until(lambda: alarms(http) == {})


@in_browser
@pytest.mark.parametrize("width", WIDTHS)
def test_group_page_shows_its_waiting_letters_and_its_members_partitions(broker, http, page, expect, width):
    processor = shop(broker, "billing", handle=fail, retries=0, dead_letter_topic="failed")
    produce(broker, "billing-orders")
    add_processor_letter(broker, "failed", b"tea", group="other")
    page.set_viewport_size({"width": width, "height": 900})
    with running(processor):
        wait_until(lambda: "billing" in alarms(http))
        page.goto("/")

        press(page, "billing", "link")

        members = page.get_by_role("region", name="Members")
        expect(members).to_contain_text("billing-orders:0")
        assert members.evaluate("table => table.scrollWidth <= table.clientWidth")
        press(page, "1 dead letter waits", "link")
        expect(page.locator("tbody .reason")).to_contain_text(["the provider is down"])
    redrive(broker, "billing", "failed")
    assert "dead letter waits" not in text_of(http, "/group?id=billing")


def test_scheduled_job_is_late_only_while_it_runs_or_once_it_runs_as_a_service(broker, http):
    def hang(record, transaction):
        may_finish.wait(60)

    may_finish = threading.Event()
    nightly = shop(broker, handle=hang)
    produce(broker, "shop-orders", ago_min=10)
    with ThreadPoolExecutor() as pool:
        run = pool.submit(nightly.run, follow=False)
        wait_until(lambda: is_reported(http))
        assert list(alarms(http)) == ["shop"]
        may_finish.set()
        run.result()
    produce(broker, "shop-timeouts", ago_min=60)
    assert alarms(http) == {}
    assert check_command_agrees(broker, http) is False

    with running(Processor(broker.bootstrap_servers, group="shop", topics=["shop-orders"], handle=hang)):
        wait_until(lambda: "shop-timeouts" not in waiting(http))
    produce(broker, "shop-orders")
    broker.clock.advance_ms(6 * MINUTE_MS)
    assert list(alarms(http)) == ["shop"]


def test_standby_raises_no_alarm(broker, http, tmp_path):
    for topic in ("orders", "usage"):
        produce(broker, topic, ago_min=10)
    options = {"group": "billing", "topics": ["orders", "usage"], "database": f"sqlite:///{tmp_path}/shop.db"}
    active, standby = (Processor(broker.bootstrap_servers, handle=ignore, **options) for _ in range(2))
    with running(active):
        broker.wait_until_consumed("billing", options["topics"], timeout_s=TIMEOUT_S)
        with running(standby):
            wait_until(lambda: "stands by" in str(standby.status().waiting_for))
            text = text_of(http, "/")

    assert "No group needs help" in text
    assert "no worker" not in text


def test_brief_transaction_raises_no_alarm(broker, http, monkeypatch):
    monkeypatch.setattr(group_alarms, "USUAL_WAIT_MS", MINUTE_MS)
    broker.create_topic("orders")
    with Consumer({**broker.client_config(), "group.id": "live"}) as consumer:
        consumer.subscribe(["orders"])
        wait_until(lambda: consumer.poll(0.1) or consumer.assignment())
        producer = open_transaction(broker, "orders")

        assert "waiting on a transaction" in text_of(http, "/groups")
        assert alarms(http) == {}
        producer.abort_transaction(60)


def test_letters_of_a_share_group_wait_until_they_are_corrected_redriven_or_deleted(broker, http):
    with RawClient(broker.port) as raw:
        queue = JobQueue(broker, raw)
        queue.fail(b"a", b"b", b"c")
        assert alarms(http) == {queue.group: "3 dead letters wait"}
        assert "3 dead letters wait" in text_of(http, f"/group?id={queue.group}")
        correction(http, queue, 1, "B")()
        assert alarms(http) == {queue.group: "2 dead letters wait"}
        letters = TopicPartition(queue.letter_topic.name, 0)
        with_client(broker.bootstrap_servers, lambda client: client.delete_records({letters: 1}))
        assert alarms(http) == {queue.group: "1 dead letter waits"}
        redrive(broker, queue.group, letters.topic)
        assert alarms(http) == {}

        assert configure(raw, letters.topic, {ENABLE: "false"}, resource_type=2) == 0
        queue.reject_all()
        queue.wait_until_blocked()
        assert alarms(http) == {queue.group: "dead letters blocked"}


def test_many_letters_are_a_lower_bound_and_unread_ones_are_reported(broker, http, monkeypatch):
    monkeypatch.setattr(letter_index, "LETTERS_MAX", 2)
    with RawClient(broker.port) as raw:
        queue = JobQueue(broker, raw)
        queue.fail(b"a", b"b", b"c")
    with monkeypatch.context() as patch:
        patch.setattr(letter_index, "READING_S_MAX", 0)
        text = text_of(http, "/")
        assert f"or are offline: {queue.letter_topic.name}" in text
        assert "No group needs help" not in text

    assert alarms(http) == {queue.group: "at least 2 dead letters wait"}


def test_export_behind_an_archive_stops_nothing_and_has_lost_records_only_after_a_trim(broker, http, tmp_path, capsys):
    def trim(*arguments):
        with ThreadPoolExecutor(1) as pool:  # Playwright runs an event loop in the test's thread
            command = ["-b", broker.bootstrap_servers, "topic", "trim", "usage", "--yes", *arguments]
            assert pool.submit(main, command).result() == 0
        return capsys.readouterr().err

    def commands_see_loss():
        positions = {TopicPartition("usage", 0): 0}
        lost = with_client(
            broker.bootstrap_servers, lambda client: count_lost(client, "exactlog-reader-lake", positions)
        )
        with ThreadPoolExecutor(1) as pool:
            pool.submit(main, ["-b", broker.bootstrap_servers, "doctor"]).result()
        return any(lost.values()), "unread records of" in capsys.readouterr().out

    for _ in range(3):
        broker.produce("usage", "tea")
    commit_offset(broker, "exactlog-reader-lake", "usage", 0)

    assert "loses" not in trim("--to", "2", "--archive", str(tmp_path))
    assert alarms(http) == {}
    assert "records lost" not in text_of(http, "/groups")
    assert broker.metrics()["exactlog_groups_with_recent_loss"] == 0
    assert commands_see_loss() == (False, False)

    assert "Group exactlog-reader-lake loses 1 unread record." in trim("--to", "3")
    assert alarms(http) == {"exactlog-reader-lake": "records lost"}
    wait_until(lambda: broker.metrics()["exactlog_groups_with_recent_loss"] == 1)
    assert commands_see_loss() == (True, True)


def test_old_offset_in_a_topic_that_a_group_has_left_raises_no_alarm(broker, http):
    lose_records(broker, "audit", "clicks")
    assert alarms(http) == {"audit": "records lost"}

    broker.clock.advance_ms(31 * 24 * 60 * MINUTE_MS)

    assert alarms(http) == {}


def test_refresh_reads_no_record_again(broker, http, monkeypatch):
    start_and_stop(broker, http, "dead")
    produce(broker, "dead-timeouts", ago_min=40)
    add_processor_letter(broker, "failed", b"tea", group="dead")
    expected = alarms(http)
    assert re.fullmatch("late by 10 min.* 1 dead letter waits", expected["dead"])
    monkeypatch.delattr(letter_index, "scan")
    monkeypatch.delattr(group_alarms, "first_timestamp_ms")

    assert alarms(http)["dead"].endswith("1 dead letter waits")


@in_browser
def test_user_sees_no_hidden_group_and_no_alarm_from_a_hidden_topic(browser, expect):
    with Broker(http=True, config=QUICK, security=Security(USERS, acls=True)) as secured:
        for topic in ("public", "private"):
            secured.produce(topic, "tea")
        with connected(secured) as admin:
            admin.add_acls(
                acl("alice", "DESCRIBE", "TOPIC", "public"),
                *(acl("alice", "DESCRIBE", "GROUP", each) for each in ("one", "two")),
            )
        for group, topic in (("one", "public"), ("two", "private"), ("secret", "public")):
            with Consumer({**secured.client_config(), "group.id": group}) as consumer:
                consumer.commit(offsets=[Position(topic, 0, 0)], asynchronous=False)
        client = AdminClient(secured.client_config())
        for deletion in client.delete_records([Position(each, 0, 1) for each in ("public", "private")]).values():
            deletion.result(60)
        credentials = {"username": "alice", "password": USERS["alice"]}
        with browser.new_context(http_credentials=credentials, ignore_https_errors=True) as context:
            page = context.new_page()
            page.goto(secured.http_url)

            expect(page.locator("#alarms tbody th")).to_have_text(["one"])
            assert not re.search("secret|private", page.content())
