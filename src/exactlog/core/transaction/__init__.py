"""The transaction coordinator as a pure state machine: transactional ids, their producers and their transactions."""
