"""Reads the records of the earlier loads that concern a file."""

from msgspec import Struct
from msgspec.structs import replace

from exactlog.client.groups import CommittedOffset
from exactlog.client.ports import Client
from exactlog.core.model.ids import TopicPartition
from exactlog.pipeline.load.file_records import (
    FileIdentity,
    History,
    Loaded,
    address_group,
    decode_loads,
    is_in_other_partition,
    legacy_group,
    legacy_history,
    link_target,
    name_group,
    namesake_groups,
)
from exactlog.pipeline.load.fingerprints import Fingerprints
from exactlog.pipeline.load.loaded_rows import have_expired
from exactlog.pipeline.load.part_files import contents_group, directory_group
from exactlog.pipeline.write.batch_record import parse_records
from exactlog.pipeline.write.sink_transaction import RECORD_PARTITION


class EarlierLoads(Struct, frozen=True):
    """The earlier loads of a file, those of its directory's part files, and whether its rows have expired."""

    history: History
    parts: list[Loaded]
    is_expired: bool

    def load_of(self, hashes: Fingerprints) -> Loaded | None:
        loads = (*self.history.here, *self.history.elsewhere, *self.parts)
        return next((each for each in loads if each.covers(hashes)), None)

    def explain_skip(self, hashes: Fingerprints, *, wants_reload: bool) -> str:
        if self.is_expired:
            return ". Its rows have expired, and --new loads them again"
        if wants_reload:
            return ". --new reloads an unchanged file only after all its rows have expired"
        known = self.load_of(hashes)
        has_other_options = known is not None and known.contents != hashes.contents
        advice = ". Its records keep the options of the earlier load. To apply the new ones, load it into a new topic"
        return advice if has_other_options else ""


async def earlier_loads(
    client: Client,
    *,
    topic: str,
    file: FileIdentity,
    hashes: Fingerprints,
    is_part: bool,
    is_new: bool,
    is_named_alone: bool,
    by_path: bool,
) -> EarlierLoads:
    """Return the earlier loads. Omit one whose rows have expired, if the user asks to load that file again."""
    history = await _history(client, topic=topic, file=file, hashes=hashes, by_path=by_path)
    parts = []
    if is_part and not is_new:
        parts = await read_loads(client, directory_group(topic, file.address), topic)
        parts += await read_loads(client, contents_group(topic, file.address, hashes), topic)
    same = [each for each in history.here if each.covers(hashes) and not each.is_empty]
    is_expired = bool(same) and is_named_alone and await have_expired(client, topic=topic, ends=same[-1].ends)
    if is_expired and is_new:
        history = History([each for each in history.here if each not in same])
    return EarlierLoads(history, parts, is_expired)


async def _history(client: Client, *, topic: str, file: FileIdentity, hashes: Fingerprints, by_path: bool) -> History:
    """Read the records that concern a file. One that its address lists as loaded needs no others."""
    here = await read_loads(client, address_group(topic, file.address), topic)
    if any(each.covers(hashes) for each in here):
        return History(here)
    elsewhere: list[Loaded] = []
    for group_id in () if by_path else namesake_groups(topic, file.address, hashes):
        elsewhere += await read_loads(client, group_id, topic)
    for address in () if here else file.former_addresses:
        former = await read_loads(client, address_group(topic, address), topic)
        if not by_path:
            elsewhere += [replace(each, address=address) for each in former]
        # A directory moves only once, so a link with another recorded target has been pointed elsewhere since.
        # Other contents prove nothing, because a directory may have become a link to each night's new one.
        elif link_target(former, address) in {None, file.address} and any(each.covers(hashes) for each in former):
            return History(former, former_address=address)
    legacy: dict[str, list[str]] = {}
    for name in (*sorted(file.aliases), file.name):
        if not by_path:  # Releases up to 1.1.0 listed the recent files of each name.
            elsewhere += await read_loads(client, name_group(topic, name), topic)
        if recorded := parse_records(await _offsets_in(client, legacy_group(topic, name), topic)).get(topic):
            legacy[name] = list(recorded.inputs.values())
    old = legacy_history(file, hashes, legacy, by_path=by_path)
    by_contents = {each.contents: each for each in (*old.here, *here)}
    others = [each for each in elsewhere if each.address != file.address and not is_in_other_partition(file, each)]
    return History(list(by_contents.values()), [*old.elsewhere, *others])


async def read_loads(client: Client, group_id: str, topic: str) -> list[Loaded]:
    committed = (await _offsets_in(client, group_id, topic)).get(TopicPartition(topic, RECORD_PARTITION))
    return [] if committed is None else decode_loads(committed.metadata, group_id=group_id)


async def _offsets_in(client: Client, group_id: str, topic: str) -> dict[TopicPartition, CommittedOffset]:
    """Name the partition, because a request for all offsets would omit the record of a hidden topic."""
    return await client.list_committed_offsets(group_id, partitions=[TopicPartition(topic, RECORD_PARTITION)])
