"""A preview, a notice and a figure of the console say what is true."""

import re
import shutil
from types import SimpleNamespace

import pytest

from exactlog.cli.commands.group import describe_group
from exactlog.eos import Processor
from exactlog.testing import Broker
from tests.http.support import commit_offset, with_client
from tests.http.test_console_forms import FIRST, WIDTHS, in_browser
from tests.http.test_console_schemas import press
from tests.http.test_corrected_letters import correction
from tests.support.job_queues import JobQueue
from tests.support.raw_client import RawClient


def committed(http, group):
    return http.get(f"groups/{group}").json["offsets"][0]["committed_offset"]


@in_browser
def test_reset_of_a_group_that_moved_after_its_preview_is_previewed_again(broker, http, page, expect, topic):
    http.append(topic, "a")
    commit_offset(broker, topic, topic, 1)
    page.goto(f"/group/reset?id={topic}&to=end")
    expect(page.get_by_role("table")).to_contain_text("No change")
    http.append(topic, "b")
    commit_offset(broker, topic, topic, 2)

    press(page, "Reset the offsets")

    expect(page.get_by_role("alert")).to_contain_text("Nothing was reset, because the group moved")
    assert committed(http, topic) == 2
    http.append(topic, "c")  # a longer log does not change what the preview showed
    press(page, "Reset the offsets")
    expect(page.get_by_role("status")).to_have_text("The offsets were reset.")
    assert committed(http, topic) == 2


@in_browser
def test_reset_to_the_end_ignores_the_offset_of_an_earlier_preview(broker, http, page, expect, topic):
    http.append(topic, "a", "b", "c")
    commit_offset(broker, topic, topic, 0)
    page.goto(f"/group/reset?id={topic}&to=offset&offset=1")
    expect(page.locator("[name=offset]")).to_be_visible()
    page.get_by_label("Move to").select_option("end")
    expect(page.locator("[name=offset]")).to_be_hidden()

    press(page, "Preview")
    expect(page.get_by_role("table")).to_contain_text("Skips 3 offsets")
    press(page, "Reset the offsets")

    expect(page.get_by_role("status")).to_have_text("The offsets were reset.")
    assert committed(http, topic) == 3


@in_browser
def test_resend_of_a_redriven_record_says_which_processor_handles_it(broker, page, expect, topic):
    def handled_by(group):
        values = []
        handle = lambda record, _: values.append(record.value())  # noqa: E731
        Processor(broker.bootstrap_servers, group=group, topics=[topic], handle=handle).run(follow=False)
        return values

    broker.produce(topic, "tea", headers={"exactlog.redrive": f"{topic}:billing"})
    for group in ("billing", "shipping"):
        commit_offset(broker, group, topic, 1)
    page.goto(f"/topics/{topic}/resend?{FIRST}")

    expect(page.locator("#readers")).to_contain_text("every Processor except billing skips the record")
    expect(page.locator("#readers")).not_to_contain_text("will handle")
    press(page, "Resend")
    expect(page.get_by_role("status")).to_contain_text("at offset 1")
    assert (handled_by("billing"), handled_by("shipping")) == ([b"tea"], [])


def test_resend_of_a_record_with_the_header_of_another_topic_names_all_groups(broker, http, topic):
    broker.produce(topic, "tea", headers={"exactlog.redrive": "forwarded:billing"})
    commit_offset(broker, topic, topic, 1)

    assert b"will handle the record again" in http.get(f"/topics/{topic}/resend?{FIRST}").body


@in_browser
@pytest.mark.parametrize("width", WIDTHS)
def test_sizes_of_topics_and_partitions_are_on_the_screen(http, page, topic, width):
    http.append(topic, *["tea"] * 1_000)
    page.set_viewport_size({"width": width, "height": 760})

    for path in (f"/topics?search={topic}", f"/topics/{topic}/details"):
        page.goto(path)
        ends = page.locator("#live tbody td").evaluate_all("all => all.map(td => td.getBoundingClientRect().right)")
        assert 0 < max(ends) <= width, path


@in_browser
def test_redrive_group_does_not_count_a_corrected_letter_as_unread(broker, http, page, expect):
    with RawClient(broker.port) as raw:
        queue = JobQueue(broker, raw)
        queue.fail(b"a", b"b", b"c")
    correction(http, queue, 1, "B")()
    group = f"{queue.group}.exactlog-redrive"

    page.goto(f"/group?id={group}")

    expect(page.locator("[data-label=Unread]")).to_have_text("2")
    assert with_client(broker.bootstrap_servers, lambda client: describe_group(client, group)).group["unread"] == 2


@in_browser
def test_back_after_a_rejected_form_shows_the_form(page, expect, topic, errors):
    page.goto(f"/topics/{topic}/delete")
    page.get_by_label("Type the topic's name").fill("other")
    press(page, "Delete the topic")
    expect(page.locator("#rejection")).to_be_visible()
    page.wait_for_load_state()
    press(page, "Cancel", "link")
    expect(page).to_have_title(re.compile("Details"))

    page.go_back()

    expect(page.get_by_role("heading", level=1)).to_have_text(f"Delete the topic {topic}?")
    assert all("status of 400" in each for each in errors)
    errors.clear()


@in_browser
def test_disk_used_leaves_out_the_reserved_blocks(page, expect, tmp_path, monkeypatch):
    usage = SimpleNamespace(total=1000 << 30, used=101 << 30, free=399 << 30)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: usage)
    with Broker(http=True, data_dir=tmp_path) as broker:
        page.goto(broker.http_url)

        expect(page.locator(".tiles")).to_contain_text("21%")
        page.goto("about:blank")
