import datetime

from google.protobuf import timestamp_pb2 as _timestamp_pb2
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class ValidatorSigningInfo(_message.Message):
    __slots__ = ("index_offset", "jailed_until", "tombstoned", "missed_blocks_counter")
    INDEX_OFFSET_FIELD_NUMBER: _ClassVar[int]
    JAILED_UNTIL_FIELD_NUMBER: _ClassVar[int]
    TOMBSTONED_FIELD_NUMBER: _ClassVar[int]
    MISSED_BLOCKS_COUNTER_FIELD_NUMBER: _ClassVar[int]
    index_offset: int
    jailed_until: _timestamp_pb2.Timestamp
    tombstoned: bool
    missed_blocks_counter: int
    def __init__(self, index_offset: _Optional[int] = ..., jailed_until: _Optional[_Union[datetime.datetime, _timestamp_pb2.Timestamp, _Mapping[str, object]]] = ..., tombstoned: _Optional[bool] = ..., missed_blocks_counter: _Optional[int] = ...) -> None: ...

class QueryParamsResponse(_message.Message):
    __slots__ = ("params",)
    class Params(_message.Message):
        __slots__ = ("signed_blocks_window", "min_signed_per_window")
        SIGNED_BLOCKS_WINDOW_FIELD_NUMBER: _ClassVar[int]
        MIN_SIGNED_PER_WINDOW_FIELD_NUMBER: _ClassVar[int]
        signed_blocks_window: int
        min_signed_per_window: bytes
        def __init__(self, signed_blocks_window: _Optional[int] = ..., min_signed_per_window: _Optional[bytes] = ...) -> None: ...
    PARAMS_FIELD_NUMBER: _ClassVar[int]
    params: QueryParamsResponse.Params
    def __init__(self, params: _Optional[_Union[QueryParamsResponse.Params, _Mapping[str, object]]] = ...) -> None: ...

class Validator(_message.Message):
    __slots__ = ("jailed",)
    JAILED_FIELD_NUMBER: _ClassVar[int]
    jailed: bool
    def __init__(self, jailed: _Optional[bool] = ...) -> None: ...
