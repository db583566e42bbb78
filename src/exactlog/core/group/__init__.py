"""The pure state machine of the group coordinator: membership, assignments and committed offsets."""
