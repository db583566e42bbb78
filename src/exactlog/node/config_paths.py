"""Resolves the paths in a broker's configuration."""

from typing import Final

from msgspec.structs import replace

from exactlog.core.config.broker_configs import BrokerConfig
from exactlog.user_paths import user_path

_FILE_SUFFIXES: Final = ("_location", "_file")


def with_absolute_paths(config: BrokerConfig) -> BrokerConfig:
    """Return a configuration that means the same in any working directory."""
    paths = {name: getattr(config, name) for name in config.__struct_fields__ if name.endswith(_FILE_SUFFIXES)}
    if ":" not in config.backup_url:
        paths["backup_url"] = config.backup_url
    config = replace(config, **{name: str(user_path(path)) for name, path in paths.items() if path.strip()})
    if config.data_dir is None:
        return config
    return replace(config, data_dir=user_path(config.data_dir))
