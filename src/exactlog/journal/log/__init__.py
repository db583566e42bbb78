"""Access to the topics that hold the event journal's actions."""
