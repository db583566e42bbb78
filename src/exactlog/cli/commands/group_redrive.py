"""`exactlog group redrive`: send the failed records of a share group or a processor back to their topics."""

import sys
import time

import click
from msgspec.structs import asdict

from exactlog.cli.arguments.completion_names import complete_groups, complete_topics
from exactlog.cli.arguments.offsets import reset_target
from exactlog.cli.arguments.positions import parse_position
from exactlog.cli.client import run_with_client
from exactlog.cli.errors import InvalidUsageError, PartlyDoneError
from exactlog.cli.formats.output import write_object
from exactlog.cli.settings import Command, Settings
from exactlog.client.groups import GroupListing
from exactlog.client.idle_groups import name_groups
from exactlog.client.ports import Client
from exactlog.client.redrive import Redrive, RedriveCounts
from exactlog.client.redrive_plan import (
    RedrivePlan,
    other_letter_groups,
    other_readers,
    plan_redrive,
    report_idle_readers,
)
from exactlog.core.model.errors import ExactlogError
from exactlog.core.model.ids import TimestampMs


@click.command(cls=Command)
@click.argument("group_id", metavar="GROUP", shell_complete=complete_groups)
@click.option("--topic", metavar="TOPIC", shell_complete=complete_topics, help="The dead-letter topic of a Processor.")
@click.option("--from", "position", metavar="POSITION", help="Give up the letters before this offset, @TIME or end.")
@click.option("--dry-run", is_flag=True, help="Count the jobs without sending them.")
@click.option("--yes", is_flag=True, help="Continue even if other groups would read the jobs.")
@click.pass_obj
def redrive(
    settings: Settings, /, *, group_id: str, topic: str | None, position: str | None, dry_run: bool, yes: bool
) -> None:
    """Send the dead letters of GROUP, a share group or a Processor's group, back to their partitions, each one once.

    The workers can keep running. A resent job is a new record, so the command first names the other groups that would
    read it. If there are any, it needs --yes, or for a share group a confirmation on a terminal. A dead letter
    without a copy is resent from its source topic, unless it has expired there.

    A reader without a group, such as a Spark query or an export, gets both the failed record and the resent one.
    """
    now_ms = TimestampMs(time.time_ns() // 1_000_000)
    start = None if position is None else reset_target(parse_position(position, now_ms=now_ms))

    async def prepare(client: Client) -> tuple[RedrivePlan, list[GroupListing]]:
        plan = await plan_redrive(client, group_id, topic)
        readers = await other_readers(client, group_id, plan.sources, settings.say)
        if not readers:
            return plan, []
        trial = Redrive(client, plan, lambda _: None, start=start)  # the real run has the details
        await trial.preview()
        return plan, [reader for reader, topics in readers.items() if topics & trial.topics]

    async def send(client: Client) -> RedriveCounts:
        run = Redrive(client, plan, settings.say, start=start)
        outcome = "stopped after {} jobs, and another run continues it"
        try:
            await (run.preview() if dry_run else run.apply())
            outcome = "resent the {} jobs of other topics"
            run.check_no_rejected_source()
        except ExactlogError as error:
            if dry_run or not run.counts.resent:
                raise
            raise PartlyDoneError(f"the redrive {outcome.format(run.counts.resent)}: {error}", error) from error
        return run.counts

    plan, readers = run_with_client(settings, prepare)
    others = [each.group_id for each in readers]
    if others:
        resent = "jobs" if plan.is_share_group else "records, unless they use Processor"
        settings.say(f"these groups would also read the resent {resent}: {name_groups(others)}")
        report_idle_readers(readers, settings.say)
        if not (yes or dry_run):
            _confirm(plan)
    owners = run_with_client(settings, lambda client: other_letter_groups(client, plan))
    counts = run_with_client(settings, send)
    result = {"group": group_id, "dead_letter_topic": plan.topic, **asdict(counts), "other_groups": others}
    result |= {"other_letter_groups": list(owners), "applied": not dry_run}
    if pending := [owner for owner, is_pending in owners.items() if is_pending]:
        result["note"] = (
            f"{plan.topic} also has letters of {', '.join(pending)}. Only workers of the group that a letter names "
            "handle it. If a group was renamed, see docs/reference/redrive.md#after-a-rename."
        )
    write_object(result, output=settings.output_of_list())


def _confirm(plan: RedrivePlan) -> None:
    if not plan.is_share_group:
        raise InvalidUsageError(
            f"other groups read the topics of {plan.group_id}, so nothing was sent",
            hint=f"Their Processors skip the resent records, so if {plan.group_id} was renamed, follow "
            "docs/reference/redrive.md#after-a-rename instead. Any other consumer gets them a second time. Add --yes "
            "to confirm.",
        )
    if not (sys.stdin.isatty() and click.confirm("Resend the jobs to the other groups too?", err=True)):
        raise InvalidUsageError(
            f"other groups read the topics of {plan.group_id}, so nothing was sent",
            hint="They would handle the resent jobs a second time. Add --yes to confirm.",
        )
