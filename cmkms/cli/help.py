"""The layout of `--help`: commands grouped into sections, and usage examples."""

import inspect
import textwrap
from typing import Any, Final

from typer.core import TyperArgument, TyperGroup

SECTIONS: Final = {
    "cmkms": {
        "Setup": ("cluster", "import", "init", "chain", "config"),
        "Services": ("start", "relay"),
        "Monitoring": ("status", "doctor", "history", "explain", "maintenance", "version"),
        "Keys": ("key", "shares", "identity"),
        "Double-sign protection": ("state", "guard"),
        "Application secrets": ("kms-server", "kms-client"),
    },
    "cluster": {
        "Setup": ("init", "activate"),
        "Operations": ("handover", "wait"),
        "Membership": ("invite", "add", "remove", "change", "history"),
        "Recovery": ("renew-guard", "retry-activation", "reset-watermark"),
    },
}
"""The headings under which the larger groups list their commands."""

EXAMPLES: Final = {
    "cluster init": """
        cmkms cluster init --chain-id testnet-1 --out homes \\
            --key priv_validator_key.json \\
            --replica kms-0=10.0.0.10:9430 --replica kms-1=10.0.0.11:9430 \\
            --replica kms-2=10.0.0.12:9430 \\
            --validator-addr tcp://10.0.0.20:9440 \\
            --rpc http://10.0.0.30:26657 --rpc http://10.0.0.31:26657
    """,
    "cluster activate": """
        # With `rpc` configured:
        cmkms cluster activate
        # From the previous signer's state:
        cmkms cluster activate testnet-1 --from /run/priv_validator_state.json
        # For a new validator:
        cmkms cluster activate testnet-1 --never-signed
    """,
    "cluster invite": """
        cmkms cluster invite
        # On a standalone replica:
        cmkms cluster invite --address 10.0.0.20
    """,
    "cluster add": "cmkms cluster add kms-3=10.0.0.13:9430#FINGERPRINT",
    "cluster remove": "cmkms cluster remove kms-2",
    "cluster change": "cmkms cluster change --member kms-0 --member kms-1 --member kms-3 --plan",
    "cluster history": """
        cmkms cluster history --verify kms-0=FINGERPRINT \\
            --verify kms-1=FINGERPRINT --verify kms-2=FINGERPRINT
    """,
    "cluster renew-guard": "cmkms cluster renew-guard kms-1",
    "cluster reset-watermark": "cmkms cluster reset-watermark testnet-1 --to 0",
    "cluster wait": "cmkms cluster wait --all --timeout 120",
    "import": """
        # Show what would be imported:
        cmkms import /etc/tmkms/tmkms.toml
        # Create the homes:
        cmkms import /etc/tmkms/tmkms.toml --out homes \\
            --replica kms-0=10.0.0.10:9430 --replica kms-1=10.0.0.11:9430 \\
            --replica kms-2=10.0.0.12:9430 \\
            --validator-addr tcp://10.0.0.20:9440 \\
            --rpc http://10.0.0.30:26657 --rpc http://10.0.0.31:26657
    """,
    "init": """
        cmkms init --standalone --chain-id testnet-1 \\
            --validator-addr tcp://10.0.0.20:9440 \\
            --rpc http://10.0.0.30:26657 --rpc http://10.0.0.31:26657
    """,
    "chain add": """
        cmkms chain add testnet-2 --key /run/priv_validator_key.json \\
            --validator-addr tcp://10.0.0.40:9440 \\
            --rpc http://10.0.0.50:26657 --rpc http://10.0.0.51:26657
    """,
    "chain allow-height": "cmkms chain allow-height testnet-1 1042318",
    "relay": """
        cmkms relay --node unix:///run/cometbft/privval.sock \\
            --listen 10.0.0.20:9440 --pub-key KEY --replica kms-0#FINGERPRINT \\
            --replica kms-1#FINGERPRINT --replica kms-2#FINGERPRINT
    """,
    "status": """
        cmkms status --watch 2
        cmkms status --check --http-addr 10.0.0.11:8080
    """,
    "explain": """
        cmkms explain CmkmsNoSpareLeft
        cmkms explain peer unreachable
    """,
    "maintenance on": "cmkms maintenance on --for 30m",
    "key move": """
        cmkms key move --to vault:secret/validator
        cmkms key move --to pkcs11:validator
        cmkms key move --to aws-kms:alias/validator
    """,
    "shares threshold": 'cmkms shares threshold 4 --why "tolerate a compromised host"',
    "shares seal": "cmkms shares seal --by vault:secret/kms-0",
    "shares rename": "cmkms shares rename testnet-1 testnet-2",
    "shares combine": "cmkms shares combine homes/kms-0 homes/kms-1 --out consensus.key",
    "state import": "cmkms state import testnet-1 /run/priv_validator_state.json",
    "state export": "cmkms state export --to tmkms --out /var/lib/cmkms/testnet-1-state.json",
    "guard replace": "cmkms guard replace testnet-1 --above 1042400",
    "kms-server dev": "cmkms kms-server dev .env --app-id shop",
    "kms-client run": "cmkms kms-client run --config kms.toml --app-id shop --key-file app.pem ./shop",
    "kms-client release": """
        cmkms kms-client release releases.toml --config kms.toml \\
            --key-file developer.pem --env .env
    """,
}
"""Shell examples by command name. A test checks that each of them parses."""


class SectionedGroup(TyperGroup):
    """A command group that lists its commands under the headings in `SECTIONS`."""

    def format_commands(self, ctx: Any, formatter: Any) -> None:  # noqa: ARG002 - required by the base class
        sections = SECTIONS[self.name or ""]
        width = max(len(name) for names in sections.values() for name in names)
        for heading, names in sections.items():
            with formatter.section(heading):
                formatter.write_dl([(name.ljust(width), _summary(self.commands[name])) for name in names])


def complete_help(command: Any, name: str) -> None:
    """Add a command's examples, and keep Click from truncating its summary in the list of commands."""
    command.short_help = _summary(command)
    for parameter in command.params:
        if isinstance(parameter, TyperArgument):
            _show_as_declared(parameter)
    if name in EXAMPLES:
        # Click does not rewrap a paragraph that starts with \b.
        command.epilog = "\b\nExamples:\n" + textwrap.indent(inspect.cleandoc(EXAMPLES[name]).rstrip(), "  ")


def _show_as_declared(argument: Any) -> None:
    """Show an argument by its metavar alone, without the brackets and the Python type that Typer would add."""
    argument.get_usage_pieces = lambda _ctx: [argument.metavar]
    argument.display_type_rich = lambda ctx: None  # noqa: ARG005 - Typer passes it by name


def _summary(command: Any) -> str:
    return inspect.cleandoc(command.help or "").partition("\n\n")[0]
