"""A redrive on an Apache Kafka that deletes idle offsets after one minute."""

import json
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime

import pytest

from exactlog.cli.main import main
from exactlog.eos import Processor
from tests.conformance.eos.client_adapters import Judge
from tests.http.support import with_client
from tests.peers.apache_kafka import ApacheKafka, kafka_jars
from tests.peers.gate import skip_without_peer
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.xdist_group("kafka"), pytest.mark.peer]


@pytest.fixture
def address():
    with skip_without_peer():
        kafka_jars()
    expiry = {"offsets.retention.minutes": "1", "offsets.retention.check.interval.ms": "1000"}
    with ApacheKafka(properties=expiry) as kafka:
        yield kafka.bootstrap_servers


def test_redrive_after_its_progress_has_expired_needs_a_start(address, capsys):
    judge = Judge(address)
    for topic in ("orders", "invoices", "failed"):
        judge.create_topic(topic)

    def bill(order, transaction):
        assert order.headers(), "only a redriven order succeeds"
        transaction.send("invoices", order.value())

    def fail(*orders):
        judge.fill("orders", orders)
        wait_until(lambda: orders[-1] in judge.values("failed"))

    def redrive(*arguments):
        code = main(["group", "redrive", "billing", "--topic", "failed", "--json", "-b", address, *arguments])
        output = capsys.readouterr()
        return output.err if code else json.loads(output.out)["resent"]

    def progress():
        return with_client(address, lambda client: client.list_committed_offsets("billing.exactlog-redrive"))

    options = {"group": "billing", "topics": ["orders"], "dead_letter_topic": "failed", "retries": 0}
    billing = Processor({"bootstrap.servers": address}, handle=bill, **options)
    with ThreadPoolExecutor() as threads:
        threads.submit(billing.run)
        try:
            fail(b"1", b"2", b"3")
            assert redrive() == 3
            redriven_at = datetime.now(UTC)
            wait_until(progress)
            fail(b"4")
            wait_until(lambda: not progress(), timeout_s=180)

            assert "--from start" in redrive()
            assert "--from start" in redrive("--dry-run")
            assert redrive("--from", "start", "--dry-run") == 4
            assert redrive("--from", f"@{redriven_at.isoformat(timespec='milliseconds')}") == 1
            assert redrive() == 0
            wait_until(lambda: b"4" in judge.values("invoices"))
        finally:
            billing.stop()

    assert judge.values("invoices") == [b"1", b"2", b"3", b"4"]
