from tools.configuration_page import PAGE, render


def test_configuration_page_matches_the_key_definitions():
    assert PAGE.read_text(encoding="utf-8") == render(), "run python -m tools.configuration_page"
