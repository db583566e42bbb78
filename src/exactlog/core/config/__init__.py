"""Configuration keys with their types, defaults, valid values and descriptions. This package reads no files."""
