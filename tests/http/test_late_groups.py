"""The console, the API and `group describe` tell a processor's waiting records from late ones."""

import re
import threading
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager

import pytest
from confluent_kafka import ConsumerGroupTopicPartitions, TopicPartition
from confluent_kafka.admin import AdminClient

from exactlog.cli.commands.group import describe_group
from exactlog.cli.main import main
from exactlog.client import NewRecord
from exactlog.core.protocol.messages.offset_commit import DELAY_REPORT_PARTITION
from exactlog.core.protocol.messages.offset_fetch import OffsetFetchRequest, OffsetFetchRequestGroup
from exactlog.eos import Processor
from exactlog.eos.processing.delays import delay_report
from exactlog.eos.runtime.admin import TopicAdmin
from exactlog.http.console.rendering import ROWS
from exactlog.testing import Broker, Security
from tests.http.support import Http, commit_offset, transact, with_client
from tests.http.test_console_forms import FIRST, WIDTHS, in_browser
from tests.http.test_console_lists import text_of
from tests.http.test_console_schemas import check_screen, press
from tests.http.test_group_waits import expect_on_screen
from tests.security.support import QUICK, USERS, acl, connected
from tests.support.waiting import wait_until

MINUTE_MS = 60_000


@pytest.fixture
def broker():
    with Broker(http=True) as running:
        yield running


@pytest.fixture
def http(broker):
    return Http(broker.http_url)


@pytest.fixture
def console_url(broker):
    return broker.http_url


def ignore(record, transaction):
    pass


def fail(record, transaction):
    raise TimeoutError("the provider is down")


def shop(broker, group="shop", *, handle=ignore, **options):
    """Return a processor that reads GROUP-orders, and GROUP-timeouts with a delay of 30 minutes."""
    topics = [f"{group}-orders", f"{group}-timeouts"]
    for topic in topics:
        broker.create_topic(topic)
    delays_s = {topics[1]: 1800}
    return Processor(broker.bootstrap_servers, group=group, topics=topics, delays_s=delays_s, handle=handle, **options)


def produce(broker, topic, *, ago_min=0):
    timestamp_ms = broker.clock.now_ms() - ago_min * MINUTE_MS
    record = NewRecord(b"tea", None, (), timestamp_ms)
    with_client(broker.bootstrap_servers, lambda client: client.produce(topic, [record]))
    return timestamp_ms


@contextmanager
def running(processor):
    thread = threading.Thread(target=processor.run)
    thread.start()
    try:
        yield
    finally:
        processor.stop()
        thread.join()


def waiting(http, group="shop"):
    return {each["topic"]: each for each in http.get(f"groups/{group}").json.get("waiting", ())}


def is_reported(http, group="shop"):
    return waiting(http, group).get(f"{group}-timeouts", {}).get("delay_ms") is not None


def has_committed(http):
    """Return whether each partition has an offset. The list also has assigned partitions without one."""
    return {each["committed_offset"] is not None for each in http.get("groups/shop").json["offsets"]} == {True}


def run_once(http, processor, done=lambda: True):
    with running(processor):
        wait_until(lambda: is_reported(http) and has_committed(http) and done())


def check_command_agrees(broker, http):
    described = with_client(broker.bootstrap_servers, lambda client: describe_group(client, "shop"))
    group = http.get("groups/shop").json
    assert described.group["is_late"] == group["is_late"]
    assert [{**row, "overdue_ms": bool(row["overdue_ms"])} for row in described.waiting] == [
        {**row, "overdue_ms": bool(row["overdue_ms"])} for row in group["waiting"]
    ]
    return group["is_late"]


def test_timeout_is_late_five_minutes_after_it_is_due_although_its_worker_has_gone(broker, http, capsys):
    processor = shop(broker)
    transact(broker, "aborted", "shop-timeouts", "not a timeout", end="abort")
    sent_ms = produce(broker, "shop-timeouts", ago_min=1)
    produce(broker, "shop-timeouts")
    run_once(http, processor)
    row = waiting(http)["shop-timeouts"]
    assert (row["kind"], row["unread"], row["next_due_ms"]) == ("delayed", 2, sent_ms + 30 * MINUTE_MS)

    broker.clock.advance_ms(sent_ms + 30 * MINUTE_MS - broker.clock.now_ms())
    assert check_command_agrees(broker, http) is False
    broker.clock.advance_ms(5 * MINUTE_MS)
    assert check_command_agrees(broker, http) is True
    with ThreadPoolExecutor(1) as pool:  # Playwright runs an event loop in the test's thread
        arguments = ["-b", broker.bootstrap_servers, "-o", "table", "group", "describe", "shop"]
        assert pool.submit(main, arguments).result() == 0
    assert re.search(r"shop-timeouts +delayed +30m +2 +20\S+Z +\d+m\S* +yes", capsys.readouterr().out)


def test_input_with_old_timestamps_is_late_only_if_its_partition_does_not_move(broker, http):
    processor = shop(broker)
    produce(broker, "shop-orders", ago_min=600)
    run_once(http, processor, lambda: not waiting(http)["shop-orders"]["unread"])
    produce(broker, "shop-orders", ago_min=600)

    assert check_command_agrees(broker, http) is False
    broker.clock.advance_ms(5 * MINUTE_MS)
    assert check_command_agrees(broker, http) is True


def test_record_behind_an_open_transaction_becomes_late(broker, http):
    run_once(http, shop(broker))
    transact(broker, "open", "shop-orders", "open", end=None)
    transact(broker, "done", "shop-orders", "done", end="commit")

    assert check_command_agrees(broker, http) is False
    broker.clock.advance_ms(6 * MINUTE_MS)
    assert check_command_agrees(broker, http) is True


def test_delay_is_unknown_after_a_restart_until_a_worker_reports_again(broker, http, monkeypatch):
    monkeypatch.setattr(delay_report, "RENEWAL_S", 0.1)
    processor = shop(broker)
    produce(broker, "shop-orders")
    with running(processor):
        wait_until(lambda: is_reported(http) and not waiting(http)["shop-orders"]["unread"])
        broker.restart()
        wait_until(lambda: is_reported(http))
    produce(broker, "shop-orders", ago_min=600)
    broker.restart()

    assert check_command_agrees(broker, http) is None
    assert "delay unknown" in text_of(http, "/groups")
    assert "No worker has reported" in text_of(http, "/group?id=shop")


def test_report_is_dropped_with_its_group_and_for_a_topic_that_the_group_left(broker, http):
    run_once(http, shop(broker))
    with running(Processor(broker.bootstrap_servers, group="shop", topics=["shop-orders"], handle=ignore)):
        wait_until(lambda: list(waiting(http)) == ["shop-orders"])

    assert http.request("DELETE", "groups/shop").status == 204
    commit_offset(broker, "shop", "shop-orders", 0)
    assert "waiting" not in http.get("groups/shop").json


def test_worker_does_not_wait_for_a_report_without_a_response(broker, http, monkeypatch):
    monkeypatch.setattr(TopicAdmin, "begin_commit", lambda *_: Future())
    processor = shop(broker)
    produce(broker, "shop-orders")

    processor.run(follow=False)

    assert http.get("groups/shop").json["unread"] == 0
    assert not is_reported(http)


def test_report_needs_read_on_its_topic_and_hides_a_topic_from_a_user_who_may_not_describe_it():
    def send(user, **delays_ms):
        admin = AdminClient(secured.client_config(user))
        entries = [TopicPartition(topic, DELAY_REPORT_PARTITION, each) for topic, each in delays_ms.items()]
        request = admin.alter_consumer_group_offsets([ConsumerGroupTopicPartitions("shop", entries)])["shop"]
        return {each.topic: each.error and each.error.name() for each in request.result().topic_partitions}

    with Broker(config=QUICK, security=Security(USERS, acls=True)) as secured:
        for topic in ("timeouts", "secret"):
            secured.create_topic(topic)
        admin = AdminClient(secured.client_config())
        start = [ConsumerGroupTopicPartitions("shop", [TopicPartition("timeouts", 0, 0)])]
        admin.alter_consumer_group_offsets(start)["shop"].result()
        del admin
        with connected(secured) as raw:
            raw.add_acls(acl("alice", "READ", "GROUP", "shop"), acl("alice", "READ", "TOPIC", "timeouts"))
            raw.add_acls(acl("bob", "DESCRIBE", "GROUP", "shop"))

        assert send("alice", timeouts=5, secret=9) == {"timeouts": None, "secret": "TOPIC_AUTHORIZATION_FAILED"}
        request = OffsetFetchRequest(groups=(OffsetFetchRequestGroup(group_id="shop", wants_delays=True),))
        for user, expected in (("admin", {"timeouts": 5}), ("bob", {})):
            with connected(secured, user) as raw:
                (group,) = raw.ask(request, 9).groups
            assert {each.name: each.delay_ms for each in group.delays.topics} == expected


@in_browser
@pytest.mark.parametrize("width", WIDTHS)
def test_list_shows_which_of_three_processors_need_help(broker, http, page, expect, *, width, tmp_path):
    release = threading.Event()
    healthy = shop(broker, "healthy")
    hung = shop(broker, "hung", handle=lambda *_: release.wait())
    blocked = shop(broker, "blocked", handle=fail, wait_on=TimeoutError)
    for _ in range(3):
        produce(broker, "healthy-timeouts", ago_min=20)
    produce(broker, "hung-timeouts", ago_min=40)
    produce(broker, "blocked-orders", ago_min=20)
    produce(broker, "blocked-timeouts", ago_min=40)
    page.set_viewport_size({"width": width, "height": 900})

    with running(healthy), running(blocked), running(hung):
        try:
            wait_until(lambda: all(is_reported(http, group) for group in ("healthy", "hung", "blocked")))
            page.goto("/groups")
            rows = page.locator("tbody tr")
            expect(rows).to_contain_text(["late by", "3 waiting", "late by"])
            expect(rows.filter(has=page.locator(".good")).locator("th")).to_have_text(["healthy"])
            check_screen(page, tmp_path / "list")

            press(page, "healthy", "link")
            row = page.get_by_role("region", name="Waiting records").locator("tr", has_text="healthy-timeouts")
            expect(row).to_contain_text(re.compile(r"30 minutes\s+3\s+20.*due in \d+ min", re.DOTALL))
            expect_on_screen(page, "Records", "0")
            page.goto("/group?id=blocked")
            expect(page.locator("main")).to_contain_text("It waits for earlier input in blocked-orders")
            assert page.evaluate("document.documentElement.scrollWidth") <= width
            check_screen(page, tmp_path / "blocked")
            page.goto("about:blank")
        finally:
            release.set()


@in_browser
def test_sorting_by_state_finds_a_late_group_whose_worker_has_gone(broker, http, page, expect):
    processor = shop(broker)
    produce(broker, "shop-timeouts")
    run_once(http, processor)
    for number in range(ROWS):
        commit_offset(broker, f"group-{number}", "shop-orders", 0)
    broker.clock.advance_ms(36 * MINUTE_MS)
    page.goto("/groups")
    expect(page.locator("tbody")).not_to_contain_text("shop-timeouts")

    press(page, "State", "link")

    expect(page.locator("tbody tr").first).to_contain_text(re.compile(r"shop\s+Empty\s+late by 6 min"))


@in_browser
def test_pages_say_that_a_delay_without_a_report_is_unknown(broker, http, page, expect):
    run_once(http, shop(broker))
    produce(broker, "shop-timeouts")
    broker.restart()

    page.goto("/groups")
    expect(page.locator("tbody tr")).to_contain_text("delay unknown")
    press(page, "shop", "link")

    expect(page.locator("#unreported")).to_be_visible()
    expect(page.locator("[data-label=Delay]")).to_have_text(["unknown", "unknown"])


@in_browser
def test_worker_reports_with_the_permissions_of_the_manual_to_a_user_with_few_rights(browser, expect):
    with Broker(http=True, config=QUICK, security=Security(USERS, acls=True)) as secured:
        secured.create_topic("secret")
        secured.produce("timeouts", "tea")
        with connected(secured) as admin:
            admin.add_acls(*(acl("alice", "READ", "TOPIC", name) for name in ("secret", "timeouts")))
            admin.add_acls(acl("alice", "DESCRIBE_CONFIGS", "TOPIC", "timeouts"), acl("alice", "READ", "GROUP", "shop"))
            admin.add_acls(acl("alice", "WRITE", "TRANSACTIONAL_ID", "shop-one"))
            admin.add_acls(acl("bob", "DESCRIBE", "GROUP", "shop"), acl("bob", "DESCRIBE", "TOPIC", "timeouts"))
        options = {"topics": ["secret", "timeouts"], "delays_s": {"timeouts": 1800}, "handle": ignore}
        processor = Processor(secured.client_config("alice"), group="shop", name="one", **options)
        credentials = {"username": "bob", "password": USERS["bob"]}
        with running(processor), browser.new_context(http_credentials=credentials, ignore_https_errors=True) as context:
            page = context.new_page()
            wait_until(lambda: page.goto(f"{secured.http_url}/group?id=shop").ok)

            expect(page.locator("[data-label=Delay]")).to_have_text(["30 minutes"])
            expect(page.locator("[data-label=Records]")).to_have_text(["1"])
            assert "secret" not in page.content()


@in_browser
def test_timeout_names_its_retry_whose_record_shows_its_original_and_next_attempt(broker, http, page, expect, tmp_path):
    retries = "shop.exactlog-retry-1"
    processor = shop(broker, handle=fail, retry_delays_s=[3600], retries=0, dead_letter_topic="failed")
    produce(broker, "shop-orders")
    produce(broker, "shop-timeouts", ago_min=31)
    run_once(http, processor, lambda: waiting(http)[retries]["unread"])
    assert waiting(http)["shop-timeouts"]["waits_for"] == retries
    check_command_agrees(broker, http)

    page.goto("/group?id=shop")
    expect(page.locator("main")).to_contain_text(f" ago. It waits for a retry in {retries}")
    due = page.locator("tr", has=page.locator("th", has_text=retries)).locator("[data-label='Next due']").inner_text()
    page.goto(f"/topics/{retries}/record?{FIRST}")
    expect(page.locator("#retry")).to_contain_text(f"Its next attempt is due at {due}")
    check_screen(page, tmp_path / "retry")
    press(page, "shop-orders:0 at 0", "link")
    expect(page).to_have_title(re.compile("shop-orders:0 at offset 0"))

    commit_offset(broker, "shop", retries, 1)
    assert "The group is past this record" in text_of(http, f"/topics/{retries}/record?{FIRST}")
