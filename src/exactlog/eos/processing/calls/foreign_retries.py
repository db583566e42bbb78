"""Keeps a handler from getting a retry of a topic that it does not read.

All members of a group share its retry topics, whatever their other topics are. So after a rollback, or beside another
processor of its group, a worker can be assigned the retry of a record that its handler would misunderstand. It cannot
pass that retry on, and no further attempt would change that. So the retry becomes a dead letter, or stops the run.
"""

from exactlog.client.redrive_plan import redrive_command
from exactlog.core.model.errors import ConfigError
from exactlog.eos.processing.delay_rules import OriginalRecord
from exactlog.eos.processing.options import ProcessorOptions
from exactlog.eos.processing.records import Record
from exactlog.eos.runtime.settings import selects


class ForeignRetryError(ConfigError):
    """A retry is for a topic that the worker does not read. Neither `wait_on` nor a later step applies to it."""


def is_foreign(options: ProcessorOptions, shown: Record) -> bool:
    """Return whether a record, as the handler would see it, is a retry of a topic that the worker does not read."""
    return type(shown) is OriginalRecord and not any(selects(each, shown.topic()) for each in options.topics)


def foreign_retry_error(options: ProcessorOptions, original: Record) -> ForeignRetryError:
    """Return the error that takes the place of the handler's call."""
    topic, group = original.topic(), options.group
    if options.dead_letter_topic is None:
        way_out = f"The retry still waits. Run a release that reads {topic}, or pass dead_letter_topic= to continue"
    else:
        command = redrive_command(group, options.dead_letter_topic)
        way_out = f"Once every worker of the group reads {topic}, run `{command}`"
    return ForeignRetryError(
        f"a worker of group {group} got the retry of offset {original.offset()} of {topic}-{original.partition()}, "
        f"but {topic} is not among its topics",
        hint=f"{way_out}. A processor with other topics needs its own group. Start that at the processor's present "
        "offsets with `exactlog group reset-offsets`.",
    )
