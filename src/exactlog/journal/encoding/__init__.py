"""Converts an application's events and states to payloads and back, also after their classes have changed."""
