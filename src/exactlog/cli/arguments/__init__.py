"""Parsers and completion for command-line arguments."""
