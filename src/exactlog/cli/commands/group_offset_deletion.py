"""`exactlog group delete-offsets`: remove a group's offsets in a topic that it no longer reads."""

import shlex
from collections.abc import Iterable
from typing import Final

import click

from exactlog.cli.arguments.completion_names import complete_groups, complete_topics
from exactlog.cli.client import run_with_client
from exactlog.cli.errors import InvalidUsageError
from exactlog.cli.formats.output import Row, write_rows
from exactlog.cli.settings import Command, Settings
from exactlog.client.groups import GroupDescription
from exactlog.client.offset_reset import offsets_of
from exactlog.client.ports import Client
from exactlog.core.group.limits import purpose_note
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import KafkaError, NotFoundError
from exactlog.core.model.ids import TopicPartition

_COLUMNS: Final = ("topic", "partition", "committed_offset", "deleted")


@click.command("delete-offsets", cls=Command)
@click.argument("group_id", metavar="GROUP", shell_complete=complete_groups)
@click.argument("topic", shell_complete=complete_topics)
@click.option("--yes", is_flag=True, help="Confirm the deletion.")
@click.pass_obj
def delete_offsets(settings: Settings, /, *, group_id: str, topic: str, yes: bool) -> None:
    """Delete the committed offsets of GROUP in TOPIC, and print them.

    Use it when a group has stopped reading a topic, whose lag would otherwise keep growing. Its offsets in other topics
    stay. A consumer group may keep running if no member subscribes to the topic. A share group must have no members.
    """
    note = purpose_note(group_id)
    if not yes:
        raise InvalidUsageError(
            f"without its offsets, group {group_id} would start as a new group if it read topic {topic} again",
            hint=f"{note or ''} Add --yes to confirm.".lstrip(),
        )
    if note:
        settings.say(note)
    rows = run_with_client(settings, lambda client: _delete(client, group_id, topic))
    write_rows(rows, columns=_COLUMNS, output=settings.output_of_list())


async def _delete(client: Client, group_id: str, topic: str) -> list[Row]:
    described = await client.describe_group(group_id)
    offsets = {key: each for key, each in (await offsets_of(client, described)).items() if key.topic == topic}
    if not offsets:
        raise NotFoundError(
            f"group {group_id} has no offsets in topic {topic}",
            hint=f"`{shlex.join(['exactlog', 'group', 'describe', group_id])}` lists the topics that you may describe.",
        )
    try:
        if described.share_offsets is None:
            await client.delete_offsets(group_id, offsets)
        else:
            await client.delete_share_offsets(group_id, topic)
    except KafkaError as error:
        if error.kafka_error is ErrorCode.GROUP_SUBSCRIBED_TO_TOPIC:
            error.hint = "A member of the group subscribes to this topic. Remove the topic from that program first."
        raise
    return [
        {
            "topic": topic,
            "partition": key.partition,
            "committed_offset": each.offset,
            "metadata": each.metadata,
            "deleted": True,
        }
        for key, each in sorted(offsets.items())
    ]


def left_topics(group: GroupDescription, offsets: Iterable[TopicPartition]) -> list[str]:
    """Return the topics in which a running group has offsets, but no member has a partition.

    The assignments say nothing while the group is stopped or rebalancing, or if its protocol hides them.
    """
    if group.state != "Stable" or not all(member.assigned is not None for member in group.members):
        return []
    read = {key.topic for member in group.members for key in member.assigned or ()}
    return sorted({key.topic for key in offsets} - read) if read else []


def explain_left_topics(settings: Settings, group_id: str, topics: Iterable[str]) -> None:
    """Name the command that removes the lag of each topic."""
    for topic in topics:
        command = shlex.join(["exactlog", "group", "delete-offsets", group_id, topic])
        settings.say(
            f"No member reads topic {topic}. If the group has left it for good, remove its lag with: {command}"
        )
