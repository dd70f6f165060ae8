"""A healthy replica's responses to a relay."""

from cmkms.core.votes.signbytes import extension_sign_bytes
from cmkms.nodes.reply import encode_answer
from cmkms.privval.messages import PubKeyRequest, encode_pub_key_response
from cmkms.signing.answers import Signed
from cmkms.signing.pending_votes import hrs_and_sign_bytes
from cmkms.signing.vote_extensions import wants_extension


def respond_to(request, key):
    if isinstance(request, PubKeyRequest):
        return encode_pub_key_response(key.type_name, key.pub_key)
    _, sign_bytes = hrs_and_sign_bytes(request)
    extension_signature = b""
    if wants_extension(request):
        vote = request.vote
        extension_signature = key.sign(extension_sign_bytes(request.chain_id, vote.height, vote.round, vote.extension))
    signed = Signed(sign_bytes, key.sign(sign_bytes), extension_signature, replayed=False)
    return encode_answer(request, sign_bytes, signed, limit=0)
