"""The table of all settings. Flags, variables, the sample file and docs/REFERENCE.md come from it.

It imports almost nothing, because every `--help` needs it.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

ENV_PREFIXES: Final = ("CMKMS_", "COMETKMS_")
"""The first wins. The second is from the Go CometKMS."""

CHAIN_TABLE: Final = "chain"

NEVER_SIGNED: Final = "never_signed"
"""Only a flag of `cmkms start`. In a file, it would activate a lost guard again at each start."""


class Kind(Enum):
    """The form of a setting in the file, as errors describe it."""

    TEXT = "a string, in quotes"
    LIST = "a string or an array of strings"
    SWITCH = "true or false, without quotes"


class Setting(Struct, frozen=True):
    """One setting. `default`: its text, or None.

    `hint` and `metavar` are for --help. A setting without a hint has no flag, and its variables are those in `environ`.
    `formerly`: its old name, which still works as key, flag and variable. Of a `secret`, only the source is shown.
    """

    key: str
    meaning: str
    example: str
    default: str | None = None
    kind: Kind = Kind.TEXT
    metavar: str = ""
    hint: str = ""
    formerly: str = ""
    environ: tuple[str, ...] = ()
    secret: bool = False

    @property
    def flag(self) -> str:
        """The flag; empty if there is none."""
        return "--" + self.key.replace("_", "-") if self.hint else ""

    @property
    def variables(self) -> tuple[str, ...]:
        names = [prefix + self.key for prefix in ENV_PREFIXES] if self.hint else []
        if self.formerly:
            names.append(ENV_PREFIXES[0] + self.formerly)
        return (*(name.upper() for name in names), *self.environ)


HOME: Final = Setting(
    "home",
    "The directory of this replica, with its configuration, keys and guard. If `~/.cmkms` does not exist, the "
    "service's `/var/lib/cmkms` is used.",
    "/var/lib/cmkms",
    "~/.cmkms",
    metavar="DIR",
    hint="The replica's directory. Default: ~/.cmkms, or else /var/lib/cmkms.",
)
ID: Final = Setting(
    "id", "The name of this replica, as in `peer`.", "kms-0", metavar="NAME", hint="Name of this replica."
)
RAFT_ADDR: Final = Setting(
    "raft_addr",
    "Where this replica listens for the other replicas. `:9430` means all interfaces.",
    "10.0.0.10:9430",
    metavar="HOST:PORT",
    hint="Where this replica listens for the others.",
)
HTTP_ADDR: Final = Setting(
    "http_addr",
    "Where this replica serves its page, status and metrics, without a password. `:8080` means all interfaces.",
    ":8080",
    "127.0.0.1:8080",
    metavar="HOST:PORT",
    hint="Where page, status and metrics are served. :8080 means all interfaces.",
)
DEFAULT_TTL: Final = Setting(
    "default_ttl",
    "How long the leader may sign without an answer from a majority. Use the same value on all replicas.",
    "1s",
    "400ms",
    metavar="TIME",
    hint="How long a leader may sign without an answer, such as 400ms or 1s.",
)
PEER: Final = Setting(
    "peer",
    "All replicas of the cluster, including this one, as `id=host:port` or `id=host:port#FINGERPRINT` (`cmkms identity "
    "show` prints it). If the list names only this replica, it signs alone.",
    "kms-0=10.0.0.10:9430",
    kind=Kind.LIST,
    metavar="ID=HOST:PORT#FINGERPRINT",
    hint="A replica of the cluster. Repeat for each, including this one.",
)
LOG_LEVEL: Final = Setting(
    "log_level",
    "The least important messages to log: `debug`, `info`, `warning` or `error`. With `none`, only errors that end "
    "signing are logged.",
    "debug",
    "info",
    metavar="LEVEL",
    hint="debug, info, warning, error or none.",
)
LOG_FORMAT: Final = Setting(
    "log_format",
    "`console`, `plain` (without colours), `json`, or `auto`, which means `console` in a terminal and else `json`.",
    "json",
    "auto",
    metavar="FORMAT",
    hint="auto, console, plain or json.",
)
ALLOW_UNSAFE_DISK: Final = Setting(
    "allow_unsafe_disk",
    "For tests only: accept a file system that can lose the guard's record, such as one that is not a local disk.",
    "true",
    "false",
    kind=Kind.SWITCH,
    hint="For tests only: accept a disk that can lose the guard's record.",
    formerly="allow_unsafe",
)
"""`allow_unsafe` of the Go CometKMS opens an HTTP path. Its variable and its config.toml must not affect the guard
(`cli/commands/init.py` handles the file)."""

CHAIN_ID: Final = Setting(
    "chain_id",
    "The chain to sign for: `chain_id` in its genesis file.",
    "testnet-1",
    metavar="CHAIN",
    hint="Chain to sign for.",
)
VALIDATOR_ADDR: Final = Setting(
    "validator_addr",
    "Where the chain's nodes wait for a signer (their `priv_validator_laddr`): `tcp://host:port`, `tcp://ID@host:port` "
    "to check the node's id, `noise://ID@host:port` (docs/KEYS.md) or `unix:///path`. A string or an array.",
    "tcp://10.0.0.20:26659",
    kind=Kind.LIST,
    metavar="ADDR",
    hint="tcp://[ID@]host:port, noise://ID@host:port or unix:///path. Repeat for each node.",
)
KEY: Final = Setting(
    "key",
    "The consensus key: a `priv_validator_key.json`, or another place such as `vault:secret/validator` (docs/KEYS.md). "
    "Relative paths start at the home.",
    "priv/priv_validator_key.json",
    "priv/priv_validator_key.json",
)
STATE: Final = Setting(
    "state",
    "A `priv_validator_state.json` with the last height that the key signed in another signer. It is read once. If you "
    "set it, the file must exist until the cluster is activated.",
    "priv/priv_validator_state.json",
    "priv/priv_validator_state.json",
)
ON_OUTAGE: Final = Setting(
    "on_outage",
    "What to do with a request while no majority is reachable: `hold` it until it can be signed, or `refuse` it after "
    "2.5 seconds.",
    "refuse",
    "hold",
)
RAW_BYTES: Final = Setting(
    "raw_bytes",
    "What to sign besides votes, for Celestia's nodes (docs/KEYS.md): `celestia`, or a list of ids such as "
    "`compactBlock`.",
    "celestia",
    "none",
    kind=Kind.LIST,
)
RPC: Final = Setting(
    "rpc",
    "The RPC addresses of some of the chain's nodes. Name at least one that waits for no signer, such as a sentry. "
    "Name each node directly, not through a load balancer. "
    "After a restart or an outage cmkms asks each of them what the key has signed, and a vote may wait for the answer. "
    "It also asks how many blocks this validator missed, and whether another signer uses the key. A node answers only "
    "on 127.0.0.1, unless `laddr` below `[rpc]` in its own config.toml names another address.",
    "http://10.0.0.20:26657",
    "none",
    kind=Kind.LIST,
    metavar="URL",
    hint="The RPC of a node, best of a sentry, which waits for no signer. Repeat for each.",
)
_CA_FILE: Final = Setting("ca_file", "Certificate authorities to trust, in PEM, instead of the system's.", "ca.pem")
_CLIENT_CERT: Final = Setting(
    "client_cert", "This replica's certificate, in PEM, if the server wants one of its clients.", "client.pem"
)
_CLIENT_KEY: Final = Setting("client_key", "The private key of that certificate, if in another file.", "client.key")
_PLAIN_HTTP: Final = Setting(
    "plain_http", "Use http without encryption. Only for a network that nobody else can read.", "true", kind=Kind.SWITCH
)
_FALLBACK: Final = Setting(
    "fallback",
    "With `encrypted-file`, the home keeps a copy of the key, encrypted with the passphrase of `[encrypted-file]`. A "
    "start uses the copy if the store is not reachable, but not if the store refuses access.",
    "encrypted-file",
)
KEY_STORES: Final[Mapping[str, tuple[Setting, ...]]] = {
    "encrypted-file": (
        Setting(
            "passphrase",
            "Where to read the passphrase: `file:PATH`, `fd:NUMBER`, `credential:NAME` (systemd), `prompt`, or a store "
            "such as `vault:secret/passphrase`.",
            "credential:cmkms",
            secret=True,
        ),
    ),
    "vault": (
        Setting(
            "addr",
            "The address, or an array of addresses, which cmkms tries in turn. `unix:///PATH` is an agent's socket.",
            "https://vault:8200",
            kind=Kind.LIST,
            environ=("VAULT_AGENT_ADDR", "BAO_AGENT_ADDR", "VAULT_ADDR", "BAO_ADDR"),
        ),
        Setting(
            "token",
            "A token that may read the key, or where to read it.",
            "file:priv/token",
            environ=("VAULT_TOKEN", "BAO_TOKEN"),
            secret=True,
        ),
        Setting("role_id", "Instead of a token: the AppRole to log in with.", "cmkms-node-0"),
        Setting("secret_id", "The secret id of that AppRole, or where to read it.", "file:id", secret=True),
        Setting("role", "Instead of both: the role to log in with by a Kubernetes token or another JWT.", "cmkms"),
        Setting(
            "jwt_file",
            "The file with that JWT. It is read at each login.",
            "/run/secrets/vault-token",
            "/var/run/secrets/kubernetes.io/serviceaccount/token",
        ),
        Setting("auth_mount", "Where the login is mounted, if not at `approle`, `kubernetes` or `cert`.", "jwt"),
        Setting("mount", "The path of the KV engine, if it contains a slash.", "teams/validators"),
        Setting("namespace", "The namespace, if there is one.", "ops", environ=("VAULT_NAMESPACE", "BAO_NAMESPACE")),
        replace(_CA_FILE, environ=("VAULT_CACERT", "BAO_CACERT")),
        replace(_CLIENT_CERT, environ=("VAULT_CLIENT_CERT", "BAO_CLIENT_CERT")),
        replace(_CLIENT_KEY, environ=("VAULT_CLIENT_KEY", "BAO_CLIENT_KEY")),
        _PLAIN_HTTP,
        _FALLBACK,
    ),
    "infisical": (
        Setting("site_url", "The address.", "https://app.infisical.com"),
        Setting("project_id", "The project.", "your-project-id", environ=("KMS_PROJECT_ID",)),
        Setting("environment", "The slug of the environment.", "prod", "prod"),
        Setting("secret_path", "The folder with the secret.", "/cmkms", "/"),
        Setting("client_id", "The machine identity to log in with.", "your-client-id"),
        Setting("client_secret", "The secret of that identity, or where to read it.", "file:priv/client", secret=True),
        Setting(
            "token",
            "Instead of an identity: a token, or where to read it.",
            "file:priv/token",
            environ=("KMS_TOKEN", "KMS_ACCESS_TOKEN"),
            secret=True,
        ),
        _CA_FILE,
        _CLIENT_CERT,
        _CLIENT_KEY,
        _PLAIN_HTTP,
        _FALLBACK,
    ),
    "pkcs11": (
        Setting("module", "The PKCS#11 library of the device.", "/usr/lib/softhsm/libsofthsm2.so"),
        Setting("token", "The label of the token.", "cmkms"),
        Setting("serial", "The serial number of the token, if several have that label.", "fbdeb4c504f96eed"),
        Setting("pin", "The user's PIN, or where to read it.", "credential:pin", secret=True),
    ),
}
"""The key stores, besides a plain file, and the settings in the table of each."""

STORES_WITHOUT_TABLE: Final = {"vault-transit": "vault"}
"""Key stores that use the table of another store."""

KEY_STORE_ALIASES: Final = {"lux-kms": "infisical", "kms": "infisical", "openbao": "vault"}
"""Other names of key stores, in references and as tables."""
RENEW: Final = Setting(
    "renew",
    "How often the shares of a key are renewed (docs/KEYS.md), which makes stolen shares worthless: `1m` or more, or "
    "`never`. Use the same value on all replicas.",
    "30m",
    "24h",
)
RECOVERY: Final = Setting(
    "recovery",
    "The public half of an offline recovery key (`cmkms shares recovery-key`). That key and one home are enough to "
    "rebuild the consensus key.",
    "5f0c4d1e5a0f7d6c0b9a8f7e6d5c4b3a291807f6e5d4c3b2a190807060504030",
)
SEALED_BY: Final = Setting(
    "sealed_by",
    "Where to read the passphrase that encrypts this replica's shares, best in a store such as `vault:secret/kms-0`. "
    "`cmkms shares seal` sets it. Default: `passphrase` of `[encrypted-file]`, if there is one.",
    "vault:secret/kms-0",
    secret=True,
)
SHARES_TABLE: Final = "shares"

FORMER_KEYS: Final = ("max_block_rate",)
"""Settings of a chain in older files. They have no effect."""

NODE_SETTINGS: Final = (ID, RAFT_ADDR, HTTP_ADDR, DEFAULT_TTL, PEER, LOG_LEVEL, LOG_FORMAT, ALLOW_UNSAFE_DISK)

CHAIN_SETTINGS: Final = (CHAIN_ID, VALIDATOR_ADDR, KEY, STATE, ON_OUTAGE, RAW_BYTES, RPC)
"""The settings of a single chain, at the top of the file or by flags and variables."""

CHAIN_TABLE_SETTINGS: Final = (
    replace(CHAIN_ID, key="id", hint=""),
    replace(VALIDATOR_ADDR, hint=""),
    *CHAIN_SETTINGS[2:-1],
    replace(RPC, hint=""),
)
"""The settings of one of several chains, in its `[[chain]]` table."""

RELAY_HOME: Final = replace(
    HOME,
    meaning="The directory of the relay, with its configuration and identity.",
    example="/var/lib/cmkms-relay",
    default="~/.cmkms-relay",
    hint="The relay's directory. Default: ~/.cmkms-relay.",
)
NODE: Final = Setting(
    "node",
    "Where the node waits for a signer (its `priv_validator_laddr`): `unix:///path`, `tcp://host:port` or "
    "`noise://ID@host:port`.",
    "unix:///run/cometbft/privval.sock",
    metavar="ADDR",
    hint="Where the node waits for a signer (its priv_validator_laddr).",
)
LISTEN: Final = Setting(
    "listen",
    "Where the replicas reach the relay. Use the same address for their `validator_addr`.",
    "10.0.0.20:26659",
    metavar="HOST:PORT",
    hint="Where the replicas reach the relay.",
)
PUB_KEY: Final = Setting(
    "pub_key",
    "The validator's public key in base64, as `cmkms key show` prints it. The relay passes on no other signature.",
    "11qYAYKxCrfVS/7TyWQHOg7hcvPapiMlrwIaaPcHURo=",
    metavar="KEY",
    hint="The validator's public key, as `cmkms key show` prints it.",
)
REPLICA: Final = Setting(
    "replica",
    "The fingerprint of each replica, as `cmkms identity show` prints it after the `#`, or `ID#FINGERPRINT`. The relay "
    "accepts no other signer.",
    "kms-0#d75a980182b10ab7d54bfed3c964073a0ee172f3daa62325af021a68f707511a",
    kind=Kind.LIST,
    metavar="[ID#]FINGERPRINT",
    hint="A replica's fingerprint, as `cmkms identity show` prints it. Repeat for each.",
)
IDENTITY: Final = Setting(
    "identity",
    "The file with the relay's own key, in the format of CometBFT's node_key.json. It is made if it is missing.",
    "identity_key.json",
    "identity_key.json",
    metavar="FILE",
    hint="The file with the relay's own key. It is made if it is missing.",
)
RELAY_HTTP_ADDR: Final = replace(
    HTTP_ADDR,
    meaning="Where the relay serves its health, status and metrics.",
    default="127.0.0.1:8081",
    hint="Where health, status and metrics are served. :8081 means all interfaces.",
)
NODE_RPC: Final = Setting(
    "node_rpc",
    "The node's RPC address. The relay tells the replicas what it shows of the chain, which they need after a restart.",
    "http://127.0.0.1:26657",
    "http://127.0.0.1:26657",
    metavar="URL",
    hint="The node's RPC. Default: http://127.0.0.1:26657.",
)
RELAY_SETTINGS: Final = (NODE, LISTEN, PUB_KEY, REPLICA, IDENTITY, NODE_RPC, RELAY_HTTP_ADDR, LOG_LEVEL, LOG_FORMAT)
