"""Response fields in which exactlog deliberately differs from Apache Kafka 4.4; see docs/reference/compatibility.md."""

import re
from functools import cache
from typing import NamedTuple

from exactlog.core.codec.wire_types import parse_versions


class KnownDifference(NamedTuple):
    """Fields that differ in a known way. In every pattern, `*` matches any text.

    Attributes:
        api: The API's name.
        scenario: The name of the scenario.
        path: The request, and the field of its response.
        theirs: Apache Kafka's value, as text.
        ours: exactlog's value, as text.
        reason: What exactlog does differently.
        versions: The API versions in which the fields differ.
    """

    api: str
    scenario: str
    path: str
    theirs: str
    ours: str
    reason: str
    versions: str = "0+"

    def covers(self, difference):
        """Return whether an observed difference matches this entry."""
        return (
            difference.version in parse_versions(self.versions)
            and _matches(self.api, difference.api)
            and _matches(self.scenario, difference.scenario)
            and _matches(self.path, difference.path)
            and _matches(self.theirs, difference.theirs)
            and _matches(self.ours, difference.ours)
        )


def _matches(pattern, value):
    return _compiled(pattern).fullmatch(str(value)) is not None


@cache
def _compiled(pattern):
    return re.compile(".*".join(re.escape(part) for part in pattern.split("*")), re.DOTALL)


ABORTED_AFTER = "Fetch lists only aborted transactions that begin before the end of its records"
ACL_UNKNOWN = "an ACL or filter with an unknown number gets an error instead of a closed connection"
EMPTY_SALT = "a credential without a salt is rejected"
UNSTABLE_OFFSET = "the offset next to UNSTABLE_OFFSET_COMMIT is -1000, so that librdkafka asks again"
NORMALISED = "setting values are returned normalised"
TRAILING_BYTES = "bytes after a produced batch are rejected, not dropped"
CODEC = "an unknown compression codec gets UNSUPPORTED_COMPRESSION_TYPE"
COLLIDING = "the second of two colliding topic names is rejected"
CRASH = "a request that causes an internal error in Kafka gets a specific error code"
AUTO_CREATED = "an auto-created topic is in the first Metadata response"
CUT_BATCH = "Fetch returns only whole batches"
DESCRIBED_ONCE = "ConsumerGroupDescribe returns a group once, however often it is named"
FEATURES = "unsupported features are not listed"
METADATA_LEVEL = "the metadata version is always that of Kafka 4.0"
DELTA_LOG_SIZE = "a partition's size includes its delta log"
NO_QUOTAS = "every quota filter is accepted, and matches nothing"
FIRST_SEQUENCE = "a producer's first batch must have sequence 0"
ENDED_SEQUENCE = "a transactional batch can be a duplicate only of a batch of the open transaction"
LOG_START = "INVALID_RECORD always comes with the log start offset"
MARKER_TIMES = "ListOffsets by time ignores markers"
LOGGERS = "loggers and client metrics have no settings"
LATE_COMMIT = "a commit after an abort at the previous epoch gets PRODUCER_FENCED"
LATE = "topic administration ignores timeout.ms and responds when done"
NAMED_TWICE = "repeated entries of a request are executed in order"
NEGATIVE_MARKER = "a marker with a negative producer id or epoch gets INVALID_REQUEST"
NEGATIVE_EPOCH = "a batch with a producer id and a negative epoch is rejected"
OFFSET_DELTAS = "a record whose offset delta is not its index gets INVALID_RECORD"
OWN_COMPRESSOR = "a recompressed batch has another size"
OLD_VERSIONS = "the request versions of Kafka 3.9 still work"
OPERATION = "an unknown IncrementalAlterConfigs operation gets INVALID_REQUEST"
MIN_ISR = "min.insync.replicas is a default, not a cluster-wide dynamic setting"
OTHER_PROTOCOL = "EndTxn 5 at the previous epoch is fenced if an older version ended the transaction"
OWN_FEATURE = "ApiVersions also lists exactlog.append"
PREPARED = "while markers are written, a request that would fail afterwards fails immediately"
POLICY_TWICE = "cleanup.policy=delete,delete is rejected"
SERVED_APIS = "unsupported APIs are not listed"
STABLE_START = "the last stable offset is never below the log start offset"
RETENTION = "the default retention is shown as log.retention.ms"
KEEPS_RECORDS = "the default retention is unlimited"
SYNONYMS = "a default's synonym is the topic key if the broker has no such key"
UNKNOWN_VERSION = "ApiVersions in an unknown version lists all APIs"
VALIDATED_ID = "a validate-only CreateTopics returns no topic id"
ASSIGNED_AT_JOIN = "a share consumer's first heartbeat has its partitions"
LETTER_TOPIC_ID = "a dead letter without a copy has its topic's id"
OWN_HEADERS = "a copied dead letter keeps its record's own headers"
NOT_ACQUIRED = "an acknowledgement of offsets that were never acquired gets INVALID_RECORD_STATE"
BAD_OFFSETS = "share groups reject negative offsets and repeated acknowledgements"
EMPTY_ENTRY = "an empty entry of a request is returned"
CURRENT_START = "a share group's start offset includes its latest acknowledgements"
RELEASED_FIRST = "a ShareFetch applies its acknowledgements before it acquires records"
WHOLE_RANGES = "acquired ranges are not split by the batch size"
FORGOTTEN_ID = "a static member without a member id is unknown, not fenced"
LOST_PARTITION = "a transactional commit of a partition that has moved to another member is rejected"
MESSAGES = "errors have a message where Kafka sends none"


def _known(api, reason, scenario, path, *, theirs="*", ours="*", versions="0+"):
    return KnownDifference(api, scenario, path, theirs, ours, reason, versions)


PRODUCE = (
    _known("Produce", MESSAGES, "*", "*.Produce/*/error_message", theirs="None", ours="<text>"),
    _known("Produce", NAMED_TWICE, "topic_data twice", "1.Produce/responses/*'", theirs="missing"),
    _known("Produce", NAMED_TWICE, "*partition_data twice", "1.Produce/*/0'", theirs="missing"),
    _known("Produce", NAMED_TWICE, "*partition_data twice", "1.Produce/*/base_offset"),
    _known("Produce", CRASH, "*.records null", "1.Produce", theirs="no answer", ours="*'error_code': 87,*"),
    _known("Produce", TRAILING_BYTES, "batches whose header is wrong", "3.Produce/*/error_code", theirs="2", ours="87"),
    _known("Produce", TRAILING_BYTES, "a batch cut short*", "*.Produce/*/error_code", theirs="0", ours="87"),
    _known("Produce", TRAILING_BYTES, "a batch cut short*", "*.Produce/*/base_offset", ours="-1"),
    _known("Produce", TRAILING_BYTES, "a batch cut short*", "11.Fetch/*"),
    _known("Produce", LOG_START, "*", "*.Produce/*/log_start_offset", theirs="-1", ours="0", versions="5+"),
    _known("Produce", CODEC, "attribute bits", "*.Produce/*/log_start_offset", theirs="0", ours="-1"),
    _known("Produce", CODEC, "attribute bits", "*.Produce/*/error_code", theirs="-1", ours="76"),
    _known("Produce", NEGATIVE_EPOCH, "a negative*", "1.Produce/*/error_code", theirs="0", ours="87"),
    _known("Produce", NEGATIVE_EPOCH, "a negative*", "1.Produce/*/base_offset", theirs="0", ours="-1"),
    _known("Produce", CRASH, "garbage instead of records", "*.Produce/*/error_code", theirs="-1", ours="87"),
    _known("Produce", OFFSET_DELTAS, "offset deltas that jump", "*.Produce/*/error_code", ours="87"),
    _known("Produce", OFFSET_DELTAS, "offset deltas that jump", "2.Produce/*/base_offset", theirs="0", ours="-1"),
    _known("Produce", OFFSET_DELTAS, "offset deltas that jump", "*.Produce/*/record_errors/*", theirs="missing"),
    _known("Produce", OWN_COMPRESSOR, "the codec of the topic", "*.Fetch/*/batch_length"),
    _known("Produce", FIRST_SEQUENCE, "a first sequence above 0", "*.Produce/*/error_code", theirs="0", ours="45"),
    _known("Produce", FIRST_SEQUENCE, "a first sequence above 0", "*.Produce/*/base_offset", theirs="0", ours="-1"),
    _known("Produce", ENDED_SEQUENCE, "*, its producer", "*.Produce/*/error_code", theirs="0", ours="59"),
    _known("Produce", ENDED_SEQUENCE, "*, its producer", "*.Produce/*/base_offset", ours="-1"),
    _known("Produce", ENDED_SEQUENCE, "*, its producer", "*.Produce/*/log_append_time_ms", ours="-1"),
)

FETCH = (
    _known("Fetch", CUT_BATCH, "with every limit", "*/records/cut", theirs="True", ours="missing"),
    _known("Fetch", CUT_BATCH, "parts of transactions*", "*/records/cut", theirs="True", ours="missing"),
    _known("Fetch", CRASH, "*max_bytes -*", "1.Fetch/responses/*"),
    _known("Fetch", CRASH, "*max_bytes lowest", "1.Fetch/responses/*"),
    _known("Fetch", CRASH, "session_id *est", "1.Fetch/*"),
    _known("Fetch", CRASH, "isolation_level *", "1.Fetch/*"),
    _known("ListOffsets", CRASH, "isolation_level *", "*/error_code", theirs="-1", ours="42"),
)

TOPICS = (
    _known("Metadata", AUTO_CREATED, "topics[0].name *", "1.Metadata/topics/*/error_code", theirs="3", ours="0"),
    _known("Metadata", AUTO_CREATED, "topics[0].name *", "1.Metadata/topics/*/partitions/0", theirs="missing"),
    _known("Metadata", CRASH, "topics[0].name null", "1.Metadata/*", versions="12+"),
    _known("CreateTopics", LATE, "timeout_ms *", "1.CreateTopics/topics/~new/*", versions="2+"),
    _known("CreateTopics", COLLIDING, "a topic whose name differs in dots", "3.CreateTopics/topics/~x_y/*"),
    _known("CreateTopics", VALIDATED_ID, "*valid*", "1.CreateTopics/topics/~new/topic_id", ours="no id"),
    _known("ElectLeaders", LATE, "timeout_ms *", "1.ElectLeaders/*error_*"),
    _known("AlterPartitionReassignments", LATE, "timeout_ms *", "1.AlterPartitionReassignments/*"),
    _known("DeleteTopics", LATE, "timeout_ms *", "1.DeleteTopics/responses/*"),
    _known("DeleteTopics", NAMED_TWICE, "topics deleted by id", "3.DeleteTopics/responses/*"),
    _known("CreatePartitions", LATE, "timeout_ms *", "1.CreatePartitions/*/error_code", theirs="7", ours="0"),
    _known("CreatePartitions", MESSAGES, "*", "1.CreatePartitions/*/error_message", theirs="None", ours="<text>"),
    _known("DescribeTopicPartitions", CRASH, "a nameless topic", "*"),
    _known("DescribeTopicPartitions", CRASH, "cursor.partition_index highest", "1.*/next_cursor", ours="None"),
)

TRANSACTIONS = (
    KnownDifference("*", "*", "*OffsetFetch*committed_offset", "-1", "-1000", UNSTABLE_OFFSET),
    *(
        _known(api, PREPARED, "prepared to *", f"*.{api}/*error_code", theirs="51")
        for api in ("InitProducerId", "AddPartitionsToTxn", "AddOffsetsToTxn", "EndTxn", "TxnOffsetCommit", "Produce")
    ),
    _known("EndTxn", LATE_COMMIT, "*", "*.EndTxn/error_code", theirs="48", ours="90", versions="5+"),
    _known("EndTxn", OTHER_PROTOCOL, "committed 1, *", "1.EndTxn/*", versions="5+"),
    _known("EndTxn", OTHER_PROTOCOL, "aborted 1, *", "1.EndTxn/*", versions="5+"),
    _known("AddPartitionsToTxn", CRASH, "transactions empty", "1.AddPartitionsToTxn", theirs="no answer"),
    _known("AddPartitionsToTxn", NAMED_TWICE, "*, its producer", "*/results_by_partition/2'", theirs="missing"),
    _known("WriteTxnMarkers", CRASH, "*twice", "1.WriteTxnMarkers", theirs="no answer"),
    _known("WriteTxnMarkers", NEGATIVE_MARKER, "markers[0].producer_id *", "1.*/error_code", ours="42"),
    _known("WriteTxnMarkers", NEGATIVE_MARKER, "markers[0].producer_epoch *", "1.*/error_code", ours="42"),
    _known("WriteTxnMarkers", NEGATIVE_MARKER, "*, an old epoch*", "1.*/error_code", theirs="-1", ours="42"),
    _known("ListOffsets", MARKER_TIMES, "*by time", "*.ListOffsets/topics/~one/partitions/*"),
    _known("ListOffsets", MARKER_TIMES, "*of the greatest time", "*.ListOffsets/topics/~one/partitions/*"),
    _known("DeleteRecords", STABLE_START, "records of an open transaction deleted", "2.*/offset", theirs="0", ours="1"),
    *(
        _known("Fetch", ABORTED_AFTER, scenario, "*/aborted_transactions/*", theirs="{*", ours="missing")
        for scenario in ("*transactions that overlap", "records deleted from under transactions")
    ),
)

REST = (
    _known("TxnOffsetCommit", LOST_PARTITION, "a commit of a lost partition", "*/error_code", theirs="0", ours="22"),
    _known("Heartbeat", FORGOTTEN_ID, "beats of a static member", "*.Heartbeat/error_code", theirs="82", ours="25"),
    *(
        _known(api, ACL_UNKNOWN, "* 0", f"1.{api}", theirs="the connection is closed")
        for api in ("DescribeAcls", "CreateAcls", "DeleteAcls")
    ),
    _known("AlterUserScramCredentials", EMPTY_SALT, "*.salt empty", "1.*/results/~user/error_*"),
    _known("AlterUserScramCredentials", CRASH, "*.salted_password empty", "1.*/results/~user/error_*"),
    _known("ApiVersions", SERVED_APIS, "*", "*/api_keys/*", ours="missing"),
    _known("ApiVersions", OLD_VERSIONS, "*", "*/api_keys/*/min_version"),
    _known("ApiVersions", UNKNOWN_VERSION, "versions that nobody has", "*.bytes/api_keys/*", theirs="missing"),
    _known("ApiVersions", FEATURES, "*", "*/supported_features/*", ours="missing", versions="3+"),
    _known("ApiVersions", FEATURES, "*", "*/finalized_features/*", ours="missing", versions="3+"),
    _known("ApiVersions", METADATA_LEVEL, "*", "*_features/metadata.version/*", ours="25", versions="3+"),
    _known("DescribeClientQuotas", NO_QUOTAS, "components*", "1.DescribeClientQuotas/*"),
    _known("DescribeLogDirs", DELTA_LOG_SIZE, "*", "*/partition_size"),
    _known("ApiVersions", OWN_FEATURE, "*", "*/supported_features/exactlog.append", theirs="missing", versions="3+"),
    _known("FindCoordinator", MESSAGES, "*", "*/coordinators/*/error_message", theirs="", ours="<text>", versions="4+"),
    _known("ConsumerGroupDescribe", DESCRIBED_ONCE, "group_ids twice", "1.*/groups/~group'", ours="missing"),
    _known("JoinGroup", CRASH, "protocols twice", "1.JoinGroup", theirs="no answer", versions="0-3"),
)

CONFIGS = (
    _known("CreateTopics", MIN_ISR, "*", "*/configs/min.insync.replicas/config_source", theirs="3", ours="5"),
    _known("CreateTopics", NORMALISED, "topics with settings*", "*/configs/*/value"),
    _known("CreateTopics", POLICY_TWICE, "a policy named twice", "1.CreateTopics/*"),
    *(
        _known(api, KEEPS_RECORDS, "*", "*/configs/retention.ms/value", theirs="604800000", ours="-1")
        for api in ("CreateTopics", "DescribeConfigs")
    ),
    _known("DescribeConfigs", MIN_ISR, "*", "*/configs/min.insync.replicas/*", theirs="3", ours="5"),
    _known("DescribeConfigs", MESSAGES, "*", "*/error_message", theirs="", ours="<text>"),
    _known("DescribeConfigs", RETENTION, "one setting of the broker", "*/log.retention.ms/value", theirs="None"),
    _known("DescribeConfigs", SYNONYMS, "*", "*/synonyms/*"),
    _known("AlterConfigs", CRASH, "resources twice", "1.AlterConfigs", theirs="no answer"),
    _known("IncrementalAlterConfigs", OPERATION, "*.config_operation *", "1.*/error_code", theirs="-1", ours="42"),
    _known("IncrementalAlterConfigs", OPERATION, "changes of every kind", "*/error_code", theirs="-1", ours="42"),
    _known("IncrementalAlterConfigs", OPERATION, "*", "*/error_message", theirs="None", ours="<text>"),
    _known("ListConfigResources", LOGGERS, "resource*", "*/config_resources/1*", versions="1+"),
)

SHARE_GROUPS = (
    _known("ShareGroupHeartbeat", OWN_HEADERS, "*copy=true*", "*/trace", theirs="missing"),
    _known("ShareGroupHeartbeat", LETTER_TOPIC_ID, "*copy=false*", "*/exactlog.dlq.topic.id", theirs="missing"),
    *(
        _known(api, MESSAGES, "*", "*/error_message", theirs="None", ours="<text>")
        for api in ("ShareGroupHeartbeat", "ShareGroupDescribe", "ShareFetch", "ShareAcknowledge")
    ),
    _known("ShareGroupHeartbeat", ASSIGNED_AT_JOIN, "group_id *", "*/assignment/topic_partitions/*", theirs="missing"),
    *(
        known
        for api in ("ShareFetch", "ShareAcknowledge")
        for known in (
            _known(api, NOT_ACQUIRED, "*.last_offset *", "*error_code", theirs="42", ours="121"),
            _known(api, BAD_OFFSETS, "* twice", "*error_code", theirs="0", ours="42"),
            _known(api, BAD_OFFSETS, "*.first_offset -1", "*error_code", theirs="0", ours="42"),
        )
    ),
    _known("ShareAcknowledge", EMPTY_ENTRY, "*.acknowledgement_batches empty", "*/responses/*", theirs="missing"),
    _known("ShareFetch", CRASH, "max_bytes *", "*/error_code", theirs="-1", ours="0"),
    _known("ShareFetch", CRASH, "share_acquire_mode *", "*/error_code", theirs="-1", ours="42"),
    _known("ShareFetch", WHOLE_RANGES, "batch_size *", "*/acquired_records/*"),
    _known("ShareFetch", RELEASED_FIRST, "*.acknowledge_types[0] 2", "*records/*"),
    _known("DescribeShareGroupOffsets", CURRENT_START, "*", "*/start_offset", theirs="0", ours="1"),
    _known("DescribeShareGroupOffsets", NAMED_TWICE, "*.topics twice", "*'", theirs="missing"),
    *(
        _known("DescribeShareGroupOffsets", CRASH, name, "*")
        for name in ("*.group_id empty", "*.partitions empty", "*.partitions[0] *")
    ),
    _known("AlterShareGroupOffsets", NAMED_TWICE, "topics twice", "*'"),
    _known("AlterShareGroupOffsets", CRASH, "*.partition_index -*", "*"),
    _known("AlterShareGroupOffsets", CRASH, "*.partition_index lowest", "*"),
    _known("AlterShareGroupOffsets", BAD_OFFSETS, "*.start_offset *", "*/error_code", theirs="0", ours="42"),
    _known("AlterShareGroupOffsets", BAD_OFFSETS, "*.start_offset *", "*/error_message", theirs="None"),
)

KNOWN_DIFFERENCES = PRODUCE + FETCH + TOPICS + CONFIGS + TRANSACTIONS + SHARE_GROUPS + REST
"""Every entry must match an observed difference; an obsolete entry fails the test."""
