from collections.abc import Mapping

class AWSPreparedRequest:
    method: str
    url: str
    headers: Mapping[str, str]
    body: bytes | None

class AWSResponse:
    def __init__(self, url: str, status_code: int, headers: Mapping[str, str], raw: object) -> None: ...
    @property
    def content(self) -> bytes: ...
