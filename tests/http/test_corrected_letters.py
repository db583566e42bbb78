"""A dead letter that was corrected and resent in the console is handled once."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from confluent_kafka import Consumer
from confluent_kafka import TopicPartition as KafkaPartition

from exactlog.client import TopicPartition, redrive_plan
from exactlog.client.redrive import Redrive
from exactlog.client.redrive_plan import plan_redrive
from exactlog.core.group.share.dead_letter_format import processor_letter_headers
from exactlog.core.record.batch_builder import NewRecord
from exactlog.eos import Processor
from exactlog.http.console import dead_letters
from exactlog.testing import Broker, Security
from tests.http.support import Http, commit_offset, with_client
from tests.http.test_console_forms import WIDTHS, double_click, filled, in_browser
from tests.http.test_console_lists import text_of
from tests.http.test_console_schemas import check_screen, press
from tests.http.test_group_waits import expect_on_screen
from tests.security.support import QUICK, USERS, acl, connected
from tests.support.job_queues import JobQueue, add_processor_letter, configure
from tests.support.raw_client import RawClient


@pytest.fixture
def queue(broker):
    with RawClient(broker.port) as raw:
        queue = JobQueue(broker, raw)
        queue.fail(b"a", b"b", b"c")
        yield queue


def correction(http, queue, offset, value):
    path = f"/topics/{queue.letter_topic.name}/resend?partition=0&offset={offset}"
    return filled(http, path, key="key", value=value)


def redrive(broker, group, topic=None):
    async def apply(client):
        await Redrive(client, await plan_redrive(client, group, topic), lambda _: None).apply()

    with_client(broker.bootstrap_servers, apply)


def test_redrive_leaves_out_only_the_corrected_letter_and_drops_its_mark(broker, http, queue):
    assert correction(http, queue, 1, "B")().status == 303
    for _ in range(2):
        redrive(broker, queue.group)

    assert queue.jobs()[3:] == [b"B", b"a", b"c"]
    assert not http.get(f"groups/{queue.group}.exactlog-redrive").json["offsets"][0]["metadata"]


@pytest.mark.parametrize("other", ["correction", "redrive"])
def test_form_that_was_opened_before_another_resend_must_be_confirmed(broker, http, queue, other):
    late = correction(http, queue, 0, "late")
    if other == "redrive":
        redrive(broker, queue.group)
    else:
        correction(http, queue, 0, "first")()
    jobs = queue.jobs()

    returned = late()

    assert (returned.status, b"late</textarea>" in returned.body, queue.jobs()) == (409, True, jobs)
    assert correction(http, queue, 0, "again")().status == 303
    assert queue.jobs() == [*jobs, b"again"]


def test_concurrent_corrections_each_commit_with_their_mark_or_not_at_all(broker, http, queue):
    forms = [correction(http, queue, offset, value) for offset, value in enumerate("ABC")]
    with ThreadPoolExecutor(3) as pool:
        statuses = list(pool.map(lambda submit: submit().status, forms))
    redrive(broker, queue.group)

    assert set(statuses) <= {303, 409}
    expected = [
        (value if status == 303 else value.lower()).encode() for value, status in zip("ABC", statuses, strict=True)
    ]
    assert sorted(queue.jobs()[3:]) == sorted(expected)


def test_rejected_job_leaves_its_letter_pending(broker, http, queue):
    assert configure(queue.raw, queue.topic.name, {"cleanup.policy": "compact"}, resource_type=2) == 0

    returned = correction(http, queue, 0, "without a key")(key="")
    redrive(broker, queue.group)

    assert (returned.status, b"without a key</textarea>" in returned.body) == (400, True)
    assert queue.jobs()[3:] == [b"a", b"b", b"c"]


def test_full_list_of_marks_rejects_a_correction_until_a_redrive():
    with Broker(http=True, config={"offset.metadata.max.bytes": 47}) as broker, RawClient(broker.port) as raw:
        http, queue = Http(broker.http_url), JobQueue(broker, raw)
        queue.fail(b"a", b"b")

        assert [correction(http, queue, offset, "X")().status for offset in (0, 1)] == [303, 400]
        redrive(broker, queue.group)
        queue.fail(b"c")
        assert correction(http, queue, len(queue.letters()) - 1, "C")().status == 303


def test_cluster_with_older_members_rejects_a_correction(http, queue, monkeypatch):
    monkeypatch.setattr(dead_letters, "allows_format", lambda *_: False)

    returned = correction(http, queue, 0, "A")()

    assert (returned.status, b"cluster upgrade" in returned.body, len(queue.jobs())) == (400, True, 3)


@pytest.mark.parametrize(
    ("config", "status", "jobs"),
    [({"transaction.max.timeout.ms": 30_000}, 303, [b"a", b"A"]), ({"transactions.enabled": False}, 403, [b"a"])],
)
def test_correction_follows_the_brokers_transaction_settings(config, status, jobs):
    with Broker(http=True, config=config) as broker, RawClient(broker.port) as raw:
        queue = JobQueue(broker, raw)
        queue.fail(b"a")

        returned = correction(Http(broker.http_url), queue, 0, "A")()

        assert (returned.status, queue.jobs()) == (status, jobs)


def test_form_names_groups_without_members_and_sends_no_request_for_each(broker, http, topic, monkeypatch):
    http.append(topic, "a")
    broker.create_topic(f"{topic}-other")
    commit_offset(broker, f"{topic}-reader", topic, 1)
    commit_offset(broker, f"{topic}-stranger", f"{topic}-other", 0)
    asked, read_by = [], redrive_plan._read_by
    monkeypatch.setattr(redrive_plan, "_read_by", lambda *given: asked.append(given[1].group_id) or read_by(*given))

    text = text_of(http, f"/topics/{topic}/resend?partition=0&offset=0")

    assert (f"{topic}-reader" in text, f"{topic}-stranger" in text) == (True, False)
    assert not {f"{topic}-reader", f"{topic}-stranger"} & set(asked)


def test_aborted_letter_cannot_be_resent(broker, http, topic):
    commit_offset(broker, topic, topic, 0)
    broker.create_topic(f"{topic}.failed")
    headers = processor_letter_headers([], group_id=topic, topic=topic, partition=0, offset=0, message="Error")

    async def abort(client):
        async with client.transactional_producer(topic) as producer:
            await producer.begin()
            await producer.produce(f"{topic}.failed", [NewRecord(b"a", None, headers)])
            await producer.abort()

    with_client(broker.bootstrap_servers, abort)

    assert "Edit and resend" not in text_of(http, f"/topics/{topic}.failed/record?partition=0&offset=0")
    assert http.get(f"/topics/{topic}.failed/resend?partition=0&offset=0").status == 400


def test_unreadable_progress_is_shown_as_unknown(broker, http, queue):
    offsets = {TopicPartition(queue.letter_topic.name, 0): 0}
    with_client(
        broker.bootstrap_servers,
        lambda client: client.commit_offsets(
            f"{queue.group}.exactlog-redrive", offsets, metadata="exactlog.redrive/9 "
        ),
    )

    assert "progress unknown" in text_of(http, f"/group?id={queue.group}")
    assert (correction(http, queue, 0, "A")().status >= 400, len(queue.jobs())) == (True, 3)


def test_search_for_a_processors_letters_lists_each_of_its_topics(broker, http, topic):
    path = f"/group/letters?id={topic}"
    add_processor_letter(broker, f"{topic}.shared", "a", group="other", topic=topic)
    assert "No dead letter of this group" in text_of(http, path)

    for name in ("shared", "old"):
        add_processor_letter(broker, f"{topic}.{name}", "a", group=topic, topic=topic)

    assert f"{topic}.old {topic}.shared Back" in text_of(http, path)


@in_browser
def test_correction_needs_no_permission_on_the_progress(browser, expect):
    with Broker(http=True, config=QUICK, security=Security(USERS, acls=True)) as secured:
        secured.create_topic("orders")
        add_processor_letter(secured, "failed", "three")
        with Consumer({**secured.client_config(), "group.id": "billing"}) as consumer:
            consumer.commit(offsets=[KafkaPartition("orders", 0, 0)], asynchronous=False)
        with connected(secured) as admin:
            needs = [("READ", "TOPIC", "failed"), ("WRITE", "TOPIC", "orders"), ("DESCRIBE", "GROUP", "billing")]
            admin.add_acls(*(acl("alice", *need) for need in [*needs, ("READ", "TOPIC", "orders")]))
        credentials = {"username": "alice", "password": USERS["alice"]}
        with browser.new_context(http_credentials=credentials, ignore_https_errors=True) as context:
            page = context.new_page()
            page.goto(f"{secured.http_url}/topics/failed/resend?partition=0&offset=0")
            expect(page.locator("main")).to_contain_text("cannot check whether hidden groups")
            press(page, "Resend")
            expect(page.get_by_role("status")).to_contain_text("was written")
            page.goto(f"{secured.http_url}/topics/failed")

            expect(page.locator("table .badge")).to_have_text(["committed", "resent"])


@in_browser
@pytest.mark.parametrize("width", WIDTHS)
def test_operator_corrects_a_failed_job_and_redrives_the_others(broker, queue, page, expect, *, width, tmp_path):
    commit_offset(broker, f"{queue.group}-shipping", queue.topic.name, 3)
    page.set_viewport_size({"width": width, "height": 1300})
    page.goto(f"/topics/{queue.topic.name}/resend?partition=0&offset=1")
    expect(page.locator("#readers a")).to_have_text([queue.group, f"{queue.group}-shipping"])
    check_screen(page, tmp_path / "1-source")

    page.goto(f"/group?id={queue.group}")
    expect_on_screen(page, "Cause", "rejected")
    page.get_by_role("link", name="Edit and resend…").nth(1).click()
    expect(page.locator("#readers a")).to_have_text([f"{queue.group}-shipping"])
    page.get_by_role("textbox", name="Value").fill("B")
    check_screen(page, tmp_path / "2-edit")
    double_click(page, "Resend")
    expect(page.get_by_role("status")).to_contain_text("at offset 3")

    page.goto(f"/group?id={queue.group}")
    expect(page.locator('[data-label="Cause"]')).to_have_text(["rejected", "rejected resent", "rejected"])
    check_screen(page, tmp_path / "3-group")
    press(page, "Redrive failed jobs…", "link")
    press(page, "Redrive")
    expect(page.get_by_role("status")).to_contain_text("Jobs resent: 2.")
    assert queue.jobs()[3:] == [b"B", b"a", b"c"]
    page.goto(f"/groups?search={queue.group}")
    expect(page.locator(".badge.plain", has_text="3 failed in total")).to_be_visible()


@in_browser
@pytest.mark.parametrize("width", WIDTHS)
def test_operator_finds_and_corrects_a_processors_letter(broker, topic, page, expect, *, width, tmp_path):
    billed = []
    letters = f"{topic}.failed"
    processor = Processor(
        broker.client_config(),
        group=topic,
        topics=[topic],
        handle=lambda order, _: billed.append(int(order.value())),
        dead_letter_topic=letters,
    )
    broker.produce(topic, "three")
    with ThreadPoolExecutor(1) as pool:  # Playwright runs an event loop in the test's thread
        pool.submit(processor.run, follow=False).result()
        page.set_viewport_size({"width": width, "height": 1000})
        page.goto(f"/group?id={topic}")
        check_screen(page, tmp_path / "1-group")
        press(page, "Dead letters", "link")
        expect(page.locator(".reason")).to_contain_text("ValueError: invalid literal")
        expect(page.locator(".reason")).to_be_in_viewport(ratio=1)
        page.locator("td.value summary").click()
        press(page, "Edit and resend…", "link")
        page.get_by_role("textbox", name="Value").fill("3")
        press(page, "Resend")
        expect(page.get_by_role("status")).to_contain_text("was written")

        page.goto(f"/topics/{letters}")
        expect(page.locator("table .badge")).to_have_text(["committed", "resent"])
        page.locator("td.value summary").click()
        expect(page.locator("table .notice")).to_contain_text("It was resent")
        assert page.evaluate("document.documentElement.scrollWidth") <= width
        check_screen(page, tmp_path / "2-letter")
        redrive(broker, topic, letters)
        pool.submit(processor.run, follow=False).result()

    assert (billed, len(broker.records(letters))) == ([3], 1)
