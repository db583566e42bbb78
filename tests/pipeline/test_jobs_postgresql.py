"""The Spark jobs on a PostgreSQL store."""

import logging
from datetime import UTC, datetime, timedelta

import pytest

from exactlog.core.model.errors import NotFoundError, UnsupportedError
from exactlog.errors import StoreAccessError
from exactlog.journal import Journals
from exactlog.pipeline import compact_store, export_journals, purge_expired, replicate_journals, verify_store
from exactlog.testing import Broker
from tests.peers.postgresql import PASSWORD

pytestmark = [pytest.mark.peer, pytest.mark.slow]

TOPIC = "flights"


def test_jobs_replicate_export_purge_and_verify_without_showing_the_password(spark, postgresql, tmp_path, caplog):
    caplog.set_level(logging.DEBUG, "exactlog")
    url, shown = postgresql.create_database(), []
    with Broker() as broker:
        broker.create_topic(TOPIC, partitions=2)
        with Journals.open_sync(f"kafka://{broker.bootstrap_servers}") as journals:
            for number in range(6):
                journals[TOPIC, f"over-{number}"].append(["x", b"y"], expire_after="1 minute")
            journals[TOPIC, "kept"].append(["x", "y"])
        given = {"store": url, "progress": shown.append}
        log = {"bootstrap": broker.bootstrap_servers, **given}
        soon = datetime.now(UTC).date() + timedelta(days=2)

        replicated = replicate_journals(spark, checkpoint=tmp_path / "checkpoint", **log)
        exported = export_journals(spark, target=tmp_path / "table", share_count=2, **given)
        purged = purge_expired(spark, through=soon, share_count=2, **log)
        replicate_journals(spark, checkpoint=tmp_path / "checkpoint", **log)
        assert postgresql.execute("DELETE FROM exactlog.journal WHERE seq_nr = 2 RETURNING id", url=url) == [("kept",)]
        verified = verify_store(spark, **log)

    assert (replicated.actions, replicated.offset_lag, exported.rows, purged.purges) == (7, 0, 14, 6)
    findings = [(str(found.kind), found.id) for partition in verified.partitions for found in partition.findings]
    assert findings == [("event-missing", "kept")]
    executions = spark._jsparkSession.sharedState().statusStore().executionsList()
    plans = [executions.apply(index).physicalPlanDescription() for index in range(executions.size())]
    assert any("MapInArrow" in plan for plan in plans)
    assert PASSWORD not in repr([replicated, exported, purged, verified, shown, plans, caplog.text])
    assert not [path for path in tmp_path.rglob("*") if path.is_file() and PASSWORD.encode() in path.read_bytes()]


def test_jobs_reject_a_missing_store_a_wrong_password_and_compaction(spark, postgresql, tmp_path):
    url = postgresql.create_database()
    with pytest.raises(NotFoundError, match="no event journal store"):
        export_journals(spark, store=url, target=tmp_path / "table")
    with pytest.raises(StoreAccessError):
        export_journals(spark, store=postgresql.url(password="wrong"), target=tmp_path / "table")
    with pytest.raises(UnsupportedError, match="needs no compaction"):
        compact_store(spark, store=url)
    assert postgresql.execute("SELECT 1 FROM pg_namespace WHERE nspname = 'exactlog'", url=url) == []
