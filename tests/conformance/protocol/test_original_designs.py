"""The configuration in docs/reference/related-systems.md has the effects that the page states."""

import re

from exactlog.testing import Broker
from tests.architecture.tree import PROJECT
from tests.support.raw_client import RawClient
from tests.support.raw_transactions import TransactionalProducer, describe
from tests.support.waiting import wait_until

PAGE = (PROJECT / "docs/reference/related-systems.md").read_text(encoding="utf-8")
SETTINGS = dict(re.findall(r"^\| `(\S+)=(\S+)` \|", PAGE.partition("## Behave like the original")[2], re.MULTILINE))


def test_each_write_has_its_commit_file_when_it_returns_and_keeps_it(tmp_path):
    with Broker(data_dir=tmp_path, config=SETTINGS) as broker:
        broker.produce("orders", "first")
        (log,) = (path for path in tmp_path.rglob("_delta_log") if "orders" in str(path.relative_to(tmp_path)))

        def versions():
            return sorted(int(path.stem) for path in log.glob("*.json") if path.stem.isdigit())

        for newest in range(versions()[-1] + 1, 35):
            broker.produce("orders", "tea")
            assert versions() == list(range(newest + 1))
        wait_until(lambda: list(log.glob("*.checkpoint*")))


def test_long_timeout_is_lowered_to_the_maximum():
    with Broker(config=SETTINGS) as broker, RawClient(broker.port) as raw:
        assert TransactionalProducer(raw, "slow", timeout_ms=86_400_000).init() == 0

        assert describe(raw, "slow").transaction_timeout_ms == 900_000
