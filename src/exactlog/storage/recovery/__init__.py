"""Recovery of a partition from its checkpoints, commit files and segments."""
