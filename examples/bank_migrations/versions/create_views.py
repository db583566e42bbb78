"""Create the views and the table of positions, unless a worker has already created them."""

import sqlalchemy as sa
from alembic import op

revision = "create_views"
down_revision = None


def upgrade() -> None:
    op.create_table(
        "balances",
        sa.Column("account", sa.String, primary_key=True),
        sa.Column("name", sa.String, nullable=False),
        sa.Column("cents", sa.BigInteger, nullable=False),
        if_not_exists=True,
    )
    op.create_table(
        "statements",
        sa.Column("account", sa.String, primary_key=True),
        sa.Column("number", sa.Integer, primary_key=True),
        sa.Column("cents", sa.BigInteger, nullable=False),
        if_not_exists=True,
    )
    op.create_table(
        "exactlog_projections",
        sa.Column("name", sa.Text, primary_key=True),
        sa.Column("key", sa.Text, primary_key=True),
        sa.Column("value", sa.Text, nullable=False),
        if_not_exists=True,
    )
