"""`exactlog group copy-offsets`: let a group continue on a copy of its topics."""

from collections import defaultdict
from collections.abc import Mapping
from typing import Final

import click

from exactlog.cli.arguments.completion_names import complete_groups, complete_topics
from exactlog.cli.client import open_client, run_with_client, target_settings
from exactlog.cli.client_properties import target_options
from exactlog.cli.formats.output import Row, write_rows
from exactlog.cli.settings import Command, Settings
from exactlog.client.denials import is_denial
from exactlog.client.groups import CommittedOffset, GroupDescription, ShareOffset
from exactlog.client.offset_reset import kept_metadata
from exactlog.client.offset_translation import TranslatedOffset, find_copies, translate_group
from exactlog.client.ports import Client
from exactlog.client.redrive_plan import progress_in
from exactlog.core.config.group_configs import DEAD_LETTER_TOPIC_KEY
from exactlog.core.group.limits import REDRIVE_SUFFIX
from exactlog.core.group.share.dead_letter_format import own_dead_letter_topic
from exactlog.core.group.share.redrive_progress_format import RedriveProgress, encode_redrive_progress
from exactlog.core.model.errors import ExactlogError, KafkaError, NotFoundError
from exactlog.core.model.ids import Offset, TopicPartition

_COLUMNS: Final = ("topic", "partition", "source_offset", "target_offset", "unread", "applied")


@click.command("copy-offsets", cls=Command)
@click.argument("group_id", metavar="GROUP", shell_complete=complete_groups)
@click.argument("topics", metavar="[TOPIC]...", nargs=-1, shell_complete=complete_topics)
@click.option("--to", "to", required=True, metavar="HOST:PORT", help="The cluster that holds the copied topics.")
@target_options
@click.option("--dry-run", is_flag=True, help="Show the translated offsets without committing them.")
@click.pass_obj
def copy_offsets(
    settings: Settings,
    /,
    *,
    group_id: str,
    topics: tuple[str, ...],
    to: str,
    to_config: str | None,
    to_assignments: tuple[str, ...],
    dry_run: bool,
) -> None:
    """Translate the offsets of GROUP to topics that `pipeline copy` has copied, and commit them there.

    Stop the producers and the group, and finish the copy first. The command compares each unread record with its copy,
    and commits nothing if one differs. Without TOPIC, it translates all offsets of the group. It also copies the
    progress of the group's redrives, and a share group's settings.
    """

    async def copy(source: Client) -> list[Row]:
        async with open_client(target_settings(settings, to, to_config, to_assignments), option="--to") as target:
            group = await source.describe_group(group_id)
            translated = await translate_group(source, target, group, topics)
            offsets = {partition: each.target for partition, each in translated.items()}
            if group.share_offsets is not None:
                await _copy_settings(settings, source, target, group_id, is_applied=not dry_run)
                _report_repeats(settings, group.share_offsets, translated)
            for topic, committed in (await _redrive_offsets(settings, source, group)).items():
                await _copy_redrive_progress(
                    settings, source, target, group_id, topic=topic, committed=committed, is_applied=not dry_run
                )
            if not offsets:
                settings.say(f"group {group_id} has no offsets to copy in the topics that this user may describe")
            elif not dry_run:
                await _commit(source, target, group, offsets)
        return [
            dict(
                zip(_COLUMNS, (at.topic, at.partition, each.source, each.target, each.unread, not dry_run), strict=True)
            )
            for at, each in translated.items()
        ]

    write_rows(run_with_client(settings, copy), columns=_COLUMNS, output=settings.output_of_list())


async def _commit(
    source: Client, target: Client, group: GroupDescription, offsets: Mapping[TopicPartition, Offset]
) -> None:
    if group.share_offsets is not None:
        await target.alter_share_offsets(group.group_id, offsets)
        return
    old = [await side.list_committed_offsets(group.group_id) for side in (source, target)]
    mark = kept_metadata(each.metadata for committed in old for each in committed.values())
    await target.commit_offsets(group.group_id, offsets, metadata=mark)


async def _copy_settings(
    settings: Settings, source: Client, target: Client, group_id: str, *, is_applied: bool
) -> None:
    overrides = await source.describe_group_configs(group_id, include_defaults=False)
    known = await target.describe_group_configs(group_id)
    if unknown := sorted(overrides.keys() - known):
        settings.say(f"the target does not have these settings, so they are left out: {', '.join(unknown)}")
    copied = {name: value for name, value in overrides.items() if name in known}
    if not copied:
        return
    if is_applied:
        await target.alter_group_configs(group_id, copied)
    settings.say(f"{'copied' if is_applied else 'would copy'} the settings {', '.join(sorted(copied))}")


async def _redrive_offsets(
    settings: Settings, source: Client, group: GroupDescription
) -> dict[str, dict[TopicPartition, CommittedOffset]]:
    """Return the progress of redrives in each dead-letter topic. Most groups have none, so a denial only warns."""
    progress_id = group.group_id + REDRIVE_SUFFIX
    risk = "If the group has had a redrive, the next one on the target runs finished jobs again"
    try:
        await source.describe_group(progress_id)
        committed = await source.list_committed_offsets(progress_id)
    except NotFoundError:
        return {}
    except KafkaError as error:
        if not is_denial(error):
            raise
        settings.say(f"the progress of redrives is not copied: {error}. {risk}")
        return {}
    if not committed:
        settings.say(
            "the progress of redrives is not copied, because the dead-letter topic is hidden or deleted (the user "
            f"needs read on the dead-letter topic). {risk}"
        )
    topics = {each.topic for each in committed}
    if group.share_offsets is not None:
        configured = (await source.describe_group_configs(group.group_id)).get(DEAD_LETTER_TOPIC_KEY)
        topics &= {configured, own_dead_letter_topic(group.group_id)}
    return {topic: {at: each for at, each in committed.items() if at.topic == topic} for topic in sorted(topics)}


async def _copy_redrive_progress(
    settings: Settings,
    source: Client,
    target: Client,
    group_id: str,
    *,
    topic: str,
    committed: Mapping[TopicPartition, CommittedOffset],
    is_applied: bool,
) -> None:
    """Keep a redrive on the target from resending the copies of letters that were redriven on the source."""
    progress_id = group_id + REDRIVE_SUFFIX
    try:
        if any(progress_in(committed, each).skipped for each in committed):
            settings.say(f"a redrive has skipped letters in {topic}, and redrives on the target will leave them out")
        translated = await translate_group(source, target, await source.describe_group(progress_id), [topic])
        by_metadata: defaultdict[str, dict[TopicPartition, Offset]] = defaultdict(dict)
        for at, each in translated.items():
            resent = await find_copies(source, target, at, progress_in(committed, at).resent)
            by_metadata[encode_redrive_progress(RedriveProgress(each.target, resent=resent))][at] = each.target
        if is_applied:
            for metadata, offsets in by_metadata.items():
                await target.commit_offsets(progress_id, offsets, metadata=metadata)
    except ExactlogError as error:  # a group may move without its dead letters
        settings.say(
            f"the progress of redrives is not copied: {error}. If you move the records of {topic}, also copy the "
            f"offsets of group {progress_id}, or the next redrive runs finished jobs again"
        )
        return
    settings.say(f"{'copied' if is_applied else 'would copy'} the progress of redrives in {topic}")


def _report_repeats(
    settings: Settings,
    offsets: Mapping[TopicPartition, ShareOffset],
    translated: Mapping[TopicPartition, TranslatedOffset],
) -> None:
    """Warn about finished jobs above a start offset, which is all that Kafka's protocol can set."""
    for partition, each in translated.items():
        lag = offsets[partition].lag
        if lag is not None and each.unread > lag:
            settings.say(
                f"{partition}: finished jobs that follow an unfinished one and will run again: {each.unread - lag}"
            )
