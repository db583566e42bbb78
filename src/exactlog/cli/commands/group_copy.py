"""`exactlog group copy-offsets`: let a consumer group continue on a copy of its topics."""

from typing import Final

import click

from exactlog.cli.arguments.completion_names import complete_groups, complete_topics
from exactlog.cli.client import open_client, run_with_client, target_settings
from exactlog.cli.client_properties import target_options
from exactlog.cli.formats.output import Row, write_rows
from exactlog.cli.settings import Command, Settings
from exactlog.client.offset_translation import translate_group
from exactlog.client.ports import Client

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
    and commits nothing if one differs. Without TOPIC, it translates all offsets of the group.
    """

    async def copy(source: Client) -> list[Row]:
        async with open_client(target_settings(settings, to, to_config, to_assignments), option="--to") as target:
            translated = await translate_group(source, target, group_id, topics)
            if translated and not dry_run:
                await target.commit_offsets(
                    group_id, {partition: each.target for partition, each in translated.items()}
                )
        return [
            dict(
                zip(_COLUMNS, (at.topic, at.partition, each.source, each.target, each.unread, not dry_run), strict=True)
            )
            for at, each in translated.items()
        ]

    write_rows(run_with_client(settings, copy), columns=_COLUMNS, output=settings.output_of_list())
