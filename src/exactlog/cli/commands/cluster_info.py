"""`exactlog cluster info`: what the brokers at `--bootstrap` report about their cluster."""

from typing import Final

import click

from exactlog.cli.client import run_with_client
from exactlog.cli.formats.output import Row, write_line, write_object, write_rows
from exactlog.cli.settings import Command, Settings
from exactlog.client.ports import Client

_BROKER_COLUMNS: Final = ("node_id", "host", "port", "rack")


@click.command(cls=Command)
@click.pass_obj
def info(settings: Settings, /) -> None:
    """Show the cluster id, the brokers and the number of topics. It works with a single node and with Apache Kafka."""
    summary, brokers = run_with_client(settings, _describe)
    output = settings.output_of_list()
    if output == "table":
        write_object(summary, output=output)
        write_line("")
        write_rows(brokers, columns=_BROKER_COLUMNS, output=output)
    else:
        write_object({**summary, "brokers": brokers}, output=output)


async def _describe(client: Client) -> tuple[Row, list[Row]]:
    cluster, topics = await client.describe_cluster(), await client.list_topics()
    summary = {
        "cluster_id": cluster.cluster_id,
        "controller_id": cluster.controller_id,
        "topics": len(topics),
        "partitions": sum(topic.partition_count for topic in topics),
    }
    return summary, [
        {"node_id": one.id, "host": one.host, "port": one.port, "rack": one.rack} for one in cluster.brokers
    ]
