"""The console shows and resends the dead letters of a Processor."""

import re
from html import unescape

import pytest

from tests.http.support import commit_offset
from tests.http.test_console import HOSTILE
from tests.http.test_console_lists import text_of
from tests.http.test_console_records import submit
from tests.http.test_console_schemas import check_screen, press
from tests.support.job_queues import add_processor_letter, configure
from tests.support.raw_client import RawClient

FIRST = "partition=0&offset=0"


@pytest.fixture
def letters(broker, topic):
    broker.produce(topic, "three", key="key", partition=0)
    commit_offset(broker, "eu billing", topic, 1)
    add_processor_letter(broker, f"{topic}.failed", "three", group="eu billing", topic=topic)
    return f"{topic}.failed"


def test_letter_shows_its_source_and_the_command(http, topic, letters):
    path = f"/topics/{letters}/record?{FIRST}"

    assert f'/topics/{topic}/record?partition=0&amp;offset=0"' in http.get(path).body.decode()
    assert f"exactlog group redrive 'eu billing' --topic {letters}" in unescape(text_of(http, path))


def test_names_in_a_letter_stay_text(broker, http, topic):
    add_processor_letter(broker, f"{topic}.failed", "three", group=HOSTILE, topic=HOSTILE)

    page = http.get(f"/topics/{topic}.failed/record?{FIRST}").body.decode()

    assert "is a dead letter" in page
    assert HOSTILE not in page


def test_edited_letter_is_sent_to_its_source_for_its_group_only(broker, http, topic, letters):
    submit(http, f"{letters}/resend?{FIRST}", key="key", value="3", headers="")

    _, order = broker.records(topic)
    assert order.value == b"3"
    assert order.headers == (("exactlog.pass", b"1  eu billing"), ("exactlog.redrive", f"{topic}:eu billing".encode()))
    assert len(broker.records(letters)) == 1


def test_letter_is_not_resent_to_a_compacted_source(broker, http, topic, letters):
    with RawClient(broker.port) as raw:
        assert configure(raw, topic, {"cleanup.policy": "compact"}, resource_type=2) == 0

    assert http.get(f"/topics/{letters}/resend?{FIRST}").status == 400


@pytest.mark.peer
@pytest.mark.xdist_group("browser")
def test_browser_follows_an_expanded_letter_to_its_source(topic, letters, page, expect, tmp_path):
    page.goto(f"/topics/{letters}")
    page.locator("td.value summary").first.click()
    expect(page.locator("table .notice code")).to_contain_text(["Error", "exactlog group redrive"])
    check_screen(page, tmp_path / "letter")

    press(page, f"{topic}:0 at 0", "link")

    expect(page).to_have_title(re.compile(f"{topic}:0 at offset 0"))
