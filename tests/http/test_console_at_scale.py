"""A user's tasks in a real browser, on a large broker, under a path prefix behind nginx."""

import json
import re

import pytest

from bench.rows.console import RECORDS, TOPICS, fill
from demo.served_broker import ServedBroker
from tests.http.nginx import proxy
from tests.http.support import Http

pytestmark = [pytest.mark.peer, pytest.mark.xdist_group("browser")]


@pytest.fixture(scope="module")
def http(browser, tmp_path_factory):
    folder = tmp_path_factory.mktemp("large")
    with ServedBroker(
        folder / "data", log=folder / "log", options=("--http-port", "0", "--flush-mode", "none")
    ) as large:
        fill(large.address, topic_count=TOPICS, record_count=RECORDS)
        yield Http(large.ready["http_url"])


@pytest.fixture(scope="module")
def console_url(http, tmp_path_factory):
    location = f"location /tools/kafka/ {{ proxy_pass {http.url}/; }}"
    with proxy(tmp_path_factory.mktemp("nginx"), location) as url:
        yield f"{url}/tools/kafka/"


def click(page, name, role="link"):
    page.get_by_role(role, name=name, exact=True).click()


def test_one_of_2000_topics_is_found_configured_and_deleted(http, page, expect, tmp_path):
    page.goto("./")
    click(page, "Topics")
    expect(page.get_by_role("rowheader")).to_have_text([f"events-{number:04}" for number in range(50)])
    click(page, "Next")
    with page.expect_response("**/tools/kafka/topics?page=2"):  # the refresh keeps prefix and page
        expect(page.get_by_role("rowheader").first).to_have_text("events-0050")
    page.screenshot(path=tmp_path / "topics.png", caret="initial", full_page=True)
    page.get_by_role("searchbox").fill("1234")
    page.keyboard.press("Enter")
    click(page, "events-1234")
    click(page, "Details")

    click(page, "Change retention.ms")
    page.get_by_label("New value").fill("1h")
    page.keyboard.press("Enter")
    click(page, "Save", "button")
    expect(page.get_by_role("row").filter(has_text="set on the topic")).to_contain_text("1 hour")
    click(page, "Change retention.ms")
    click(page, "Restore the default…", "button")
    click(page, "Restore the default", "button")
    click(page, "Add partitions…")
    page.get_by_label("New total").fill("2")
    page.keyboard.press("Enter")
    expect(page.get_by_role("link", name="events-1234:1")).to_be_visible()
    expect(page.locator("main")).not_to_contain_text("set on the topic")

    click(page, "Delete the topic…")
    page.get_by_label("Type the topic's name").fill("events-1234")
    assert http.get("topics/events-1234").status == 200
    click(page, "Delete the topic", "button")
    expect(page.get_by_role("status")).to_have_text("The topic was deleted.")
    assert http.get("topics/events-1234").status == 404


def test_one_of_a_million_records_is_found(page, expect):
    page.goto("topics/orders")
    expect(page.locator("td.value")).to_have_count(50)
    first_page = page.locator("td.value").all_inner_texts()
    click(page, "Older")
    expect(page.get_by_role("link", name="First page")).to_be_visible()
    assert set(first_page).isdisjoint(page.locator("td.value").all_inner_texts())
    click(page, "Newer")
    expect(page.get_by_role("link", name="Newer")).to_be_hidden()
    assert sorted(page.locator("td.value").all_inner_texts()) == sorted(first_page)

    page.get_by_label("Contains").fill("order-0000007")
    click(page, "Search", "button")
    page.wait_for_url("**contains=order*")
    while not page.locator("td.value").count():
        page.goto(page.get_by_role("link", name="Continue the search").evaluate("link => link.href"))

    expect(page.locator("td.key")).to_have_text(["customer-7"])
    page.get_by_title("Show the whole record").click()
    expect(page.locator("#value")).to_contain_text('"total": 7,')


def test_newest_900_kb_value_is_tailed_shown_whole_and_downloaded(http, page, expect):
    def scan(number):
        return json.dumps({"scan": number, "rows": ["x" * 86] * 10_000, "end": "<b>last</b>"})

    for number in range(25):
        http.append("events-0001", scan(number))
    page.goto("topics/events-0001?live=true")
    http.append("events-0001", scan(25))
    expect(page.locator("td.value").first).to_contain_text('{"scan": 25,')

    click(page, "25")
    with page.expect_download() as download:
        click(page, "Download the value")

    assert page.locator("#value").text_content() == json.dumps(json.loads(scan(25)), indent=2)
    assert download.value.path().read_text() == scan(25)


def test_tombstone_is_produced_and_a_group_is_reset_as_previewed_and_deleted(http, page, expect):
    http.request("PUT", "groups/billing/offsets", {"offsets": [{"topic": "events-0002", "offset": 0}]})
    page.goto("topics/events-0002")
    form = page.get_by_role("form", name="Produce a record")
    form.get_by_label("Key").fill("order-7")
    form.get_by_label("Headers").fill("reason=cancelled\nby=ann")
    form.get_by_label("Tombstone").check()
    click(page, "Produce", "button")
    expect(page.locator("td.value")).to_have_text(re.compile(r"null\s+reason: cancelled\s*by: ann"))

    click(page, "Consumers")
    click(page, "billing")
    click(page, "Reset offsets…")
    page.get_by_label("Move to").select_option("end")
    click(page, "Preview", "button")
    expect(page.get_by_role("region", name="Preview")).to_contain_text("Skips 1")
    assert http.get("groups/billing").json["offsets"][0]["committed_offset"] == 0
    http.append("events-0002", "after the preview")
    click(page, "Reset the offsets", "button")
    expect(page.get_by_role("status")).to_have_text("The offsets were reset.")
    assert http.get("groups/billing").json["offsets"][0]["committed_offset"] == 1

    click(page, "Delete the group…")
    click(page, "Delete the group", "button")
    expect(page.get_by_role("status")).to_have_text("The group was deleted.")
    assert http.get("groups/billing").status == 404
