"""The HTTP API, the console and the metrics show share groups."""

import json
import re
from urllib.request import urlopen

import pytest

from exactlog.http.trends import INTERVAL_MS
from exactlog.testing import Broker
from tests.http.support import commit_offset
from tests.http.test_console import HOSTILE
from tests.http.test_console_lists import text_of
from tests.http.test_console_records import submit
from tests.http.test_console_schemas import check_screen, press
from tests.support.job_queues import COPY, LETTER_TOPIC, JobQueue
from tests.support.raw_client import RawClient, batch_of
from tests.support.raw_shares import ACCEPT, REJECT, ShareMember
from tests.support.waiting import wait_until


def test_share_group_lag_leaves_out_finished_records():
    def get(path):
        with urlopen(broker.http_url + path) as response:
            return response.read().decode()

    with Broker(http=True) as broker, RawClient(broker.port) as raw:
        worker = ShareMember(raw, raw.create_topic("jobs"), group="workers")
        worker.heartbeat(0)
        worker.fetch()
        raw.produce(worker.topic, batch_of(b"a", b"b", b"c", b"d"))
        worker.fetch()
        worker.acknowledge((0, 0, ACCEPT), (2, 2, ACCEPT))

        (offset,) = json.loads(get("/api/v1/groups/workers"))["offsets"]
        assert (offset["committed_offset"], offset["unread"], offset["unread_is_exact"]) == (1, 2, True)
        assert 'kafka_consumergroup_lag_sum{consumergroup="workers",topic="jobs"} 2.0' in get("/metrics")
        assert "Share group" in get("/group?id=workers")


@pytest.fixture
def queue(broker):
    with RawClient(broker.port) as raw:
        yield JobQueue(broker, raw)


def test_page_has_the_chart_settings_and_failed_jobs_and_redrives_them(broker, http, queue):
    path = f"/group?id={queue.group}"
    queue.fail(b"resize cat.png")
    queue.add(b"waiting")
    broker.clock.advance_ms(INTERVAL_MS)
    wait_until(lambda: "in total 1 Exhausted in total 0 Expired in total 0 Lag 1 offsets" in text_of(http, path))

    assert re.search(f"at 0 rejected 1 .* key resize cat.png .* {LETTER_TOPIC} dlq\\S+ This group", text_of(http, path))
    assert f'failed_total{{cause="rejected",consumergroup="{queue.group}"}} 1.0' in http.get("/metrics").body.decode()
    assert "To resend 1" in text_of(http, f"/group/redrive?id={queue.group}")
    assert [http.post(f"/group/redrive?id={queue.group}").status for _ in range(2)] == [303, 303]
    assert queue.jobs() == [b"resize cat.png", b"waiting", b"resize cat.png"]
    assert "rejected redriven" in text_of(http, path)


@pytest.mark.parametrize("has_copies", ["true", "false"])
def test_edited_dead_letter_is_sent_to_its_jobs_topic_without_the_letters_headers(http, queue, has_copies):
    queue.configure({COPY: has_copies})
    queue.fail(b"wide")
    path = f"{queue.letter_topic.name}/resend?partition=0&offset=0"
    form = text_of(http, f"/topics/{path}")
    assert "wide Headers trace=7 Cancel" in form
    submit(http, path, key="key", value="640", headers="trace=7")
    _, job = queue.broker.records(queue.topic.name)
    assert (job.key, job.value, job.headers) == (b"key", b"640", (("trace", b"7"),))
    assert len(queue.letters()) == 1


def test_dead_letter_is_not_resent_from_a_recreated_topic_or_to_an_unrelated_one(http, queue):
    queue.configure({COPY: "false"})
    queue.fail(b"old")
    queue.recreate_topic()
    queue.add(b"new")
    headers = dict(queue.letters()[0].headers) | {"__dlq.errors.topic": queue.raw.create_topic().name}
    queue.broker.produce(queue.letter_topic.name, "foreign", headers=headers)
    path = f"/topics/{queue.letter_topic.name}/resend?partition=0&offset="
    assert [http.get(f"{path}{offset}").status for offset in (0, 1)] == [404, 400]


def test_page_of_a_group_without_settings_shows_no_problem_and_then_its_first_letter(broker, http):
    with RawClient(broker.port) as raw:
        worker = ShareMember(raw, raw.create_topic())
        path = f"/group?id={worker.group}"
        worker.heartbeat(0)
        raw.produce(worker.topic, batch_of(b"job"))
        worker.fetch()
        assert "No dead letter was found" in text_of(http, path)
        assert "cannot" not in text_of(http, path)
        worker.acknowledge((0, 0, REJECT))
        wait_until(lambda: re.search("at 0 rejected 1 .* not copied", text_of(http, path)))
        assert "To resend 1" in text_of(http, f"/group/redrive?id={worker.group}")


def test_unusable_dead_letter_topic_is_shown_before_any_job_fails(http, queue):
    queue.configure({LETTER_TOPIC: "dlq.missing"})
    problem = http.get(f"groups/{queue.group}").json["failed_jobs"]["dead_letter_problem"]
    assert "dlq.missing" in problem
    assert problem in text_of(http, f"/group?id={queue.group}")
    assert "dead letters blocked" in text_of(http, "/groups")


@pytest.mark.peer
@pytest.mark.xdist_group("browser")
def test_browser_redrives_edits_and_deletes_a_job(queue, page, expect, tmp_path):
    queue.fail(b'{"resize": "cat.png"}', HOSTILE.encode())
    commit_offset(queue.broker, "audit", queue.topic.name, 0)
    for _ in range(20):
        queue.add(b"waiting")
        queue.broker.clock.advance_ms(INTERVAL_MS)
    page.set_viewport_size({"width": 360, "height": 760})
    page.goto(f"/group?id={queue.group}")
    assert page.evaluate("document.documentElement.scrollWidth") <= 360
    page.set_viewport_size({"width": 1200, "height": 1200})
    press(page, "Redrive failed jobs…", "link")
    expect(page.locator(".notice.warning").last).to_contain_text("audit")
    check_screen(page, tmp_path / "redrive")
    press(page, "Redrive")
    expect(page.get_by_role("status")).to_contain_text("Jobs resent: 2.")
    check_screen(page, tmp_path / "group")
    assert queue.jobs()[22:] == queue.jobs()[:2]

    press(page, f"{queue.topic.name}:0 at 1", "link")
    expect(page.locator("#value")).to_have_text(HOSTILE)
    check_screen(page, tmp_path / "record")
    press(page, "Edit and resend…", "link")
    expect(page.get_by_role("textbox", name="Value")).to_have_value(HOSTILE)
    check_screen(page, tmp_path / "edit")
    page.get_by_role("textbox", name="Value").fill("corrected")
    press(page, "Resend")
    page.locator("td.value summary").first.click()
    press(page, "Write a tombstone…", "link")
    expect(page.get_by_role("heading", level=1)).to_have_text("Write a tombstone?")
    check_screen(page, tmp_path / "tombstone")
    press(page, "Write the tombstone")
    expect(page.get_by_role("status")).to_contain_text("was written")
    assert queue.jobs()[24:] == [b"corrected", None]

    page.goto(f"/topics/{queue.letter_topic.name}/record?partition=0&offset=0")
    press(page, "Edit and resend…", "link")
    expect(page.locator(".notice.warning:visible").first).to_contain_text(f"{queue.topic.name}. It was already resent")
    check_screen(page, tmp_path / "letter")
    press(page, "Resend again")
    expect(page.get_by_role("status")).to_contain_text("was written")
    assert queue.jobs()[26:] == queue.jobs()[:1]
