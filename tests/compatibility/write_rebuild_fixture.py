"""Writes a log and a database in the middle of a `Processor`'s rebuild. Never regenerate an archive.

python -m tests.compatibility.write_rebuild_fixture ARCHIVE

Before the group was deleted, the order `jam` succeeded in a retry step, and `cake` became a dead letter and was
redriven. The new database has only the row of `tea`.
"""

import sys
import tarfile
import tempfile
from contextlib import suppress
from pathlib import Path

from exactlog.eos import Processor
from exactlog.testing import Broker
from tests.compatibility.write_processor_fixture import bill
from tests.conformance.eos.test_refill import redrive
from tests.http.support import with_client


def run_with_retries(broker, database, handle=bill, *, refill=False):
    options = {"group": "billing", "topics": ["orders"], "database": f"sqlite:///{database}", "batch_records_max": 1}
    failures = {"retries": 0, "retry_delays_s": [1], "dead_letter_topic": "failed", "clock": broker.clock}
    Processor(broker.client_config(), handle=handle, **options, **failures).run(follow=False, refill=refill)


def failing(error, *items):
    def handle(order, transaction):
        if order.value() in items:
            raise error
        bill(order, transaction)

    return handle


def start_rebuild(broker, database):
    for topic in ("orders", "invoices"):
        broker.create_topic(topic)
    for item in ("tea", "jam", "cake"):
        broker.produce("orders", item)
    with tempfile.TemporaryDirectory() as folder:
        run_with_retries(broker, Path(folder, "lost.db"), failing(ValueError, b"jam", b"cake"))
        broker.clock.advance_ms(2_000)
        run_with_retries(broker, Path(folder, "lost.db"), failing(ValueError, b"cake"))
    with_client(broker.bootstrap_servers, redrive)
    with_client(broker.bootstrap_servers, lambda client: client.delete_group("billing"))
    with suppress(KeyboardInterrupt):
        run_with_retries(broker, database, failing(KeyboardInterrupt, b"jam"))


if __name__ == "__main__":
    with tarfile.open(sys.argv[1], "w:gz") as archive, tempfile.TemporaryDirectory() as folder:
        with Broker(data_dir=Path(folder, "data")) as broker:
            start_rebuild(broker, Path(folder, "shop.db"))
        for path in sorted(Path(folder).iterdir()):
            archive.add(path, path.name)
