from cmkms.privval.pb import types_pb2 as _types_pb2
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class RemoteSignerError(_message.Message):
    __slots__ = ("code", "description")
    CODE_FIELD_NUMBER: _ClassVar[int]
    DESCRIPTION_FIELD_NUMBER: _ClassVar[int]
    code: int
    description: str
    def __init__(self, code: _Optional[int] = ..., description: _Optional[str] = ...) -> None: ...

class PubKeyRequest(_message.Message):
    __slots__ = ("chain_id",)
    CHAIN_ID_FIELD_NUMBER: _ClassVar[int]
    chain_id: str
    def __init__(self, chain_id: _Optional[str] = ...) -> None: ...

class PubKeyResponse(_message.Message):
    __slots__ = ("pub_key", "error", "pub_key_bytes", "pub_key_type")
    PUB_KEY_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    PUB_KEY_BYTES_FIELD_NUMBER: _ClassVar[int]
    PUB_KEY_TYPE_FIELD_NUMBER: _ClassVar[int]
    pub_key: _types_pb2.PublicKey
    error: RemoteSignerError
    pub_key_bytes: bytes
    pub_key_type: str
    def __init__(self, pub_key: _Optional[_Union[_types_pb2.PublicKey, _Mapping[str, object]]] = ..., error: _Optional[_Union[RemoteSignerError, _Mapping[str, object]]] = ..., pub_key_bytes: _Optional[bytes] = ..., pub_key_type: _Optional[str] = ...) -> None: ...

class SignVoteRequest(_message.Message):
    __slots__ = ("vote", "chain_id", "skip_extension_signing")
    VOTE_FIELD_NUMBER: _ClassVar[int]
    CHAIN_ID_FIELD_NUMBER: _ClassVar[int]
    SKIP_EXTENSION_SIGNING_FIELD_NUMBER: _ClassVar[int]
    vote: _types_pb2.Vote
    chain_id: str
    skip_extension_signing: bool
    def __init__(self, vote: _Optional[_Union[_types_pb2.Vote, _Mapping[str, object]]] = ..., chain_id: _Optional[str] = ..., skip_extension_signing: _Optional[bool] = ...) -> None: ...

class SignedVoteResponse(_message.Message):
    __slots__ = ("vote", "error")
    VOTE_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    vote: _types_pb2.Vote
    error: RemoteSignerError
    def __init__(self, vote: _Optional[_Union[_types_pb2.Vote, _Mapping[str, object]]] = ..., error: _Optional[_Union[RemoteSignerError, _Mapping[str, object]]] = ...) -> None: ...

class SignProposalRequest(_message.Message):
    __slots__ = ("proposal", "chain_id", "validator")
    PROPOSAL_FIELD_NUMBER: _ClassVar[int]
    CHAIN_ID_FIELD_NUMBER: _ClassVar[int]
    VALIDATOR_FIELD_NUMBER: _ClassVar[int]
    proposal: _types_pb2.Proposal
    chain_id: str
    validator: bytes
    def __init__(self, proposal: _Optional[_Union[_types_pb2.Proposal, _Mapping[str, object]]] = ..., chain_id: _Optional[str] = ..., validator: _Optional[bytes] = ...) -> None: ...

class SignedProposalResponse(_message.Message):
    __slots__ = ("proposal", "error")
    PROPOSAL_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    proposal: _types_pb2.Proposal
    error: RemoteSignerError
    def __init__(self, proposal: _Optional[_Union[_types_pb2.Proposal, _Mapping[str, object]]] = ..., error: _Optional[_Union[RemoteSignerError, _Mapping[str, object]]] = ...) -> None: ...

class SignRawBytesRequest(_message.Message):
    __slots__ = ("chain_id", "raw_bytes", "unique_id")
    CHAIN_ID_FIELD_NUMBER: _ClassVar[int]
    RAW_BYTES_FIELD_NUMBER: _ClassVar[int]
    UNIQUE_ID_FIELD_NUMBER: _ClassVar[int]
    chain_id: str
    raw_bytes: bytes
    unique_id: str
    def __init__(self, chain_id: _Optional[str] = ..., raw_bytes: _Optional[bytes] = ..., unique_id: _Optional[str] = ...) -> None: ...

class SignedRawBytesResponse(_message.Message):
    __slots__ = ("signature", "error")
    SIGNATURE_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    signature: bytes
    error: RemoteSignerError
    def __init__(self, signature: _Optional[bytes] = ..., error: _Optional[_Union[RemoteSignerError, _Mapping[str, object]]] = ...) -> None: ...

class PingRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class PingResponse(_message.Message):
    __slots__ = ("memberships",)
    MEMBERSHIPS_FIELD_NUMBER: _ClassVar[int]
    memberships: bytes
    def __init__(self, memberships: _Optional[bytes] = ...) -> None: ...

class Message(_message.Message):
    __slots__ = ("pub_key_request", "pub_key_response", "sign_vote_request", "signed_vote_response", "sign_proposal_request", "signed_proposal_response", "ping_request", "ping_response", "sign_raw_bytes_request", "signed_raw_bytes_response")
    PUB_KEY_REQUEST_FIELD_NUMBER: _ClassVar[int]
    PUB_KEY_RESPONSE_FIELD_NUMBER: _ClassVar[int]
    SIGN_VOTE_REQUEST_FIELD_NUMBER: _ClassVar[int]
    SIGNED_VOTE_RESPONSE_FIELD_NUMBER: _ClassVar[int]
    SIGN_PROPOSAL_REQUEST_FIELD_NUMBER: _ClassVar[int]
    SIGNED_PROPOSAL_RESPONSE_FIELD_NUMBER: _ClassVar[int]
    PING_REQUEST_FIELD_NUMBER: _ClassVar[int]
    PING_RESPONSE_FIELD_NUMBER: _ClassVar[int]
    SIGN_RAW_BYTES_REQUEST_FIELD_NUMBER: _ClassVar[int]
    SIGNED_RAW_BYTES_RESPONSE_FIELD_NUMBER: _ClassVar[int]
    pub_key_request: PubKeyRequest
    pub_key_response: PubKeyResponse
    sign_vote_request: SignVoteRequest
    signed_vote_response: SignedVoteResponse
    sign_proposal_request: SignProposalRequest
    signed_proposal_response: SignedProposalResponse
    ping_request: PingRequest
    ping_response: PingResponse
    sign_raw_bytes_request: SignRawBytesRequest
    signed_raw_bytes_response: SignedRawBytesResponse
    def __init__(self, pub_key_request: _Optional[_Union[PubKeyRequest, _Mapping[str, object]]] = ..., pub_key_response: _Optional[_Union[PubKeyResponse, _Mapping[str, object]]] = ..., sign_vote_request: _Optional[_Union[SignVoteRequest, _Mapping[str, object]]] = ..., signed_vote_response: _Optional[_Union[SignedVoteResponse, _Mapping[str, object]]] = ..., sign_proposal_request: _Optional[_Union[SignProposalRequest, _Mapping[str, object]]] = ..., signed_proposal_response: _Optional[_Union[SignedProposalResponse, _Mapping[str, object]]] = ..., ping_request: _Optional[_Union[PingRequest, _Mapping[str, object]]] = ..., ping_response: _Optional[_Union[PingResponse, _Mapping[str, object]]] = ..., sign_raw_bytes_request: _Optional[_Union[SignRawBytesRequest, _Mapping[str, object]]] = ..., signed_raw_bytes_response: _Optional[_Union[SignedRawBytesResponse, _Mapping[str, object]]] = ...) -> None: ...
