"""Checks that a topic's schema ids keep their meaning in the broker to which the topic is copied or restored.

A record names its schema by a number, and each registry counts from 1. Avro's bytes have no field names, so another
schema with the same types decodes them without an error, into the wrong columns. No reader can notice that. Only the
command that moves the records sees both registries.
"""

from collections.abc import Callable, Mapping

from exactlog.client.ports import EARLIEST, LATEST, Client
from exactlog.core.model.errors import ExactlogError, NotFoundError
from exactlog.core.model.ids import Offset, TopicPartition
from exactlog.core.model.topic_name import SCHEMAS_TOPIC
from exactlog.core.schemas.schemas_format import Schema
from exactlog.schemas.values.lookup import SchemaLookup, StoredLookup


def schemas_of_topic(lookup: SchemaLookup, topic: str) -> dict[int, Schema]:
    """Return the schemas of a topic's two subjects, by id."""
    ids = [*lookup.ids_of(f"{topic}-key"), *lookup.ids_of(f"{topic}-value")]
    return {schema_id: source.schema for schema_id in ids if (source := lookup.find(schema_id)) is not None}


async def warn_of_other_schemas(
    target: Client, schemas_by_topic: Mapping[str, Mapping[int, Schema]], warn: Callable[[str], None]
) -> None:
    """Warn of each topic whose schemas the target's registry does not have under the same ids."""
    if not any(schemas_by_topic.values()):
        return
    try:
        records = await _registry_records(target)
    except NotFoundError:
        records = []
    except ExactlogError as error:
        warn(f"cannot check that the target's registry has the records' schemas under the same ids: {error}")
        return
    lookup = StoredLookup(lambda: records)
    for topic, schemas in schemas_by_topic.items():
        if differing := [str(each) for each in sorted(schemas) if not _has(lookup, each, schemas[each])]:
            warn(
                f"the schema ids of topic {topic} ({', '.join(differing)}) are missing from the target's registry or "
                "name other schemas there, so its readers can fail or get wrong values; give them the source's "
                "registry, or run `exactlog schema copy` into a registry in which those ids are free"
            )


def _has(lookup: SchemaLookup, schema_id: int, schema: Schema) -> bool:
    found = lookup.find(schema_id)
    return found is not None and found.schema == schema


async def _registry_records(client: Client) -> list[tuple[bytes | None, bytes | None]]:
    log = TopicPartition(SCHEMAS_TOPIC, 0)
    start, end = [Offset((await client.list_offsets({log: at}))[log].offset or 0) for at in (EARLIEST, LATEST)]
    return [(each.record.key, each.record.value) async for each in client.consume({log: start}, ends={log: end})]
