"""Checks that a transform works row by row, so that its result does not depend on how records fall into commits."""

from typing import Any, Final

from pyspark.sql import DataFrame

from exactlog.pipeline.errors import InvalidOptionError
from exactlog.pipeline.export.settings import STREAMING_HINT

RECORDS_ALIAS: Final = "exactlog_records"
"""The alias by which the records are found in a plan."""

type _Java = Any

_ROW_WISE: Final = frozenset(
    {
        "CollectMetrics",
        "Expand",
        "Filter",
        "Generate",
        "LateralJoin",
        "MapInArrow",
        "MapInPandas",
        "PipeOperator",
        "Project",
        "RebalancePartitions",
        "Repartition",
        "RepartitionByExpression",
        "ResolvedHint",
        "Sample",
        "Sort",
        "SubqueryAlias",
        "View",
    }
)
_JOINS_BY_SIDE: Final = ({"Inner", "Cross", "LeftOuter", "LeftSemi", "LeftAnti"}, {"Inner", "Cross", "RightOuter"})
"""The joins in which each result row comes from one row of the left side, and those for the right side."""
_DESCRIPTIONS: Final = {
    "Aggregate": "an aggregate",
    "Deduplicate": "distinct",
    "Distinct": "distinct",
    "LocalLimit": "a limit",
    "Window": "a window",
    "Union": "a union with other rows",
    "Join": "a self-join, or a join that keeps rows of the other table",
}


def require_row_wise(result: DataFrame) -> None:
    """Raise `InvalidOptionError` unless each row of the result comes from one record."""
    plan = result._jdf.queryExecution().analyzed()  # noqa: SLF001  no public API exposes the plan's nodes
    if not _reads_records(plan, {}):
        raise InvalidOptionError(
            "the result of the transform does not come from the records",
            hint="Select FROM records, or derive the result from the function's argument.",
        )


def not_row_wise(step: str) -> InvalidOptionError:
    return InvalidOptionError(
        f"the transform must work row by row, because it sees only the records of one commit, but it uses {step}",
        hint=STREAMING_HINT,
    )


def _reads_records(node: _Java, tables: dict[int, bool]) -> bool:
    """Check a logical plan. `tables` collects the result for each table of a WITH clause."""
    kind = node.nodeName()
    if kind == "SubqueryAlias" and node.alias() == RECORDS_ALIAS:
        return True
    if kind == "CTERelationRef":
        return tables.get(node.cteId(), False)
    children = [_reads_records(child, tables) for child in _items(node.children())]
    if any(_reads_records(subquery, tables) for subquery in _items(node.subqueries())):
        raise not_row_wise("a subquery on the records")
    if kind == "CTERelationDef":
        tables[node.id()] = children[0]
    if kind in {"CTERelationDef", "WithCTE"}:
        return children[-1]
    if any(children) and not _is_row_wise(kind, node, children):
        raise not_row_wise(_DESCRIPTIONS.get(kind, f"the step {kind}"))
    return any(children)


def _is_row_wise(kind: str, node: _Java, children: list[bool]) -> bool:
    if kind == "Union":
        return all(children)
    if kind == "Join":
        return not all(children) and node.joinType().toString() in _JOINS_BY_SIDE[children.index(True)]
    return kind in _ROW_WISE


def _items(sequence: _Java) -> list[_Java]:
    return [sequence.apply(index) for index in range(sequence.size())]
