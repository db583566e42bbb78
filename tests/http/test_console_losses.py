"""A topic's page explains its size, and each confirmation names what is lost."""
# ruff: noqa: F401, F811  the fixtures are imported

import os
import re
import shlex
import shutil
import subprocess
from contextlib import contextmanager
from unittest.mock import AsyncMock

import pytest
from confluent_kafka import Consumer, TopicPartition

from demo.served_broker import EXACTLOG, ServedBroker
from exactlog.client.deletion_forecast import forecast_retention
from exactlog.client.deletion_report import describe_forecast
from exactlog.core.text.quantities import setting_in_units
from exactlog.http.console import topic_pages
from exactlog.testing import Broker, Security
from tests.durability.test_disk_reserve import write
from tests.http.support import Http, commit_offset, with_client
from tests.http.test_console_forms import WIDTHS, in_browser
from tests.http.test_console_lists import text_of
from tests.http.test_console_schemas import check_screen, press
from tests.http.test_corrected_letters import correction, redrive
from tests.http.test_late_groups import broker, console_url, fail, http, produce, run_once, shop, waiting
from tests.security.support import QUICK, USERS, acl, connected
from tests.support.job_queues import COPY, JobQueue
from tests.support.raw_client import RawClient
from tests.support.waiting import wait_until


@in_browser
@pytest.mark.parametrize("topic_name", ["shop-timeouts", "shop.exactlog-retry-1"])
def test_deletion_of_a_delayed_or_retry_topic_counts_what_waits(broker, http, page, expect, topic_name):
    processor = shop(broker, handle=fail, retry_delays_s=[3600], retries=0, dead_letter_topic="failed")
    for name in ("shop-orders", "shop-timeouts") * 2:
        produce(broker, name)
    run_once(http, processor, lambda: waiting(http)["shop.exactlog-retry-1"]["unread"] == 2)

    page.goto(f"/topics/{topic_name}/delete")

    noun = "waiting retries" if "retry" in topic_name else "delayed records"
    expect(page.locator(".notice:visible")).to_have_text(f"Group shop loses 2 {noun}.")


@in_browser
def test_deletions_count_the_pending_letters_of_a_processor(broker, http, page, expect, *, monkeypatch, tmp_path):
    monkeypatch.setattr("exactlog.client.pending_letters.SAMPLED_OFFSETS", 2)
    processor = shop(broker, handle=fail, retries=0, dead_letter_topic="failed")
    for _ in range(5):
        produce(broker, "shop-orders")
    run_once(http, processor, lambda: not waiting(http)["shop-orders"]["unread"])

    page.goto("/group/delete?id=shop")
    expect(page.locator("main")).to_contain_text("Its pending dead letters in failed: 5.")
    check_screen(page, tmp_path / "group")
    page.goto("/topics/failed/delete")
    expect(page.locator("main")).to_contain_text("Group shop loses 5 dead letters that wait for a redrive.")

    redrive(broker, "shop", "failed")
    assert "dead letters" not in text_of(http, "/topics/failed/delete") + text_of(http, "/group/delete?id=shop")


@in_browser
def test_deletions_of_a_share_group_and_of_its_letters_name_their_effects(broker, http, page, expect):
    with RawClient(broker.port) as raw:
        queue = JobQueue(broker, raw)
        queue.fail(b"a", b"b", b"c")
    correction(http, queue, 1, "B")()

    page.goto(f"/topics/{queue.letter_topic.name}/delete")
    expect(page.locator("main")).to_contain_text("loses 2 dead letters that wait for a redrive.")
    broker.configure_group(queue.group, {"share.auto.offset.reset": "earliest"})
    page.goto(f"/group/delete?id={queue.group}")
    expect(page.locator("main")).to_contain_text("Its next worker runs every job again")
    broker.configure_group(queue.group, {"share.auto.offset.reset": "latest"})
    page.reload()
    expect(page.locator("main")).to_contain_text("It skips all earlier jobs")


def config_of(http, topic):
    return {
        each["name"]: each["value"] for each in http.get(f"topics/{topic}").json["configs"] if not each["is_default"]
    }


def preview(page, url, text):
    page.goto(url)
    page.get_by_label("New value").fill(text)
    press(page, "Preview")
    return page.locator("#forecast")


@pytest.mark.parametrize(
    ("name", "text", "expected"),
    [
        ("retention.ms", "1d", "86400000"),
        ("retention.bytes", "10GB", "10000000000"),
        ("retention.bytes", " 1.5 gib", "1610612736"),
        ("retention.bytes", "7B", "7"),
        ("retention.bytes", "-1", "-1"),
        ("retention.bytes", "1d", "1d"),
        ("retention.bytes", "10G", "10000000000"),
        ("retention.bytes", "10Gi", "10737418240"),
        ("retention.bytes", "1,500 GB", "1,500 GB"),
        ("retention.bytes", "no limit", "-1"),
        ("retention.ms", "1 day", "86400000"),
        ("retention.ms", "1,000 Days 2 hours 1 millisecond", "86407200001"),
        ("retention.ms", "6 min 5 s", "365000"),
        ("retention.ms", "1 2 days", "1 2 days"),
        ("retention.ms", "1 month", "1 month"),
        ("retention.ms", "1,5 days", "1,5 days"),
        ("retention.ms", "10GB", "10GB"),
    ],
)
def test_setting_takes_only_the_units_of_its_name(name, text, expected):
    assert setting_in_units(name, text) == expected


@pytest.mark.parametrize("state", ["offline", "opening"])
def test_details_page_does_not_wait_for_a_partition_to_describe_the_retention(monkeypatch, state):
    with Broker(http=True) as broker:
        http = Http(broker.http_url)
        broker.create_topic("usage", partitions=2, config={"retention.ms": 86_400_000})
        for partition in (0, 1):
            broker.produce("usage", b"old", partition=partition)
        assert "It frees the next" in text_of(http, "/topics/usage/details")
        broker.restart()  # partitions are opened on first use
        if state == "offline":
            for path in broker.data_dir.glob("topic=usage-part=1/_delta_log/*"):
                path.write_text("corrupt")
        else:
            monkeypatch.setattr(topic_pages, "OPENING_WAIT_S", 0)
        monkeypatch.setattr(topic_pages, "forecast_retention", AsyncMock(side_effect=AssertionError("it would wait")))

        assert ("unavailable" if state == "offline" else "Opening") in text_of(http, "/topics/usage/details")


@in_browser
@pytest.mark.parametrize("width", WIDTHS)
def test_shorter_retention_names_the_groups_that_lose_records(broker, http, page, expect, *, width, tmp_path):
    broker.create_topic("usage")
    for _ in range(4):
        produce(broker, "usage", ago_min=3 * 24 * 60)
    for group, offset in (("slow", 1), ("quick", 4)):
        commit_offset(broker, group, "usage", offset)
    page.set_viewport_size({"width": width, "height": 900})
    page.goto("/topics/usage/details")
    expect(page.locator("#size")).to_contain_text(
        re.compile("oldest record is from .*, 3 d ago.*no retention", re.DOTALL)
    )

    forecast = preview(page, "/topics/usage/setting?key=retention.ms", "1d")
    expect(forecast).to_contain_text("The retention frees")
    expect(forecast.locator(".bad")).to_have_text(["Group slow loses 3 unread records."])
    assert page.evaluate("document.documentElement.scrollWidth") <= width
    check_screen(page, tmp_path / "preview")

    commit_offset(broker, "quick", "usage", 2)
    press(page, "Save")
    expect(page.get_by_role("alert")).to_contain_text("more groups would now lose records")
    expect(forecast.locator(".bad")).to_have_count(2)

    page.get_by_label("New value").fill("10d")
    press(page, "Save")
    expect(forecast).to_contain_text("No group loses an unread record")
    expect(forecast.locator("code")).to_contain_text(["exactlog topic trim usage --to @", "--dry-run", "--archive"])
    assert page.evaluate("document.documentElement.scrollWidth") <= width
    assert config_of(http, "usage") == {}

    press(page, "Save")
    expect(page.locator("#size")).to_contain_text(re.compile(r"It frees the next .* in about (7d|6d23h)"))
    assert config_of(http, "usage") == {"retention.ms": "864000000"}
    assert page.evaluate("document.documentElement.scrollWidth") <= width
    check_screen(page, tmp_path / "details")


@in_browser
@pytest.mark.parametrize("topic_name", ["shop-timeouts", "shop.exactlog-retry-1"])
def test_retention_within_a_delay_names_the_processor(broker, http, page, expect, topic_name):
    processor = shop(broker, handle=fail, retry_delays_s=[1800], retries=0, dead_letter_topic="failed")
    for name in ("shop-orders", "shop-timeouts") * 2:
        produce(broker, name)
    run_once(http, processor, lambda: waiting(http)["shop.exactlog-retry-1"]["unread"] == 2)
    url = f"/topics/{topic_name}/setting?key=retention.ms"

    forecast = preview(page, url, "30m")

    noun = "waiting retries" if "retry" in topic_name else "delayed records"
    expect(forecast.locator(".notice")).to_contain_text(f"Group shop can lose 2 {noun}, because its delay of 30m")
    expect(preview(page, url, "31m").locator(".notice")).to_have_text("No group loses an unread record now.")


def test_retention_forecast_reports_a_delay_without_records_and_an_unknown_delay_with_records(broker, http):
    def report(topic):
        forecast = lambda client: forecast_retention(client, topic, {"retention.ms": "600000"})  # noqa: E731
        return " ".join(describe_forecast(with_client(broker.bootstrap_servers, forecast)))

    run_once(http, shop(broker))
    assert "Group shop can lose new records" in report("shop-timeouts")
    assert "shop " not in report("shop-orders")

    produce(broker, "shop-timeouts")
    broker.restart()
    assert "The effect on group shop is unknown: no worker has reported" in report("shop-timeouts")
    assert "shop " not in report("shop-orders")


@in_browser
def test_rejected_retention_advises_a_unit_that_the_form_takes(broker, page, expect, errors):
    broker.create_topic("usage")

    preview(page, "/topics/usage/setting?key=retention.ms", "1 year")

    expect(page.locator("#rejection")).to_contain_text("the console also take the units s, m, h and d, such as 365d")
    page.get_by_label("New value").fill("365d")
    press(page, "Preview")
    expect(page.locator("#forecast")).to_contain_text("Preview of 365 days")
    assert all("status of 400" in each for each in errors)
    errors.clear()


@in_browser
def test_retention_of_a_compacted_topic_says_that_it_has_no_effect(broker, http, page, expect):
    broker.create_topic("prices", config={"cleanup.policy": "compact"})

    expect(preview(page, "/topics/prices/setting?key=retention.bytes", "10GB")).to_contain_text("has no effect")
    press(page, "Save")

    expect(page.locator("#size")).to_contain_text("has no effect")
    expect(page.locator("tr", has_text="9.3 GiB").locator(".warning")).to_have_text("no effect")
    assert config_of(http, "prices")["retention.bytes"] == "10000000000"


@in_browser
def test_user_with_few_rights_changes_a_retention_and_sees_no_hidden_group(browser, expect):
    with Broker(http=True, config=QUICK, security=Security(USERS, acls=True)) as secured:
        secured.produce("usage", "tea")
        secured.clock.advance_ms(10_000)
        with Consumer({**secured.client_config(), "group.id": "secret"}) as consumer:
            consumer.commit(offsets=[TopicPartition("usage", 0, 0)], asynchronous=False)
        with connected(secured) as admin:
            admin.add_acls(*(acl("alice", each, "TOPIC", "usage") for each in ("DELETE", "ALTER_CONFIGS")))
        credentials = {"username": "alice", "password": USERS["alice"]}
        with browser.new_context(http_credentials=credentials, ignore_https_errors=True) as context:
            page = context.new_page()
            page.goto(f"{secured.http_url}/topics/usage/delete")
            expect(page.locator("main")).to_contain_text("Topic usage may have dead letters that were not counted")

            forecast = preview(page, f"{secured.http_url}/topics/usage/setting?key=retention.ms", "1s")
            expect(forecast).to_contain_text("any group that you may not describe is unknown")
            assert "secret" not in page.content()
            expect(forecast.locator(".good")).to_have_count(0)
            press(page, "Save")

            expect(page.get_by_role("status")).to_have_text("The topic was changed.")


@contextmanager
def full_disk(tmp_path, config):
    """Yield a broker whose topic `clicks`, with these settings, has filled a file system of its own."""
    disk = tmp_path / "disk"
    disk.mkdir()
    as_root = ["--map-root-user"] if os.geteuid() else []
    mount = f'mount -t tmpfs -o size=64m none {disk} && exec "$@"'
    private = ["unshare", *as_root, "--mount", "sh", "-c", mount, "sh"]
    if not shutil.which("unshare") or subprocess.run([*private, "true"], check=False).returncode:
        pytest.skip("a small disk needs Linux, and root or user namespaces")
    options = ["--http-port=0", "--flush-mode=none", "--set=retention.check.interval.ms=200"]
    options += ["--set=file.delete.delay.ms=0"]
    command = [*private, str(EXACTLOG)]
    with ServedBroker(disk / "data", log=tmp_path / "broker.log", options=options, command=command) as served:
        assert Http(served.ready["http_url"]).post("topics", {"name": "clicks", "config": config}).status == 201
        while write(served.address, ["clicks"] * 20, 500_000) != {"KAFKA_STORAGE_ERROR"}:
            pass
        yield served


@in_browser
@pytest.mark.parametrize("index", [0, 1], ids=["trim", "archive"])
def test_size_limit_that_cannot_free_a_full_disk_gives_the_command_that_does(page, expect, tmp_path, index):
    def run(*arguments):
        return subprocess.run([EXACTLOG, "-b", served.address, *arguments], capture_output=True, text=True, check=True)

    with full_disk(tmp_path, {}) as served:
        forecast = preview(page, f"{served.ready['http_url']}/topics/clicks/setting?key=retention.bytes", "10MB")
        expect(forecast).to_contain_text("The disk is full, so the broker rejects the writes")
        expect(forecast).not_to_contain_text("after up to")
        press(page, "Save")
        expect(page.locator("#size")).to_contain_text("The disk is full")
        command = page.locator("#size code", has_text="exactlog topic trim").all_inner_texts()[index]
        page.goto("about:blank")
        assert f"`{command}`" in run("topic", "alter", "clicks", "-c", "retention.bytes=10MB").stderr

        arguments = shlex.split(command.replace("URL", str(tmp_path / "archive")))[1:]
        run(*arguments, "--yes")

        wait_until(lambda: write(served.address, ["clicks"], 100) == {"OK"})
        assert (tmp_path / "archive").exists() == bool(index)


@in_browser
def test_retention_frees_a_really_full_file_system_and_keeps_unread_records(page, expect, tmp_path):
    with full_disk(tmp_path, {"segment.bytes": "2000000"}) as served:
        url, http = served.ready["http_url"], Http(served.ready["http_url"])
        position = http.get("topics/clicks").json["partitions"][0]["end_offset"] - 10
        offsets = {"offsets": [{"topic": "clicks", "offset": position}]}
        assert http.request("PUT", "groups/billing/offsets", offsets).status == 200

        page.goto(url)
        expect(page.locator("#full-disk")).to_contain_text("Producers cannot use the last 16.0 MiB")
        press(page, "the largest topics", "link")
        expect(page.locator("tbody th").first).to_have_text("clicks")
        setting = f"{url}/topics/clicks/setting?key=retention.bytes"
        expect(preview(page, setting, "1MB")).to_contain_text("Group billing loses")
        forecast = preview(page, setting, "10MB")
        expect(forecast).to_contain_text(re.compile(r"The retention frees \d\d\.\d MiB.*No group loses", re.DOTALL))
        press(page, "Save")

        expect(page.get_by_role("status")).to_have_text("The topic was changed.")
        wait_until(lambda: write(served.address, ["clicks"], 100) == {"OK"})
        assert 0 < http.get("topics/clicks").json["partitions"][0]["log_start_offset"] <= position
        page.goto(url)
        expect(page.locator("#full-disk")).to_have_count(0)
        page.goto("about:blank")


@in_browser
@pytest.mark.parametrize(
    ("key", "text", "shown", "stored"),
    [
        ("retention.ms", "7", "7 milliseconds", "7"),
        ("retention.ms", "1 day", "1 day", "86400000"),
        ("retention.bytes", "10G", "9.3 GiB", "10000000000"),
    ],
)
def test_preview_shows_the_unit_and_says_that_a_changed_value_was_not_saved(
    broker, http, page, expect, *, key, text, shown, stored
):
    broker.create_topic("usage")
    forecast = preview(page, f"/topics/usage/setting?key={key}", "5000")
    expect(forecast).to_be_visible()
    expect(page.get_by_role("alert")).to_have_count(0)

    page.get_by_label("New value").fill(text)
    press(page, "Save")

    expect(forecast.locator("h2")).to_have_text(f"Preview of {shown}")
    expect(page.get_by_role("alert")).to_contain_text("Nothing was saved, because you changed the value")
    assert config_of(http, "usage") == {}
    press(page, "Save")
    expect(page.get_by_role("status")).to_have_text("The topic was changed.")
    assert config_of(http, "usage") == {key: stored}


@in_browser
@pytest.mark.parametrize("width", WIDTHS)
def test_previews_name_failed_jobs_and_their_letters(broker, page, expect, *, width, tmp_path):
    with RawClient(broker.port) as raw:
        queue = JobQueue(broker, raw, {COPY: "false"})
        queue.fail(b"a", b"b")
    broker.clock.advance_ms(3_600_000)
    page.set_viewport_size({"width": width, "height": 900})

    for topic, noun in ((queue.topic.name, "failed jobs"), (queue.letter_topic.name, "dead letters")):
        lost = f"2 {noun} that wait for a redrive"
        expect(preview(page, f"/topics/{topic}/setting?key=retention.ms", "1m")).to_contain_text(f"loses {lost}.")
        forecast = preview(page, f"/topics/{topic}/setting?key=cleanup.policy", "compact")
        expect(forecast).to_contain_text(f"can lose up to {lost} to compaction.")
        expect(forecast.locator(".good")).to_have_count(0)
        assert page.evaluate("document.documentElement.scrollWidth") <= width
        check_screen(page, tmp_path / "compaction")
        page.goto(f"/topics/{topic}/delete")
        expect(page.locator(".notice.bad:visible")).to_have_text(f"Group {queue.group} loses {lost}.")


@in_browser
def test_reset_of_a_processor_says_what_happens_to_its_retries_and_timeouts(broker, http, page, expect, tmp_path):
    processor = shop(broker, handle=fail, retry_delays_s=[3600], retries=0, dead_letter_topic="failed")
    for name in ("shop-orders", "shop-timeouts") * 2:
        produce(broker, name)
    run_once(http, processor, lambda: waiting(http)["shop.exactlog-retry-1"]["unread"] == 2)
    commit_offset(broker, "plain", "shop-orders", 1)
    notices = page.locator("#waiting p")

    page.goto("/group/reset?id=shop&to=end")
    expect(page.locator("#waiting .bad")).to_have_text(
        [
            f"{what}: 2. The reset moves the group past all of them, and those never run."
            for what in ("Timeouts that wait in shop-timeouts", "Retries that wait in shop.exactlog-retry-1")
        ]
    )
    check_screen(page, tmp_path / "reset")
    page.goto("/group/reset?id=shop&to=offset&offset=1&topic=shop-timeouts")
    expect(notices).to_contain_text(["past some of them", "does not move the group past them"])
    page.goto("/group/reset?id=shop&to=start&topic=shop-orders")
    expect(notices.last).to_contain_text("The worker skips the retries, redriven letters and timeouts")
    expect(page.locator("#waiting .bad")).to_have_count(0)
    commit_offset(broker, "shop", "shop-timeouts", 2)
    page.goto("/group/reset?id=shop&to=start&topic=shop-timeouts")
    expect(page.locator("#waiting .warning")).to_contain_text("finished records of shop-timeouts run again")
    page.goto("/group/reset?id=plain&to=start")
    expect(notices).to_have_count(0)
