"""AWS KMS through the CLI, with real botocore against an emulator: names, credentials, key imports and errors."""

import asyncio
import json
import subprocess
import sys
from base64 import b64encode
from collections import Counter
from pathlib import Path

import pytest

from cmkms.config.rotated_keys import RotatedKey
from cmkms.core.errors import OperatorError, UnavailableError
from cmkms.core.key import Unsignable
from cmkms.keys import key_stores
from cmkms.keys.consensus import KeyInStore
from cmkms.keys.file import encode_key, generate_key, load_key_file
from cmkms.keys.stores import aws_client, aws_credentials, aws_kms, credentials
from cmkms.keys.stores.connections import CONNECTIONS
from cmkms.keys.types import signed_by
from cmkms.monitoring.logs import Log
from cmkms.replica.home.key_loading import load_key
from cmkms.replica.rotation.files import store_key
from tests.support.aws_kms import ACCESS_KEY_ID, REGION, SECRET_ACCESS_KEY, SIGNING_ONLY, forget_aliases
from tests.support.operator import CHAIN, Operator
from tests.support.timeouts import eventually, wait_until, within
from tests.unit.cli.processes import process

pytestmark = pytest.mark.usefixtures("kms")

ALIAS = "alias/validator"
FOREIGN_ALIAS = f"arn:aws:kms:{REGION}:999999999999:{ALIAS}"
PLACE = f"aws-kms:{ALIAS}"
NEXT = f"{CHAIN}#2"


@pytest.fixture
def mover(ready, kms):
    """An operator with a key file and access to AWS KMS."""
    ready.append(kms.table)
    return ready


@pytest.fixture
def user(operator, kms):
    """An operator whose key was generated in AWS KMS."""
    kms.create_key(ALIAS)
    assert operator.init("--standalone").code == 0
    operator.prepend(f'key = "{PLACE}"')
    operator.append(kms.table)
    return operator


@pytest.fixture
def impatient(monkeypatch):
    """Make `key move` give up at once on a key that it cannot use yet."""
    monkeypatch.setattr(aws_kms, "_PROPAGATION_PAUSES", ())
    for name in ("_REPLICATION_SECONDS", "_CONCURRENT_WRITE_SECONDS"):
        monkeypatch.setattr(key_stores, name, 0.0)


def move(operator, place=PLACE):
    return operator.at_home("key", "move", "--to", place, "--backed-up")


def check(operator):
    return operator.at_home("key", "check")


def signs(key):
    try:
        return signed_by(key.pub_key, b"vote", key.sign(b"vote"))
    except UnavailableError:
        return False


def is_running(pid):
    try:
        return ") Z " not in Path(f"/proc/{pid}/stat").read_text()
    except FileNotFoundError, ProcessLookupError:
        return False


def without(operator, *settings):
    for setting in settings:
        operator.edit(f"\n{setting} =", f"\n# {setting} =")


def with_same_key(operator, kms, home):
    """Return the operator of another replica that has a copy of the key file."""
    other = Operator(home)
    assert other.init("--standalone").code == 0
    other.write_secret(other.key_file.name, operator.key_file.read_text())
    other.append(kms.table)
    return other


# ------------------------------------------------------------------------------------------------ names and credentials


@pytest.mark.parametrize("form", ["aws-kms:{id}", "aws-kms:{arn}", "awskms:{prefix}" + ALIAS, "{arn}", ALIAS])
@pytest.mark.slow
def test_key_is_found_by_id_alias_or_arn(user, kms, form):
    key = kms.describe(ALIAS)
    expected = user.loaded().key.address
    name = form.format(id=key["KeyId"], arn=key["Arn"], prefix=key["Arn"].rpartition("key/")[0])
    user.edit(PLACE, name)
    if "arn:" in name:
        user.edit(f'region = "{REGION}"', 'region = "us-east-2"')
    assert f"key for validator {expected}, in aws-kms:" in check(user).out


def test_alias_without_its_prefix_is_corrected(user):
    user.edit(ALIAS, "cosmoshub")
    assert "an alias such as aws-kms:alias/cosmoshub" in check(user).refused


@pytest.mark.slow
def test_region_falls_back_to_the_environment(user, monkeypatch):
    monkeypatch.setenv("AWS_REGION", "us-east-2")
    assert check(user).code == 0
    without(user, "region")
    assert "aws kms list-aliases --region us-east-2" in check(user).refused
    monkeypatch.delenv("AWS_REGION")
    assert "no AWS region is set; add region =" in check(user).refused


@pytest.mark.slow
def test_credentials_and_region_come_from_a_profile(user, tmp_path):
    without(user, "region", "access_key_id", "secret_access_key")
    user.append('profile = "validator"')
    assert "the AWS profile does not exist" in check(user).refused
    keys = f"aws_access_key_id = {ACCESS_KEY_ID}\naws_secret_access_key = {SECRET_ACCESS_KEY}"
    (tmp_path / "aws_config_file").write_text(f"[profile validator]\nregion = {REGION}\n{keys}\n")
    assert check(user).code == 0


def test_missing_credentials_are_reported_without_a_request(user, kms):
    without(user, "access_key_id", "secret_access_key")
    assert "no AWS credentials were found; attach an IAM role" in check(user).failed
    assert not kms.calls


@pytest.mark.parametrize("token", ["s3cret-token", "s3cret\ntoken"])
def test_errors_do_not_quote_the_session_token(user, kms, monkeypatch, token):
    without(user, "access_key_id", "secret_access_key")
    for name, value in {"ACCESS_KEY_ID": ACCESS_KEY_ID, "SECRET_ACCESS_KEY": "s3cret", "SESSION_TOKEN": token}.items():
        monkeypatch.setenv(f"AWS_{name}", value)
    kms.fail("GetPublicKey", "InvalidSignatureException")
    assert "s3cret" not in check(user).failed


def test_secret_access_key_is_hidden_and_must_be_private(user):
    assert SECRET_ACCESS_KEY not in user.at_home("config", "show").out + repr(user.config())
    user.config_file.chmod(0o644)
    assert "chmod 600" in check(user).refused


def test_plaintext_endpoint_on_another_host_is_refused(user, kms):
    # 0.0.0.0 is not a loopback address, but a connection to it would stay on this machine.
    user.edit("http://127.0.0.1", "http://0.0.0.0")
    assert "over the network in plaintext" in check(user).refused
    assert not kms.calls


def test_missing_botocore_names_the_extra(user, tmp_path):
    (tmp_path / "botocore.py").write_text("raise ImportError")
    ran = process("key", "check", "--home", str(user.home), PYTHONPATH=str(tmp_path))
    assert (ran.returncode, "pip install 'cmkms[aws]'" in ran.stderr) == (2, True)


@pytest.mark.slow
@pytest.mark.parametrize(("fixture", "is_loaded"), [("mover", False), ("user", True)])
def test_botocore_is_imported_only_for_a_key_in_aws_kms(request, fixture, is_loaded):
    script = (
        "import sys, cmkms.daemon.process, cmkms.cli\n"
        "try: cmkms.cli.app(['key', 'check', '--home', sys.argv[1]])\n"
        "except SystemExit as end: print(end.code, 'botocore' in sys.modules)"
    )
    command = [sys.executable, "-c", script, str(request.getfixturevalue(fixture).home)]
    printed = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    assert printed.endswith(f"0 {is_loaded}\n")


# --------------------------------------------------------------------------------------------------------------- errors


@pytest.mark.parametrize(
    ("operation", "code", "remedy"),
    [
        ("DisableKey", 1, "the key is disabled; enable it with: aws kms enable-key --region {region} --key-id {arn}"),
        ("ScheduleKeyDeletion", 1, "aws kms cancel-key-deletion --region {region} --key-id {arn}"),
        ("DeleteAlias", 2, "no such key; check the name, account and region"),
    ],
)
def test_disabled_or_missing_key_is_reported_with_its_remedy(user, kms, operation, code, remedy):
    arn = kms.describe(ALIAS)["Arn"]
    kms.do(operation, KeyId=arn, AliasName=ALIAS)
    ran = check(user)
    assert (ran.code, remedy.format(region=REGION, arn=arn) in ran.err) == (code, True), ran.err


@pytest.mark.parametrize(
    ("details", "message"),
    [
        ({"KeySpec": "ECC_SECG_P256K1"}, "has the key spec ECC_SECG_P256K1, but cmkms needs ECC_NIST_EDWARDS25519"),
        ({"KeySpec": "RSA_2048"}, "has the key spec RSA_2048"),
        ({"KeySpec": "SYMMETRIC_DEFAULT", "KeyUsage": "ENCRYPT_DECRYPT"}, "this is a symmetric key"),
        ({"Origin": "EXTERNAL"}, "the key has no key material"),
    ],
)
@pytest.mark.slow
def test_unsuitable_key_is_refused(user, kms, details, message):
    user.edit(ALIAS, kms.create_key(**details))
    assert message in check(user).refused


@pytest.mark.parametrize(
    ("code", "message"),
    [
        ("AccessDeniedException", "AWS does not allow kms:Sign; grant it"),
        ("ExpiredTokenException", "the AWS credentials have expired"),
        ("UnrecognizedClientException", "AWS rejected the credentials"),
    ],
)
@pytest.mark.slow
def test_key_check_finds_out_that_signing_is_denied(user, kms, code, message):
    kms.fault = lambda operation, _arguments: code if operation == "Sign" else None
    assert message in check(user).failed


def test_throttling_and_dropped_connections_are_retried(user, kms):
    kms.fail("Sign", "ThrottlingException", "reset", "KMSInternalException")
    assert (check(user).code, kms.calls["Sign"]) == (0, 4)


def test_repointed_alias_is_ignored_until_the_process_ends_and_then_refused(user, kms):
    key = user.loaded().key
    kms.do("UpdateAlias", AliasName=ALIAS, TargetKeyId=kms.create_key())
    for one in (key, user.loaded().key):
        assert signed_by(key.pub_key, b"vote", one.sign(b"vote"))
    assert kms.calls["GetPublicKey"] == 1
    forget_aliases()
    user.edit(ALIAS, f"{ALIAS}#{key.pub_key.hex()}")
    assert "holds the wrong key" in check(user).refused


# ---------------------------------------------------------------------------------------------------- a running replica


@pytest.fixture
async def signature_of(user):
    """A function that asks for a signature the way a replica does. Its `key` attribute is the key."""

    def request(message):
        signature = asyncio.get_running_loop().create_future()
        request.key.begin()
        request.key.sign_soon(message, signature.set_result)
        return signature

    request.key = user.loaded().key
    yield request
    request.key.end()


async def test_message_above_the_limit_is_refused_without_a_request(signature_of, kms):
    key = signature_of.key
    before = kms.calls.total()
    assert isinstance(signature_of(bytes(4097)).result(), Unsignable)
    assert kms.calls.total() == before
    assert "a message of 4,097 bytes: it accepts at most 4,096 bytes" in str(key.warning)
    assert signed_by(key.pub_key, bytes(4096), await signature_of(bytes(4096)))


@pytest.mark.slow
async def test_throttled_extension_is_held_although_short_messages_are_signed(signature_of, kms):
    extension = bytes(2000)
    key = signature_of.key
    kms.fault = lambda _, arguments: (
        "ThrottlingException" if arguments["Message"] == b64encode(extension).decode() else None
    )
    signature = signature_of(extension)
    await eventually(lambda: kms.calls["Sign"] > 20 and "throttling" in str(key.problem))
    assert not signature.done()
    kms.recover()
    assert signed_by(key.pub_key, extension, await signature)
    assert (key.problem, key.warning) == (None, None)


@pytest.mark.slow
async def test_replica_starts_with_a_disabled_key_and_signs_once_it_is_enabled(user, kms):
    user.edit(ALIAS, f"{ALIAS}#{user.loaded().key.pub_key.hex()}")
    arn = kms.describe(ALIAS)["Arn"]
    kms.do("DisableKey", KeyId=arn)
    config = user.config()
    answers = asyncio.Queue()
    key = load_key(config, config.chains[0], Log()).key
    key.begin()
    key.sign_soon(b"vote", answers.put_nowait)
    key.sign_soon(bytes(4097), answers.put_nowait)
    assert isinstance(answers.get_nowait(), Unsignable)
    await eventually(lambda: "the key is disabled" in str(key.problem))
    kms.do("EnableKey", KeyId=arn)
    assert signed_by(key.pub_key, b"vote", await asyncio.wait_for(answers.get(), within(5)))
    key.end()


@pytest.mark.slow
def test_renewed_credentials_are_picked_up_without_a_restart(user, kms, tmp_path):
    without(user, "access_key_id", "secret_access_key")
    credentials = tmp_path / "aws_shared_credentials_file"
    profile = f"[default]\naws_secret_access_key = {SECRET_ACCESS_KEY}\naws_access_key_id = "
    credentials.write_text(profile + ACCESS_KEY_ID)
    key = user.loaded().key
    kms.access_key_id = "RENEWED"
    credentials.write_text(profile + kms.access_key_id)
    wait_until(lambda: signs(key))


@pytest.mark.slow
def test_credential_process_runs_in_the_background_and_is_killed_if_it_hangs(user, tmp_path, monkeypatch):
    """The credentials last 15 minutes, so botocore itself would run the helper for every signature."""
    without(user, "access_key_id", "secret_access_key")
    fields = {"Version": 1, "AccessKeyId": ACCESS_KEY_ID, "SecretAccessKey": "dummy", "Expiration": "%s"}
    hang = tmp_path / "hang"
    pids = tmp_path / "pids"
    (tmp_path / "helper.sh").write_text(
        f"echo $$ >> {pids}\n[ ! -e {hang} ] || exec sleep 60\n"
        f"printf '{json.dumps(fields)}' $(date -u -d '+15 minutes' +%FT%TZ)\n"
    )
    (tmp_path / "aws_config_file").write_text(f"[default]\ncredential_process = sh {tmp_path}/helper.sh\n")
    key = user.loaded().key
    pids.unlink()
    assert ([signs(key) for _ in range(3)], pids.exists()) == ([True] * 3, False)

    monkeypatch.setattr(credentials, "_RENEW_AFTER", 0.0)
    CONNECTIONS.close()
    key = user.loaded().key
    hang.touch()
    monkeypatch.setattr(aws_credentials, "LOGIN_SECONDS", 0.5)
    wait_until(lambda: signs(key) and "the source of the AWS credentials failed" in str(key.warning), within(10))
    wait_until(lambda: not any(is_running(pid) for pid in pids.read_text().split()))


@pytest.mark.slow
async def test_replica_signs_promptly_once_expired_key_material_is_imported_again(mover, kms):
    whole = load_key_file(mover.key_file)
    assert move(mover).code == 0
    config = mover.config()
    running = load_key(config, config.chains[0], Log()).key
    kms.do("DeleteImportedKeyMaterial", KeyId=kms.describe(ALIAS)["Arn"])
    forget_aliases()
    keys = (running, load_key(config, config.chains[0], Log()).key)
    answers = asyncio.Queue()
    for key in keys:
        key.begin()
        key.sign_soon(b"vote", answers.put_nowait)
    await eventually(lambda: all("has expired or was never imported" in str(key.problem) for key in keys))

    mover.write_secret("backup.json", encode_key(whole).decode())
    mover.edit(PLACE, "priv/backup.json")
    assert (await asyncio.to_thread(move, mover)).code == 0
    for _ in keys:
        assert await asyncio.wait_for(answers.get(), within(5)) == whole.sign(b"vote")
    for key in keys:
        key.end()


@pytest.mark.slow
def test_rotated_key_is_found_next_to_the_current_one(user, kms):
    arn = kms.create_key()
    user.edit(ALIAS, arn)
    rotated = KeyInStore(user.loaded().key.pub_key)
    user.edit(arn, ALIAS)
    alias = f"{ALIAS}_{rotated.address[:8]}"
    kms.create_key(alias)
    with pytest.raises(OperatorError, match="holds the wrong key"):
        store_key(user.config(), NEXT, rotated, RotatedKey())
    kms.do("UpdateAlias", AliasName=alias, TargetKeyId=arn)
    store_key(user.config(), NEXT, rotated, RotatedKey())
    assert f"key for validator {rotated.address}, in aws-kms:{alias}" in check(user).out


# ------------------------------------------------------------------------------------------------------------- key move


def test_key_is_imported_once_and_later_replicas_need_only_permission_to_sign(mover, kms, tmp_path):
    key = load_key_file(mover.key_file)
    second = with_same_key(mover, kms, tmp_path / "second")
    assert "keep an offline backup" in move(mover).out
    kms.allowed = SIGNING_ONLY
    for operator in (mover, second):
        assert move(operator).code == 0
        assert not operator.key_file.exists()
        assert operator.loaded().key.sign(b"vote") == key.sign(b"vote")
    assert (kms.key_states(), kms.describe(ALIAS)["ExpirationModel"]) == (["Enabled"], "KEY_MATERIAL_DOES_NOT_EXPIRE")


def test_key_file_stays_until_the_operator_confirms_a_backup(mover):
    assert "again with --backed-up" in mover.at_home("key", "move", "--to", PLACE).out
    assert mover.key_file.exists()
    assert "unused copy" in mover.refused("key", "check")
    assert (move(mover).code, mover.key_file.exists()) == (0, False)


@pytest.mark.slow
@pytest.mark.parametrize("step", ["CreateKey", "CreateAlias", "GetParametersForImport", "ImportKeyMaterial", "Sign"])
def test_interrupted_move_keeps_the_key_file_and_resumes(mover, kms, step, impatient):
    before = mover.config_file.read_text()
    kms.fault = lambda operation, _arguments: "AccessDeniedException" if operation == step else None
    assert f"AWS does not allow kms:{step}" in move(mover).failed
    assert (mover.key_file.exists(), mover.config_file.read_text()) == (True, before)
    kms.recover()
    assert move(mover).code == 0
    assert kms.key_states() == ["Enabled"]


@pytest.mark.slow
def test_move_waits_until_every_operation_sees_the_new_key(mover, kms, monkeypatch):
    monkeypatch.setattr(aws_client, "_PAUSES", ())
    seen = Counter()

    def not_found_at_first(operation, _arguments):
        is_late = kms.calls["CreateKey"] and operation != "CreateKey"
        seen[operation] += bool(is_late)
        return "NotFoundException" if is_late and seen[operation] == 1 else None

    kms.fault = not_found_at_first
    assert (move(mover).code, kms.key_states(), len(+seen)) == (0, ["Enabled"], 6)


@pytest.mark.slow
@pytest.mark.parametrize("step", ["CreateAlias", "ImportKeyMaterial", "GetPublicKey", "Sign"])
def test_new_key_that_stays_invisible_is_not_blamed_on_its_name(mover, kms, step, impatient):
    kms.fault = lambda operation, _arguments: "NotFoundException" if operation == step else None
    assert "run the same command again in a minute" in move(mover).failed
    kms.recover()
    assert (mover.key_file.exists(), move(mover).code, kms.key_states()) == (True, 0, ["Enabled"])


@pytest.mark.slow
def test_replica_that_loses_the_race_for_the_alias_leaves_no_second_copy(mover, kms):
    description = f"cmkms validator {load_key_file(mover.key_file).address}"

    def overtake(operation, _arguments):
        if operation == "CreateAlias":
            kms.create_key(ALIAS, Origin="EXTERNAL", Description=description)

    kms.fault = overtake
    assert move(mover).code == 0
    assert (kms.describe(ALIAS)["KeyState"], kms.key_states()) == ("Enabled", ["Enabled", "PendingImport"])


@pytest.mark.parametrize(
    ("details", "message"),
    [
        ({}, "already exists and will not be overwritten"),
        pytest.param({"Origin": "EXTERNAL"}, "was not created for this validator", id="empty"),
    ],
)
def test_existing_key_is_left_alone(mover, kms, details, message):
    kms.create_key(ALIAS, **details)
    before = kms.describe(ALIAS)
    assert message in move(mover).refused
    assert (kms.describe(ALIAS), len(kms.key_states()), mover.key_file.exists()) == (before, 1, True)


@pytest.mark.parametrize(
    ("name", "message"),
    [
        ("1234abcd-12ab-34cd-56ef-1234567890ab", "use an alias such as"),
        (FOREIGN_ALIAS, "the credentials belong to a different AWS account"),
    ],
)
@pytest.mark.slow
def test_name_that_cannot_be_created_is_refused(mover, kms, name, message):
    kms.fault = lambda _operation, arguments: "NotFoundException" if arguments.get("KeyId") == name else None
    assert message in move(mover, f"aws-kms:{name}").refused
    assert (kms.calls["CreateAlias"], mover.key_file.exists()) == (0, True)


@pytest.mark.slow
def test_nothing_is_created_if_another_account_denies_access(mover, kms):
    assert "AWS does not allow kms:GetPublicKey" in move(mover, f"aws-kms:{FOREIGN_ALIAS}").failed
    assert (kms.calls["CreateKey"], mover.key_file.exists()) == (0, True)


def test_secp256k1_key_is_refused_without_a_request(mover, kms):
    mover.key_file.unlink()
    assert mover.at_home("key", "generate", "--type", "secp256k1").code == 0
    assert "this is a secp256k1 key, but only an Ed25519 key" in move(mover).refused
    assert (kms.calls.total(), mover.key_file.exists()) == (0, True)


def test_key_that_signs_raw_bytes_is_not_moved(mover, kms):
    mover.prepend('raw_bytes = "celestia"')
    assert "at most 4,096 bytes, which is too little for raw_bytes" in move(mover).refused
    assert not kms.calls


@pytest.mark.slow
def test_doctor_warns_about_raw_bytes(user):
    user.prepend('raw_bytes = "celestia"')
    assert "too little for raw_bytes" in " ".join(user.at_home("doctor").out.split())


@pytest.mark.slow
def test_pending_key_moves_with_the_current_one(mover):
    pending = generate_key()
    store_key(mover.config(), NEXT, pending, RotatedKey())
    assert move(mover).code == 0
    assert f"key for validator {pending.address}, in {PLACE}_{pending.address[:8]}" in check(mover).out


@pytest.mark.slow
def test_key_moves_back_to_its_offline_backup(mover):
    backup = mover.key_file.read_text()
    assert move(mover).code == 0
    assert "copy your offline backup into priv/" in move(mover, "priv/backup.json").refused
    path = mover.write_secret("backup.json", backup)
    assert f"{PLACE} still holds the key" in move(mover, "priv/backup.json").out
    assert f"in {path}" in check(mover).out


# --------------------------------------------------------------------------------------------------------------- import


def import_keys(operator, folder, *keys):
    """Import a cosmos/kms configuration that has one chain for each key."""
    entries = [{"chain_ids": [f"net-{number}"], "backend": "awskms", **key} for number, key in enumerate(keys)]
    chains = [entry["chain_ids"][0] for entry in entries]
    nodes = [{"chain_id": chain, "addr": f"unix:///run/{chain}.sock"} for chain in chains]
    document = {"chains": [{"id": chain} for chain in chains], "validators": nodes, "keys": entries}
    (folder / "kms.yaml").write_text(json.dumps(document))
    return operator.run("import", str(folder / "kms.yaml"), "--out", str(folder / "homes"))


def test_keys_imported_from_cosmos_kms_stay_in_aws_kms(operator, kms, tmp_path):
    kms.create_key(ALIAS)
    arn = kms.create_key()
    shared = {"profile": "validator", "endpoint": kms.url}
    ran = import_keys(operator, tmp_path, {"key_id": arn, **shared}, {"key_id": ALIAS, "region": REGION, **shared})
    assert "Give each replica AWS credentials" in ran.out, ran.err
    assert "revoke its access to the key" in ran.out
    keys = f"aws_access_key_id = {ACCESS_KEY_ID}\naws_secret_access_key = {SECRET_ACCESS_KEY}"
    (tmp_path / "aws_shared_credentials_file").write_text(f"[validator]\n{keys}\n")
    checked = check(Operator(tmp_path / "homes" / "node-0")).out.splitlines()
    assert [line.rpartition(" in ")[2] for line in checked] == [f"aws-kms:{arn}", PLACE]


def test_aliases_in_different_regions_are_not_imported_together(operator, tmp_path):
    ran = import_keys(operator, tmp_path, {"key_id": ALIAS, "region": REGION}, {"key_id": ALIAS, "region": "us-east-2"})
    assert "the keys need different [aws-kms] settings" in ran.refused
    assert not (tmp_path / "homes").exists()
