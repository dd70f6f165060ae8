class Config:
    def __init__(
        self,
        *,
        connect_timeout: float,
        read_timeout: float,
        retries: dict[str, object],
        proxies: dict[str, str] | None = None,
        max_pool_connections: int = 10,
    ) -> None: ...
