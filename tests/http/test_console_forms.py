"""A form has one effect, applies what its page shows, and comes back after a mistake."""

import html
import json
import re
from concurrent.futures import ThreadPoolExecutor
from importlib.resources import files
from urllib.parse import urlencode

import pytest

from exactlog.http.operations import appends
from exactlog.http.problems import outcome_unknown
from exactlog.testing import Broker, FailingFilesystem
from tests.http.support import BROWSER, Http, commit_offset, transact
from tests.http.test_administration import broker_on
from tests.http.test_console_records import PARCEL
from tests.http.test_console_schemas import check_screen, press
from tests.registry.support import PARCELS, Api
from tests.support.job_queues import JobQueue
from tests.support.raw_client import RawClient

FIRST = "partition=0&offset=0"
WIDTHS = (1200, 360)
WRITING_FORMS = [("", "Produce"), (f"/resend?{FIRST}", "Resend"), (f"/tombstone?{FIRST}", "Write the tombstone")]


def in_browser(test):
    return pytest.mark.peer(pytest.mark.xdist_group("browser")(test))


@pytest.fixture(scope="module")
def broker():
    with Broker(registry=True) as running:
        yield running


def filled(http, path, **fields):
    """Load a page, and return a function that submits its form with the hidden fields and these."""
    form = http.get(path).body.decode().partition('method="post"')[2].partition("</form>")[0]
    hidden = re.findall(r'type="hidden" name="(\w+)" value="([^"]*)"', form)
    given = {name: html.unescape(value) for name, value in hidden} | fields
    return lambda **changes: http.post(path, urlencode(given | changes).encode(), BROWSER)


def double_click(page, name):
    """Click twice on a link that is slow enough for the browser to send both requests."""
    link = {"offline": False, "latency": 300, "downloadThroughput": -1, "uploadThroughput": -1}
    session = page.context.new_cdp_session(page)
    session.send("Network.enable")
    session.send("Network.emulateNetworkConditions", link)
    button = page.get_by_role("button", name=name, exact=True)
    button.evaluate("button => { button.click(); setTimeout(() => button.click(), 150) }")


def test_every_posted_form_has_a_token_and_a_place_for_its_error():
    for template in (files("exactlog.http.console") / "templates").iterdir():
        text = template.read_text()
        forms = re.findall(r'method="post".*?</form>', text, re.DOTALL)
        assert all("token()" in form and "error()" in text for form in forms), template.name


def test_repeated_requests_get_the_first_result_and_a_fresh_form_writes_again(broker, http, topic):
    submit = filled(http, f"/topics/{topic}", value="tea")
    with ThreadPoolExecutor(4) as pool:
        replies = list(pool.map(lambda _: submit(), range(8)))

    assert {each.headers["location"] for each in replies} == {f"../topics/{topic}?written=0&written_to=0"}
    submit(value="edited after the Back button")
    filled(http, f"/topics/{topic}", value="tea")()
    assert http.values(topic) == ["tea", "edited after the Back button", "tea"]


def test_every_other_button_repeats_its_first_result(broker, http, topic):
    http.append(topic, "a")
    commit_offset(broker, topic, topic, 0)
    transact(broker, topic, topic, "open", end=None)
    subject = f"{topic}-value"
    with RawClient(broker.port) as raw:
        queue = JobQueue(broker, raw)
        queue.fail(b"job")
    forms = {
        "/topics": {"name": f"{topic}-new", "partitions": 1},
        f"/topics/{topic}/grow": {"partitions": 2},
        f"/transaction/abort?id={topic}": {},
        f"/group/redrive?id={queue.group}": {},
        f"/group/delete?id={topic}": {},
        "/registry/register": {"subject": subject, "schema": '"string"'},
        f"/registry/delete?id={subject}": {},
        f"/topics/{topic}/delete": {"name": topic},
    }

    for path, fields in forms.items():
        submit = filled(http, path, **fields)
        first, second = submit(), submit()
        assert (first.status, second.status, second.headers["location"]) == (303, 303, first.headers["location"]), path


def test_rejected_submission_can_be_repeated_after_its_cause_is_gone(broker, http, topic):
    submit = filled(http, f"/topics/{topic}", value="tea", partition=1)
    assert submit().status == 404
    http.request("PATCH", f"topics/{topic}", {"partitions": 2})

    assert submit().status == 303


def test_submission_with_an_unknown_outcome_is_not_run_again(http, topic, monkeypatch):
    produce = appends._produce

    async def lose_response(*arguments):
        await produce(*arguments)
        raise outcome_unknown("no response", has_key=False)

    monkeypatch.setattr(appends, "_produce", lose_response)
    submit = filled(http, f"/topics/{topic}", value="tea")

    assert [submit().status, submit().status] == [504, 504]
    assert http.values(topic) == ["tea"]


@pytest.mark.parametrize("cause", ["restart", "limit"])
def test_form_whose_result_may_be_forgotten_is_returned_and_a_new_one_works(cause, monkeypatch):
    monkeypatch.setattr("exactlog.http.submissions.SUBMISSIONS_MAX", 1)
    with Broker(http=True) as broker:
        http = Http(broker.http_url)
        broker.create_topic("orders")
        submit = filled(http, "/topics/orders", value="green tea")
        submit()
        if cause == "restart":
            broker.restart()
        filled(http, "/topics/orders", value="coffee")()

        returned = submit()

        assert (returned.status, b"green tea</textarea>" in returned.body) == (409, True)
        assert submit(form_token=re.search(r'"form_token" value="(.*?)"', returned.body.decode())[1]).status == 303
        assert http.values("orders") == ["green tea", "coffee", "green tea"]


def test_error_page_has_no_hint_for_the_api_and_shows_a_command_as_code(http):
    topic, group = (http.get(path, BROWSER).body for path in ("/topics/typo", "/group?id=typo"))

    assert (b"Topic typo does not exist" in topic, b"/api/" in topic) == (True, False)
    assert b"<code>exactlog group list</code>" in group


def test_full_disk_returns_a_write_and_deletes_a_topic(tmp_path):
    disk = FailingFilesystem()
    with broker_on(disk, tmp_path) as broker:
        http = Http(broker.http_url)
        broker.create_topic("views")
        http.append("views", "x" * 100_000)
        disk.capacity_bytes = disk.used_bytes

        returned = filled(http, "/topics/views", value="y" * 10_000)()
        delete = filled(http, "/topics/views/delete", name="views")

        assert (returned.status, b"yyy</textarea>" in returned.body) == (503, True)
        assert [delete().status, delete().status, http.get("topics/views").status] == [303, 303, 404]


@in_browser
@pytest.mark.parametrize(("path", "button"), WRITING_FORMS)
def test_double_click_writes_one_record(broker, page, expect, topic, *, path, button):
    broker.produce(topic, "tea", key="order")
    page.goto(f"/topics/{topic}{path}")
    if not path:
        page.locator(".produce summary").click()
    posts = []
    page.on("request", lambda request: posts.append(request) if request.method == "POST" else None)

    double_click(page, button)

    expect(page.get_by_role("status")).to_contain_text("at offset 1")
    assert (len(posts), len(broker.records(topic))) == (2, 2)


@in_browser
@pytest.mark.parametrize(("path", "button"), WRITING_FORMS)
def test_form_writes_nothing_after_back_and_writes_again_after_a_reload(broker, page, expect, topic, *, path, button):
    def submit(expected_offset):
        if not path:
            page.locator(".produce").evaluate("details => details.open = true")
            page.get_by_role("textbox", name="Value").fill("milk")
        press(page, button)
        expect(page.get_by_role("status")).to_contain_text(f"at offset {expected_offset}")

    broker.produce(topic, "tea", key="order")
    page.goto(f"/topics/{topic}{path}")
    submit(1)

    page.go_back()
    expect(page.locator("#submitted")).to_have_js_property("hidden", value=False)
    submit(1)
    assert len(broker.records(topic)) == 2

    page.go_back()
    page.reload()
    expect(page.locator("#submitted")).to_have_js_property("hidden", value=True)
    submit(2)


@in_browser
def test_reset_that_was_changed_after_its_preview_is_previewed_again(broker, http, page, expect, topic):
    def committed():
        return http.get(f"groups/{topic}").json["offsets"][0]["committed_offset"]

    http.append(topic, "a", "b", "c")
    commit_offset(broker, topic, topic, 1)
    page.goto(f"/group/reset?id={topic}")
    press(page, "Preview")
    expect(page.get_by_role("table")).to_contain_text("Reads 1 offset again")
    page.get_by_label("Move to").select_option("end")

    press(page, "Reset the offsets")

    expect(page.get_by_role("alert")).to_contain_text("Nothing was reset")
    expect(page.get_by_role("table")).to_contain_text("Skips 2 offsets")
    assert committed() == 1
    press(page, "Reset the offsets")
    expect(page.get_by_role("status")).to_have_text("The offsets were reset.")
    assert committed() == 3


@in_browser
def test_compacted_topic_does_not_get_the_hidden_retention(http, page, expect):
    page.goto("/topics")
    page.get_by_label("Name").fill("prices")
    page.locator("[name=retention_ms]").select_option("3600000")
    page.get_by_label("Cleanup").select_option("compact")
    press(page, "Create")

    expect(page.get_by_role("heading", level=1)).to_have_text("prices")
    assert [each["name"] for each in http.get("topics/prices").json["configs"] if not each["is_default"]] == [
        "cleanup.policy"
    ]


@in_browser
def test_resend_encodes_a_plain_value_unless_raw_text_is_chosen(broker, http, page, expect, topic):
    broker.produce(topic, json.dumps(PARCEL))
    Api(http.url).register(f"{topic}-value", PARCELS["AVRO"])

    for offset, is_raw in ((1, False), (2, True)):
        page.goto(f"/topics/{topic}/resend?{FIRST}")
        page.get_by_label("Raw text").set_checked(is_raw)
        press(page, "Resend")
        expect(page.get_by_role("status")).to_contain_text(f"at offset {offset}")

    plain, encoded, raw = http.get(f"topics/{topic}/records?order=oldest").json["records"]
    assert (encoded["decoded_value"]["json"], raw["value"]) == (PARCEL, plain["value"])


@pytest.mark.parametrize(
    ("original", "fields", "status"),
    [
        ('{"count": "three"}', {"value": '{"count" 3}'}, 400),
        ('{"count": "three"}', {"value": "[" * 100_000}, 400),
        ('{"count": "three"}', {"value": '{"count": 3}'}, 303),
        ('{"count": "three"}', {"value": "three", "raw": "true"}, 303),
        ('{"count" "three"}', {"value": '{"count" 3}'}, 303),
        ("3", {"value": "three"}, 303),
    ],
)
def test_resend_returns_the_form_if_an_edit_breaks_json(broker, http, topic, *, original, fields, status):
    broker.produce(topic, original)

    reply = filled(http, f"/topics/{topic}/resend?{FIRST}", **fields)()

    assert (reply.status, b"no longer JSON" in reply.body, b'name="raw"' in reply.body) == (
        status,
        *[status == 400] * 2,
    )
    assert http.values(topic) == [original] + [fields["value"]] * (status == 303)


@in_browser
@pytest.mark.parametrize("width", WIDTHS)
def test_mistake_returns_the_form_with_its_input(broker, http, page, expect, topic, *, width, errors, tmp_path):
    broker.produce(topic, "tea")
    commit_offset(broker, topic, topic, 0)
    base = f"/topics/{topic}"
    mistakes = [
        (f"{base}?written=0", {"value": "\nmilk", "headers": "source: web"}, "Produce", "line 1 of the headers"),
        (f"{base}/resend?{FIRST}", {"value": "", "headers": "a=1\nb"}, "Resend", "line 2 of the headers"),
        (base, {"contains": "tea", "since": "noon"}, "Search", "noon"),
        ("/topics", {"name": topic, "partitions": "3"}, "Create", "already exists"),
        (f"{base}/setting?key=retention.ms", {"value": "a week"}, "Preview", "retention.ms"),
        (f"{base}/delete", {"name": "other"}, "Delete the topic", "nothing was deleted"),
        (f"/group/reset?id={topic}", {"topic": "missing", "partition": "0"}, "Preview", "does not exist"),
        (f"/group/reset?id={topic}", {"topic": "not a name"}, "Preview", "topic"),
        ("/registry/register", {"subject": topic, "schema": "{", "references": "x"}, "Register", "The reference x"),
    ]
    page.set_viewport_size({"width": width, "height": 760})

    for number, (path, fields, button, error) in enumerate(mistakes):
        page.goto(path)
        if button == "Search":
            page.locator(".search summary").click()
        for name, text in fields.items():
            page.locator(f"[name={name}]:visible").fill(text)
        press(page, button)

        expect(page.locator("#rejection")).to_contain_text(error)
        expect(page.locator("#rejection")).to_be_in_viewport()
        assert {name: page.locator(f"[name={name}]:visible").input_value() for name in fields} == fields
        assert page.evaluate("document.documentElement.scrollWidth") <= width
        check_screen(page, tmp_path / f"mistake-{number}")
    assert http.values(topic) == ["tea"]
    assert all(re.search("status of 40[049]", each) for each in errors)
    errors.clear()


@in_browser
def test_page_of_a_deleted_topic_says_so_and_stops_refreshing(http, page, expect, topic, errors):
    page.clock.install()
    page.goto(f"/topics/{topic}/details")
    http.request("DELETE", f"topics/{topic}")
    expect(page.get_by_role("alert")).to_contain_text("was deleted")
    requests = []
    page.on("request", lambda request: requests.append(request.url))

    page.clock.run_for(10_000)
    page.evaluate("fetch('/livez')")

    assert requests == [f"{http.url}/livez"]
    errors.clear()


@in_browser
def test_search_finds_a_sign_that_json_escapes(broker, page, expect, topic):
    values = [r'{"a":"ü \u003c 1+1"}', r'{"a":"\u00FC \u003C 1\u002B1"}', r'{"a":"\u00fc \u003c 1+1"}', "ü < 1+1"]
    for value in (*values, r'{"a":"ü \u003e 1+1"}'):
        broker.produce(topic, value)
    page.goto(f"/topics/{topic}")
    page.get_by_label("Contains").fill("ü < 1+1")
    press(page, "Search")

    expect(page.locator("td.value")).to_have_text(values[::-1])


@in_browser
def test_schemas_page_says_how_to_turn_the_registry_on(page, expect):
    with Broker(http=True) as plain:
        page.goto(f"{plain.http_url}/access")
        press(page, "Schemas", "link")

        expect(page.locator("main")).to_contain_text("--set schema.registry.enable=true")


@in_browser
def test_back_to_a_rejected_form_keeps_its_text(broker, http, page, expect, topic, *, errors):
    broker.produce(topic, "tea")
    mistakes = [
        ("/topics", {"name": topic, "partitions": "3"}, "Create"),
        ("/registry/register", {"subject": topic, "schema": "{"}, "Register"),
        (f"/topics/{topic}/setting?key=retention.ms", {"value": "a week"}, "Preview"),
        (f"/topics/{topic}?written=0", {"key": "7", "value": "milk", "headers": "source: web"}, "Produce"),
    ]

    def field(name):
        return page.locator(f"form[method=post] [name={name}]")

    for path, fields, button in mistakes:
        page.goto(path)
        for name, text in fields.items():
            field(name).fill(text)
        press(page, button)
        expect(page.locator("#rejection")).to_be_visible()
        press(page, "Groups", "link")
        expect(page.locator("h1")).to_contain_text("roups")
        page.go_back()
        for name, text in fields.items():
            expect(field(name)).to_have_value(text)
            expect(field(name)).to_be_visible()

    field("headers").fill("source=web")
    for _ in range(2):
        press(page, "Produce")
        expect(page.get_by_role("status")).to_contain_text("offset 1")
        page.go_back()
        expect(page.locator("#submitted")).to_be_visible()
        expect(field("headers")).to_have_value("source=web")
    assert http.values(topic) == ["tea", "milk"]
    assert all(re.search("status of 4(00|09|22)", each) for each in errors), errors
    errors.clear()


@in_browser
def test_back_after_a_reset_does_not_say_that_nothing_was_reset(broker, page, expect, topic):
    broker.produce(topic, "tea")
    commit_offset(broker, topic, topic, 0)
    page.goto(f"/group/reset?id={topic}&to=start")
    page.get_by_label("Move to").select_option("end")
    press(page, "Reset the offsets")
    expect(page.get_by_role("alert")).to_contain_text("Nothing was reset")
    press(page, "Reset the offsets")
    expect(page.get_by_role("status")).to_have_text("The offsets were reset.")

    page.go_back()

    expect(page.locator("tbody")).to_contain_text("No change")
    expect(page.get_by_role("alert")).to_have_count(0)


@in_browser
@pytest.mark.parametrize("width", WIDTHS)
def test_current_tab_and_the_tables_of_versions_and_schemas_are_in_view(
    broker, http, page, expect, topic, *, width, tmp_path
):
    broker.produce(topic, "tea")
    Api(http.url).register(f"{topic}-value", PARCELS["AVRO"])
    page.set_viewport_size({"width": width, "height": 760})
    tables = [f"/topics/{topic}/versions", "/registry", f"/registry/subject?id={topic}-value"]

    for number, path in enumerate(["/", "/groups", "/cluster", "/access", *tables]):
        page.goto(path)
        for tab in page.locator("nav [aria-current]").all():
            expect(tab).to_be_in_viewport(ratio=0.95)
        if path in tables:
            assert page.locator(".scroll").evaluate("table => table.scrollWidth <= table.clientWidth"), path
            check_screen(page, tmp_path / f"table-{number}")
