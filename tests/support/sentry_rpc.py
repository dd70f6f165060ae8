"""A fake RPC endpoint of a sentry whose chain has been halted for years."""

import json

from tests.support.standalone_replica import CHAIN, KEY
from tests.support.web_server import web

HEIGHT = 9
HALTED_AT = "2020-01-01T00:00:00Z"


def sentry(voters, validator=KEY.address, *, has_time=False, others=0, is_own=lambda: False):
    """Serve the RPC of a sentry on a chain that is halted at `HEIGHT`, where `voters` have prevoted.

    `validator` is the address in the validator set, or a function that returns it. It has a voting power of 1, and
    `others` is that of the rest, or likewise a function. While `is_own()`, the node is the validator's.
    """

    def answer(_method, path, _body):
        at = {"height": str(HEIGHT), "round": 0}
        votes = [{"round": 0, "prevotes": [f"Vote{{0:{address[:12]} " for address in voters], "precommits": []}]
        signature = {"validator_address": "11" * 20, "block_id_flag": 2, "timestamp": HALTED_AT}
        sync = {"latest_block_height": str(HEIGHT - 1)} | ({"latest_block_time": HALTED_AT} if has_time else {})
        address = validator() if callable(validator) else validator
        validators = [{"address": address, "voting_power": "1"}]
        power = others() if callable(others) else others
        validators += [{"address": "11" * 20, "voting_power": str(power)}] if power else []
        results = {
            "/status": {"node_info": {"network": CHAIN}, "sync_info": sync}
            | ({"validator_info": {"address": address}} if is_own() else {}),
            "/validators": {"validators": validators, "total": str(len(validators))},
            "/abci_query": {"response": {"code": 6, "codespace": "sdk", "log": "unknown query path"}},
            "/commit": {"signed_header": {"commit": {"signatures": [signature]}}},
            "/dump_consensus_state": {
                "round_state": at | {"votes": votes},
                "peers": [{"peer_state": {"round_state": at}}],
            },
        }
        result = results.get(path.partition("?")[0])
        return 200 if result else 500, json.dumps({"result": result}).encode()

    return web(answer)
