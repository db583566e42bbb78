"""`exactlog pipeline replicate-journal`: event journal replication as a Spark job."""

from typing import TYPE_CHECKING

import click
import msgspec

from exactlog.cli.commands.journal import parse_skipped, store_option
from exactlog.cli.commands.pipeline import Job, connector_option, job_options, running, write_report
from exactlog.cli.settings import Command, Settings

if TYPE_CHECKING:
    from exactlog.pipeline.read.kafka_connector import Connector

_QUARANTINED_COLUMNS = ("topic", "partition", "offset", "key_id", "reason")


@click.command("replicate-journal", cls=Command)
@store_option
@connector_option
@click.option("--checkpoint", metavar="DIR", required=True, help="Checkpoint directory. Reuse it to resume the job.")
@click.option("--topic-prefix", "prefixes", multiple=True, help="Replicate the topics with this prefix; repeatable.")
@click.option(
    "--skip", "skipped", multiple=True, metavar="TOPIC:PARTITION:OFFSET", help="Quarantined record to skip; repeatable."
)
@click.option("-f", "--follow", is_flag=True, help="Keep replicating new records until SIGTERM or Ctrl-C.")
@click.pass_obj
@job_options
def replicate_journal(
    settings: Settings,
    /,
    *,
    job: Job,
    store: str,
    connector: "Connector",
    checkpoint: str,
    prefixes: tuple[str, ...],
    skipped: tuple[str, ...],
    follow: bool,
) -> None:
    """Replicate event journals into a store, like `exactlog journal replicate`.

    A killed job resumes from the store's pointers and applies each action once. A record that cannot be replicated is
    quarantined: its journal is blocked and all others continue. The first SIGTERM or Ctrl-C stops the job after the
    current micro-batch, and the second stops it immediately.
    """
    from exactlog.pipeline import replicate_journals  # noqa: PLC0415  keeps startup fast

    to_skip = tuple(map(parse_skipped, skipped))
    with running(settings, job) as (spark, stop):
        report = replicate_journals(
            spark,
            store=store,
            checkpoint=checkpoint,
            path=job.path,
            bootstrap=job.bootstrap,
            topics=job.topics,
            topic_prefixes=prefixes,
            connector=connector,
            skipped=to_skip,
            follow=follow,
            progress=settings.say,
            is_stopping=stop.is_requested,
        )
    quarantined = [
        {
            "topic": record.place.topic,
            "partition": record.place.partition,
            "offset": record.offset,
            "key_id": record.key_id,
            "reason": record.reason,
        }
        for record in report.parked
    ]
    fields = {**msgspec.to_builtins(report), "parked": quarantined}
    write_report(settings, fields, rows_of="parked", columns=_QUARANTINED_COLUMNS)
