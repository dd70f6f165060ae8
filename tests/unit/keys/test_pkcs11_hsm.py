"""PKCS#11 key handling against a fake HSM that mimics the quirks of real devices.

For example, the source of the YubiHSM 2 module shows that it requires the curve to be given by name.
"""

from types import SimpleNamespace

import pkcs11
import pytest
from pkcs11 import Attribute, ObjectClass, SlotFlag, TokenFlag

from cmkms.core.errors import CmkmsError, OperatorError, UnavailableError
from cmkms.core.key import Unsignable
from cmkms.keys.ed25519 import Ed25519Key
from cmkms.keys.stores import pkcs11_device, pkcs11_token
from cmkms.keys.stores.store import SILENT, InputRejectedError, StoreTable

KEY = Ed25519Key(bytes(range(32)))


class Stored(dict):
    def sign(self, sign_bytes, mechanism):
        assert mechanism is pkcs11.Mechanism.EDDSA
        if len(sign_bytes) > 2019:
            raise pkcs11.DataLenRange
        return Ed25519Key(self[Attribute.VALUE]).sign(sign_bytes)


class PickyDevice:
    """A fake PKCS#11 module, token and session in one, which requires the curve by name."""

    def __init__(self):
        self.objects = []
        self.header = b""
        """The prefix of its encoded public keys."""
        self.makes_both = True
        """Whether it derives the public key object itself and refuses to import one."""
        self.slot = SimpleNamespace(flags=SlotFlag.TOKEN_PRESENT)

    def get_token(self, **_):
        return self

    def open(self, **_):
        return self

    @property
    def token(self):
        return self

    def __enter__(self):
        return self

    def __exit__(self, *_):
        """Keep the objects, as a token does when a session ends."""

    def get_objects(self, wanted):
        return (found for found in self.objects if wanted.items() <= found.items())

    def create_object(self, given):
        is_public = given[Attribute.CLASS] is ObjectClass.PUBLIC_KEY
        point = self.header + (KEY.pub_key if is_public else Ed25519Key(given[Attribute.VALUE]).pub_key)
        if b"edwards25519" not in given[Attribute.EC_PARAMS] or given.get(Attribute.EC_POINT, point) != point:
            raise pkcs11.AttributeValueInvalid
        self.objects.append(Stored(given))
        if self.makes_both:
            assert not is_public
            self.objects.append(given | {Attribute.CLASS: ObjectClass.PUBLIC_KEY, Attribute.EC_POINT: point})
        return self.objects[0]


@pytest.fixture
def table(tmp_path, monkeypatch):
    there = PickyDevice()
    monkeypatch.setattr(pkcs11_device.pkcs11, "lib", lambda _: there)
    module = tmp_path / "module.so"
    module.touch()
    return StoreTable("pkcs11", tmp_path, {"module": str(module), "token": "YubiHSM", "pin": "0001password"})


NO_FLAGS = TokenFlag(0)
LOW = TokenFlag.USER_PIN_COUNT_LOW
FINAL = TokenFlag.USER_PIN_FINAL_TRY


@pytest.mark.parametrize(
    ("error", "before", "after", "logins"),
    [
        pytest.param(pkcs11.PKCS11Error("Unmapped error code 0x80000001"), NO_FLAGS, LOW, 1, id="vendor-code"),
        pytest.param(pkcs11.PKCS11Error("User type invalid. Should never see this."), LOW, LOW, 3, id="not-counted"),
        pytest.param(pkcs11.FunctionFailed(), LOW, LOW | FINAL, 1, id="one-attempt-left"),
        pytest.param(pkcs11.DeviceError(), NO_FLAGS, NO_FLAGS, 3, id="outage"),
        pytest.param(pkcs11.DeviceError(), LOW, LOW, 3, id="outage-after-an-earlier-typo"),
    ],
)
def test_failed_login_is_not_repeated_if_the_token_counted_it(table, monkeypatch, error, before, after, logins):
    presented = []

    def log_in(user_pin):
        presented.append(user_pin)
        raise error

    def get_token(**_):
        return SimpleNamespace(open=log_in, slot=module, flags=after if presented else before)

    module = SimpleNamespace(get_token=get_token, reinitialize=lambda: None, flags=SlotFlag.TOKEN_PRESENT)
    monkeypatch.setattr(pkcs11, "lib", lambda _: module)
    monkeypatch.setattr(pkcs11_token, "RECONNECT_SECONDS", 0.0)
    device = pkcs11_device.Device(table)
    for _ in range(3):
        with pytest.raises(CmkmsError):
            device.load("validator", "", SILENT)
    assert len(presented) == logins


def test_pin_is_not_presented_until_the_slot_reports_a_token(table, monkeypatch):
    there = pkcs11.lib("")
    there.slot.flags = SlotFlag(0)
    there.reinitialize = lambda: None
    there.open = lambda **_: pytest.fail("logged in to a locked device")
    monkeypatch.setattr(pkcs11_token, "RECONNECT_SECONDS", 0.0)
    device = pkcs11_device.Device(table)
    for _ in range(3):
        with pytest.raises(UnavailableError, match="TokenNotPresent"):
            device.create("validator", KEY)

    there.slot.flags = SlotFlag.TOKEN_PRESENT
    del there.open
    device.create("validator", KEY)
    assert device.load("validator", "", SILENT).sign(b"vote") == KEY.sign(b"vote")


def test_probe_rejects_a_signature_from_another_key(table):
    (store := pkcs11_device.Device(table)).create("validator", KEY)
    key = store.load("validator", "", SILENT)
    store.probe(key, "validator")
    private, _ = pkcs11.lib("").objects
    private[Attribute.VALUE] = bytes(32)
    with pytest.raises(UnavailableError, match="does not match the key"):
        store.probe(key, "validator")


def test_key_written_concurrently_by_two_replicas_signs(table):
    pkcs11_device.Device(table).create("validator", KEY)
    there = pkcs11_device.pkcs11.lib("")
    there.objects *= 2
    assert pkcs11_device.Device(table).load("validator", "", SILENT).sign(b"vote") == KEY.sign(b"vote")


def test_oversized_message_is_rejected_without_reinitializing_the_module(table):
    """The fake cannot be reinitialized, so any attempt would make the second signature fail."""
    (store := pkcs11_device.Device(table)).create("validator", KEY)
    key = store.load("validator", "", SILENT)
    with pytest.raises(InputRejectedError, match="DataLenRange"):
        key.sign(bytes(2500))
    assert key.sign(b"vote") == KEY.sign(b"vote")


def test_message_that_no_yubihsm_accepts_is_refused_without_asking_it(table):
    (store := pkcs11_device.Device(table)).create("validator", KEY)
    answers = []
    store.load("validator", "", SILENT).sign_soon(bytes(5000), answers.append)
    assert answers == [Unsignable("the key store rejected a message of 5,000 bytes: it accepts at most 3,136 bytes")]


def test_key_object_with_different_label_is_found_by_id(table):
    pkcs11_device.Device(table).create("validator", KEY)
    private, public = pkcs11_device.pkcs11.lib("").objects
    for other in (public, private):
        other[Attribute.LABEL] = ""
        assert pkcs11_device.Device(table).load("validator", "", SILENT).sign(b"vote") == KEY.sign(b"vote")
        other[Attribute.LABEL] = "validator"
    by_id = "id=" + "".join(f"%{byte:02x}" for byte in private[Attribute.ID])
    assert pkcs11_device.Device(table).load(by_id, "", SILENT).pub_key == KEY.pub_key


def test_private_key_without_public_object_signs_if_public_key_is_pinned(table):
    pkcs11_device.Device(table).create("validator", KEY)
    public = pkcs11_device.pkcs11.lib("").objects.pop()
    with pytest.raises(OperatorError, match="has the private key but not its public key"):
        pkcs11_device.Device(table).load("validator", "", SILENT)
    with pytest.raises(OperatorError, match="does not match"):
        pkcs11_device.Device(table).load("validator", "ab" * 32, SILENT)
    assert pkcs11_device.Device(table).load("validator", KEY.pub_key.hex(), SILENT).sign(b"vote") == KEY.sign(b"vote")
    pkcs11_device.pkcs11.lib("").objects[:] = [public]
    with pytest.raises(OperatorError, match="has the public key, but its private key is missing"):
        pkcs11_device.Device(table).load("validator", "", SILENT)


FORMS = {"PKCS#11 2.40": b"\x04\x20", "PKCS#11 3.0": b"\x03\x21\x00", "PKCS#11 3.1": b""}


@pytest.mark.parametrize("header", FORMS.values(), ids=FORMS)
def test_public_key_round_trips_in_every_pkcs11_encoding(table, header):
    there = pkcs11_device.pkcs11.lib("")
    there.header = header
    there.makes_both = False
    pkcs11_device.Device(table).create("validator", KEY)
    assert pkcs11_device.Device(table).load("validator", "", SILENT).pub_key == KEY.pub_key


def test_device_loads_public_key_starting_with_der_prefix(table):
    unlucky = Ed25519Key(int.to_bytes(50154, 32))
    assert unlucky.pub_key.startswith(b"\x04\x20")
    pkcs11_device.Device(table).create("validator", unlucky)
    assert pkcs11_device.Device(table).load("validator", "", SILENT).pub_key == unlucky.pub_key
