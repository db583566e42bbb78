"""Behind a slow, silent or meddling proxy, a load or an export is exact or fails with the cause."""

import gzip
import itertools
import re
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from urllib.request import Request, urlopen

import pytest

from exactlog.cli.exit_codes import ExitCode
from exactlog.core.model.errors import ExactlogError
from exactlog.core.text.decoding import InputError
from exactlog.pipeline import bucket_waits
from exactlog.pipeline.load.sources import find_files, open_local
from exactlog.pipeline.locations import StorageError, parse_location
from exactlog.testing import Broker
from tests.peers.cloud_emulators import FakeGcs, running_fake_gcs
from tests.peers.gate import skip_without_peer
from tests.peers.seaweedfs import running_seaweedfs
from tests.peers.toolchain import require_tools
from tests.support.bad_links import CSV, EMPTY_PAGE, NOT_FOUND, PAGE, STATIC_PAGE, new_job, open_link
from tests.support.export_targets import Delta
from tests.support.http_relay import CUT, SILENCE, STALL, Page, http_relay
from tests.support.waiting import wait_until

pytestmark = pytest.mark.peer

JOBS = ["load", "delta-upsert", "iceberg-append"]
PAGES = {"page": PAGE, "static": STATIC_PAGE, "empty": EMPTY_PAGE, "404": NOT_FOUND, "cut": CUT}
DENIED = Page(403, b"<Error><Code>AccessDenied</Code><Message>Access Denied</Message></Error>")
NORTH = r"GET .*prefix=in/north/(&|$)"
# A test run in the background would pass on an ignored SIGINT.
PROGRAM = """
import signal, sys
from exactlog.cli.main import main
signal.signal(signal.SIGINT, signal.default_int_handler)
sys.exit(main())
"""


@pytest.fixture(scope="module")
def server():
    with skip_without_peer(), running_seaweedfs() as running:
        yield running


@pytest.fixture
def link(server, monkeypatch, tmp_path):
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))
    with open_link(server, monkeypatch) as opened:
        yield opened


@pytest.fixture
def broker():
    with Broker(config={"in.memory": True}) as running:
        yield running


@pytest.mark.parametrize(
    ("name", "request_pattern", "page"),
    [
        ("load", r"GET .*b\.csv", "cut"),
        ("load", r"GET .*b\.csv", "page"),
        ("load", r"b\.csv", "page"),
        ("load", r"b\.csv", "static"),
        ("load", r"b\.csv", "empty"),
        ("load", NORTH, "404"),
        ("load", NORTH, "page"),
        ("load", ".", "page"),
        ("delta-upsert", r"GET .*marks/.*json", "cut"),
        ("delta-upsert", r"GET .*table/part-", "cut"),
        ("delta-upsert", r"HEAD .*1\.json", "empty"),
        ("delta-upsert", r"PUT .*table/part-", "page"),
        ("delta-upsert", r"PUT .*marks/.*parquet", "page"),
        ("delta-upsert", r"PUT .*marks/.*json", "page"),
        ("iceberg-append", r"GET .*/snap-", "cut"),
        ("iceberg-append", r"PUT .*/snap-", "page"),
        ("iceberg-append", r"PUT .*-m0\.avro", "page"),
        ("iceberg-append", r"PUT .*/0.*metadata\.json", "page"),
        ("iceberg-append", r"PUT .*/v\d\.metadata\.json", "page"),
        ("iceberg-append", r"PUT .*/part-", "page"),
        ("iceberg-upsert", r"PUT .*/data/part-", "page"),
    ],
)
def test_job_fails_while_a_proxy_meddles_and_is_exact_afterwards(link, broker, name, request_pattern, page):
    job = new_job(name, link, broker)
    link.respond(request_pattern, PAGES[page])

    with pytest.raises(ExactlogError) as raised:
        job.run()

    assert "proxy may have responded" in f"{raised.value} {raised.value.hint}"
    link.heal()
    job.run()
    job.check()


@pytest.mark.parametrize("number", range(5))
def test_upsert_is_exact_after_any_one_empty_download_of_its_last_commit(link, broker, number):
    job = new_job("delta-upsert", link, broker)
    downloads = itertools.count()
    link.relay.page = lambda method, target: (
        EMPTY_PAGE if method == "GET" and target.endswith("01.json") and next(downloads) == number else None
    )

    with suppress(StorageError):
        job.run()

    link.heal()
    assert next(downloads) > number
    job.run()
    job.check()


@pytest.mark.parametrize("has_feed", ["false", "true"])  # With a change feed, the export writes the commit itself.
def test_delta_commit_that_a_proxy_swallows_has_an_unknown_outcome(link, broker, has_feed):
    job = new_job("delta-upsert", link, broker)
    Delta(f"{link.url}/table").table().alter.set_table_properties({"delta.enableChangeDataFeed": has_feed})
    link.respond("PUT .*_delta_log", STATIC_PAGE)

    with pytest.raises(ExactlogError) as raised:
        job.run()

    assert raised.value.code == "outcome-unknown"
    link.heal()
    job.run()
    job.check()


@pytest.mark.parametrize(
    ("name", "request_pattern", "page"),
    [
        ("load", "list-type", "page"),
        ("load", "list-type", "404"),
        ("delta-upsert", r"GET .*_delta_log/0", "404"),
        ("delta-upsert", r"GET .*_delta_log/0", "page"),
        ("delta-upsert", r"HEAD .*marks/.*json", "404"),
    ],
)
def test_job_is_exact_after_one_response_that_suggests_a_missing_or_invalid_file(
    link, broker, name, request_pattern, page
):
    job = new_job(name, link, broker)
    link.respond(request_pattern, PAGES[page], times=1)

    job.run()

    assert link.hits == 1
    job.check()


@pytest.mark.parametrize(
    ("source", "message"), [("none", "does not exist"), ("in/*.json", "names no file"), ("in", "was replaced")]
)
def test_error_of_a_load_that_a_proxy_can_cause_says_so(link, source, message):
    link.put("in/a.csv")
    link.relay.page = lambda method, target: (
        link.put("in/a.csv", CSV * 2) if method == "GET" and target.endswith("a.csv") else None
    )

    with (
        pytest.raises(InputError, match=message) as raised,
        open_local(find_files([f"{link.url}/{source}"])[0].location),
    ):
        pass

    assert "run the job again first" in raised.value.hint


def test_error_for_a_missing_local_directory_blames_no_proxy(tmp_path):
    with pytest.raises(InputError, match="does not exist") as raised:
        find_files([str(tmp_path / "none")])

    assert not raised.value.hint


@pytest.mark.parametrize("page", [PAGE, EMPTY_PAGE, CUT, Page(200, CSV * 2)], ids=["page", "empty", "cut", "long"])
def test_one_response_of_the_wrong_size_is_requested_again(link, page):
    link.put("file")
    link.respond("GET", page, times=1)

    assert (parse_location(f"{link.url}/file").read(), link.hits) == (CSV, 1)


@pytest.mark.parametrize("content", [b"", b"\xff", b"a\xff", b"a\xfe", b"a\xfd", b"a\0"])
def test_object_with_any_last_byte_is_read(link, content):
    link.put("file", content)

    assert parse_location(f"{link.url}/file").read() == content


def test_object_is_read_from_a_store_that_sends_no_etag(link):
    link.put("in/file")
    link.relay.edit = lambda sent: sent._replace(headers=[each for each in sent.headers if each[0].lower() != "etag"])

    assert parse_location(f"{link.url}/in/file").read() == CSV


def test_object_of_type_html_is_read_by_keys_that_may_not_list(link, server):
    server.client.put_object(Bucket=link.bucket, Key="file", Body=CSV, ContentType="text/html")
    link.respond("list-type", DENIED)

    assert parse_location(f"{link.url}/file").read() == CSV


@pytest.mark.parametrize("page", [PAGE, NOT_FOUND], ids=["page", "404"])
@pytest.mark.parametrize(("request_pattern", "count"), [("list-type", 1), ("continuation-token", 1001)])
def test_listing_that_a_proxy_ends_once_is_whole(link, page, request_pattern, count):
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(link.put, (f"in/{number}" for number in range(count))))
    link.respond(request_pattern, page, times=1)

    assert (len(parse_location(f"{link.url}/in").list_files()), link.hits) == (count, 1)


def test_listing_fails_while_every_request_gets_404(link):
    link.respond(".", NOT_FOUND)

    with pytest.raises(StorageError, match="404"):
        parse_location(f"{link.url}/in").list_files()


def test_missing_directory_and_missing_bucket_have_no_files(link):
    assert parse_location(f"{link.url}/none").list_files() == []
    assert parse_location(link.url).list_files() == []
    assert parse_location("s3://no-such-bucket/none").list_files() == []


@pytest.mark.parametrize("name", JOBS)
def test_job_is_exact_with_a_bare_404_for_empty_prefixes_and_keys_for_one_prefix(link, broker, name):
    link.relay.edit = lambda sent: Page(404, b"") if b"<KeyCount>0<" in sent.body else sent
    link.respond(rf"^\w+ /{link.bucket}/?$", DENIED)
    link.put("in/empty/", b"")
    job = new_job(name, link, broker)

    job.run()

    job.check()
    assert parse_location(f"{link.url}/none").list_files() == []


@pytest.mark.parametrize("page", [NOT_FOUND, Page(200, b"<ListBucketResult/>")], ids=["404", "no-keys"])
def test_load_skips_an_empty_directory_that_only_its_parent_lists(link, page):
    link.put("in/a.csv")
    link.put("in/north/", b"")
    link.respond(NORTH, page)

    assert [file.name for file in find_files([f"{link.url}/in"])] == ["a.csv"]
    assert link.hits


@pytest.mark.parametrize("page", [PAGE, NOT_FOUND], ids=["page", "404"])
@pytest.mark.parametrize(("source", "longest"), [("in", 8), ("in/**/*.csv", 8), ("*", 3)])
def test_load_finds_all_files_or_fails_after_any_short_run_of_pages_for_listings(link, page, source, longest):
    """A longer run at the top of a bucket hides every key, which is what an empty bucket looks like."""
    names = ["in/a.csv", "in/north/b.csv", "in/south/c.csv", "top.csv"][: 4 if source == "*" else 3]
    for name in names:
        link.put(name)

    for length in range(1, longest + 1):
        for first in itertools.count():
            listings = itertools.count()
            link.relay.page = lambda _, target, run=range(first, first + length), listings=listings: (
                page if "list-type" in target and next(listings) in run else None
            )
            with suppress(ExactlogError):
                assert len(find_files([f"{link.url}/{source}"])) == len(names), (first, length)
            if next(listings) <= first:
                break


@pytest.mark.parametrize("source", ["in", "in/**/*.csv"])
def test_load_accepts_real_empty_directories_for_which_no_listing_has_a_key(link, source):
    link.put("in/a.csv")
    link.put("in/north/east/", b"")
    link.respond(r"GET (?!.*delimiter).*prefix=in/north/|prefix=in/north/east/", Page(200, b"<ListBucketResult/>"))

    assert [file.name for file in find_files([f"{link.url}/{source}"])] == ["a.csv"]
    assert link.hits


@pytest.fixture
def versioned(link, server):
    server.client.put_bucket_versioning(Bucket=link.bucket, VersioningConfiguration={"Status": "Enabled"})
    return link


def test_directory_of_a_versioned_bucket_is_not_taken_for_an_empty_file(versioned):
    versioned.put("day.csv/part-0.csv")
    versioned.put("empty.csv", b"")

    found = [[file.name for file in find_files([f"{versioned.url}/{name}"])] for name in ("day.csv", "empty.csv")]

    assert found == [["part-0.csv"], ["empty.csv"]]


def test_emptied_directories_share_one_recursive_listing(versioned, server):
    for day in range(6):
        versioned.put(f"in/{day}/a.csv")
    for day in range(5):
        server.client.delete_object(Bucket=versioned.bucket, Key=f"in/{day}/a.csv")
    listings = []
    versioned.relay.page = lambda _, target: listings.append(target) if "list-type" in target else None

    assert [file.name for file in find_files([f"{versioned.url}/in/*/*.csv"])] == ["5/a.csv"]
    assert sum("delimiter" not in target for target in listings) == 1


def test_table_above_an_object_is_noticed_unless_listing_it_is_denied(link):
    link.put("table/_delta_log/0.json")
    link.put("table/day=1/a.parquet")
    source = [f"{link.url}/table/day=1/a.parquet"]

    with pytest.raises(InputError, match="Delta"):
        find_files(source)
    link.respond("list-type", Page(500))
    with pytest.raises(StorageError):
        find_files(source)
    link.respond("list-type", DENIED)
    assert len(find_files(source)) == 1


@pytest.mark.parametrize("name", JOBS)
def test_job_on_a_slow_link_is_exact_without_a_warning(link, broker, caplog, name):
    job = new_job(name, link, broker)
    link.relay.bytes_per_s = 62_500

    job.run()

    job.check()
    assert "has not completed" not in caplog.text


@pytest.mark.parametrize(
    ("name", "request_pattern", "page"),
    [
        ("load", ".", SILENCE),
        ("load", r"GET .*b\.csv", STALL),
        ("delta-upsert", "PUT .*staging", SILENCE),
        ("delta-upsert", "GET .*table/part-", STALL),
        ("delta-upsert", "PUT .*_delta_log", SILENCE),
        ("iceberg-append", "PUT .*/snap-", SILENCE),
    ],
)
def test_silent_bucket_is_reported_and_the_job_fails_in_the_end(
    link, broker, caplog, monkeypatch, *, name, request_pattern, page
):
    job = new_job(name, link, broker)
    monkeypatch.setattr(bucket_waits, "WARNING_S", 1.0)
    link.respond(request_pattern, page)

    with ThreadPoolExecutor(1) as pool:
        outcome = pool.submit(job.run)
        try:
            assert link.relay.has_gone_silent.wait(120)
            caplog.clear()
            wait_until(lambda: f"the bucket {link.bucket} has not completed" in caplog.text)
        finally:
            link.relay.has_ended.set()  # The relay closes the connection, as the client's timeout would.
        with pytest.raises(ExactlogError, match=link.bucket):
            outcome.result()

    link.heal()
    job.run()
    job.check()


@pytest.mark.parametrize(
    ("name", "silent_from", "signals"),
    [
        ("load", "list-type", [signal.SIGINT]),
        ("load", r"GET .*b\.csv", [signal.SIGINT]),
        ("delta-upsert", "PUT .*staging", [signal.SIGINT]),
        ("delta-upsert", "PUT .*_delta_log", [signal.SIGTERM] * 2),
        ("iceberg-append", "PUT .*/part-", [signal.SIGTERM] * 2),
        ("iceberg-append", "GET .*/snap-", [signal.SIGINT]),
    ],
)
def test_signal_ends_a_command_while_the_bucket_is_silent(link, broker, name, silent_from, signals):
    if name != "load":
        with skip_without_peer():
            require_tools("java")
    job = new_job(name, link, broker)
    link.respond(silent_from, SILENCE)
    command = [sys.executable, "-c", PROGRAM, "-b", broker.bootstrap_servers, "pipeline", *job.arguments]

    with subprocess.Popen(command) as process:
        try:
            wait_until(lambda: link.relay.has_gone_silent.is_set() or process.poll() is not None, timeout_s=400)
            link.respond(".", SILENCE)
            for number in signals:
                with pytest.raises(subprocess.TimeoutExpired):  # The pause keeps the kernel from merging two signals.
                    process.wait(1)
                process.send_signal(number)
            assert process.wait(45) == ExitCode.INTERRUPTED  # That is less than the request's own timeout.
        finally:
            process.kill()

    link.heal()
    job.run()
    job.check()


def test_short_download_from_google_is_accepted_only_for_an_object_that_google_decompresses(broker, monkeypatch):
    content = b"a,b\n1,2\n"
    unpacked = (("x-guploader-response-body-transformations", "gunzipped"),)  # The emulator omits this header.
    with skip_without_peer(), running_fake_gcs() as google, http_relay(google.port) as relay:
        bucket = google.create_bucket()
        uploads = f"http://127.0.0.1:{google.port}/upload/storage/v1/b/{bucket}/o?uploadType=media"
        for query, body in {"packed.csv&contentEncoding=gzip": gzip.compress(content), "cut.csv": content * 2}.items():
            urlopen(Request(f"{uploads}&name={query}", body), timeout=60).close()
        FakeGcs(relay.server_port).export(monkeypatch)
        relay.edit = lambda page: page._replace(headers=page.headers + unpacked) if page.body == content else page
        relay.page = lambda _, target: Page(200, content) if re.search(r"cut\.csv.*alt=media", target) else None

        # Arrow holds Python's lock while it requests metadata, so the relay could not respond in the same process.
        load = [sys.executable, "-c", PROGRAM, "-b", broker.bootstrap_servers, "pipeline", "load"]
        packed, cut = (
            subprocess.run(
                [*load, f"gs://{bucket}/{name}.csv", name], capture_output=True, text=True, timeout=120, check=False
            )
            for name in ("packed", "cut")
        )

    assert '"records":1,' in packed.stdout, packed.stderr
    assert "only 8 of its 16 bytes" in cut.stderr
