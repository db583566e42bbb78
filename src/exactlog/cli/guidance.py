"""The examples that start a command's help, and the advice for a command or option that does not exist."""

from collections.abc import Collection
from typing import Final

import click

EXAMPLES: Final = {
    "": (
        "demo",
        "dev",
        "topic create orders -p 3",
        "produce orders hello",
        "consume orders",
        "help consume",
    ),
    "demo": ("", "--once"),
    "dev": ("", "--port 19092 --set num.partitions=3"),
    "serve": ("--data-dir ./data", "--config server.properties --http-port 8080"),
    "produce": ("orders hello -k alice", "orders --file orders.csv --format csv --key-field id"),
    "consume": ("orders", "orders --from latest --follow", "orders --from @-1h -o raw", "orders -g billing"),
    "run": ("billing", "shop.workers:billing --metrics-address 9400", "billing --no-follow"),
    "topic": ("create orders -p 3", "list"),
    "topic create": ("orders -p 3 -c retention.ms=7d",),
    "topic list": ("--json",),
    "topic describe": ("orders",),
    "topic alter": ("orders -p 6 -c retention.ms=30d", "orders -c retention.ms=1d --dry-run"),
    "topic trim": ("orders --to @-7d --dry-run", "orders --to @-90d --archive s3://history/orders --yes"),
    "topic archives": ("orders", "orders --add s3://history/orders/2026-09 --add s3://history/orders/2026-10"),
    "topic erase": ("usage plans --key c3 --dry-run", "usage --key-file keys.txt --yes"),
    "topic delete": ("orders --dry-run", "orders --yes"),
    "group": ("list", "describe billing"),
    "group list": ("--json",),
    "group describe": ("billing",),
    "group reset-offsets": ("billing orders --to earliest", "billing orders:0 --to @-1h --dry-run"),
    "group config": ("workers -c share.retry.backoff.ms=5000",),
    "group redrive": ("workers --dry-run", "workers", "billing --topic orders.failed"),
    "group delete": ("billing --yes", "job-1 job-2 job-3 --yes"),
    "group delete-offsets": ("billing orders --yes",),
    "outbox relay": ("--database postgresql://app@db/shop --name shop",),
    "outbox status": ("--database sqlite:///shop.db",),
    "outbox discard": ("42 --database sqlite:///shop.db",),
    "txn list": ("--state ongoing --duration 5m",),
    "txn abort": ("checkout-1 --yes",),
    "schema list": ("--registry http://127.0.0.1:8080",),
    "schema register": ("orders-value order.avsc --registry http://127.0.0.1:8080",),
    "schema diff": ("orders-value 1 2 --registry http://127.0.0.1:8080",),
    "schema config": ("orders-value --level full --policy lenient --registry http://127.0.0.1:8080",),
    "schema delete": ("orders-value --version 1 --yes --registry http://127.0.0.1:8080",),
    "log read": ("data/topic=orders-part=0 --as-of 3", "data --as-of @-1h"),
    "log versions": ("data/topic=orders-part=0",),
    "log verify": ("data",),
    "backup create": ("s3://backups/orders --data-dir data",),
    "backup restore": ("s3://backups/orders --data-dir restored --time @-1h",),
    "journal append": ("orders order-7 --expect none --file events.jsonl",),
    "journal retire": ("orders --store sqlite:///journals.db",),
    "journal read": ("orders order-7",),
    "pipeline load": ("orders.csv orders --key-field id",),
    "pipeline export": ("--topic orders --target lake/orders --flatten",),
    "pipeline sql": ("'SELECT count(*) FROM orders'",),
    "user add": ("alice",),
    "acl add": ("--principal User:alice --operation read --topic orders --group billing",),
    "doctor": ("--data-dir ./data",),
}
"""The arguments of each command's examples."""

_SYNONYMS: Final = {
    "ls": "list",
    "rm": "delete",
    "remove": "delete",
    "show": "describe",
    "lag": "describe",
    "seek": "reset-offsets",
    "start": "serve",
    "read": "consume",
    "tail": "consume",
    "send": "produce",
}
_OPTION_HABITS: Final = {
    "--brokers": "--bootstrap",
    "--broker-list": "--bootstrap",
    "--max-messages": "--count",
    "--num": "--count",
    "-c": "--count",
    "--offset": "--from",
    "--replicas": "--replication-factor",
    "-r": "--replication-factor",
    "--add-config": "--config",
    "--set": "--config",
    "--delete-config": "--config KEY= without a value",
    "--to-earliest": "--to earliest",
    "--to-latest": "--to latest",
    "-C": "consume",
    "-P": "produce",
    "-L": "topic list",
}
"""The options of Kafka's tools, rpk and kcat, with the option or command that does the same here."""
_PROPERTY_ADVICE: Final = {
    "consume": r"Use --format to choose the fields, as in --format '%k %v\n'.",
    "produce": "Use -K to split each line into a key and a value, as in -K :.",
}


def example_lines(command_path: str) -> list[str]:
    """Return the examples of a command such as `exactlog topic create`."""
    examples = EXAMPLES.get(command_path.partition(" ")[2], ())
    return [f"{command_path} {arguments}".rstrip() for arguments in examples]


def command_advice(context: click.Context, name: str) -> str:
    """Return a sentence for a name that is not one of a group's commands."""
    from difflib import get_close_matches  # noqa: PLC0415  keeps startup fast

    if name in _command_names(context.find_root()):  # rpk has `topic produce` and `topic consume`
        return f"Did you mean `exactlog {name}`?"
    names = _command_names(context)
    if close := get_close_matches(_SYNONYMS.get(name, name), [*names, *_own_flags(context)], n=1, cutoff=0.7):
        return f"Did you mean `{context.command_path} {close[0]}`?"
    return f"The commands are {', '.join(names)}."


def option_advice(context: click.Context, option: str) -> str:
    """Return a sentence for another tool's option, or an empty string if this command has no equivalent."""
    if option == "--property" and context.command.name in _PROPERTY_ADVICE:
        return _PROPERTY_ADVICE[context.command.name]
    equivalent = _OPTION_HABITS.get(option, option.removeprefix("--"))
    first_word = equivalent.partition(" ")[0]
    if first_word in _command_names(context):  # as in `kafka-topics.sh --list`
        return f"Use `{context.command_path} {equivalent}`."
    if first_word in _own_flags(context):
        return f"Use {equivalent}."
    has_arguments = any(isinstance(parameter, click.Argument) for parameter in context.command.params)
    examples = example_lines(context.command_path)
    if option in {"-t", "--topic", "--group"} and has_arguments and examples:
        return f"Pass names as arguments, as in `{examples[0]}`."
    return ""


def value_advice(context: click.Context, parameter: click.Parameter) -> str:
    """Return a sentence for a rejected value of an option that means something else in rpk and kcat."""
    if context.command.name == "consume" and "-o" in parameter.opts:
        return "Use --from for the start offset; -o is the output format."
    return ""


def _command_names(context: click.Context) -> Collection[str]:
    return context.command.list_commands(context) if isinstance(context.command, click.Group) else ()


def _own_flags(context: click.Context) -> list[str]:
    return [flag for parameter in context.command.params for flag in parameter.opts if flag.startswith("--")]
