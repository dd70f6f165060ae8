"""What we tell operators to do in AWS: commands against botocore's service model, policies against an IAM evaluator."""

import json
import re
import shlex
from pathlib import Path

import pytest
from botocore import xform_name
from botocore.session import Session
from botocore.validate import validate_parameters
from ministack.core.iam_evaluator import EvalContext, evaluate, evaluate_resource_policy, parse_policy_document

from cmkms.keys.file import load_key_file
from tests.support.aws_kms import REGION, SIGNING_ONLY

ROOT = Path(__file__).parents[3]
MANUAL = (ROOT / "docs/reference/KEY_STORES.md").read_text()
ALIAS = "alias/validator"
ACCOUNT = "111122223333"
KEY_ARN = f"arn:aws:kms:{REGION}:{ACCOUNT}:key/1234abcd-12ab-34cd-56ef-1234567890ab"
_COMMAND = re.compile(r"aws kms [a-z-]+(?:(?!\) &&)[^`\n\\]|\\\n)*")
_LOOKUP = re.compile(r'"\$\((.*)\)"')


@pytest.fixture(scope="module")
def model():
    return Session().get_service_model("kms")


def parse(model, command):
    """Return the operation and arguments of an AWS CLI command, after checking them against the service model."""
    _, _, name, *words = shlex.split(command.replace("\\\n", " "))
    operation = model.operation_model(next(one for one in model.operation_names if xform_name(one, "-") == name))
    members = operation.input_shape.members
    options = dict(zip(words[::2], words[1::2], strict=True))
    assert options.pop("--region")
    names = {f"--{xform_name(member, '-')}": member for member in members}
    arguments = {names[option]: value for option, value in options.items() if option not in {"--query", "--output"}}
    validate_parameters(arguments, operation.input_shape)
    for member, value in arguments.items():
        assert value in (members[member].enum or [value])
        if member.endswith("KeyId") and "alias/" in value:
            assert "Alias name:" in members[member].documentation, f"{name} does not accept an alias"
    return operation.name, arguments


def run(model, kms, command):
    """Run an AWS CLI command against the emulator, and return the ARN that it describes, if any."""
    operation, arguments = parse(model, _LOOKUP.sub(lambda lookup: run(model, kms, lookup[1]), command))
    return kms.do(operation, **arguments).get("KeyMetadata", {}).get("Arn")


def policies(key_arn=KEY_ARN):
    """Return the manual's key policy and IAM policy."""
    blocks = re.findall(r"```json\n(.*?)```", MANUAL[MANUAL.index("## AWS KMS") :], re.DOTALL)
    return [json.loads(block.replace("KEY_ARN", key_arn)) for block in blocks[:2]]


def allows(role, action, iam_policy, key_arn=KEY_ARN):
    """Return True if both the manual's key policy and `iam_policy` allow a role to use a key."""
    request = EvalContext(
        f"arn:aws:iam::{ACCOUNT}:role/{role}", "AssumedRole", ACCOUNT, f"kms:{action}", key_arn, REGION
    )
    results = evaluate(request, [parse_policy_document(iam_policy)]), evaluate_resource_policy(policies()[0], request)
    return all(result.decision == "Allow" for result in results)


def test_every_command_in_the_source_is_covered_below():
    sources = "".join(path.read_text() for path in (ROOT / "cmkms").rglob("*") if path.suffix in {".py", ".toml"})
    printed = set(re.findall(r"\baws kms ([a-z-]+)", sources))
    assert printed == {"list-aliases", "enable-key", "cancel-key-deletion", "describe-key"}


def test_every_command_in_the_docs_is_valid(model):
    commands = [command for page in (ROOT / "docs").rglob("*.md") for command in _COMMAND.findall(page.read_text())]
    assert {parse(model, command)[0] for command in commands} >= {"CreateKey", "CreateAlias"}


@pytest.fixture
def user(operator, kms):
    kms.create_key(ALIAS)
    assert operator.init("--standalone").code == 0
    operator.prepend(f'key = "aws-kms:{ALIAS}"')
    operator.append(kms.table)
    return operator


def advice(user):
    return _COMMAND.search(user.at_home("key", "check").err)[0]


def test_printed_commands_restore_a_key_that_is_scheduled_for_deletion(model, user, kms):
    arn = kms.describe(ALIAS)["Arn"]
    kms.do("ScheduleKeyDeletion", KeyId=arn)
    for operation in ("CancelKeyDeletion", "EnableKey"):
        command = advice(user)
        assert parse(model, command) == (operation, {"KeyId": arn})
        run(model, kms, command)
    assert user.at_home("key", "check").code == 0


def test_printed_command_looks_up_the_arn_if_aws_does_not_name_it(model, user, kms):
    kms.do("DisableKey", KeyId=kms.describe(ALIAS)["Arn"])
    kms.fail("GetPublicKey", "DisabledException")
    command = advice(user)
    assert "describe-key" in command
    run(model, kms, command)
    assert kms.describe(ALIAS)["KeyState"] == "Enabled"


def test_printed_command_lists_the_aliases(model, user):
    user.edit(ALIAS, "alias/misspelled")
    assert parse(model, advice(user)) == ("ListAliases", {})


def test_key_is_moved_with_the_manuals_commands_and_permissions(model, ready, kms):
    create_key, create_alias = _COMMAND.findall(MANUAL)
    arn = run(model, kms, create_key.replace("ADDRESS", load_key_file(ready.key_file).address))
    run(model, kms, create_alias.replace("$arn", arn))
    _, iam_policy = policies()
    kms.allowed = {action for action in model.operation_names if allows("cmkms-mainnet", action, iam_policy)}
    ready.append(kms.table)
    assert ready.at_home("key", "move", "--to", f"aws-kms:{ALIAS}").code == 0
    assert kms.key_states() == ["Enabled"]

    del iam_policy["Statement"][1]
    assert {action for action in model.operation_names if allows("cmkms-mainnet", action, iam_policy)} == SIGNING_ONLY


def test_policies_let_only_the_replicas_sign_and_only_with_their_key(model):
    everything = {"Statement": [{"Effect": "Allow", "Action": "*", "Resource": "*"}]}
    key_policy, iam_policy = policies()
    for role in ("key-admin", "account-admin", "cmkms-testnet"):
        assert [action for action in ("Sign", "CreateGrant") if allows(role, action, everything)] == []
    assert not allows("cmkms-mainnet", "Sign", iam_policy, KEY_ARN.replace("1234abcd", "5678abcd"))
    assert not allows("cmkms-mainnet", "PutKeyPolicy", everything)
    for action in ("PutKeyPolicy", "CreateAlias", "DescribeKey", "EnableKey", "CancelKeyDeletion"):
        assert allows("key-admin", action, everything)
    named = {action for one in (*key_policy["Statement"], *iam_policy["Statement"]) for action in one["Action"]}
    assert named <= {f"kms:{operation}" for operation in model.operation_names}
