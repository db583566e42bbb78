"""Turns the downloaded files of a cut into a data directory whose history continues from the cut.

The lost history continued too, and clients may remember it. So nothing that it could have used is used again: the
leader epoch, producer ids and schema ids jump ahead, no transactional id is known, and open transactions are ended.
"""

import time
from collections.abc import Mapping
from contextlib import closing
from typing import Final

from exactlog.core.backup.backup_format import Manifest, StoredCatalog, StoredTopic
from exactlog.core.config.broker_configs import BrokerConfig
from exactlog.core.config.definition import InvalidConfig
from exactlog.core.config.topic_configs import TopicConfig, validate_topic_config
from exactlog.core.model.errors import DamageError
from exactlog.core.model.ids import LeaderEpoch, ProducerEpoch, TimestampMs, TopicPartition
from exactlog.core.record.control_record_format import TransactionMarker
from exactlog.core.transaction.entry import EPOCH_MAX
from exactlog.storage.catalog.catalog import CATALOG_NAME, Catalog, CatalogTopic, TopicState
from exactlog.storage.engines.commit_journal_replay import ReplayedCommitJournal
from exactlog.storage.engines.files_engine import FilesEngine
from exactlog.storage.engines.port import Stored
from exactlog.storage.fs.filesystem import OsFilesystem
from exactlog.storage.fs.open_files import OpenFiles
from exactlog.storage.offline.store import offline_store
from exactlog.storage.partition.partition_log import AppendRejected, PartitionLog

_DEFAULTS: Final = BrokerConfig()
_OPEN_FILES_MAX: Final = 64


class _Clock:
    def now_ms(self) -> TimestampMs:
        return TimestampMs(time.time_ns() // 1_000_000)

    def monotonic_ms(self) -> int:
        return time.monotonic_ns() // 1_000_000


def begin_new_history(root: str, manifest: Manifest, stored: StoredCatalog, journal: ReplayedCommitJournal) -> None:
    """Write the catalog, then recover every partition and end its open transactions.

    Raises:
        DamageError: a partition cannot be opened.
        OSError: a file cannot be written.
    """
    epoch = _write_catalog(root, manifest, stored)
    filesystem, clock = OsFilesystem(), _Clock()
    open_files = OpenFiles(filesystem, files_max=_OPEN_FILES_MAX)
    node_id = int(stored.settings["node_id"])
    boot_epoch = LeaderEpoch(0)  # every byte has just passed its checksum
    store = offline_store(
        filesystem, root, open_files, clock, journal, node_id=node_id, leader_epoch=epoch, boot_epoch=boot_epoch
    )
    topics = {topic.name: topic for topic in stored.topics}
    with closing(FilesEngine(filesystem, open_files)) as engine:
        for entry in manifest.partitions:
            topic = topics[entry.topic]
            log = store.open(TopicPartition(entry.topic, entry.partition), topic.topic_id, _config_of(topic))
            _end_transactions(log, engine, committing=entry.outcome_times(manifest.time_ms), now_ms=clock.now_ms())


def _write_catalog(root: str, manifest: Manifest, stored: StoredCatalog) -> int:
    """Write the catalog and return the first epoch of the new history."""
    with closing(Catalog(f"{root}/{CATALOG_NAME}")) as catalog:
        for name, text in stored.settings.items():
            catalog.put(name, text)
        epoch = catalog.begin_new_history(after_epoch=manifest.leader_epoch, may_lack_data=True)
        security = catalog.security_state()
        if security is not None:
            catalog.set_security_state(security)  # which also sets the catalog's format and permissions
        for topic in stored.topics:
            catalog.add_topic(
                CatalogTopic(
                    topic.name, topic.topic_id, topic.partition_count, topic.config, TopicState.LIVE, manifest.time_ms
                )
            )
    return epoch


def _end_transactions(log: PartitionLog, engine: FilesEngine, *, committing: Mapping[int, int], now_ms: int) -> None:
    """Commit the transactions that were committed at the cut, and abort the others."""
    for producer in log.open_transactions():
        appended = log.append_marker(
            TransactionMarker(
                is_commit=producer.producer_id in committing, coordinator_epoch=log.settings.leader_epoch
            ),
            producer_id=producer.producer_id,
            producer_epoch=ProducerEpoch(min(producer.producer_epoch + 1, EPOCH_MAX)),
            transaction_version=1,
            now_ms=committing.get(producer.producer_id, now_ms),
        )
        if isinstance(appended, AppendRejected):
            raise DamageError(f"{log.topic_partition}: cannot end an open transaction: {appended.message}")
    while (write := log.take_write(now_ms=now_ms)) is not None:
        (outcome,) = engine.commit([write])
        if not isinstance(outcome, Stored):
            raise OSError(f"cannot write to {log.directory}: {outcome.reason}")
        log.complete_write(outcome, now_ms=now_ms)


def _config_of(topic: StoredTopic) -> TopicConfig:
    config = validate_topic_config(topic.config, defaults=_DEFAULTS.topic_defaults)
    if isinstance(config, InvalidConfig):
        raise DamageError(
            f"the stored configuration of topic {topic.name} is invalid: {config.reason}",
            hint="Use the release of exactlog that wrote the backup.",
        )
    return config
