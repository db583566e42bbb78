"""The base class that `native_structs` gives to structs. The build copies this file; it only runs compiled."""

from typing import TYPE_CHECKING, ClassVar

if TYPE_CHECKING:
    from mypy_extensions import mypyc_attr


@mypyc_attr(acyclic=True)
class NativeValue:
    """Compares, hashes and prints by its fields, as a struct does."""

    __struct_fields__: ClassVar[tuple[str, ...]] = ()

    def __eq__(self, other: object) -> bool:
        return isinstance(other, NativeValue) and type(other) is type(self) and self._values() == other._values()

    def __hash__(self) -> int:
        return hash(self._values())

    def __repr__(self) -> str:
        fields = ", ".join([f"{name}={getattr(self, name)!r}" for name in self.__struct_fields__])
        return f"{type(self).__name__}({fields})"

    def _values(self) -> tuple[object, ...]:
        return tuple([getattr(self, name) for name in self.__struct_fields__])
