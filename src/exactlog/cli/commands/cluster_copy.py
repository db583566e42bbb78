"""`exactlog cluster copy-settings`: carry topics' settings and ACLs to another cluster."""

from typing import Final

import click
from msgspec.structs import asdict

from exactlog.cli.arguments.completion_names import complete_topics
from exactlog.cli.client import open_client, run_with_client, target_settings
from exactlog.cli.client_properties import target_options
from exactlog.cli.errors import PartlyDoneError
from exactlog.cli.formats.output import write_rows
from exactlog.cli.settings import Command, Settings
from exactlog.client import settings_copy
from exactlog.client.ports import Client
from exactlog.core.model.errors import ConfigError

_COLUMNS: Final = ("kind", "name", "change", "error")


@click.command("copy-settings", cls=Command)
@click.argument("topics", metavar="[TOPIC]...", nargs=-1, shell_complete=complete_topics)
@click.option("--to", "to", required=True, metavar="HOST:PORT", help="The cluster that the topics move to.")
@target_options
@click.option("--final", is_flag=True, help="Also copy retention, compaction, the timestamp rules and the ACLs.")
@click.option("--no-acls", is_flag=True, help="Copy no ACLs.")
@click.option("--dry-run", is_flag=True, help="Show the changes without making them.")
@click.pass_obj
def copy_settings(
    settings: Settings,
    /,
    *,
    topics: tuple[str, ...],
    to: str,
    to_config: str | None,
    to_assignments: tuple[str, ...],
    final: bool,
    no_acls: bool,
    dry_run: bool,
) -> None:
    """Create topics on another cluster with their partition counts and settings. Without TOPIC, it takes all.

    Run it before `pipeline copy`: the target then keeps every record unchanged. Run it again with --final once the
    records and the groups have moved.
    """

    async def copy(source: Client) -> list[settings_copy.Step]:
        async with open_client(target_settings(settings, to, to_config, to_assignments), option="--to") as target:
            if (await source.describe_cluster()).cluster_id == (await target.describe_cluster()).cluster_id:
                raise ConfigError(f"--to {to} has the same cluster id as the source", hint="Check --to and -b.")
            return await settings_copy.copy_settings(
                source, target, topics, is_final=final, has_acls=not no_acls, is_dry_run=dry_run
            )

    steps = run_with_client(settings, copy)
    write_rows(map(asdict, steps), columns=_COLUMNS, output=settings.output_of_list())
    if rejected := [f"{step.change} for topic {step.name}" for step in steps if step.error is not None]:
        cause = ConfigError("", hint="Everything else was copied. Choose values for these that the target accepts.")
        raise PartlyDoneError(f"the target rejected {', '.join(rejected)}", cause)
    if not final and not dry_run:
        settings.say(
            "the target keeps all records of a topic that is being moved until you run this again with --final"
        )
