"""Limits that several modules share, or that supply the default of a configuration key, each with its reason.

This list is not complete: other limits are defined in the module that enforces them.
The compiler inlines a `Final` number, so those that tests of the compiled broker change are not `Final`.
"""

from typing import Final

# --- network -------------------------------------------------------------------------------------------------
FRAME_BYTES_MAX: Final = 100 * 1024 * 1024  # Kafka's socket.request.max.bytes, which clients are tuned for
CONNECTIONS_MAX: Final = 10_000  # an idle connection uses about 6 KiB: 60 MB in total
HTTP_CONNECTIONS_MAX: Final = 1_024  # taken out of connections.max, because both protocols share the descriptors
CONNECTION_IDLE_MS_MAX: Final = 600_000  # Kafka's connections.max.idle.ms
REQUESTS_IN_FLIGHT_PER_CONNECTION_MAX: Final = 64  # reading pauses above this; clients use 5, load tools more
# Limits a connection's unsent responses, and also its deferred requests.
PENDING_BYTES_PER_CONNECTION_MAX: Final = 64 * 1024 * 1024
REQUEST_WITHOUT_RECORDS_BYTES_MAX: Final = 4 * 1024 * 1024  # decoding can expand tiny elements 60-fold
# Array entries and tagged fields, at all depths together. A broker with many partitions or groups allows more.
REQUEST_ENTRIES_MAX = 25_000
HEADER_TAGGED_FIELDS_MAX: Final = 1_000  # Kafka defines none
RESOURCE_MENTIONS_MAX: Final = 4  # how often one response describes the same group, topic or id
PARTIAL_FRAME_BYTES_MAX: Final = 512 * 1024 * 1024  # the buffers of all half-received frames; five of the largest
LONG_WORK_BYTES_MAX: Final = 512 * 1024 * 1024  # the requests that wait for long work, such as decompression
SHUTDOWN_LINGER_MS: Final = 500  # how long shutdown waits for a client to close after its last response
RECEIVE_BUFFER_BYTES: Final = 256 * 1024  # one buffer shared by all connections
CLOSE_LINGER_MS: Final = 5_000  # how long a closing connection waits for the client to read its last responses

# --- codec ---------------------------------------------------------------------------------------------------
UUIDS_CACHED_MAX: Final = 4_096  # decoded topic ids; about 200 bytes each
ARRAY_LAYOUTS_CACHED_MAX: Final = 256  # one `struct` layout per array length; about 200 bytes each

# --- log -----------------------------------------------------------------------------------------------------
RECORD_BATCH_BYTES_MAX: Final = 1024 * 1024 + 12  # Kafka's message.max.bytes: 1 MiB plus the log overhead
SEGMENT_BYTES_MAX: Final = 1024 * 1024 * 1024  # Kafka's segment.bytes
INDEX_INTERVAL_BYTES: Final = 4096  # Kafka's index.interval.bytes: the bytes of log per index entry
BATCHES_REMEMBERED_PER_PRODUCER: Final = 5  # the in-flight limit of an idempotent producer (KIP-98)
PRODUCERS_PER_PARTITION_MAX: Final = 100_000  # about 700 bytes each; the longest idle are evicted first
OPEN_TRANSACTIONS_PER_PARTITION_MAX: Final = 50_000  # half the producer limit, as these cannot be evicted
RECORDS_DECOMPRESSED_BYTES_MAX: Final = 256 * 1024 * 1024  # per stored batch, and per Produce request
# Or four times max.message.bytes, if that is more. Producers limit their batches to about 1 MiB before compression.
PRODUCED_BATCH_DECOMPRESSED_BYTES_MAX: Final = 64 * 1024 * 1024
RECORDS_PER_BATCH_MAX: Final = 1_000_000  # 1 MiB holds at most 150,000 uncompressed records
HEADERS_PER_RECORD_MAX: Final = 100_000  # a scan cannot pause inside a record; 50 ms if it is interpreted
RECORD_ERRORS_PER_REQUEST_MAX: Final = 10_000  # invalid records that a Produce response lists; about 100 bytes each
THROTTLED_BYTES_MAX: Final = 256 * 1024 * 1024  # the Produce requests that wait for a cluster's replication
UNCOMMITTED_BYTES_PER_BROKER_MAX: Final = 256 * 1024 * 1024  # appended but uncommitted; reading pauses above this
# A partition's committed bytes that have no delta version yet. Group commits wait above this.
UNPUBLISHED_BYTES_MAX: Final = 64 * 1024 * 1024
# Replaces the previous limit while delta versions cannot be written. Appends are rejected above this.
UNPUBLISHABLE_BYTES_MAX: Final = 1024 * 1024
FETCH_SESSIONS_MAX: Final = 1_000  # Kafka's max.incremental.fetch.session.cache.slots
FETCH_SESSION_PARTITIONS_MAX: Final = 200_000  # across all sessions; about 500 bytes each, 100 MB in total
FETCH_SESSION_IDLE_MS: Final = 120_000  # as in Kafka, a session that is idle for this long may be evicted
OPEN_FILES_MAX: Final = 512  # open segment files; leaves room for sockets under the usual soft limit of 1,024
# Partitions that retention adds to one group commit; about 10 ms of event loop time.
MAINTENANCE_PARTITIONS_PER_COMMIT_MAX: Final = 32
FETCH_BYTES_IN_FLIGHT_MAX: Final = 64 * 1024 * 1024  # fetched but not yet written to a socket

# --- delta log -----------------------------------------------------------------------------------------------
TXN_IDS_REMEMBERED: Final = 10_000  # per partition: the documented deduplication window for append txn ids
TXN_ID_LENGTH_MAX: Final = 256  # characters; every checkpoint stores up to 10,000 ids
ORIGINS_PER_PARTITION_MAX: Final = 10_000  # never expired; about 150 bytes each in every checkpoint
FINDINGS_PER_TABLE_MAX: Final = 1_000  # for corruption and for notes, separately; further findings are only counted
# Per table being read. Each takes a file descriptor and 8 KB, and a binary search revisits the same few.
PACKS_OPEN_MAX: Final = 16

# --- coordinators --------------------------------------------------------------------------------------------
# After this many appended bytes a small live state is rewritten. Loading them takes about 40 ms.
COORDINATOR_LOG_BYTES_MAX = 256 * 1024
COORDINATOR_SEGMENT_BYTES: Final = 16 * 1024 * 1024  # Kafka uses 100 MiB; smaller segments free rewritten data sooner
GROUP_MEMBERS_MAX: Final = 10_000  # unlimited in Kafka; at this size the leader's JoinGroup response is 1 MB
PENDING_MEMBERS_PER_GROUP_MAX: Final = (
    10_000  # member ids issued but not yet used (KIP-394); about 150 bytes and a timer each
)
GROUP_METADATA_BYTES_MAX: Final = (
    16 * 1024 * 1024
)  # all members' metadata. It must fit in the leader's response and in one record (1 MiB in Kafka)
# Per classic group, to find the partitions that a member has lost. A busy librdkafka consumer joins one generation for
# each change of its topics.
REMEMBERED_GENERATIONS_MAX: Final = 8
JOIN_AGAIN_WAIT_LEAST_MS: Final = 1_000  # prevents a busy loop when static members have a zero rebalance timeout
NEW_MEMBER_JOIN_TIMEOUT_MS: Final = (
    300_000  # as in Kafka; by then the client has probably abandoned its first JoinGroup
)
# Offsets in open transactions, per partition of __consumer_offsets: 100,000 offsets without metadata.
PENDING_OFFSETS_BYTES_MAX: Final = 64 * 1024 * 1024
# Characters taken from the client id, so that the member id fits in a Kafka string.
MEMBER_ID_PREFIX_LENGTH_MAX: Final = 1_000

# --- share groups --------------------------------------------------------------------------------------------
SHARE_GROUPS_MAX: Final = 10_000  # per partition of __consumer_offsets; the same number of groups may have settings
SHARE_PARTITIONS_MAX: Final = 100_000  # read by the groups of one such partition; about 600 bytes each when idle
SHARE_SESSION_PARTITIONS_MAX: Final = 500_000  # across all sessions; about 150 bytes each
SHARE_MEMBER_ID_LENGTH_MAX: Final = 36  # as in Kafka: the text of a UUID

# --- transactions, in one partition of __transaction_state ----------------------------------------------------
TRANSACTIONAL_IDS_MAX: Final = 100_000  # unlimited in Kafka; about 1 KB each, and the longest idle expire first
TRANSACTIONAL_ID_LENGTH_MAX: Final = 1_000  # characters. Idle ids stay in memory; Kafka allows 32,767 bytes
OPEN_TRANSACTIONS_MAX: Final = 50_000  # each holds back the last stable offset of its partitions
OPEN_TRANSACTION_PARTITIONS_MAX: Final = 500_000  # about 100 bytes each: 50 MB in total
DEFERRED_REQUESTS_PER_TRANSACTION_MAX: Final = 1_000  # deferred requests, each with a timer; a client sends 5
DEFERRED_REQUEST_MS_MAX = 100  # as in Kafka, a deferred request then fails with CONCURRENT_TRANSACTIONS
TRANSACTIONS_PER_CHECK_MAX: Final = 1_000  # aborted or expired per event loop iteration: about 20 ms

# --- compaction ------------------------------------------------------------------------------------------------
COMPACTION_KEYS_MAX: Final = 2_000_000  # per pass, at about 150 bytes each (300 MB); more keys need more passes

WINDOW_KEYS_MAX: Final = 100_000  # keys of recent direct appends in all partitions; about 350 bytes each
DIRECT_RECORDS_MAX: Final = 10_000  # in a direct append with key conditions, which may be renumbered on the event loop
FIRST_SEQUENCES_MAX: Final = 10_000  # rejected first batches that may be retried; about 200 bytes each

# --- catalog -------------------------------------------------------------------------------------------------
TOPIC_NAME_LENGTH_MAX: Final = 249  # as in Kafka; leaves room for suffixes in a 255-byte file name
PARTITIONS_PER_TOPIC_MAX: Final = 10_000  # keeps one request from exhausting the file system's directories
# As in Kafka. Each partition takes a few fsyncs while other catalog changes wait.
PARTITIONS_CREATED_PER_REQUEST_MAX: Final = 10_000
# Kafka's max.request.partition.size.limit. Larger results are paged with a cursor.
PARTITIONS_DESCRIBED_PER_REQUEST_MAX: Final = 2_000
TOPICS_AUTO_CREATED_PER_REQUEST_MAX: Final = 1_000  # the rest are created when the client retries
PRODUCER_ID_BLOCK_SIZE: Final = 1_000  # as in KIP-730: one durable write per block of ids

PATTERN_LENGTH_MAX: Final = 1_000  # characters in a ListTransactions pattern; the same as for an id
PATTERN_STEPS_MAX: Final = 1_000  # automaton states; each costs under a microsecond per input character

# --- metrics -------------------------------------------------------------------------------------------------
METRIC_SERIES_MAX: Final = 10_000  # stops unbounded growth if a label takes its values from clients
