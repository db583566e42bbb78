"""The console in a real browser. `--basetemp DIR` keeps the screenshots of each screen, in light and dark."""

import json
import re
from urllib.parse import quote

import pytest

from exactlog.testing import Broker, Security
from tests.http.support import commit_offset, transact
from tests.security.support import QUICK, USERS, acl, connected

pytestmark = [pytest.mark.peer, pytest.mark.xdist_group("browser")]

HOSTILE = (
    """</td><script>window.hacked=1</script><img src=x onerror="window.hacked=1"><b hx-get="/" hx-trigger="load">"""
)


def order(number, status):
    return json.dumps({"order": 1040 + number, "status": status, "total": 19.5 + 7 * number})


def fill_shop(broker, http):
    """Create topics, two minutes of traffic, groups, and transactions in every state."""
    for name, partitions in (("orders", 3), ("payments", 1), ("page-views", 6)):
        broker.create_topic(name, partitions)
    for number in range(3):
        record = {"key": f"customer-{number}", "value": order(number, "placed"), "headers": {"source": "web"}}
        http.post("topics/orders/partitions/0/batch", {"records": [record], "txn_id": f"order-{1040 + number}"})
    transact(broker, "checkout-1", "orders", order(0, "paid"), order(1, "paid"), end="commit")
    transact(broker, "checkout-2", "orders", order(2, "paid"), end="abort")
    transact(broker, "refunds-1", "orders", order(1, "refunded"), end=None)
    commit_offset(broker, "shipping", "orders", 8)
    commit_offset(broker, "analytics", "orders", 1)
    for second in range(120):
        views = [{"value": "/products/42"}] * (150 + 4 * abs(second % 50 - 25) + second * 37 % 23 + second)
        http.post("topics/page-views/records", {"records": views})
        if second == 100:
            transact(broker, "billing-3", "payments", "pending", end=None)
        if second < 119:
            broker.clock.advance_ms(1_000)


def test_every_screen_shows_its_data_in_light_and_dark_and_fits_a_phone(broker, http, page, expect, tmp_path):
    fill_shop(broker, http)
    screens = {
        "overview": ("/", r"Throughput.*records/s.*Commit latency.*refunds-1\s+Ongoing.*shipping"),
        "topics": ("/topics", r"orders\s+3\s+9\s+1\s"),
        "records": ("/topics/orders", r"8\s+open(?!.*marker).*6\s+aborted.*4\s+committed"),
        "markers": (
            "/topics/orders?markers=true",
            r"8\s+open.*7\s+abort marker.*6\s+aborted.*5\s+commit marker.*4\s+committed",
        ),
        "search": ("/topics/orders?contains=1041&header=source", r"Left to search\s+0.*customer-1"),
        "record": ("/topics/orders/record?partition=0&offset=1", r'customer-1.*\n  "status": "placed",.*source\s+web'),
        "consumers": ("/topics/orders/consumers", r"analytics.*shipping"),
        "setting": ("/topics/orders/setting?key=retention.ms", r"no limit.*can make the broker delete records"),
        "grow": ("/topics/orders/grow", r"It has 3 now"),
        "delete-topic": ("/topics/orders/delete", r"3 partitions.*analytics, shipping"),
        "reset": ("/group/reset?id=shipping&to=start", r"orders:0\s+8\s+0\s+9\s+Reads 8 offsets again"),
        "delete-group": ("/group/delete?id=shipping", r"Delete the group shipping\?"),
        "access": ("/access", r"not logged in.*There are no users.*not enforced"),
        "versions": ("/topics/orders/versions", r"Appended offset 2\s+order-1042.*Created the partition"),
        "details": ("/topics/orders/details", r"orders:2.*retention\.ms"),
        "traffic": ("/topics/page-views/details", r"Traffic\s+[\d.]+ records/s"),
        "transactions": ("/transactions", r"refunds-1\s+Ongoing.*orders:0\s+shipping.*checkout-2"),
        "transaction": ("/transaction?id=refunds-1", r"orders:0\s+8\s+8\s+9\s+shipping"),
        "abort": ("/transaction/abort?id=refunds-1", r"Abort refunds-1\?.*shipping"),
        "groups": (
            "/groups",
            r"analytics\s+Empty\s+orders\s+0\s+4\s+shipping\s+Empty waiting on a transaction\s+orders\s+0\s+0",
        ),
        "group": ("/group?id=shipping", r"waiting on a transaction"),
    }
    for name, (path, text) in screens.items():
        page.set_viewport_size({"width": 1200, "height": 760})
        page.goto(path)
        expect(page.locator("main")).to_contain_text(re.compile(text, re.DOTALL), use_inner_text=True)
        backgrounds = set()
        for scheme in ("light", "dark"):
            page.emulate_media(color_scheme=scheme)
            page.screenshot(path=tmp_path / f"{name}-{scheme}.png", caret="initial")
            backgrounds.add(page.evaluate("getComputedStyle(document.body).backgroundColor"))
        assert len(backgrounds) == 2
        page.set_viewport_size({"width": 360, "height": 760})
        assert page.evaluate("document.documentElement.scrollWidth") <= 360, name


def test_charts_refresh_and_keep_the_keyboard_focus(http, page, expect, topic):
    page.goto("/")
    link = page.get_by_role("link", name="Transactions", exact=True)
    link.focus()
    line = page.locator(".chart .line").first
    before = line.get_attribute("d")

    http.append(topic, *["x"] * 5_000)

    expect(line).not_to_have_attribute("d", before)
    expect(link).to_be_focused()


def test_topic_is_created_written_and_read_as_of_a_version(http, page, expect):
    page.goto("/topics")
    page.get_by_label("Name").fill("from-console")
    page.keyboard.press("Enter")
    for offset, value in enumerate(("first\nline", "second")):
        page.get_by_label("Value").fill(value)
        page.get_by_role("button", name="Produce").click()
        expect(page.get_by_role("status")).to_contain_text(f"offset {offset}")

    page.get_by_role("link", name="Versions").click()
    page.get_by_role("row").filter(has_text="Appended offset 0").get_by_role("link").click()

    expect(page.locator("td.value")).to_have_text(["first line"])
    assert http.values("from-console") == ["first\nline", "second"]


def test_live_tail_shows_hostile_records_as_text_and_updates_their_state(broker, http, page, expect, topic):
    page.goto(f"/topics/{topic}")
    page.get_by_role("link", name="Start live tail").click()
    expect(page.get_by_role("link", name="Pause live tail")).to_be_visible()

    http.post(
        f"topics/{topic}/records", {"records": [{"key": HOSTILE, "value": HOSTILE, "headers": {HOSTILE: HOSTILE}}]}
    )
    transact(broker, HOSTILE, topic, "pending", end=None)

    expect(page.locator("#record-0-0 .data")).to_have_text([HOSTILE] * 4)
    expect(page.locator("#record-0-1 .owner")).to_have_text(HOSTILE)
    transact(broker, HOSTILE, topic, "replacement", end="commit")
    expect(page.locator("#record-0-1 .badge")).to_have_text("aborted")
    assert page.locator("main script, main img, main b").count() == 0
    assert page.evaluate("window.hacked") is None


def test_hostile_text_stays_text_on_the_pages_of_records_searches_and_groups(broker, http, page, expect, topic):
    record = {"key": HOSTILE, "value": {"json": {"note": HOSTILE}}, "headers": {HOSTILE: HOSTILE}}
    http.post(f"topics/{topic}/records", {"records": [record]})
    commit_offset(broker, HOSTILE, topic, 1)
    text = quote(HOSTILE, safe="")

    for path in (
        f"/topics/{topic}/record?partition=0&offset=0",
        f"/topics/{topic}?contains={text}&key={text}",
        f"/topics/{topic}/consumers?search={text}",
        f"/topics/{topic}/delete",
        f"/groups?search={text}",
        f"/group/reset?id={text}&to=start",
        f"/group/delete?id={text}",
    ):
        page.goto(path)
        expect(page.locator("main")).to_contain_text(HOSTILE)
        assert page.locator("main script, main img, main b").count() == 0
        assert page.evaluate("window.hacked") is None
    page.get_by_role("button", name="Delete the group").click()
    expect(page.get_by_role("status")).to_have_text("The group was deleted.")


def test_logged_in_user_sees_its_name_the_users_and_the_acls(browser, expect, tmp_path):
    with Broker(http=True, config=QUICK, security=Security(USERS, acls=True)) as secured:
        with connected(secured) as admin:
            admin.add_acls(acl("alice", "READ", "TOPIC", "orders"), acl("bob", "WRITE", "TOPIC", HOSTILE))
        credentials = {"username": "admin", "password": USERS["admin"]}
        with browser.new_context(http_credentials=credentials, ignore_https_errors=True) as context:
            page = context.new_page()
            page.goto(f"{secured.http_url}/access")

            expect(page.locator("header")).to_contain_text("Logged in as admin")
            expect(page.get_by_role("region", name="Users").get_by_role("rowheader")).to_have_text(sorted(USERS))
            page.screenshot(path=tmp_path / "access.png", caret="initial")
            page.get_by_role("searchbox").fill("bob")
            page.keyboard.press("Enter")
            row = page.get_by_role("region", name="ACLs").locator("tbody th, tbody td")
            expect(row).to_have_text(["User:bob", "allow", "write", "topic", HOSTILE, "literal", "*"])


def tab_to(page, target):
    for _ in range(60):
        page.keyboard.press("Tab")
        if target.evaluate("element => element === document.activeElement"):
            return
    pytest.fail(f"the keyboard cannot reach {target}")


def test_hanging_transaction_is_aborted_by_keyboard_after_confirmation(broker, http, page, expect, topic):
    transact(broker, topic, topic, "stuck", end=None)
    http.append(topic, "blocked")
    commit_offset(broker, f"{topic}-readers", topic, 0)
    page.goto("/transactions")
    row = page.get_by_role("row").filter(has=page.get_by_role("rowheader", name=topic, exact=True))
    expect(row).to_contain_text(f"{topic}-readers")

    abort = row.get_by_role("link", name="Abort")
    tab_to(page, abort)
    with page.expect_response("**/transactions"):  # a refresh must not take the focus away
        pass
    expect(abort).to_be_focused()
    page.keyboard.press("Enter")
    expect(page.get_by_role("link", name="Cancel")).to_be_focused()
    assert http.values(topic) == []
    tab_to(page, page.get_by_role("button", name="Abort the transaction"))
    page.keyboard.press("Enter")

    expect(page.get_by_role("status")).to_contain_text("aborted")
    expect(row).not_to_contain_text("Ongoing")
    assert http.values(topic) == ["blocked"]


def test_confirmation_does_not_abort_a_later_transaction(broker, http, page, expect, topic, *, errors):
    transact(broker, topic, topic, "first", end=None)
    page.goto(f"/transaction/abort?id={topic}")
    transact(broker, topic, topic, "second", end=None)

    page.get_by_role("button", name="Abort the transaction").click()

    expect(page.get_by_role("heading")).to_have_text("Conflict")
    assert http.get(f"transactions/{topic}").json["state"] == "Ongoing"
    errors.clear()


def test_page_warns_while_the_broker_is_down(page, expect, errors):
    with Broker(http=True) as other:
        page.goto(other.http_url)
        other.kill()
        expect(page.get_by_role("alert")).to_be_visible()
        other.restart()
        expect(page.locator("#stale")).to_be_hidden()
        page.close()
    errors.clear()


def test_form_on_another_origin_cannot_create_a_topic(http, page, expect, errors):
    form = f'<form method="post" action="{http.url}/topics"><input name="name" value="driven">'
    form += '<input name="partitions" value="1"><button>Go</button></form>'
    page.set_content(form)

    page.get_by_role("button").click()

    expect(page.get_by_role("heading")).to_have_text("Forbidden")
    assert http.get("topics/driven").status == 404
    errors.clear()
