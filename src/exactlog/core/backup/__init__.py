"""The format of a backup, and the rules for what to upload and what to delete."""
