"""Reports a stream's positions in partitions that its source does not select.

Spark gives the n-th offset of a checkpoint to the n-th source of the query. A source that finds positions in other
topics therefore cannot tell whether it has dropped those topics, or has changed places with the source that read them.
The first edit is correct, so the source only warns, and marks those partitions in its offset.
`write/exchanged_topics.py` sees all sources, and can reject.
"""

from collections.abc import Collection
from contextlib import closing

from msgspec.structs import replace

from exactlog.client.denials import is_denial
from exactlog.core.model.errors import ExactlogError, NotFoundError
from exactlog.core.model.ids import TopicPartition
from exactlog.pipeline.errors import SourcesChangedError
from exactlog.pipeline.read.lost_records import ACCEPT_LOSS
from exactlog.pipeline.read.read_options import ReadOptions
from exactlog.pipeline.read.stream_offsets import OffsetRange
from exactlog.pipeline.read.stream_source import open_stream_source


def describe_other_topics(others: Collection[TopicPartition]) -> str:
    """Return the warning for a source that has positions in these partitions, and does not select them."""
    topics = ", ".join(sorted({each.topic for each in others}))
    return (
        f"the checkpoint gives a source positions in {topics} that it does not read. Spark knows a query's sources by "
        "their order. If that order has changed, or a topic has moved to another source, records are read twice. If "
        "you have dropped or replaced the topic, set warnOnOtherTopics=false"
    )


def skip_unselected_range(
    options: ReadOptions, topic_partition: TopicPartition, planned: OffsetRange, *, has_new_topics: bool
) -> str:
    """Decide about a range that an earlier run has planned, in a partition that the source no longer selects.

    The source never reads it, because the rows may belong to another branch of the query. A source that also has new
    topics may have changed places. It keeps readable records even if loss is accepted, because the user will restore
    the order.

    Returns:
        The description of the accepted loss.

    Raises:
        NotFoundError: the topic is deleted or hidden, and loss is not accepted.
        SourcesChangedError: the records can still be read.
    """
    problem = (
        f"Spark repeats an unfinished batch with offsets {planned.start} to {planned.end - 1} of topic "
        f"{topic_partition.topic}, partition {topic_partition.partition}, which this source no longer selects"
    )
    if options.fail_on_data_loss or has_new_topics:
        if _is_readable(options, topic_partition.topic):
            raise SourcesChangedError(
                problem,
                hint="Run the query with its earlier topics, and its sources in their earlier order, until that batch "
                "has finished. You can then drop or replace topics.",
            )
        if options.fail_on_data_loss:
            raise NotFoundError(f"{problem}, and which is deleted or may not be read", hint=ACCEPT_LOSS)
    return f"{problem}, so they are skipped"


def _is_readable(options: ReadOptions, topic: str) -> bool:
    named = replace(options, topics=(topic,), topic_pattern=None, assignment=None)
    with closing(open_stream_source(named, ())) as source:
        try:
            return bool(source.extents())
        except ExactlogError as error:
            if isinstance(error, NotFoundError) or is_denial(error):
                return False
            raise
