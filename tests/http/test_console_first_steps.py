"""What the console shows to a newcomer: next steps, a new topic's options, readable settings, and a phone's layout."""

import json
import re
import shlex
import subprocess
import sys
from urllib.parse import urlencode
from urllib.request import Request, urlopen

import pytest

from exactlog.core.group.share.dead_letter_format import processor_letter_headers
from exactlog.http.console.topic_settings import in_words
from exactlog.testing import Broker
from tests.http.support import commit_offset


def html_of(broker, path, **form):
    request = Request(broker.http_url + path, urlencode(form).encode() or None, {"Origin": broker.http_url})
    with urlopen(request) as response:
        return response.read().decode()


def overrides(http, name):
    return {
        each["name"]: each["value"] for each in http.get(f"topics/{name}").json["configs"] if not each["is_default"]
    }


@pytest.mark.slow
def test_empty_broker_shows_commands_that_write_its_first_record():
    with Broker(http=True) as broker:
        (line,) = re.findall(r"exactlog -b [^<]+", html_of(broker, "/"))

        for command in line.split("&amp;&amp;"):
            subprocess.run([sys.executable, "-m", *shlex.split(command)], check=True)

        assert [record.value for record in broker.records("orders")] == [b"hello"]
        assert "next-steps" not in html_of(broker, "/")


@pytest.mark.parametrize(
    ("name", "value", "words"),
    [
        ("retention.ms", "604800000", "7 days"),
        ("segment.ms", "90000001", "1 day 1 hour 1 millisecond"),
        ("retention.ms", "-1", "no limit"),
        ("retention.bytes", "-1", "no limit"),
        ("max.compaction.lag.ms", str(2**63 - 1), "no limit"),
        ("segment.bytes", "1073741824", "1.0 GiB"),
        ("local.retention.ms", "-2", ""),
        ("cleanup.policy", "delete", ""),
    ],
)
def test_duration_or_size_is_shown_in_words(name, value, words):
    assert in_words(value, name) == words


def test_changed_settings_come_first_and_unset_ones_without_effect_are_folded(broker):
    broker.create_topic("tuned", config={"segment.ms": 7_200_000, "flush.ms": 5})

    shown, folded = html_of(broker, "/topics/tuned/details").split('<details class="folded">')

    names = re.findall(r'aria-label="Change ([^"]+)', shown)
    assert names[:3] == ["flush.ms", "segment.ms", "cleanup.policy"]
    assert ("2 hours" in shown, shown.count("no effect")) == (True, 1)
    assert ("preallocate" in names, "preallocate" in folded) == (False, True)


def test_default_that_the_broker_has_in_hours_is_shown_in_words():
    with Broker(http=True, config={"log.retention.hours": 5}) as broker:
        broker.create_topic("orders")

        assert "Default (5 hours)" in html_of(broker, "/topics")
        assert ">5 hours<" in html_of(broker, "/topics/orders/details")


def test_setting_that_kafka_lacks_is_listed_and_can_be_changed(broker, http, topic):
    path = f"/topics/{topic}/setting?key=delta.publish.before.ack"
    assert path in html_of(broker, f"/topics/{topic}/details")
    assert "<code>false</code>" in html_of(broker, path)

    html_of(broker, path, value="true")

    assert overrides(http, topic) == {"delta.publish.before.ack": "true"}


def test_new_topic_gets_only_the_options_that_were_chosen(broker, http):
    html_of(broker, "/topics", name="usual", partitions=1, cleanup="", retention_ms="")
    html_of(broker, "/topics", name="chosen", partitions=1, cleanup="compact,delete", retention_ms=-1)

    assert overrides(http, "usual") == {}
    assert overrides(http, "chosen") == {"cleanup.policy": "compact,delete", "retention.ms": "-1"}


@pytest.mark.peer
@pytest.mark.xdist_group("browser")
def test_form_offers_retention_unless_the_topic_is_only_compacted(http, page, expect):
    page.goto("/topics")
    page.get_by_label("Name").fill("prices")
    expect(page.get_by_label("Keep at least")).to_contain_text("Default (no limit)")
    page.get_by_label("Cleanup").select_option("compact")
    expect(page.get_by_label("Keep at least")).to_be_hidden()
    page.get_by_label("Cleanup").select_option(label="Compact, and delete by retention")
    page.get_by_label("Keep at least").select_option(label="1 day")
    page.get_by_role("button", name="Create").click()

    expect(page.get_by_role("heading", name="prices")).to_be_visible()
    assert overrides(http, "prices") == {"cleanup.policy": "compact,delete", "retention.ms": "86400000"}


@pytest.mark.peer
@pytest.mark.xdist_group("browser")
def test_phone_shows_a_key_and_a_value_without_scrolling(broker, page, expect):
    broker.create_topic("wide", partitions=3)
    broker.produce("wide", json.dumps({"note": "x" * 150}), key="customer-" + "7" * 60, headers={"source": "web"})
    page.set_viewport_size({"width": 390, "height": 844})
    page.goto("/topics/wide")

    for part in (".key .data", ".value summary > .data"):
        expect(page.locator(part)).to_be_in_viewport(ratio=1)
    assert page.locator(".scroll").evaluate("table => table.scrollWidth <= table.clientWidth")
    assert page.locator("header").bounding_box()["height"] < 60


@pytest.mark.peer
@pytest.mark.xdist_group("browser")
def test_phone_shows_the_unread_records_of_a_group_without_scrolling(broker, page, expect):
    broker.create_topic("orders.of.the.shop")
    broker.produce("orders.of.the.shop", "tea")
    commit_offset(broker, "billing-of-the-shop", "orders.of.the.shop", 0)
    page.set_viewport_size({"width": 390, "height": 2_000})

    for address in ("/groups?search=billing-of", "/group?id=billing-of-the-shop"):
        page.goto(address)
        unread = page.locator('td[data-label="Unread"]')
        expect(unread).to_have_text("1")
        expect(unread).to_be_in_viewport(ratio=1)


def test_notice_of_a_dead_letter_has_its_error_as_text(broker):
    origin = {"group_id": "billing", "topic": "orders", "partition": 0, "offset": 0}
    broker.create_topic("failed")
    broker.produce("failed", "tea", headers=dict(processor_letter_headers([], **origin, message="KeyError: <price>")))

    html = html_of(broker, "/topics/failed/record?partition=0&offset=0")

    assert "KeyError: &lt;price&gt;" in re.search(r"This is a dead letter.*?</p>", html, re.DOTALL)[0]
