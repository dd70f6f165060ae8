"""A fake sentry RPC endpoint for key rotation tests."""

import json

from tests.support.standalone_replica import CHAIN, KEY
from tests.support.web_server import web

HEIGHT = 9


def sentry(voters, validator=KEY.address):
    """Serve the RPC of a sentry on a chain that is halted at `HEIGHT`, where `voters` have prevoted."""

    def answer(_method, path, _body):
        at = {"height": str(HEIGHT), "round": 0}
        votes = [{"round": 0, "prevotes": [f"Vote{{0:{address[:12]} " for address in voters], "precommits": []}]
        signature = {"validator_address": "11" * 20, "block_id_flag": 2, "timestamp": "2020-01-01T00:00:00Z"}
        results = {
            "/status": {"node_info": {"network": CHAIN}, "sync_info": {"latest_block_height": str(HEIGHT - 1)}},
            "/validators": {"validators": [{"address": validator, "voting_power": "1"}], "total": "1"},
            "/commit": {"signed_header": {"commit": {"signatures": [signature]}}},
            "/dump_consensus_state": {
                "round_state": at | {"votes": votes},
                "peers": [{"peer_state": {"round_state": at}}],
            },
        }
        result = results.get(path.partition("?")[0])
        return 200 if result else 500, json.dumps({"result": result}).encode()

    return web(answer)
