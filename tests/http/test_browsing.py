"""Reading and searching all partitions of a topic, in the API and on the console's pages."""

import html
import random
import re
from urllib.parse import urlencode, urljoin

import pytest

from exactlog.client import NewRecord, TopicPartition
from exactlog.core.codec.compression import Compression
from exactlog.http import limits
from exactlog.http.operations import browsing
from exactlog.testing import Broker
from tests.http.support import Http, transact, with_client
from tests.support.waiting import wait_until


def pages(http, topic, **query):
    """Follow `next_cursor` to the end, and return the records of each page."""
    found, parameters = [], query
    while True:
        reply = http.get(f"topics/{topic}/records?{urlencode(parameters)}")
        assert reply.status == 200, reply
        found.append(reply.json["records"])
        assert (reply.json["next_cursor"] is None) == (reply.json["remaining"] == 0)
        if reply.json["next_cursor"] is None:
            return found
        assert reply.json["scanned"] > 0
        parameters = {"cursor": reply.json["next_cursor"], "limit": query.get("limit", 100)}


def values(http, topic, **query):
    return [record["value"] for page in pages(http, topic, **query) for record in page]


def console_offsets(http, path):
    """Follow a page's links to the next one, and return the offsets on each."""
    found = []
    while path:
        page = http.get(path).body.decode()
        found.append([int(offset) for offset in re.findall(r'id="record-0-(\d+)"', page)])
        link = re.search(r'rel="next" href="([^"]*)"', page)
        path = link and urljoin(path, html.unescape(link[1]))
    return found


def produce(broker, topic, batches):
    """Write each `(partition, records, compression)` as one batch."""

    async def work(client):
        for partition, records, compression in batches:
            await client.produce(topic, records, partition=partition, compression=compression)

    with_client(broker.bootstrap_servers, work)


def fill(broker, topic, *, is_in_time_order):
    """Spread 400 records over three of four partitions, in batches of all sizes and codecs. Return them in order."""
    broker.create_topic(topic, 4, config={"segment.bytes": 4_000, "retention.ms": -1})
    choose, records = random.Random(7), []
    for number in range(400):
        headers = ((("trace", b"t%d" % (number % 3)),), (("empty", None),), ())[number % 7 % 3]
        time = 1_000 + number if is_in_time_order else choose.randrange(1_000, 1_400)
        records.append(NewRecord(b"value-%03d" % number + b"." * 40, b"key-%d" % (number % 11), headers, time))
    batches, waiting = [], {0: [], 1: [], 3: []}
    for record in records:
        waiting[partition := choose.choice([0, 1, 3])].append(record)
        if choose.random() < 0.1:
            batches.append((partition, waiting[partition], choose.choice(list(Compression))))
            waiting[partition] = []
    produce(broker, topic, batches + [(partition, rest, Compression.NONE) for partition, rest in waiting.items()])
    return records


@pytest.fixture(scope="module")
def written(broker):
    return {name: fill(broker, name, is_in_time_order=name == "in-order") for name in ("in-order", "shuffled")}


FILTERS = {
    "all": ({}, lambda each: True),
    "key": ({"key": "key-1"}, lambda each: each.key == b"key-1"),
    "value": ({"contains": "ue-12"}, lambda each: b"ue-12" in each.value),
    "text-in-key": ({"contains": "key-1"}, lambda each: each.key in {b"key-1", b"key-10"}),
    "text-in-header": ({"contains": "t2"}, lambda each: ("trace", b"t2") in each.headers),
    "header": ({"header": "empty"}, lambda each: ("empty", None) in each.headers),
    "header-value": ({"header": "trace=t1"}, lambda each: ("trace", b"t1") in each.headers),
    "times": ({"since": 1_100, "until": "1970-01-01T00:00:01.2Z"}, lambda each: 1_100 <= each.timestamp_ms < 1_200),
    "both": ({"since": 1_300, "key": "key-2"}, lambda each: each.timestamp_ms >= 1_300 and each.key == b"key-2"),
}


@pytest.mark.sample(4)
@pytest.mark.parametrize("order", ["newest", "oldest"])
@pytest.mark.parametrize("name", FILTERS)
def test_pages_hold_each_match_once_even_if_every_page_runs_out_of_time(http, written, monkeypatch, name, order):
    query, matches = FILTERS[name]
    monkeypatch.setattr(browsing, "_CHUNK_BYTES", 1_500)
    in_order, shuffled = ([each.value.decode() for each in records if matches(each)] for records in written.values())
    expected = in_order if order == "oldest" else in_order[::-1]

    assert values(http, "in-order", order=order, limit=37, **query) == expected
    assert sorted(values(http, "shuffled", order=order, limit=37, **query)) == shuffled
    monkeypatch.setattr(limits, "SEARCH_S_MAX", 0)
    assert values(http, "in-order", order=order, **query) == expected
    assert expected


def test_isolation_decides_on_open_and_aborted_records(broker, http, topic):
    transact(broker, topic, topic, "kept", end="commit")
    transact(broker, topic, topic, "dropped", end="abort")
    transact(broker, topic, topic, "pending", end=None)
    http.append(topic, "blocked")

    assert values(http, topic) == values(http, topic, order="oldest") == ["kept"]
    assert values(http, topic, isolation="read_uncommitted", limit=1) == ["blocked", "pending", "dropped", "kept"]


def test_cursor_ignores_new_records_backwards_and_follows_them_forwards(http, topic):
    http.append(topic, "a", "b")
    newest = http.get(f"topics/{topic}/records?limit=1").json
    oldest = http.get(f"topics/{topic}/records?order=oldest").json
    http.request("PATCH", f"topics/{topic}", {"partitions": 2})
    http.append(topic, "c", partition=1)

    assert values(http, topic, cursor=newest["next_cursor"]) == ["a"]
    assert values(http, topic, cursor=oldest["tail_cursor"]) == values(http, topic, partition=1) == ["c"]


def test_cursor_is_rejected_if_it_is_cut_or_belongs_to_another_read(broker, http, topic):
    http.append(topic, "a", "b")
    cursor = http.get(f"topics/{topic}/records?limit=1").json["next_cursor"]
    broker.create_topic(f"{topic}-other")

    for query in (f"cursor={cursor[:-3]}", "cursor=%C3%A9", f"cursor={cursor}&order=oldest", f"cursor={cursor}&key=k"):
        assert http.get(f"topics/{topic}/records?{query}").problem == (400, "usage")
    assert http.get(f"topics/{topic}/records?since=2026-13-01").problem == (400, "usage")
    assert http.get(f"topics/{topic}-other/records?cursor={cursor}").problem == (400, "usage")
    assert values(http, topic, cursor=cursor, order="newest") == ["a"]


def test_console_reads_from_a_typed_time_and_rejects_an_ambiguous_one(http, topic):
    ten_ms = 1_606_471_200_000  # 2020-11-27T10:00:00Z
    http.post(f"topics/{topic}/records", {"records": [{"timestamp": ten_ms + step} for step in (-1, 0, 1)]})

    for since in ("2020-11-27 10:00", " 2020-11-27T11:00+01:00", ten_ms):
        assert console_offsets(http, f"/topics/{topic}?{urlencode({'since': since, 'key': ''})}") == [[1, 2]]
    for since in ("2020", ten_ms // 1000, "11/27/2020", "2020-13-01"):
        assert http.get(f"/topics/{topic}?since={since}").status == 400


@pytest.mark.parametrize("order", ["newest", "oldest"])
def test_console_turns_pages_in_both_directions_on_a_trimmed_topic(broker, http, topic, monkeypatch, order):
    monkeypatch.setattr("exactlog.http.console.record_pages.ROWS", 3)
    http.request("PATCH", f"topics/{topic}", {"partitions": 3})
    now_ms = broker.clock.now_ms()
    for partition, steps in ((0, range(5)), (2, range(5, 10))):
        batch = [NewRecord(b"", timestamp_ms=now_ms + step) for step in steps]
        produce(broker, topic, [(partition, batch, Compression.NONE)])
    with_client(broker.bootstrap_servers, lambda it: it.delete_records({TopicPartition(topic, n): 1 for n in (0, 2)}))

    def walk(path, direction):
        found = []
        while True:
            page = http.get(path).body.decode()
            found.append(re.findall(r'id="record-(\d-\d)"', page))
            if not (link := re.search(rf'rel="{direction}" href="([^"]*)"', page)):
                return found, path
            path = urljoin(path, html.unescape(link[1]))

    forwards, last = walk(f"/topics/{topic}?order={order}", "next")
    backwards, first = walk(last, "prev")

    records = [f"{partition}-{offset}" for partition in (0, 2) for offset in range(1, 5)]
    records = records if order == "oldest" else records[::-1]
    assert forwards == backwards[::-1] == walk(first, "next")[0] == [records[:3], records[3:6], records[6:]]


def test_newest_first_ends_at_the_log_start(broker, http, topic):
    assert pages(http, topic) == [[]]
    http.append(topic, "a", "b", "c", "d")
    cursor = http.get(f"topics/{topic}/records?limit=1").json["next_cursor"]
    with_client(broker.bootstrap_servers, lambda client: client.delete_records({TopicPartition(topic, 0): 2}))

    assert values(http, topic, cursor=cursor) == ["c"]
    assert http.get(f"/topics/{topic}/record?partition=0&offset=1").status == 410


@pytest.mark.slow
def test_large_records_are_paged_from_the_newest(broker, http, topic):
    produce(broker, topic, [(0, [NewRecord(b"x" * 900_000)] * 22, Compression.NONE)])
    newest_first = list(reversed(range(22)))

    assert [[each["offset"] for each in page] for page in pages(http, topic)][:2] == [
        newest_first[:5],
        newest_first[5:10],
    ]
    assert console_offsets(http, f"/topics/{topic}") == [newest_first[:19], newest_first[19:]]
    version = http.read(topic, "from=end").json["version"]
    assert console_offsets(http, f"/topics/{topic}?version={version}") == [newest_first[:19], newest_first[19:]]


def test_version_is_paged_across_aborted_records(broker, http, topic):
    http.append(topic, *["kept"] * 60)
    transact(broker, topic, topic, *["dropped"] * 300, end="abort")
    version = http.read(topic, "from=end").json["version"]
    http.append(topic, "later")

    assert console_offsets(http, f"/topics/{topic}?version={version}") == [[*range(59, 9, -1)], [*range(9, -1, -1)]]


def test_compacted_topic_is_paged_across_its_gaps():
    with Broker(http=True, config={"flush.mode": "none"}) as broker:
        http = Http(broker.http_url)
        config = {"cleanup.policy": "compact", "segment.bytes": 2_000, "min.cleanable.dirty.ratio": 0.0}
        broker.create_topic("t", config=config)
        for keys in (["hot"] * 200, range(30), *[["hot"] * 200] * 3, range(30, 60), ["hot"] * 200, ["end"] * 200):
            http.post("topics/t/records", {"records": [{"key": str(key), "value": str(key)} for key in keys]})
        wait_until(lambda: broker.clock.advance_ms(20_000) or len(http.values("t", "limit=1000")) == 261)
        offsets = [each["offset"] for each in http.read("t", "limit=1000").json["records"]]

        assert values(http, "t", limit=30)[::-1] == values(http, "t", order="oldest") == http.values("t", "limit=1000")
        assert console_offsets(http, "/topics/t") == [offsets[::-1][at : at + 50] for at in range(0, 261, 50)]
        assert http.get("/topics/t/record?partition=0&offset=500").status == 404


@pytest.mark.parametrize(
    ("value", "shown"),
    [
        (
            b'{"n":1.10,"big":123456789012345678901,"n":[]}',
            '{\n  "n": 1.10,\n  "big": 123456789012345678901,\n  "n": []\n}',
        ),
        (b"{not JSON <b>", "{not JSON <b>"),
        (b"[" * 5_000 + b"]" * 5_000, "[" * 5_000 + "]" * 5_000),
        (b"\xff\x00\x01\x02\x03", "ff000102 03"),
        (b"", ""),
    ],
    ids=["json", "text", "deep", "binary", "empty"],
)
def test_record_page_shows_the_whole_value_and_the_download_has_its_bytes(broker, http, topic, value, shown):
    produce(broker, topic, [(0, [NewRecord(b"first"), NewRecord(value)], Compression.GZIP)])

    page = http.get(f"/topics/{topic}/record?partition=0&offset=1").body.decode()
    download = http.get(f"/topics/{topic}/download?partition=0&offset=1")

    assert html.unescape(re.search(r'id="value"[^>]*><bdi>([^<]*)</bdi>', page)[1]) == shown
    assert (download.body, download.headers["content-type"]) == (value, "application/octet-stream")
    assert http.get(f"/topics/{topic}/download?partition=0&offset=1&part=key").status == 404
