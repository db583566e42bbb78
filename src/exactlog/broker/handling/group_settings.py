"""Reads and changes the settings of a group, for the configuration APIs. The functions raise `KafkaError`."""

from collections.abc import Sequence
from functools import partial

from exactlog.broker.handling.dead_letter_rights import owner_after
from exactlog.broker.handling.setting_formats import check_cluster_format
from exactlog.broker.handling.share_shard import ShareShard, require_on_group
from exactlog.broker.request_context import RequestContext
from exactlog.core.config.config_changes import ConfigChange
from exactlog.core.config.definition import ConfigEntry
from exactlog.core.config.group_configs import (
    change_group_config,
    describe_group_config,
    find_group_config_key,
)
from exactlog.core.model.authorization import Operation
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import KafkaError


async def group_entries(group_id: str, context: RequestContext, defaults: Sequence[ConfigEntry]) -> list[ConfigEntry]:
    """Return a group's settings. The group need not exist."""
    shard = await _load(Operation.DESCRIBE_CONFIGS, group_id, context)
    overrides = await shard.commit(lambda _: shard.overrides)
    return describe_group_config(overrides, defaults, default_letter_topic=shard.machine.default_letter_topic(group_id))


async def alter_group(
    group_id: str, changes: Sequence[ConfigChange], context: RequestContext, *, is_replacing: bool, validate_only: bool
) -> None:
    """Change a group's settings, and return when that is committed."""
    shard = await _load(Operation.ALTER_CONFIGS, group_id, context)
    before = {} if is_replacing else shard.overrides
    overrides = change_group_config(before, changes, context.broker.config)
    check_cluster_format(context.broker, overrides, find_group_config_key)
    owner = owner_after(changes, overrides, shard, context)
    if not validate_only:
        await shard.commit(partial(shard.machine.configure, group_id, overrides, owner=owner))


async def _load(operation: Operation, group_id: str, context: RequestContext) -> ShareShard:
    require_on_group(operation, group_id, context)
    if not group_id:
        raise KafkaError(ErrorCode.INVALID_REQUEST, "The group id is empty.")
    return await ShareShard.load(group_id, context.broker)
