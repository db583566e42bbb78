"""A processor's database: the handler's SQL transaction, and the positions that commit with its rows."""
