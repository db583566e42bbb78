"""Pure rules of the event journal: actions in a log, their effect on a journal, and plans for stores and reads."""
