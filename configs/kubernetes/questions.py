"""The questions that the scripts in this directory ask a running replica: `python3 - QUESTION [ARGUMENT...]`.

This runs in the replica's pod, so the operator's machine needs only kubectl. It imports nothing from cmkms,
because the pod may run another release. A condition prints `yes` if it holds, or else the reasons why not.
"""

from __future__ import annotations

import base64
import json
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import closing
from http import HTTPStatus
from http.client import HTTPConnection
from pathlib import Path
from typing import Any
from urllib.parse import quote, urlencode, urlsplit

HTTP_PORT = 8080
TIMEOUT_SECONDS = 5
SHARE_FILES = ("share-*", ".share-*", "sealed-*")

Json = dict[str, Any]


def get(path: str) -> tuple[int, str]:
    """Return the status code and the body of one of the replica's pages."""
    with closing(HTTPConnection("127.0.0.1", HTTP_PORT, timeout=TIMEOUT_SECONDS)) as connection:
        connection.request("GET", path)
        response = connection.getresponse()
        return response.status, response.read().decode()


def cmkms(*arguments: str) -> subprocess.CompletedProcess[str]:
    """Run a command in the replica's home."""
    return subprocess.run(["cmkms", *arguments], capture_output=True, text=True, check=False)  # noqa: S603, S607 - the image's own


def may_restart(status: Json, *ignored_chains: str) -> Iterator[str]:
    """Yield the reasons not to restart a replica: those of the readiness probe, for the chains that are active here.

    A new chain can be activated only after every replica has restarted, so it must not hold up the restarts. A chain
    that a restarted replica has lost, for example to a typo, still does, because it is active on the others.
    """
    for chain in _activated_chains(status):
        if chain["chain_id"] not in ignored_chains:
            code, reasons = get(f"/readyz?all&{urlencode({'chain': chain['chain_id']})}")
            if code != HTTPStatus.OK:
                yield reasons


def can_do_without(status: Json, replica: str) -> Iterator[str]:
    """Yield the reasons not to stop a replica that may be broken: whatever it can do and another one cannot."""
    for chain in _activated_chains(status):
        members = {member["replica"]: member for member in chain["parts"]}
        own = members.pop(replica, None)
        if own is None or own["away"]:
            continue
        for name, other in members.items():
            # Each of these fields holds a problem, or is empty.
            problems = [other[field] for field in ("guard", "key") if other[field] and not own[field]]
            yield from (f"{chain['chain_id']}: {name}: {problem}" for problem in problems)
        if chain["awaits_block"]:
            yield f"{chain['chain_id']}: {status['id']} has only just started"


def can_lose(status: Json, replica: str) -> Iterator[str]:
    """Yield the reasons not to erase a replica's volume: the others must be able to sign and to readmit it alone."""
    for chain in _activated_chains(status):
        others = [member for member in chain["parts"] if member["replica"] != replica]
        for other in others:
            if problem := other["guard"] or other["key"]:
                yield f"{chain['chain_id']}: {other['replica']}: {problem}"
        is_needed = len(others) < chain["needed"]
        if is_needed:
            yield f"{chain['chain_id']}: signing takes {chain['needed']} replicas"


def node_may_stop(status: Json, service: str) -> Iterator[str]:
    """Yield the reasons not to stop a node. If it is a chain's only node, there is nothing to wait for."""
    if all(_service(node) != service for chain in status["chains"] for node in chain["connections"]):
        yield f"validator_addr does not list {service}, so the node would get no signer when it starts"
    for chain, _, others in _chains_at(status, service):
        if not others:
            continue
        check = cmkms("cluster", "wait", chain["chain_id"], "--without", service, "--timeout", "1")
        if check.returncode != 0:
            yield check.stderr.strip()


def node_votes(status: Json, service: str) -> Iterator[str]:
    """Yield the chains on which a node is not voting."""
    for chain, own, _ in _chains_at(status, service):
        if not own["is_voting"]:
            yield f"{chain['chain_id']}: {service} is not voting"


def shared_keys(status: Json) -> Iterator[str]:
    """Yield the ID and the public key of each chain whose key is in shares."""
    for chain in status["chains"]:
        if chain["in_shares"]:
            yield f"{chain['chain_id']} {base64.b64decode(chain['pub_key']['value']).hex()}"


def public_keys(status: Json) -> Iterator[str]:
    """Yield the ID and the public key of each active chain, as a key file has it."""
    for chain in _activated_chains(status):
        yield f"{chain['chain_id']} {chain['pub_key']['value']}"


def redundant_shares(status: Json, removed_chain: str) -> Iterator[str]:
    """Yield the files with a removed chain's shares, but only of keys whose shares another chain has here too."""
    if any(chain["chain_id"] == removed_chain for chain in status["chains"]):
        return
    kept_keys = {
        base64.b64decode(chain["pub_key"]["value"]).hex()
        for chain in _activated_chains(status)
        if chain["in_shares"] and not any(member["key"] for member in chain["parts"])
    }
    name = quote(removed_chain, safe="")
    # After a rotation, a key's ID is the chain's ID, `#` and a number.
    for pattern in (f"{name}.shares", f"{name}%23*.shares"):
        for marker in Path("priv/born").glob(pattern):
            if json.loads(marker.read_text())["key"] in kept_keys:
                directory = Path("data", marker.stem)
                yield from (str(file) for kind in SHARE_FILES for file in directory.glob(kind))


def _activated_chains(status: Json) -> list[Json]:
    return [chain for chain in status["chains"] if chain["guard"]["state"] != "unborn"]


def _chains_at(status: Json, service: str) -> Iterator[tuple[Json, Json, list[Json]]]:
    """Yield each chain that the node behind a Service runs, with that node and the chain's other nodes."""
    for chain in _activated_chains(status):
        # A chain is on standby while its nodes run the other side of a hard fork.
        is_on_standby = (chain.get("inclusion") or {}).get("state") == "standby"
        for own in chain["nodes"]:
            if _service(own) == service and not is_on_standby:
                yield chain, own, [node for node in chain["nodes"] if node is not own]


def _service(node: Json) -> str:
    return (urlsplit(node["address"]).hostname or "").partition(".")[0]


CONDITIONS: dict[str, Callable[..., Iterator[str]]] = {
    "may-restart": may_restart,
    "can-do-without": can_do_without,
    "can-lose": can_lose,
    "node-may-stop": node_may_stop,
    "node-votes": node_votes,
}
LISTS: dict[str, Callable[..., Iterator[str]]] = {
    "shared-keys": shared_keys,
    "public-keys": public_keys,
    "redundant-shares": redundant_shares,
}


def answer(question: str, *arguments: str) -> list[str]:
    """Return the lines of the answer to a question."""
    _, page = get("/status")
    status = json.loads(page)
    if question in LISTS:
        return sorted(LISTS[question](status, *arguments))
    return [*CONDITIONS[question](status, *arguments)] or ["yes"]


if __name__ == "__main__":
    try:
        sys.stdout.writelines(f"{line}\n" for line in answer(*sys.argv[1:]))
    except OSError as error:
        sys.exit(f"the replica does not respond on port {HTTP_PORT}: {error}")
