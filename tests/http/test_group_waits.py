"""A group behind an open transaction has unread records, and every page shows what it waits for."""

import json
import re
from concurrent.futures import ThreadPoolExecutor

import pytest
from confluent_kafka import Consumer, Producer
from confluent_kafka import TopicPartition as KafkaPartition

from exactlog.cli.main import main
from exactlog.client import NewRecord, TopicPartition
from exactlog.testing import Broker, Security
from tests.http.support import commit_offset, transact, with_client
from tests.http.test_console_forms import WIDTHS, in_browser
from tests.http.test_console_schemas import check_screen, press
from tests.security.support import QUICK, USERS, acl, connected
from tests.support.job_queues import JobQueue
from tests.support.raw_client import RawClient
from tests.support.raw_shares import ACCEPT
from tests.support.waiting import wait_until


def block(broker, http, topic):
    """Leave a transaction open, and add 25 committed records after it, among others that are not."""
    transact(broker, f"{topic}-stuck", topic, "open", end=None)
    http.append(topic, *["plain"] * 23)
    transact(broker, f"{topic}-other", topic, "aborted", end="abort")
    transact(broker, f"{topic}-other", topic, "a", "b", end="commit")
    transact(broker, f"{topic}-other", topic, "also open", end=None)


def waiting_groups(http, transactional_id):
    return http.get(f"transactions/{transactional_id}").json["waiting_groups"]


def awaited(http, group):
    """Return the transactions to which a group's page links, after checking that the list agrees."""
    pages = (http.get(path).body.decode() for path in (f"/group?id={group}", f"/groups?search={group}"))
    on_page, in_list = ({*re.findall(r'/transaction\?id=([^"]+)', each)} for each in pages)
    assert on_page == in_list
    return on_page


def describe(broker, capsys, group):
    arguments = ["group", "describe", group, "-b", broker.bootstrap_servers, "-o", "json"]
    with ThreadPoolExecutor(1) as pool:  # Playwright runs an event loop in the test's thread
        assert pool.submit(main, arguments).result() == 0
    return json.loads(capsys.readouterr().out)


@pytest.mark.parametrize(("offset", "unread", "offset_lag"), [(0, 26, 1), (1, 25, 0), (12, 15, 0), (28, 1, 0)])
def test_unread_counts_committed_records_behind_it(broker, http, topic, capsys, *, offset, unread, offset_lag):
    http.append(topic, "first")
    block(broker, http, topic)
    commit_offset(broker, topic, topic, offset)

    for found in (http.get(f"groups/{topic}").json, describe(broker, capsys, topic)):
        assert (found["unread"], found["offset_lag"]) == (unread, offset_lag)
        assert found["offsets"][0]["unread_is_exact"]
    assert f'lag_sum{{consumergroup="{topic}",topic="{topic}"}} {unread}.0' in http.get("/metrics").body.decode()
    assert waiting_groups(http, f"{topic}-stuck") == [topic] * (offset == 1)
    assert waiting_groups(http, f"{topic}-other") == []


def test_command_gives_an_upper_bound_beyond_its_limit(broker, http, topic, capsys, monkeypatch):
    monkeypatch.setattr("exactlog.cli.unread.RECORDS_MAX", 5)
    block(broker, http, topic)
    commit_offset(broker, topic, topic, 0)

    found = describe(broker, capsys, topic)

    assert (found["unread"], found["unread_is_exact"]) == (30, False)


@pytest.mark.parametrize(("limit", "unread", "exact_count"), [(100, 9, 3), (5, 11, 1)])
def test_command_has_one_limit_for_all_partitions(broker, topic, capsys, monkeypatch, *, limit, unread, exact_count):
    monkeypatch.setattr("exactlog.cli.unread.RECORDS_MAX", limit)
    wide = f"{topic}-wide"
    broker.create_topic(wide, partitions=3)

    async def fill(client):
        producer = client.transactional_producer(wide, timeout_ms=900_000)
        await producer.begin()
        for partition in range(3):
            await producer.produce(wide, [NewRecord(b"open")], partition=partition)
            await client.produce(wide, [NewRecord(b"plain")] * 3, partition=partition)
        await client.commit_offsets(wide, {TopicPartition(wide, partition): 0 for partition in range(3)})

    with_client(broker.bootstrap_servers, fill)
    found = describe(broker, capsys, wide)

    assert (found["unread"], sum(each["unread_is_exact"] for each in found["offsets"])) == (unread, exact_count)


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_running_group_without_a_commit_waits(broker, http, topic, protocol):
    http.append(topic, "from before its start")
    block(broker, http, topic)
    with Consumer({**broker.client_config(), "group.id": f"{topic}-new", "group.protocol": protocol}) as consumer:
        consumer.subscribe([topic])
        wait_until(lambda: consumer.poll(0.01) or consumer.assignment())

        assert waiting_groups(http, f"{topic}-stuck") == [f"{topic}-new"]
        assert awaited(http, f"{topic}-new") == {f"{topic}-stuck"}


@pytest.mark.parametrize(("isolation", "is_waiting"), [("read_committed", True), ("read_uncommitted", False)])
def test_share_group_waits_if_it_reads_committed_jobs(broker, http, isolation, is_waiting):
    with RawClient(broker.port) as raw:
        queue = JobQueue(broker, raw, {"share.isolation.level": isolation})
        queue.add(b"in progress", b"done")
        queue.fetch()
        queue.acknowledge((1, 1, ACCEPT))
        topic = queue.topic.name
        block(broker, http, topic)

        (offset,) = http.get(f"groups/{queue.group}").json["offsets"]

    assert (offset["unread"], offset["unread_is_exact"]) == ((26, True) if is_waiting else (31, False))
    assert waiting_groups(http, f"{topic}-stuck") == [queue.group] * is_waiting
    assert awaited(http, queue.group) == ({f"{topic}-stuck"} if is_waiting else set())


@pytest.mark.parametrize("has_commit", [True, False])
def test_group_waits_for_the_transaction_that_has_its_offsets(broker, http, topic, has_commit):
    group = f"{topic}-pending"
    http.append(topic, "a", "b")
    if has_commit:
        commit_offset(broker, group, topic, 0)

    async def leave_open(client):
        producer = client.transactional_producer(topic, timeout_ms=900_000)
        await producer.begin()
        await producer.send_offsets(group, {TopicPartition(topic, 0): 1})

    with_client(broker.bootstrap_servers, leave_open)

    assert (waiting_groups(http, topic), awaited(http, group)) == ([group], {topic})
    assert http.post(f"transactions/{topic}:abort").json["unblocked_groups"] == [group]
    wait_until(lambda: not awaited(http, group))


@in_browser
def test_hidden_transaction_is_not_named(browser, expect):
    with Broker(http=True, config=QUICK, security=Security(USERS, acls=True)) as secured:
        secured.create_topic("orders")
        with connected(secured) as admin:
            admin.add_acls(acl("alice", "READ", "TOPIC", "orders"), acl("alice", "READ", "GROUP", "billing"))
        with Consumer({**secured.client_config(), "group.id": "billing"}) as consumer:
            consumer.commit(offsets=[KafkaPartition("orders", 0, 0)], asynchronous=False)
        with Producer({**secured.client_config(), "transactional.id": "secret"}) as producer:
            producer.init_transactions()
            producer.begin_transaction()
            producer.produce("orders", "open")
            producer.flush()
            credentials = {"username": "alice", "password": USERS["alice"]}
            with browser.new_context(http_credentials=credentials, ignore_https_errors=True) as context:
                page = context.new_page()
                page.goto(f"{secured.http_url}/group?id=billing")

                expect(page.locator("main")).to_contain_text("an open transaction that you may not describe")
                assert "secret" not in page.content()


def expect_on_screen(page, cell, text):
    """Check that a cell of the first row that has this label shows a text, without scrolling sideways."""
    found = page.locator(f'[data-label="{cell}"]').first
    box = found.bounding_box()
    assert re.fullmatch(text, found.inner_text().strip())
    assert 0 <= box["x"] < box["x"] + box["width"] <= page.viewport_size["width"]


@in_browser
@pytest.mark.parametrize("width", WIDTHS)
def test_operator_follows_a_stuck_group_to_its_transaction(broker, http, page, expect, topic, *, width, tmp_path):
    group = f"{topic}-billing"
    http.append(topic, "first")
    commit_offset(broker, group, topic, 1)
    block(broker, http, topic)
    broker.clock.advance_ms(120_000)
    page.set_viewport_size({"width": width, "height": 900})

    page.goto(f"/groups?search={group}")
    expect(page.get_by_role("link", name="waiting on a transaction")).to_be_in_viewport(ratio=1)
    expect_on_screen(page, "Unread", "25")
    check_screen(page, tmp_path / "1-groups")
    page.goto(f"/group/reset?id={group}&to=start")
    expect_on_screen(page, "Committed offset", "1")
    expect_on_screen(page, "New offset", "0")
    check_screen(page, tmp_path / "2-reset")
    page.goto(f"/transactions?search={topic}-stuck")
    expect_on_screen(page, "Open for", "2 min.*")
    expect_on_screen(page, "Waiting groups", group)
    check_screen(page, tmp_path / "3-transactions")
    press(page, group, "link")
    expect(page.get_by_role("heading", level=1)).to_have_text(group)
    expect_on_screen(page, "End offset", "31")
    expect(page.locator("figcaption strong")).to_have_text("30")
    check_screen(page, tmp_path / "4-group")
    press(page, f"{topic}-stuck", "link")
    expect(page.get_by_role("heading", level=1)).to_have_text(f"{topic}-stuck")
    expect_on_screen(page, "Waiting groups", group)
    check_screen(page, tmp_path / "5-transaction")
    press(page, "Abort…", "link")
    press(page, "Abort the transaction")

    expect(page.get_by_role("status")).to_contain_text("aborted")
    wait_until(lambda: not awaited(http, group))
