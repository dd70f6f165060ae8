"""Turn each host's variables into settings, and find the variables that the playbook would not honor.

A `host` is the fact `_cmkms_host` (tasks/inspect.yaml). Settings are named as in `config.toml`.
"""

# ruff: noqa: INP001 - Ansible loads this file by path

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any

Facts = Mapping[str, Any]

PER_REPLICA_OPTIONS = ("raft_addr", "http_addr", "log_level", "log_format", "rpc")
_KEY_OPTIONS = ("key", "generate_key", "type", "state", "shares", "threshold", "recovery")
CLUSTER_OPTIONS = ("default_ttl", "validator_addr", "allow_unsafe_disk", "sign_without_proof", *_KEY_OPTIONS)
RELAY_OPTIONS = ("node", "listen", "pub_key", "replica", "identity", "node_rpc", "http_addr", "log_level", "log_format")
_SWITCHES = {
    "generate_key": {"generate_key": True},
    "shares": {"shares": True},
    "allow_unsafe_disk": {"allow_unsafe_disk": True},
    "no_allow_unsafe_disk": {"allow_unsafe_disk": False},
    "sign_without_proof": {"sign_without_proof": True},
    "no_sign_without_proof": {"sign_without_proof": False},
}
_LISTS = ("rpc", "validator_addr", "replica")
_LISTEN_OPTIONS = ("raft_addr", "http_addr", "listen")

_SHARED = ("cmkms_chain_id", "cmkms_archive", "cmkms_key_file", "cmkms_shares", "cmkms_retired_addrs")
_USED_BY = {
    "replica": ("cmkms_id", "cmkms_peer_port", "cmkms_rpc", "cmkms_init_options"),
    "node": ("cmkms_node_user", "cmkms_node_laddr", "cmkms_old_signer_addr", "cmkms_relay_port", "cmkms_relay_options"),
}
_UNDEFINED = ["(undefined)"]
"""What tasks/variables.yaml records for a value that cannot be evaluated on a host."""

_MAX_PORT = 65535
_REPLICA_ID = re.compile(r"[A-Za-z0-9._-]{1,32}")
_HOST = re.compile(r"[\w.-]+|[0-9A-Fa-f]*:[0-9A-Fa-f]*:[\w:.%-]*")
_NODE_ADDRESS = re.compile(r"unix:///.+|((tcp|noise)://)?[^/\s]+:[0-9]+")
_HIDDEN_SOCKET = re.compile(r"unix:///(home|root|run/user)/")
"""The directories that `ProtectHome` hides from the relay's service."""


def texts(value: object) -> list[str]:
    """Return a variable's value as a flat list of non-empty strings."""
    # Before ansible-core 2.19, a vaulted string is a sequence of characters that is not a `str`.
    if isinstance(value, Iterable) and not hasattr(value, "splitlines"):
        return [text for item in value for text in texts(item)]
    return [] if value is None or not str(value).strip() else [str(value).strip()]


def describe(host: Facts, ip_addresses: Sequence[str]) -> Facts:
    """Add the settings that a host's `variables` ask for."""
    variables = dict(host["variables"])
    text = {name.removeprefix("cmkms_"): " ".join(value) for name, value in variables.items()}
    variables["cmkms_shares"] = text["shares"].lower() in {"true", "yes"}
    address = text["address"].strip("[]")
    options, init_errors = _parse(text["init_options"], (*PER_REPLICA_OPTIONS, *CLUSTER_OPTIONS, "chain_id"))
    if options.get("chain_id", text["chain_id"]) != text["chain_id"]:
        init_errors.append("has a --chain-id that differs from cmkms_chain_id")
    relay_options, relay_errors = _parse(text["relay_options"], RELAY_OPTIONS)
    if rpc := [url for url in (*_split(text["rpc"]), *options.pop("rpc", ())) if url != "none"]:
        options["rpc"] = rpc
    # A host cannot listen on its address if that is behind NAT, or is a name that resolves to loopback.
    owns_address = address in ip_addresses
    return {
        **host,
        **{name: text[name] for name in ("id", "peer_port", "relay_port", "node_user", "old_signer_addr")},
        "retired_addrs": _split(text["retired_addrs"]),
        "variables": variables,
        "address": address,
        "ip_addresses": list(ip_addresses),
        "owns_address": owns_address,
        "peer_address": f"[{address}]:{text['peer_port']}" if ":" in address else f"{address}:{text['peer_port']}",
        "node_laddr": relay_options.get("node", text["node_laddr"]),
        "replica_settings": {key: options[key] for key in PER_REPLICA_OPTIONS if key in options},
        "cluster_settings": {key: options[key] for key in CLUSTER_OPTIONS if key in options},
        "relay_settings": relay_options,
        "relay_options": flags(relay_options),
        "option_errors": {"cmkms_init_options": init_errors, "cmkms_relay_options": relay_errors},
    }


def relay_identity(variables: Facts) -> str:
    """Return the path of a new relay's identity key, which is relative to its home unless it is absolute."""
    options, _ = _parse(" ".join(variables["cmkms_relay_options"]), RELAY_OPTIONS)
    return str(options.get("identity", "identity_key.json"))


def flags(settings: Facts) -> list[str]:
    """Return the command-line options that have the effect of these settings."""
    return [
        _flag(key) if item is True else f"{_flag(key)}={item}"
        for key, value in settings.items()
        for item in (value if isinstance(value, list) else [value])
        if item
    ]


def _flag(key: str) -> str:
    return "--" + key.replace("_", "-")


def _split(text: str) -> list[str]:
    return text.replace(",", " ").split()


def _is_port(text: str, lowest: int = 1) -> bool:
    return text.isdecimal() and lowest <= int(text) <= _MAX_PORT


def _parse(text: str, allowed: Sequence[str]) -> tuple[dict[str, Any], list[str]]:
    """Return the settings in a string of options, and its errors. Errors omit the values, which may be secret."""
    settings: dict[str, Any] = {}
    stray, *options = re.split(r"(?:^|\s+)--", text)
    errors = ["does not start with an option"] if stray else []
    for option in options:
        name, _, value = re.sub(r"\s+|=", "=", option, count=1).partition("=")
        key = name.replace("-", "_")
        value = value.strip("\"'")
        if key in _SWITCHES and _SWITCHES[key].keys() <= set(allowed):
            settings |= _SWITCHES[key]
            errors += [f"has a value for --{name}, which takes none"] if value else []
        elif key not in allowed:
            errors.append(f"has --{name}, but takes only {', '.join(map(_flag, allowed))}")
        elif not value:
            errors.append(f"has no value for --{name}")
        elif key in _LISTEN_OPTIONS and not (":" in value and _is_port(value.rpartition(":")[2], lowest=0)):
            errors.append(f"needs HOST:PORT or :PORT after --{name}")
        else:
            settings[key] = [*settings.get(key, ()), *_split(value)] if key in _LISTS else value
    return settings, errors


def review(hosts: Sequence[Facts]) -> dict[str, list[str]]:
    """Return the inventory's `problems`, which stop the run, and `warnings` about values that it does not use."""
    repeated = _repeated_machines(hosts)
    collisions = [_describe_repetition(same) for same in repeated if _would_collide(same)]
    # A repeated machine also looks like a duplicate or a copy, and the advice for those would be wrong.
    problems = [*_disagreements(hosts), *(collisions or (*_duplicates(hosts), *_copied_homes(hosts)))]
    warnings = [_describe_repetition(same) for same in repeated if not _would_collide(same)]
    for role, names in _USED_BY.items():
        users = [host for host in hosts if host[f"is_{role}"]]
        for host in users:
            undefined = [name for name in (*names, "cmkms_address") if host["variables"][name] == _UNDEFINED]
            problems += [f"{name} on {host['name']} refers to an undefined variable." for name in undefined]
            # An existing home takes nothing from these variables, so they must not block its upgrade.
            has_home = host["home" if role == "replica" else "relay_home"] == "complete"
            (warnings if has_home else problems).extend(() if undefined else _invalid_values(host, role))
        for name in names if users else ():
            if ignored := _ignored_on(hosts, users, name):
                # If the users have their own values, this may just be a default that they all override.
                (warnings if any(name in host["given"] for host in users) else problems).append(
                    f"{name} has no effect on {_names(ignored)}. Set it on the hosts in the cmkms_{role}s group."
                )
    return {"problems": list(dict.fromkeys(problems)), "warnings": warnings}


def _names(hosts: Iterable[Facts]) -> str:
    return ", ".join(host["name"] for host in hosts)


def _group(pairs: Iterable[tuple[Facts, object]]) -> list[list[Facts]]:
    """Group hosts by the value that each is paired with."""
    groups: dict[str, list[Facts]] = {}
    for host, value in pairs:
        groups.setdefault(repr(value), []).append(host)
    return list(groups.values())


def _machine(host: Facts) -> object:
    # A virtual machine that was cloned with its memory differs from the original only in its addresses.
    return host["machine"], sorted(host["ip_addresses"])


def _repeated_machines(hosts: Sequence[Facts]) -> list[list[Facts]]:
    return [same for same in _group((host, _machine(host)) for host in hosts) if len(same) > 1]


def _would_collide(same: Sequence[Facts]) -> bool:
    """Return whether the names of one machine ask for two relays or two new replicas, where only one can run."""
    nodes = [host for host in same if host["is_node"]]
    replicas = [host for host in same if host["is_replica"]]
    has_repeated_id = len({host["id"] for host in replicas}) < len(replicas)
    return len(nodes) > 1 or has_repeated_id or (len(replicas) > 1 and replicas[0]["home"] != "complete")


def _describe_repetition(same: Sequence[Facts]) -> str:
    return (
        f"{_names(same)} are the same machine. Correct the inventory: set each ansible_host to a different machine, or "
        "list this one under a single name."
    )


def repetitions(hosts: Sequence[Facts]) -> list[str]:
    """Describe each machine that the inventory lists under several names."""
    return [_describe_repetition(same) for same in _repeated_machines(hosts)]


def _copied_homes(hosts: Sequence[Facts]) -> Iterator[str]:
    """Check for the home of a replica or a relay that was copied along with its host's disk."""
    for same in _group((host, host["saved"]["id"]) for host in hosts if "id" in host["saved"]):
        if len(_group((host, _machine(host)) for host in same)) > 1:
            yield (
                f"{_names(same)} each have the home of replica {same[0]['saved']['id']}, which must run on only one "
                "machine. Leave the host that `peer` lists in the replicas' config.toml as it is. On the copy, run "
                "`sudo systemctl disable --now cmkms` and empty /var/lib/cmkms."
            )
    for same in _group((host, host["relay_id"]) for host in hosts if host["is_node"] and host["relay_id"]):
        if len(same) > 1:
            yield (
                f"The relays on {_names(same)} have the same identity, so the replicas cannot tell their nodes apart. "
                "Leave the host that `cmkms status` shows voting as it is. On the copy, stop cmkms-relay, delete "
                "/var/lib/cmkms-relay and any identity key outside it, and give the node its own node_key.json."
            )


def _disagreements(hosts: Sequence[Facts]) -> Iterator[str]:
    values = {
        name: [(host, host["variables"][name]) for host in hosts if host["is_replica"] or name in host["given"]]
        for name in _SHARED
    } | {
        f"{_flag(key)} in cmkms_init_options": [
            (host, host["cluster_settings"].get(key)) for host in hosts if host["is_replica"]
        ]
        for key in CLUSTER_OPTIONS
    }
    differing = {name: groups for name, pairs in values.items() if len(groups := _group(pairs)) > 1}
    for name, groups in differing.items():
        where = " and another on ".join(map(_names, groups))
        yield f"{name} must be the same on every host, but has one value on {where}."
    if differing.keys() & {"cmkms_chain_id", "cmkms_key_file"}:
        yield (
            "An inventory describes one validator. To sign for another chain on the same replicas, leave its node out "
            "of cmkms_nodes and run `cmkms chain add`."
        )


def _duplicates(hosts: Sequence[Facts]) -> Iterator[str]:
    replicas = [host for host in hosts if host["is_replica"]]
    for same in _group((host, host["id"]) for host in replicas):
        if len(same) > 1:
            yield f"{_names(same)} have the same cmkms_id. Give each replica its own."
    ports = [(host, host["peer_port"]) for host in replicas if host["home"] != "complete"]
    ports += [(host, host["relay_port"]) for host in hosts if host["is_node"] and host["relay_home"] != "complete"]
    for same in _group((host, (host["address"], port)) for host, port in ports):
        if len(same) > 1:
            yield f"{_names(same)} would use the same port at {same[0]['address']}. Set cmkms_address for each host."


def _invalid_values(host: Facts, role: str) -> Iterator[str]:
    name = host["name"]
    options = "cmkms_init_options" if role == "replica" else "cmkms_relay_options"
    yield from (f"{options} on {name} {error}." for error in host["option_errors"][options])
    if not _HOST.fullmatch(host["address"]):
        yield f"Set cmkms_address on {name} to an IP address or a hostname, without a port."
    if role == "replica" and not _REPLICA_ID.fullmatch(host["id"]):
        yield f"Set cmkms_id on {name} to at most 32 letters, digits, dots, underscores or hyphens."
    if role == "replica" and not _is_port(host["peer_port"]):
        yield f"Set cmkms_peer_port on {name} to a port number."
    if role == "replica" and not all(map(_NODE_ADDRESS.fullmatch, host["retired_addrs"])):
        yield "Write each of cmkms_retired_addrs as HOST:PORT, or as it appears in validator_addr."
    if role == "node" and not _NODE_ADDRESS.fullmatch(host["node_laddr"]):
        yield f"Set cmkms_node_laddr on {name} to unix:///PATH, tcp://HOST:PORT or noise://ID@HOST:PORT."
    if role == "node" and _HIDDEN_SOCKET.match(host["node_laddr"]):
        yield f"The relay's service cannot access home directories. Set cmkms_node_laddr on {name} to a socket in /run."


def _ignored_on(hosts: Sequence[Facts], users: Sequence[Facts], name: str) -> list[Facts]:
    """Return the hosts that set a variable to a value that none of its users has."""
    setters = [host for host in hosts if name in host["given"]]
    if len(_group((host, host["variables"][name]) for host in setters)) == len(hosts):
        return []  # A template that applies to all hosts, such as "{{ ansible_host }}:8080".
    used = [_UNDEFINED, *(host["variables"][name] for host in users)]
    return [host for host in setters if host["variables"][name] not in used]


class FilterModule:
    """The entry point through which Ansible loads the filters."""

    def filters(self) -> dict[str, Callable[..., object]]:
        return {
            "cmkms_texts": texts,
            "cmkms_describe": describe,
            "cmkms_flags": flags,
            "cmkms_relay_identity": relay_identity,
            "cmkms_repetitions": repetitions,
            "cmkms_review": review,
        }
