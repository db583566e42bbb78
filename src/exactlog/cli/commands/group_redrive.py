"""`exactlog group redrive`: send a share group's failed jobs back to its topics."""

import sys

import click
from msgspec.structs import asdict

from exactlog.cli.arguments.completion_names import complete_groups
from exactlog.cli.client import run_with_client
from exactlog.cli.errors import InvalidUsageError, PartlyDoneError
from exactlog.cli.formats.output import write_object
from exactlog.cli.settings import Command, Settings
from exactlog.client.ports import Client
from exactlog.client.redrive import Redrive, RedriveCounts, RedrivePlan, other_readers, plan_redrive
from exactlog.core.model.errors import ExactlogError


@click.command(cls=Command)
@click.argument("group_id", metavar="GROUP", shell_complete=complete_groups)
@click.option("--dry-run", is_flag=True, help="Count the jobs without sending them.")
@click.option("--yes", is_flag=True, help="Do not ask on a terminal, even if other groups would read the jobs.")
@click.pass_obj
def redrive(settings: Settings, /, *, group_id: str, dry_run: bool, yes: bool) -> None:
    """Send the jobs in the dead-letter topic of the share group GROUP back to their partitions, each one once.

    The workers can keep running. A resent job is a new record, so the command first names the other groups that would
    read it. A dead letter without a copy is resent from its source topic, unless it has expired there.
    """

    async def prepare(client: Client) -> tuple[RedrivePlan, list[str]]:
        plan = await plan_redrive(client, group_id)
        return plan, await other_readers(client, plan)

    async def send(client: Client) -> RedriveCounts:
        run = Redrive(client, plan, settings.say)
        try:
            await (run.preview() if dry_run else run.apply())
        except ExactlogError as error:
            if dry_run or not run.counts.resent:
                raise
            message = f"the redrive stopped after {run.counts.resent} jobs, and another run continues it: {error}"
            raise PartlyDoneError(message, error) from error
        return run.counts

    plan, others = run_with_client(settings, prepare)
    if others:
        settings.say(f"these groups would also read the resent jobs: {', '.join(others)}")
        should_ask = not (yes or dry_run) and sys.stdin.isatty()
        if should_ask and not click.confirm("Resend the jobs to the other groups too?", err=True):
            raise InvalidUsageError("the redrive was not confirmed, so nothing was sent")
    counts = run_with_client(settings, send)
    result = {"group": group_id, "dead_letter_topic": plan.topic, **asdict(counts), "other_groups": others}
    write_object({**result, "applied": not dry_run}, output=settings.output_of_list())
