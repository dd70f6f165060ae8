"""Scripts that cover the invocations in a release's manual, with `--yes` or `--confirm` only where it prompted.

Never edit a command line here to make a test pass, unless the released behavior lost a key or data.
"""

import asyncio
import json
import re
import shutil
from base64 import b64decode, b64encode

from judge.chain import block_id
from judge.node import SimulatedNode
from judge.values import MessageType, Time, Vote
from tests.process.drills.checks import check_signing
from tests.process.drills.homes import prepare_joining, restart_in_turn, set_up
from tests.process.drills.keys import Key, generate_key
from tests.process.drills.layout import STARTS
from tests.process.drills.outcomes import until
from tests.process.drills.restores import restore_on_halted_chain
from tests.process.drills.secrets.site import Key as PemKey
from tests.process.drills.validator import Validator
from tests.support.fake_rpc import serve
from tests.support.guard_records import SIGNERS
from tests.support.old_signers import Chain, NodeHome
from tests.support.ports import free_port
from tests.support.recovery_key import RECOVERY_KEY

CONFIRM = "--confirm testnet-1"


async def _start(site, start):
    site.layout = STARTS[start]
    await set_up(site)
    await site.terminal.run(site.machines[0], "cluster", "wait", "--all")
    return site.machines


async def setting_up(sh, site):
    key = generate_key(site.directory)
    node = site.main.node.address
    rpc = site.main.sentries[0].url
    a, b, c = (f"kms-{number}={site.new_host()}:9430" for number in range(3))
    await sh.run("version")
    await sh.run("explain CmkmsNoSpareLeft")
    await sh.run("explain peer unreachable")
    await sh.run(
        f"cluster init --chain-id testnet-1 --key {key.offline_copy} --out whole --replica {a} --replica {b} "
        f"--replica {c} --validator-addr {node} --rpc {rpc}"
    )
    await sh.run(
        f"cluster init --generate-key --type secp256k1 --chain-id testnet-1 --validator-addr {node} --replica {a} "
        f"--replica {b} --replica {c} --out generated"
    )
    await sh.run(
        f"cluster init --shares --chain-id testnet-1 --validator-addr {node} --out shared --replica {a} --replica {b} "
        f"--replica {c} --rpc {rpc}"
    )
    await sh.run(
        f"init --home joining --id kms-2 --chain-id testnet-1 --validator-addr {node} --peer {c} --peer {a} "
        f"--rpc {rpc} --http-addr :8080"
    )
    await sh.run(f"init --home shared/kms-2 --shares --chain-id testnet-1 --public-key {key.public.hex()}")
    await sh.run(f"init --home alone --standalone --chain-id testnet-1 --validator-addr {node} --rpc {rpc}")
    await sh.run("key generate testnet-1 --home alone --type secp256k1")
    await sh.run("shares recovery-key --out recovery.key")

    shutil.copytree(SIGNERS, site.directory / "signers")
    tmkms = site.directory / "signers/tmkms/tmkms.toml"
    tmkms.write_text(tmkms.read_text().replace("HOME", str(tmkms.parent)))
    await sh.run(f"import {tmkms}")
    await sh.run(f"import {tmkms} --out from-tmkms-alone")
    await sh.run(
        f"import {tmkms} --validator-addr {node} --rpc {rpc} --out from-tmkms --replica {a} --replica {b} --replica {c}"
    )
    await sh.run(f"import signers/horcrux-2of3 --shares --replica {a} --replica {b} --replica {c} --out from-horcrux")
    await sh.run("import signers/gnoland --chain-id testnet-1")
    await sh.run(f"import {key.offline_copy} --chain-id testnet-1 --validator-addr {node} --out from-file")

    with serve(Chain().node_state) as old_rpc:
        old_node = NodeHome(site.directory / "gaia", old_rpc)
        await sh.run(f"init --from {old_node.path} --home from-node")

    await sh.run("relay --show-id --home relay")
    await sh.run("relay --show-id --identity relay-identity.json")
    await sh.run(
        f"relay --save --home relay --node {node} --listen {site.relay.host}:26661 --replica kms-0#{'5f' * 32} "
        f"--pub-key {b64encode(key.public).decode()} --http-addr {site.relay.host}:8081 --node-rpc {rpc}"
    )
    async with sh.serve("relay --home relay", until="is up"):
        pass


async def routine_work(sh, site):
    a, b, c = await _start(site, "whole")

    async def unconfirmed():
        """The chain has only just started, so the replicas may not have seen a vote in a block yet."""
        # The check alone is not enough, because it also passes before a replica has reached the sentry.
        for machine in (a, b):
            status = await machine.chain_status("testnet-1")
            if status is None:
                return f"{machine.name} reports no status"
            if status["inclusion"]["state"] != "included":
                return status["inclusion"]["text"]
        results = [await site.terminal.attempt(machine, "status", "--check") for machine in (a, b)]
        return next((result.out for result in results if result.status), "")

    await until(unconfirmed)
    await sh.run("status", a)
    await sh.run("status --json", a)
    await sh.run("status testnet-1 --check", a)
    await sh.run(f"status --check --http-addr {b.host}:18080")
    async with sh.serve("status --watch 2", a, until="testnet-1"):
        await sh.run("history", a)
    await sh.run("doctor", a)
    await sh.run("doctor --json", a)
    await sh.run("config check", a)
    await sh.run("config show", a)
    await sh.run("identity show", a)
    await sh.run("key show", a)
    await sh.run("key check", a)
    await sh.run("guard show --json", a)
    await sh.run("state show", a)
    await sh.run("maintenance on --for 1h", a)
    await sh.run("maintenance off", a)
    await sh.run("cluster handover", a)
    await sh.run("cluster wait testnet-1", a)
    await sh.run("cluster wait --all --timeout 120", a)
    await sh.run(f"cluster history --verify {a.line} --verify {b.line} --verify {c.line}", a)

    key = generate_key(site.directory)
    host = site.new_host()
    await sh.run_on(
        f"chain add testnet-2 --validator-addr tcp://{host}:26659 --rpc http://{host}:26657 --key {key.offline_copy}",
        (a, b, c),
    )
    await sh.run("cluster activate testnet-2 --never-signed --yes", a)
    await sh.run("chain list", a)
    await sh.run_on("chain remove testnet-2 --yes", (a, b, c))


async def two_nodes(sh, site):
    a, *_ = await _start(site, "whole")
    first = site.main.node.address
    second = Validator(site.main.chain, site.new_host(), site.note)

    async def list_both(machine):
        machine.edit_config(r"^validator_addr = .*", f'validator_addr = ["{first}", "{second.address}"]')

    await second.start()
    try:
        await restart_in_turn(site, list_both)
        await sh.run(f"cluster wait --without {first.removeprefix('tcp://')}", a)
    finally:
        await second.stop()


async def membership(sh, site):
    a, b, c = await _start(site, "whole")
    await restore_on_halted_chain(site, c, c.restore_backup)
    await sh.run("cluster renew-guard kms-2 --yes", c)
    await sh.run("cluster wait --all", a)
    await prepare_joining(site, [new := site.new_machine("kms-3", site.new_path("homes"))], a)
    await sh.run(f"cluster add {new.line} --yes", a)
    await sh.run("cluster change --member kms-0 --member kms-1 --member kms-3 --plan", a)
    await sh.run("cluster remove kms-3 --yes", a)
    await new.stop()
    await sh.run("identity forget kms-0", new)
    await check_signing(site, "after the changes")
    await site.main.node.stop()

    async def problem():  # A replica that learns of a vote during the reset concludes that the chain is still running.
        plans = [await sh.run("cluster change --member kms-0 --member kms-1 --plan", one) for one in (a, b, c)]
        watermarks = {re.search(r"signed up to (\S+)", plan)[1] for plan in plans}
        return len(watermarks) > 1 and f"the replicas disagree on the last vote: {watermarks}"

    await until(problem)
    await sh.run_on(f"cluster reset-watermark --to 0 testnet-1 {CONFIRM}", (a, b, c))


async def rotation(sh, site):
    a, *_ = await _start(site, "whole")
    await sh.run("key rotate --shares --yes", a)
    await sh.run("key rotate --abort --yes", a)
    await sh.run("key delete-retired --discarded --yes", a)
    printed = await sh.run("key rotate --yes", a)
    site.main.key = Key(b64decode(re.search(r'"key": ?"([^"]+)"', printed)[1]))
    site.main.chain.update_validator(site.main.key.address)

    async def problem():
        return "delete-retired" not in str(await a.status()) and "the old key is not retired"

    await until(problem)
    await sh.run("key delete-retired --yes", a)


async def key_shares(sh, site):
    a, b, c = await _start(site, "whole")
    await sh.run_on("cluster change --shares --yes --backed-up", (a, b, c))
    await sh.run("cluster wait --all", a)
    await sh.run("shares show", a)
    await sh.run("shares renew", a)
    await sh.run_on('shares threshold 3 --why "tolerate a compromised host"', (a, b, c))
    await sh.run_on("shares delete-old", (a, b, c))

    async def problem():
        share = max(a.home.glob("data/testnet-1/share-*"))
        copies = [*share.parent.glob(f"sealed-{share.name.removeprefix('share-')}-*")]
        return len(copies) < 2 and "the recovery copies of the new shares have not arrived"

    await until(problem)
    await site.stop_all()
    await sh.run(f"shares combine {a.home} {b.home} {c.home} --chain-id testnet-1 --out consensus.key")
    (site.directory / "recovery.key").touch(0o600)
    (site.directory / "recovery.key").write_text(RECOVERY_KEY.encode().hex())
    await sh.run(f"shares combine {a.home} --recovery recovery.key --out recovered.key")
    await sh.run("shares rename testnet-1 testnet-2 --delete-old", a)
    site.vault.admit(b)
    await sh.run("shares seal --by vault:secret/kms-1", b)


async def standalone(sh, site):
    [a] = await _start(site, "standalone")
    await site.main.node.stop()
    await a.stop()
    await sh.run("guard verify", a)
    await sh.run("state export testnet-1 --to tmkms --out testnet-1-consensus.json", a)
    await sh.run("state import testnet-1 testnet-1-consensus.json", a)
    await a.start()
    await sh.run(f"cluster activate testnet-1 {CONFIRM}", a)
    await a.stop()
    await sh.run(f"guard replace testnet-1 --above 1234568 {CONFIRM}", a)
    await sh.run(f"guard replace --lower --above 0 testnet-1 {CONFIRM}", a)
    site.vault.admit(a)
    await sh.run("key move --to vault:secret/validator", a)
    await sh.run("key move --to priv/priv_validator_key.json", a)
    await sh.run("key move --to vault-transit:validator --backed-up", a)


async def activation(sh, site):
    async def new_replica():
        machine = site.new_machine("kms-0", site.new_path("homes"))
        await sh.run(
            f"init --standalone --chain-id golden-1 --validator-addr tcp://{machine.host}:26659 "
            f"--raft-addr {machine.raft_address} --http-addr {machine.host}:8080",
            machine,
        )
        machine.install_secret("priv/priv_validator_key.json", (SIGNERS / "priv_validator_key.json").read_text())
        return machine

    a, b, c = [await new_replica() for _ in range(3)]
    async with sh.serve("start --never-signed golden-1", a, until="is up"):
        await sh.run("cluster wait", a)
    async with sh.serve("start", b, until="is up"):
        await sh.run(f"cluster activate --from {SIGNERS / 'priv_val_server'} --yes", b)
    await c.start()
    await c.stop()
    await sh.run("cluster retry-activation --restart --confirm golden-1", c)
    async with sh.serve("start", c, until="is up"), SimulatedNode(f"tcp://{c.host}:26659", "golden-1") as node:
        vote = Vote(MessageType.PREVOTE, 1001, 0, block_id(1001, 0), Time.now(), bytes(20))
        request = asyncio.create_task(node.sign_vote(vote))
        await sh.run("cluster activate --above 1000 --yes --confirm golden-1", c)
        await sh.run("chain allow-height golden-1 1001 --confirm golden-1", c)
        await request


async def application_secrets(sh, site):
    developer, successor, app = (PemKey(site.directory / f"{name}.pem") for name in ("developer", "successor", "app"))
    one = site.new_host()
    two = site.new_host()
    recovery = re.search("[0-9a-f]{64}", await sh.run("shares recovery-key --out recovery.key"))[0]
    config = f'recovery = "{recovery}"\n[developers]\nshop = "{developer.public}"\n'
    for number, host in enumerate((one, two), 1):
        config += await sh.run(f"kms-server entry --home server-{number} --node-id {number} --url http://{host}:8000")
    (site.directory / "kms.toml").write_text(config)
    (site.directory / "client.toml").write_text(config[config.index("[[operator]]") :])
    await sh.run("kms-server --help")
    await sh.run("kms-server check --config kms.toml")

    async def release(image, env):
        table = f'[[release]]\napp_id = "shop"\nimage_digest = "{image}"\nkeys = ["{app.public}"]\n'
        (site.directory / "releases.toml").write_text(table)
        (site.directory / ".env").write_text(env)
        await sh.run("kms-client release releases.toml --env .env --key-file developer.pem --config kms.toml")

    async def migrate():
        table = f'[[release]]\napp_id = "blog"\nimage_digest = "sha256:one"\nkeys = ["{app.public}"]\n'
        (site.directory / "old.toml").write_text(config + table)
        new = site.directory / "new.toml"

        async def problem():
            return not new.exists() and "the new file has not been written"

        command = asyncio.create_task(sh.run("kms-client migrate old.toml --key-file developer.pem --output new.toml"))
        await until(problem)
        new.replace(site.directory / "kms.toml")
        await command

    async with (
        sh.serve(f"kms-server --config kms.toml --home server-1 --node-id 1 --host {one} --dkg-at 0"),
        sh.serve(f"kms-server --config kms.toml --home server-2 --node-id 2 --host {two} --dkg-at 0"),
    ):
        await sh.run("kms-server wait --config kms.toml")
        await sh.run("kms-server wait --config client.toml --timeout 0")
        await sh.run("kms-server status --config kms.toml")
        await sh.run("kms-server doctor --config kms.toml")
        await sh.run("kms-client get-pubkey --config kms.toml")
        await release("sha256:one", "")
        await release("sha256:one", json.dumps({"PASSWORD": ["swordfish"]}))
        await release("sha256:two", "PASSWORD='${LITERAL}'\n")
        async with sh.serve("kms-client watch --config kms.toml --app-id shop --key-file app.pem true"):
            got = await sh.run("kms-client run --config kms.toml --app-id shop --key-file app.pem printenv PASSWORD")
            assert got == "${LITERAL}\n"
            await sh.run("kms-client history --config kms.toml --app-id shop")
        data = await sh.run('kms-client encrypt --config kms.toml --app-id shop --data "PASSWORD=swordfish"')
        await sh.run(f"kms-client decrypt --config kms.toml --app-id shop --key-file app.pem --encrypted-data {data}")
        await migrate()
        await sh.run(f"kms-client hand-over --app-id shop --key-file developer.pem --to {successor.public}")
        await sh.run("kms-server accept-developer shop --config kms.toml --home server-1")

        async def problem():
            return not any(site.directory.glob("server-1/data/**/sealed-*")) and "the recovery copy has not arrived"

        await until(problem)
    await sh.run("kms-server recover server-1 --node-id 1 --recovery recovery.key --out homes")
    async with sh.serve(f"kms-server dev .env --app-id shop --port {free_port()}", until="PROGRAM"):
        await sh.run("kms-client run --config .cmkms-kms/dev/kms.toml --app-id shop -- printenv PASSWORD")


SCRIPTS = (
    setting_up,
    routine_work,
    two_nodes,
    membership,
    rotation,
    key_shares,
    standalone,
    activation,
    application_secrets,
)
