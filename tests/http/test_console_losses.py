"""A topic's page explains its size, and each confirmation names what is lost."""
# ruff: noqa: F401, F811  the fixtures are imported

import pytest

from exactlog.testing import Broker, Security
from tests.http.support import commit_offset, with_client
from tests.http.test_console_forms import WIDTHS, in_browser
from tests.http.test_console_lists import text_of
from tests.http.test_console_schemas import check_screen, press
from tests.http.test_corrected_letters import correction, redrive
from tests.http.test_late_groups import broker, console_url, fail, http, produce, run_once, shop, waiting
from tests.support.job_queues import JobQueue
from tests.support.raw_client import RawClient


@in_browser
@pytest.mark.parametrize("topic_name", ["shop-timeouts", "shop.exactlog-retry-1"])
def test_deletion_of_a_delayed_or_retry_topic_counts_what_waits(broker, http, page, expect, topic_name):
    processor = shop(broker, handle=fail, retry_delays_s=[3600], retries=0, dead_letter_topic="failed")
    for name in ("shop-orders", "shop-timeouts") * 2:
        produce(broker, name)
    run_once(http, processor, lambda: waiting(http)["shop.exactlog-retry-1"]["unread"] == 2)

    page.goto(f"/topics/{topic_name}/delete")

    noun = "retries" if "retry" in topic_name else "delayed records"
    expect(page.locator(".notice:visible")).to_have_text(f"shop loses the {noun} that wait here: 2.")


@in_browser
def test_deletions_count_the_pending_letters_of_a_processor(broker, http, page, expect, *, monkeypatch, tmp_path):
    monkeypatch.setattr("exactlog.http.console.losses._PAGE_RECORDS", 2)
    processor = shop(broker, handle=fail, retries=0, dead_letter_topic="failed")
    for _ in range(5):
        produce(broker, "shop-orders")
    run_once(http, processor, lambda: not waiting(http)["shop-orders"]["unread"])

    page.goto("/group/delete?id=shop")
    expect(page.locator("main")).to_contain_text("Its pending dead letters in failed: 5.")
    check_screen(page, tmp_path / "group")
    page.goto("/topics/failed/delete")
    expect(page.locator("main")).to_contain_text("shop loses the dead letters that wait here for a redrive: 5.")

    redrive(broker, "shop", "failed")
    assert "dead letters" not in text_of(http, "/topics/failed/delete") + text_of(http, "/group/delete?id=shop")


@in_browser
def test_deletions_of_a_share_group_and_of_its_letters_name_their_effects(broker, http, page, expect):
    with RawClient(broker.port) as raw:
        queue = JobQueue(broker, raw)
        queue.fail(b"a", b"b", b"c")
    correction(http, queue, 1, "B")()

    page.goto(f"/topics/{queue.letter_topic.name}/delete")
    expect(page.locator("main")).to_contain_text("wait here for a redrive: 2.")
    broker.configure_group(queue.group, {"share.auto.offset.reset": "earliest"})
    page.goto(f"/group/delete?id={queue.group}")
    expect(page.locator("main")).to_contain_text("Its next worker runs every job again")
    broker.configure_group(queue.group, {"share.auto.offset.reset": "latest"})
    page.reload()
    expect(page.locator("main")).to_contain_text("It skips all earlier jobs")
