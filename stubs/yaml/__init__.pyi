from collections.abc import Iterator
from typing import Any

class YAMLError(Exception): ...

class Mark:
    line: int

class MarkedYAMLError(YAMLError):
    problem_mark: Mark | None

class BaseLoader: ...

def load(stream: str, Loader: type[BaseLoader]) -> Any: ...
def compose(stream: str, Loader: type[BaseLoader]) -> Node | None: ...
def compose_all(stream: str, Loader: type[BaseLoader]) -> Iterator[Node]: ...

class Node: ...

class SequenceNode(Node):
    value: list[Node]

class MappingNode(Node):
    value: list[tuple[Node, Node]]
