"""Writes a log and a database with the copies of two passes. Never regenerate an archive.

python -m tests.compatibility.write_passes_fixture ARCHIVE

Each pass has left a waiting timeout for the order `tea`, and a waiting retry of `jam`.
"""

import sys
import tarfile
import tempfile
from pathlib import Path

from exactlog.eos import Processor
from exactlog.testing import Broker
from tests.compatibility.write_processor_fixture import bill
from tests.http.support import with_client


def run_shop(broker, database, failing=None):
    def handle(record, transaction):
        if record.value() == failing:
            raise ValueError
        if record.topic() == "orders":
            transaction.send("timeouts", record.value())
        else:
            bill(record, transaction)

    options = {"group": "billing", "topics": ["orders", "timeouts"], "database": f"sqlite:///{database}"}
    delays = {"retry_delays_s": [600], "delays_s": {"timeouts": 600}, "clock": broker.clock}
    Processor(broker.client_config(), handle=handle, **options, **delays).run(follow=False)


if __name__ == "__main__":
    with tarfile.open(sys.argv[1], "w:gz") as archive, tempfile.TemporaryDirectory() as folder:
        with Broker(data_dir=Path(folder, "data")) as broker, tempfile.TemporaryDirectory() as lost:
            for topic in ("orders", "timeouts", "invoices"):
                broker.create_topic(topic)
            for item in ("tea", "jam"):
                broker.produce("orders", item)
            run_shop(broker, Path(lost, "shop.db"), b"jam")
            with_client(broker.bootstrap_servers, lambda client: client.delete_group("billing"))
            run_shop(broker, Path(folder, "shop.db"), b"jam")
        for path in sorted(Path(folder).iterdir()):
            archive.add(path, path.name)
