"""One search follows a record's key through the topics that the user may read."""
# ruff: noqa: F401, F811  the fixtures are imported

import html
import json
import re

import pytest

from exactlog.client import NewRecord
from exactlog.http import limits
from exactlog.http.console import key_pages
from exactlog.testing import Broker, Security
from tests.http.support import Http, with_client
from tests.http.test_console_forms import FIRST, WIDTHS, in_browser
from tests.http.test_console_schemas import check_screen, press
from tests.http.test_late_groups import broker, console_url, fail, http, run_once, shop
from tests.registry.support import Api
from tests.security.support import QUICK, USERS, acl, connected
from tests.support.job_queues import COPY, JobQueue, add_processor_letter
from tests.support.raw_client import RawClient


def write(broker, topic, *records):
    with_client(broker.bootstrap_servers, lambda client: client.produce(topic, records))


def follow(http, topic, query=FIRST):
    """Return the records that a page lists, and the queries of the links that continue its search."""
    body = http.get(f"/topics/{topic}/key?{query}").body.decode()
    links = re.findall(r'href="[^"?]*\?([^"]*)">Continue', body)
    return re.findall(r'whole record">(.*?)</a>', body), [html.unescape(each) for each in links]


@in_browser
@pytest.mark.parametrize("width", WIDTHS)
def test_key_is_followed_through_its_retry_to_its_dead_letter(broker, http, page, expect, *, width, tmp_path):
    processor = shop(broker, handle=fail, retries=0, retry_delays_s=[0.1], dead_letter_topic="failed")
    write(broker, "visits", NewRecord(b"first", b"<b>7</b>", (), broker.clock.now_ms() - 60_000))
    write(broker, "shop-orders", NewRecord(b"tea", b"<b>7</b>"), NewRecord(b"<b>7</b>", b"<b>7</b>0"))
    broker.create_topic("failed")
    run_once(http, processor, lambda: len(broker.records("failed")) == 2)
    page.set_viewport_size({"width": width, "height": 900})
    page.goto("/topics/shop-orders?order=oldest")
    page.locator(".value summary").first.click()

    press(page, "This key in other topics", "link")

    rows = ["visits:0 at 0", "shop-orders:0 at 0", "shop.exactlog-retry-1:0 at 0", "failed:0 at 0"]
    expect(page.locator("tbody th")).to_have_text(rows)
    expect(page.locator("tbody tr").nth(2)).to_contain_text("retry 1")
    expect(page.locator("tbody tr").last).to_contain_text("dead letter of shop")
    expect(page.locator("tbody .reason")).to_contain_text(["the provider is down"] * 2)
    expect(page.locator("#searched")).to_contain_text("Topics searched completely: 5.")
    expect(page.locator("#unsearched p")).to_have_count(0)
    assert page.locator(".scroll").evaluate("table => table.scrollWidth <= table.clientWidth")
    assert page.evaluate("document.documentElement.scrollWidth") <= width
    check_screen(page, tmp_path / "key")
    page.locator(".value summary").first.click()
    expect(page.locator(".expanded").first).to_contain_text("first")


@in_browser
def test_user_follows_a_key_only_through_readable_topics(browser, expect):
    with Broker(http=True, config=QUICK, security=Security(USERS, acls=True)) as secured:
        for topic in ("orders", "payments", "salaries", "secrets"):
            secured.produce(topic, f"of {topic}", key="7")
        with connected(secured) as admin:
            rights = (("READ", "orders"), ("READ", "payments"), ("DESCRIBE", "salaries"))
            admin.add_acls(*(acl("alice", operation, "TOPIC", topic) for operation, topic in rights))
        credentials = {"username": "alice", "password": USERS["alice"]}
        with browser.new_context(http_credentials=credentials, ignore_https_errors=True) as context:
            page = context.new_page()
            page.goto(f"{secured.http_url}/topics/orders/record?{FIRST}")

            press(page, "This key in other topics", "link")

            expect(page.locator("tbody th")).to_have_text(["orders:0 at 0", "payments:0 at 0"])
            expect(page.locator("#searched")).to_contain_text("you may not read, and that were left out: 1.")
            assert not re.search("salaries|secrets", page.content())
            assert page.goto(f"{page.url}&only=secrets").status == 403


def test_line_omits_the_pass_header_and_the_record_page_has_it(broker, http):
    write(broker, "timeouts", NewRecord(b"tea", b"7", [("exactlog.pass", b"internal"), ("shop", b"Paris")]))

    lines, record = (http.get(f"/topics/timeouts/{each}?{FIRST}").body for each in ("key", "record"))

    assert b"Paris" in lines
    assert b"exactlog.pass" not in lines
    assert b"exactlog.pass" in record


def test_letter_without_a_copy_is_found_by_its_job(broker, http):
    with RawClient(broker.port) as raw:
        queue = JobQueue(broker, raw, {COPY: "false"}, topic=raw.create_topic("jobs"))
        write(broker, "jobs", NewRecord(b"a", b"7"), NewRecord(b"b", b"8"))
        queue.reject_all()
        queue.wait_for_letters()

    assert follow(http, "jobs", "partition=0&offset=1") == (["jobs:0 at 1", "dlq.jobs:0 at 1"], [])


@pytest.mark.parametrize("key", [b"\xff\x00", b"", b"k" * 5_000], ids=["binary", "empty", "long"])
def test_key_without_a_text_is_found_by_its_bytes(broker, http, key):
    for topic in ("a", "b"):
        write(broker, topic, NewRecord(b"yes", key), NewRecord(b"no", key + b"x"), NewRecord(b"no"))

    assert follow(http, "a")[0] == ["a:0 at 0", "b:0 at 0"]
    assert http.get("/topics/a/key?partition=0&offset=2").status == 404


def test_key_with_a_schema_matches_its_plain_text():
    with Broker(registry=True) as broker:
        http = Http(broker.http_url)
        Api(http.url).register("a-key", '"string"')
        write(broker, "a", NewRecord(b"tea", b"\0\0\0\0\1\x06ann"))
        write(broker, "b", NewRecord(b"tea", b"ann"))

        assert follow(http, "a") == follow(http, "b") == (["a:0 at 0", "b:0 at 0"], [])


@pytest.mark.parametrize("limit", ["time", "rows"])
def test_search_that_reaches_a_limit_links_to_all_the_rest(broker, http, monkeypatch, limit):
    monkeypatch.setattr(*((limits, "SEARCH_S_MAX", 0) if limit == "time" else (key_pages, "ROWS_MAX", 1)))
    write(broker, "a", *[NewRecord(b"tea", b"7")] * 120)
    for topic in ("b", "c"):
        write(broker, topic, NewRecord(b"tea", b"7"))
    first_page = http.get(f"/topics/a/key?{FIRST}").body.decode()
    assert "The oldest 70 offsets of a were not searched" in first_page
    assert "Topics that were not searched, from b on: 2." in first_page

    found, queries = [], [FIRST]
    while queries:
        records, following = follow(http, "a", queries.pop())
        found += records
        queries += following

    assert sorted(found) == sorted([*(f"a:0 at {offset}" for offset in range(120)), "b:0 at 0", "c:0 at 0"])


def test_offline_topic_is_named_and_the_others_are_searched(broker, http):
    for topic in ("a", "b", "c"):
        write(broker, topic, NewRecord(b"tea", b"7"))
    broker.restart()
    for path in broker.data_dir.glob("topic=b-part=0/_delta_log/*"):
        path.write_text("corrupt")

    assert follow(http, "a")[0] == ["a:0 at 0", "c:0 at 0"]
    assert b"The search of b failed" in http.get(f"/topics/a/key?{FIRST}").body
