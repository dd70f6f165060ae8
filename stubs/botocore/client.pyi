from collections.abc import Callable

class _Events:
    def register(self, event_name: str, handler: Callable[..., object]) -> None: ...

class ClientMeta:
    events: _Events
    @property
    def endpoint_url(self) -> str: ...

class BaseClient:
    meta: ClientMeta
