"""The table of all settings, from which the flags, environment variables, sample file and reference are derived.

Every `--help` loads this module, so it imports as little as possible.
"""

from collections.abc import Callable, Mapping
from enum import Enum
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

ENV_PREFIXES: Final = ("CMKMS_", "COMETKMS_")
"""Environment variable prefixes in order of precedence. The second is for Go CometKMS compatibility."""

CHAIN_TABLE: Final = "chain"

NEVER_SIGNED: Final = "never_signed"
"""Accepted only as a flag of `cmkms start`, because in a file it would reactivate a lost guard on every start."""

IGNORED_SETTING: Final = "allow_unsafe"
"""A Go CometKMS setting that enables an HTTP endpoint. It is accepted and ignored, and never affects the disk check."""


class Kind(Enum):
    """The TOML type of a setting. Each value describes the type in error messages."""

    TEXT = "a quoted string"
    DURATION = "a number of seconds or a quoted duration"
    LIST = "a string or an array of strings"
    SWITCH = "true or false, without quotes"


class Setting(Struct, frozen=True):
    """The definition of one setting."""

    key: str
    meaning: str
    """The description for the sample file and the reference."""
    example: str
    """A value for the sample file and for advice. A key or a fingerprint must be a placeholder."""
    default: str | None = None
    """The default as text, or None if there is none."""
    kind: Kind = Kind.TEXT
    metavar: str = ""
    hint: str = ""
    """The `--help` text. A setting without a hint has no flag and no variables other than those in `environ`."""
    environ: tuple[str, ...] = ()
    secret: bool = False
    """Whether to show only the value's source, never the value itself."""
    names_account: bool = False
    """Whether this is the public half of a credential. Each replica has its own, and one may be enough to log in."""

    @property
    def flag(self) -> str:
        """The command-line flag, or an empty string if there is none."""
        return "--" + self.key.replace("_", "-") if self.hint else ""

    @property
    def variables(self) -> tuple[str, ...]:
        """The environment variables that set this setting, in order of precedence."""
        names = [prefix + self.key for prefix in ENV_PREFIXES] if self.hint else []
        return (*(name.upper() for name in names), *self.environ)


class StoreKind(Struct, frozen=True):
    """What cmkms knows about a key store without importing it, since most need a large or optional library."""

    factory: str | None
    """The class or function that takes a `StoreTable` and returns the store, as `MODULE:NAME`."""
    settings: tuple[Setting, ...] = ()
    table: str = ""
    """The other store whose table configures this one, if it has none of its own."""
    aliases: tuple[str, ...] = ()
    """Alternative names, accepted in references and as table names."""
    signs: bool = False
    """Whether it signs with a key and never reveals it."""
    size_limit: Callable[[Mapping[str, str]], int | None] = lambda _table: None
    """Given its table, the size in bytes above which it signs nothing, or None if only the store itself can tell."""


HOME: Final = Setting(
    "home",
    "The replica's home directory, which holds its configuration, keys and guard. If `~/.cmkms` does not exist, "
    "the service's `/var/lib/cmkms` is used.",
    "/var/lib/cmkms",
    "~/.cmkms",
    metavar="DIR",
    hint="Home directory. Default: ~/.cmkms if it exists, otherwise /var/lib/cmkms.",
)
ID: Final = Setting("id", "This replica's ID, as listed in `peer`.", "kms-0", metavar="NAME", hint="This replica's ID.")
PEER_PORT: Final = 9430
"""The port on which a replica listens for its peers, unless its operator chooses another."""
RAFT_ADDR: Final = Setting(
    "raft_addr",
    "The address on which this replica listens for its peers. `:9430` means all interfaces.",
    "10.0.0.10:9430",
    metavar="HOST:PORT",
    hint="Address to listen on for peers.",
)
HTTP_ADDR: Final = Setting(
    "http_addr",
    "The address for the status page, status API and metrics, which are unauthenticated. `:8080` means all interfaces.",
    ":8080",
    "127.0.0.1:8080",
    metavar="HOST:PORT",
    hint="Address for the status page and metrics. Use :8080 for all interfaces.",
)
DEFAULT_TTL: Final = Setting(
    "default_ttl",
    "The minimum leader lease: how long the leader may keep signing without hearing from a majority. It is "
    "extended automatically on slow links.",
    "1s",
    "400ms",
    kind=Kind.DURATION,
    metavar="DURATION",
    hint="Minimum leader lease, such as 400ms or 1s.",
)
PEER: Final = Setting(
    "peer",
    "Every replica in the cluster, including this one, as `id=host:port` or `id=host:port#FINGERPRINT` (as "
    "printed by `cmkms identity show`). If the list contains only this replica, it runs standalone.",
    "kms-0=10.0.0.10:9430",
    kind=Kind.LIST,
    metavar="ID=HOST:PORT#FINGERPRINT",
    hint="A replica in the cluster. Repeat for each one, including this one.",
)
LOG_LEVEL: Final = Setting(
    "log_level",
    "The minimum severity to log: `debug`, `info`, `warning` or `error`. With `none`, only errors that stop "
    "signing are logged.",
    "debug",
    "info",
    metavar="LEVEL",
    hint="Log level: debug, info, warning, error or none.",
)
LOG_FORMAT: Final = Setting(
    "log_format",
    "`console`, `plain` (without color), `json`, or `auto`, which selects `console` on a terminal and `json` "
    "otherwise.",
    "json",
    "auto",
    metavar="FORMAT",
    hint="Log format: auto, console, plain or json.",
)
ALLOW_UNSAFE_DISK: Final = Setting(
    "allow_unsafe_disk",
    "For testing only: allow a file system that can lose the guard's record, such as a network or in-memory one.",
    "true",
    "false",
    kind=Kind.SWITCH,
    hint="For testing only: allow a file system that can lose the guard's record.",
)

CHAIN_ID: Final = Setting(
    "chain_id",
    "The ID of the chain to sign for, as in its genesis file.",
    "testnet-1",
    metavar="CHAIN",
    hint="ID of the chain to sign for.",
)
VALIDATOR_ADDR: Final = Setting(
    "validator_addr",
    "The address of each node's relay or, without a relay, the node's `priv_validator_laddr`: "
    "`tcp://host:port`, `tcp://ID@host:port` to verify the node's ID, `noise://ID@host:port` "
    "(docs/reference/CONNECTIONS.md#connecting-without-the-relay) or `unix:///path`. A string or an array.",
    "tcp://10.0.0.20:9440",
    kind=Kind.LIST,
    metavar="ADDR",
    hint="Node's signer address: tcp://[ID@]host:port, noise://ID@host:port or unix:///path. Repeatable.",
)
KEY: Final = Setting(
    "key",
    "The consensus key: the path of a `priv_validator_key.json`, or a key store reference such as "
    "`vault:secret/validator` (docs/KEYS.md). Paths are relative to the home directory.",
    "priv/priv_validator_key.json",
    "priv/priv_validator_key.json",
)
STATE: Final = Setting(
    "state",
    "A `priv_validator_state.json` with the last height that a previous signer signed. It is read only once. If "
    "you set this, the file must exist until the cluster is activated.",
    "priv/priv_validator_state.json",
    "priv/priv_validator_state.json",
)
ON_OUTAGE: Final = Setting(
    "on_outage",
    "What to do with a request while no majority is reachable: `hold` it until it can be signed, or `refuse` it "
    "after 2.5 seconds.",
    "refuse",
    "hold",
)
SIGN_WITHOUT_PROOF: Final = Setting(
    "sign_without_proof",
    "Only where no stake is at risk: if `rpc` lists no sentry, sign after a reboot or a migration without waiting for "
    "a new block or a confirmation. The key can then double-sign after a restore.",
    "true",
    "false",
    kind=Kind.SWITCH,
    hint="Only where no stake is at risk: without a sentry, sign without waiting for proof.",
)
RAW_BYTES: Final = Setting(
    "raw_bytes",
    "The raw messages to sign in addition to votes, for Celestia nodes (docs/CHAINS.md): `celestia`, or a list "
    "of IDs such as `compactBlock`.",
    "celestia",
    "none",
    kind=Kind.LIST,
)
RPC: Final = Setting(
    "rpc",
    "RPC endpoints of the chain's nodes. Include two independent sentries (nodes that do not depend on a signer), "
    "and list each node directly rather than through a load balancer. After a restart or an outage, cmkms "
    "queries them for what the key has signed, and a vote may wait for the response. It also uses them to count "
    "missed blocks and to detect another signer. By default a node's RPC listens only on 127.0.0.1; change "
    "`laddr` under `[rpc]` in the node's config.toml.",
    "http://10.0.0.30:26657",
    "none",
    kind=Kind.LIST,
    metavar="URL",
    hint="RPC endpoint, preferably a sentry's. Repeatable.",
)
_CA_FILE: Final = Setting("ca_file", "A PEM file of CA certificates to trust instead of the system's.", "ca.pem")
_CLIENT_CERT: Final = Setting(
    "client_cert", "This replica's client certificate, in PEM format, if the server requires one.", "client.pem"
)
_CLIENT_KEY: Final = Setting(
    "client_key", "The client certificate's private key, if it is in a separate file.", "client.key"
)
_PLAIN_HTTP: Final = Setting(
    "plain_http", "Allow unencrypted HTTP. Use this only on a trusted network.", "true", kind=Kind.SWITCH
)
_FALLBACK: Final = Setting(
    "fallback",
    "Set to `encrypted-file` to keep a copy of the key in the home, encrypted with the `[encrypted-file]` "
    "passphrase. The copy is used at startup if the store is unreachable, but not if the store denies access.",
    "encrypted-file",
)
_AWS_KMS_BYTES: Final = 4096
"""The longest `Message` that AWS KMS accepts."""
_YUBIHSM_BYTES: Final = 3136
"""The longest command that a YubiHSM 2 accepts. Before firmware 2.4 it was 2,048 bytes, which we find out by trial."""

KEY_STORES: Final[Mapping[str, StoreKind]] = {
    "encrypted-file": StoreKind(
        None,  # It needs its owner and may take its passphrase from another store, so `KeyStores` builds it.
        settings=(
            Setting(
                "passphrase",
                "The source of the passphrase: `file:PATH`, `fd:NUMBER`, `credential:NAME` (systemd), `prompt`, or a "
                "key store reference such as `vault:secret/passphrase`.",
                "credential:cmkms",
                secret=True,
            ),
        ),
    ),
    "vault": StoreKind(
        "cmkms.keys.stores.vault:Vault",
        settings=(
            Setting(
                "addr",
                "The server's address, or an array of addresses to try in order. Use `unix:///PATH` for an agent's "
                "socket.",
                "https://vault:8200",
                kind=Kind.LIST,
                environ=("VAULT_AGENT_ADDR", "BAO_AGENT_ADDR", "VAULT_ADDR", "BAO_ADDR"),
            ),
            Setting(
                "token",
                "A token with read access to the key, or the token's source.",
                "file:priv/token",
                environ=("VAULT_TOKEN", "BAO_TOKEN"),
                secret=True,
            ),
            Setting("role_id", "The AppRole role ID, to log in without a token.", "cmkms-node-0", names_account=True),
            Setting("secret_id", "The AppRole secret ID, or its source.", "file:id", secret=True),
            Setting(
                "role",
                "The role for Kubernetes or JWT authentication, as an alternative to a token or AppRole.",
                "cmkms",
            ),
            Setting(
                "jwt_file",
                "The file that contains the JWT. It is reread on every login.",
                "/run/secrets/vault-token",
                "/var/run/secrets/kubernetes.io/serviceaccount/token",
            ),
            Setting(
                "auth_mount", "The auth method's mount path, if it is not `approle`, `kubernetes` or `cert`.", "jwt"
            ),
            Setting("mount", "The KV engine's mount path, if it contains a slash.", "teams/validators"),
            Setting("namespace", "The Vault namespace, if any.", "ops", environ=("VAULT_NAMESPACE", "BAO_NAMESPACE")),
            replace(_CA_FILE, environ=("VAULT_CACERT", "BAO_CACERT")),
            replace(_CLIENT_CERT, environ=("VAULT_CLIENT_CERT", "BAO_CLIENT_CERT")),
            replace(_CLIENT_KEY, environ=("VAULT_CLIENT_KEY", "BAO_CLIENT_KEY")),
            _PLAIN_HTTP,
            _FALLBACK,
        ),
        aliases=("openbao",),
    ),
    "vault-transit": StoreKind("cmkms.keys.stores.vault_transit:Transit", table="vault", signs=True),
    "infisical": StoreKind(
        "cmkms.keys.stores.infisical:Infisical",
        settings=(
            Setting("site_url", "The server's URL.", "https://app.infisical.com"),
            Setting("project_id", "The project ID.", "your-project-id", environ=("KMS_PROJECT_ID",)),
            Setting("environment", "The environment slug.", "prod", "prod"),
            Setting("secret_path", "The folder that contains the secret.", "/cmkms", "/"),
            Setting("client_id", "The client ID of the machine identity.", "your-client-id", names_account=True),
            Setting(
                "client_secret", "The machine identity's client secret, or its source.", "file:priv/client", secret=True
            ),
            Setting(
                "token",
                "An access token, or its source, as an alternative to a machine identity.",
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
        aliases=("lux-kms", "kms"),
    ),
    "pkcs11": StoreKind(
        "cmkms.keys.stores.pkcs11_device:connect",
        settings=(
            Setting("module", "The path of the device's PKCS#11 library.", "/usr/lib/softhsm/libsofthsm2.so"),
            Setting("token", "The token label.", "cmkms"),
            Setting(
                "serial", "The token's serial number, if several tokens have the same label.", "your-serial-number"
            ),
            Setting("pin", "The user PIN, or its source.", "credential:pin", secret=True),
        ),
        signs=True,
        # Yubico's module gives every device this label.
        size_limit=lambda table: _YUBIHSM_BYTES if table.get("token") == "YubiHSM" else None,
    ),
    "aws-kms": StoreKind(
        "cmkms.keys.stores.aws_kms:connect",
        settings=(
            Setting(
                "region",
                "The key's region, unless `key` is an ARN. Defaults to `AWS_REGION`, `AWS_DEFAULT_REGION` or the "
                "profile's region.",
                "us-east-1",
            ),
            Setting(
                "profile", "A profile in `~/.aws/config` or `~/.aws/credentials` of the user that runs cmkms.", "kms"
            ),
            Setting(
                "endpoint",
                "The URL to use instead of the region's, such as a VPC endpoint or an emulator.",
                "https://kms-fips.us-east-1.amazonaws.com",
            ),
            Setting(
                "access_key_id",
                "The ID of an access key, for a host without an IAM role. It takes precedence over all other "
                "credentials.",
                "your-access-key-id",
                names_account=True,
            ),
            Setting(
                "secret_access_key", "The access key's secret, or its source.", "file:priv/aws-secret", secret=True
            ),
            _PLAIN_HTTP,
        ),
        aliases=("awskms",),
        signs=True,
        size_limit=lambda _table: _AWS_KMS_BYTES,
    ),
}
"""The key stores other than a plain file, by the name that a key reference gives them."""

STORE_TABLES: Final = {name: store.settings for name, store in KEY_STORES.items() if not store.table}
"""The settings in each key store's table."""
KEY_STORE_ALIASES: Final = {alias: name for name, store in KEY_STORES.items() for alias in store.aliases}

RENEW: Final = Setting(
    "renew",
    "How often key shares are renewed (docs/KEYS.md), which invalidates stolen shares: at least `1m`, or "
    "`never`. Use the same value on all replicas.",
    "30m",
    "24h",
    kind=Kind.DURATION,
)
RECOVERY: Final = Setting(
    "recovery",
    "The public half of an offline recovery key (`cmkms shares recovery-key`). The private half and any one home "
    "are enough to rebuild the consensus key.",
    "PUBLIC_KEY",
)
SEALED_BY: Final = Setting(
    "sealed_by",
    "The source of the passphrase that encrypts this replica's shares, preferably a key store such as "
    "`vault:secret/kms-0`. Set by `cmkms shares seal`. Defaults to the `passphrase` in `[encrypted-file]`, if "
    "there is one.",
    "vault:secret/kms-0",
    secret=True,
)
SHARES_TABLE: Final = "shares"


NODE_SETTINGS: Final = (ID, RAFT_ADDR, HTTP_ADDR, DEFAULT_TTL, PEER, LOG_LEVEL, LOG_FORMAT, ALLOW_UNSAFE_DISK)

CHAIN_SETTINGS: Final = (CHAIN_ID, VALIDATOR_ADDR, KEY, STATE, ON_OUTAGE, RAW_BYTES, SIGN_WITHOUT_PROOF, RPC)
"""The settings for a single chain, given at the top of the file or as flags and variables."""

CHAIN_TABLE_ID: Final = replace(CHAIN_ID, key="id", hint="")
CHAIN_TABLE_SETTINGS: Final = tuple(CHAIN_TABLE_ID if setting is CHAIN_ID else setting for setting in CHAIN_SETTINGS)
"""The settings in a `[[chain]]` table, to which flags and variables do not apply."""

INHERITED_BY_FORKS: Final = tuple(
    setting
    for setting in reversed(CHAIN_SETTINGS)
    if setting not in {CHAIN_ID, VALIDATOR_ADDR, KEY, STATE, SIGN_WITHOUT_PROOF}
)
"""The settings that a hard fork copies from the old chain, in the order in which they are written.

`sign_without_proof` is left out, because the new chain may have stake at risk even if the old one had none.
"""
INHERITED_BY_REPLICAS: Final = (*INHERITED_BY_FORKS, SIGN_WITHOUT_PROOF)
"""The chain settings that an invited replica copies from a member, besides the addresses and the key."""

RELAY_SERVICE_HOME: Final = "/var/lib/cmkms-relay"
RELAY_HOME: Final = replace(
    HOME,
    meaning="The relay's home directory, which holds its configuration and identity key.",
    example=RELAY_SERVICE_HOME,
    default="~/.cmkms-relay",
    hint="The relay's home directory. Default: ~/.cmkms-relay.",
)
NODE: Final = Setting(
    "node",
    "The address on which the node listens for a signer (its `priv_validator_laddr`): `unix:///path`, "
    "`tcp://host:port` or `noise://ID@host:port`.",
    "unix:///run/cometbft/privval.sock",
    metavar="ADDR",
    hint="Node's signer address (its priv_validator_laddr).",
)
RELAY_PORT: Final = 9440
"""The port that we suggest for a relay. It is far from a node's ports, and leaves room for replicas above 9430."""
LISTEN: Final = Setting(
    "listen",
    "The address on which the relay listens for replicas. Use it as their `validator_addr`. The port must not be one "
    "of the node's.",
    f"10.0.0.20:{RELAY_PORT}",
    metavar="HOST:PORT",
    hint="Address to listen on for replicas.",
)
PUB_KEY: Final = Setting(
    "pub_key",
    "The validator's public key, in any form that `cmkms key show` prints. The relay forwards only signatures by "
    "this key or by a successor from a key rotation.",
    "KEY",
    metavar="KEY",
    hint="Validator's public key, as printed by `cmkms key show`.",
)
REPLICA: Final = Setting(
    "replica",
    "Each replica's fingerprint (the part after the `#` in `cmkms identity show`), optionally as "
    "`ID#FINGERPRINT`. The relay rejects all other signers, and follows the membership from there.",
    "ID#FINGERPRINT",
    kind=Kind.LIST,
    metavar="ID#FINGERPRINT",
    hint="Fingerprint of a replica, from `cmkms identity show`. Repeat for each replica.",
)
IDENTITY: Final = Setting(
    "identity",
    "The relay's identity key file, in the format of CometBFT's node_key.json. It is generated if it does not exist.",
    "identity_key.json",
    "identity_key.json",
    metavar="FILE",
    hint="The relay's identity key file, generated if it does not exist.",
)
RELAY_HTTP_ADDR: Final = replace(
    HTTP_ADDR,
    meaning="The address for the relay's health check, status and metrics.",
    default="127.0.0.1:8081",
    hint="Address for the health check, status and metrics. Use :8081 for all interfaces.",
)
NODE_RPC: Final = Setting(
    "node_rpc",
    "The node's RPC endpoint. The relay forwards the node's view of the chain to the replicas, which need it "
    "after a restart.",
    "http://127.0.0.1:26657",
    "http://127.0.0.1:26657",
    metavar="URL",
    hint="Node's RPC endpoint. Default: http://127.0.0.1:26657.",
)
RELAY_SETTINGS: Final = (NODE, LISTEN, PUB_KEY, REPLICA, IDENTITY, NODE_RPC, RELAY_HTTP_ADDR, LOG_LEVEL, LOG_FORMAT)
