"""Identity-based encryption on BLS12-381: RFC 9380 vectors, a py_ecc cross-check, and old or corrupt ciphertexts."""

import base64
import hashlib

import py_ecc  # It loads its packages on first use. Importing them here would cost every worker a second.
import pytest
from py_arkworks_bls12381 import G1Point

from cmkms.core.errors import OperatorError
from cmkms.secrets.curve import G2, combine, fits, key_part
from cmkms.secrets.encryption import decrypt, encrypt
from cmkms.signing.shares.epoch import split_key

MASTER = 123456789
SECRET = MASTER.to_bytes(32, "big")
SIGNATURE_DST = b"BLS_SIG_BLS12381G1_XMD:SHA-256_SSWU_RO_NUL_"


@pytest.mark.parametrize(
    ("message", "x"),
    [
        (b"", "052926add2207b76ca4fa57a8734416c8dc95e24501772c814278700eed6d1e4e8cf62d9c09db0fac349612b759e79a1"),
        (b"abc", "03567bc5ef9c690c2ab2ecdf6a96ef1c139cc0b2f284dca0a9a7943388a49a3aee664ba5379a7655d3c68900be2f6903"),
    ],
)
def test_hash_to_curve_matches_rfc_9380(message, x):
    point = G1Point.hash_to_curve(message, b"QUUX-V01-CS02-with-BLS12381G1_XMD:SHA-256_SSWU_RO_")
    assert point.to_xy_bytes_be()[:48].hex() == x


@pytest.fixture(scope="module")
def app_point():
    return py_ecc.bls.hash_to_curve.hash_to_G1(b"shop", SIGNATURE_DST, hashlib.sha256)


def test_keys_match_py_ecc(app_point):
    curve = py_ecc.optimized_bls12_381
    app_key = py_ecc.bls.point_compression.compress_G1(curve.multiply(app_point, MASTER))
    assert key_part(SECRET, "shop") == app_key.to_bytes(48, "big")
    x = curve.normalize(curve.multiply(curve.G2, MASTER))[0].coeffs
    compressed = int.from_bytes(G2.base(SECRET), "big") & ((1 << 765) - 1)
    assert compressed == (int(x[1]) << 384) + int(x[0])


@pytest.mark.slow
def test_pairing_matches_py_ecc(app_point):
    curve = py_ecc.optimized_bls12_381
    key = key_part(SECRET, "shop")
    assert fits(key, "shop", G2.base(SECRET))
    app_key = py_ecc.bls.point_compression.decompress_G1(int.from_bytes(key, "big"))
    assert curve.pairing(curve.G2, app_key) == curve.pairing(curve.multiply(curve.G2, MASTER), app_point)


def test_application_key_requires_threshold_of_shares():
    epochs = split_key(G2, SECRET, 3, ["1", "2", "3", "4"])
    parts = {epoch.index: key_part(epoch.secret_share, "shop") for epoch in epochs.values()}
    assert combine({at: parts[at] for at in (1, 2, 4)}) == combine({at: parts[at] for at in (2, 3, 4)})
    assert fits(combine(parts), "shop", G2.base(SECRET))
    assert not fits(combine({at: parts[at] for at in (1, 2)}), "shop", G2.base(SECRET))


def test_ciphertext_from_first_release_can_be_decrypted():
    ciphertext = base64.b64decode(
        "SUJFAa/9BFPiWOQxwWTszJ5vEsghkPFtrcvKthqQ9fp+GnkoFbPqa+e6MrjtTg4FEK5vuAE+PzXZmbi21hB2bh2lip+mcpUHN+lEbAqlYbrfQKiN"
        "DWd7bta90TCpmgqiOn45GQd2ARyN1yjpX5rFMNo+MOs1euZh+gItfVgY4049uTOJA7U002ZXdCTAATIYExcOi9wYoBbz8uju"
    )
    assert decrypt("shop", key_part(SECRET, "shop"), ciphertext) == b"the first release wrote this"


def test_tampered_ciphertext_or_wrong_key_is_rejected():
    sealed = encrypt("shop", G2.base(SECRET), b"")
    key = key_part(SECRET, "shop")
    assert decrypt("shop", key, sealed) == b""
    for at in (0, 3, 4, 50, 100, 112, len(sealed) - 1):
        with pytest.raises(OperatorError):
            decrypt("shop", key, sealed[:at] + bytes([sealed[at] ^ 1]) + sealed[at + 1 :])
    neutral = bytes([0xC0]) + bytes(95)
    for wrong in (sealed[:80], sealed[:4] + neutral + sealed[100:]):
        with pytest.raises(OperatorError, match="cannot decrypt with the key"):
            decrypt("shop", key, wrong)
    with pytest.raises(OperatorError, match="cannot decrypt with the key"):
        decrypt("bank", key_part(SECRET, "bank"), sealed)
    with pytest.raises(ValueError, match="not an element"):
        encrypt("shop", neutral, b"")
