from exactlog.core.config.broker_keys import BROKER_CONFIG_KEYS
from exactlog.core.config.topic_configs import EXTENSION_KEYS, TOPIC_CONFIG_KEYS
from tools.configuration_page import PAGE, render


def test_configuration_page_matches_the_key_definitions():
    assert PAGE.read_text(encoding="utf-8") == render(), "run python -m tools.configuration_page"


def test_configuration_page_names_every_key_and_alias():
    page = render()
    keys = (*BROKER_CONFIG_KEYS, *TOPIC_CONFIG_KEYS, *EXTENSION_KEYS)

    assert [name for key in keys for name in (key.name, *key.aliases) if f"`{name}`" not in page] == []
