"""Typed records and their schemas in a real browser. `--basetemp DIR` keeps the screenshots."""

import json
from contextlib import closing

import pytest
from confluent_kafka import Consumer, TopicPartition
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer
from confluent_kafka.serialization import SerializationContext

from exactlog.testing import Broker
from tests.http.support import transact
from tests.http.test_console import HOSTILE
from tests.registry.support import PARCELS, Api

pytestmark = [pytest.mark.peer, pytest.mark.xdist_group("browser")]

INTEGERS = {"AVRO": ('"int"', '"long"'), "PROTOBUF": ("int32", "int64"), "JSON": ('"integer"', '"number"')}


@pytest.fixture(scope="module")
def broker():
    with Broker(registry=True) as running:
        yield running


def press(page, name, role="button"):
    page.get_by_role(role, name=name, exact=True).click()


def check_screen(page, path):
    page.wait_for_load_state()
    assert page.locator("main script, main img, main b").count() == 0
    for scheme in ("dark", "light"):
        page.emulate_media(color_scheme=scheme)
        page.screenshot(path=f"{path}-{scheme}.png", caret="initial")


@pytest.mark.parametrize("kind", PARCELS)
def test_record_is_produced_found_and_linked_to_its_schema(
    broker, http, page, expect, topic, *, kind, errors, tmp_path
):
    Api(http.url).register(f"{topic}-value", PARCELS[kind], schemaType=kind)
    value = {"grams": 4711, "state": "LOST", "note": HOSTILE}
    misfit = json.dumps({**value, "grams": "<b>heavy</b>"})
    page.goto(f"/topics/{topic}")
    field = page.get_by_role("textbox", name="Value")
    field.fill(misfit)
    press(page, "Produce")
    expect(page.locator("#rejection")).to_contain_text("field grams")
    expect(field).to_have_value(misfit)
    check_screen(page, tmp_path / "rejected")
    errors.clear()
    field.fill(json.dumps(value, indent=2))
    press(page, "Produce")
    expect(page.get_by_role("status")).to_contain_text("offset 0")
    http.append(topic, {"typed": {**value, "grams": 1}})

    page.get_by_label("Contains").fill("4711")
    press(page, "Search")
    page.wait_for_url("**contains=4711*")
    page.locator("td.value summary").click()

    expect(page.locator(".expanded .json-literal")).to_have_text("4711")
    assert json.loads(page.locator(".expanded .json").text_content()) == value
    check_screen(page, tmp_path / "found")
    press(page, f"{topic}-value version 1", "link")
    expect(page.locator("#schema")).to_contain_text("<b>bold</b>")
    check_screen(page, tmp_path / "subject")
    if kind == "AVRO":
        assert consume_avro(broker, topic) == value


def consume_avro(broker, topic):
    with (
        closing(Consumer({**broker.client_config(), "group.id": topic})) as consumer,
        SchemaRegistryClient({"url": broker.registry_url}) as client,
    ):
        consumer.assign([TopicPartition(topic, 0, 0)])
        return AvroDeserializer(client)(consumer.poll(60).value(), SerializationContext(topic, "value"))


@pytest.mark.parametrize("kind", PARCELS)
def test_schema_is_registered_compared_configured_and_deleted(http, page, expect, kind, *, errors, tmp_path):
    api = Api(http.url)
    narrow, wide = INTEGERS[kind]
    field = page.get_by_role("textbox", name="Schema")
    page.goto("/registry")
    press(page, "Register a schema…", "link")
    page.get_by_role("textbox", name="Subject").fill(f"shop/{kind}")
    page.get_by_label("Format").select_option(kind)
    field.fill("{<b>")
    press(page, "Register")
    expect(page.locator("#rejection")).to_contain_text("Invalid schema")
    check_screen(page, tmp_path / "draft")
    errors.clear()
    field.fill(PARCELS[kind])
    press(page, "Register")
    press(page, "New version…", "link")
    field.fill(field.input_value().replace(narrow, wide))
    press(page, "Register")
    page.get_by_label("Level").select_option("FULL")
    press(page, "Save")
    expect(page.locator(".facts")).to_contain_text("FULL")

    press(page, "Compare")
    expect(page.locator("del")).to_contain_text(narrow)
    expect(page.locator("ins")).to_contain_text(wide)
    expect(page.locator(".diff")).to_contain_text("<b>bold</b>")
    check_screen(page, tmp_path / "compared")

    press(page, f"shop/{kind}", "link")
    press(page, "Delete this version…", "link")
    press(page, "Delete")
    expect(page.get_by_role("status")).to_be_visible()
    assert api.get(f"/subjects/shop%2F{kind}/versions") == [1]
    for button in ("Delete", "Delete permanently"):
        press(page, "Delete the subject…", "link")
        press(page, button)
    page.wait_for_url("**/registry")
    assert f"shop/{kind}" not in api.get("/subjects?deleted=true")


def test_fifteen_long_records_fit_on_a_screen(broker, http, page, expect, tmp_path):
    def parcel(number):
        note = "Leave it with the neighbour if nobody answers the door. " * (1 + number % 9)
        return {"grams": 250 + 135 * number, "state": "NEW" if number % 7 else "LOST", "note": note.strip()}

    broker.create_topic("parcels", 3)
    Api(http.url).register("parcels-value", PARCELS["AVRO"])
    for number in range(28):
        http.post(
            "topics/parcels/records",
            {"records": [{"key": f"parcel-{1040 + number}", "value": {"typed": parcel(number)}}]},
        )
    transact(broker, "depot-1", "parcels", json.dumps(parcel(28)), end="abort")
    transact(broker, "depot-2", "parcels", json.dumps(parcel(29)), end=None)
    page.set_viewport_size({"width": 1200, "height": 900})
    page.goto("/topics/parcels")

    expect(page.locator("td.value").nth(14)).to_be_in_viewport(ratio=1)
    expect(page.locator("tr.marker")).to_have_count(0)
    page.locator("td.value summary").nth(2).click()
    expect(page.locator(".expanded .json-name")).to_have_count(3)
    check_screen(page, tmp_path / "records")
    page.get_by_text("More filters").click()
    page.get_by_label("Show transaction markers").check()
    check_screen(page, tmp_path / "filters")
    press(page, "Search")
    expect(page.locator("tr.marker")).to_have_count(1)
