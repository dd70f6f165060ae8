"""The procedures in docs/secrets. One that needs more key servers adds them first, so any can follow any other."""

import asyncio
import re
import shutil
import tomllib
from functools import partial

from tests.process.drills import steps
from tests.process.drills.outcomes import require, until
from tests.process.drills.secrets.checks import check_applications
from tests.process.drills.secrets.revoked import check_revoked
from tests.process.drills.secrets.site import BUSY_APP, PUBLISHED_APPS, QUIET_APP
from tests.process.drills.terminal import together

PROCEDURES = {}
step = partial(steps.step, registry=PROCEDURES)


async def _ensure_spare(site):
    while len(site.servers) <= site.needed:
        await site.add(1)


@step("kms-client release")
async def publish(site):
    """Upgrade an application: publish a second image, and then withdraw the first."""
    await site.publish(QUIET_APP, ["sha256:one", "sha256:two"])
    await site.publish(QUIET_APP, ["sha256:two"])


@step("kms-client release")
async def publish_in_outage(site):
    """Publish twice while a key server is offline. By the time it returns, another one is offline."""
    await _ensure_spare(site)
    first, second = site.random.sample(site.servers, 2)
    await first.kill()
    await publish(site)
    async with second.offline():
        await first.start()
        await check_applications(site)


@step("kms-client encrypt", "kms-client migrate")
async def migrate(site):
    """Publish another application's release from a configuration file, and install the file without it."""
    app = f"blog-{len(site.publications)}"
    developer = site.new_key()
    encrypted = await site.run("kms-client", "encrypt", "--app-id", app, "--data", site.new_secrets(app))
    old = site.new_path("old.toml")
    new = site.new_path("new.toml")
    old.write_text(site.config_text + site.releases_file(app, encrypted_env=encrypted.out.strip()).read_text())

    async def problem():
        return not new.exists() and "the new file has not been written"

    async def install():
        await until(problem)
        site.developers = tomllib.loads(new.read_text())["developers"]
        site.distribute()

    command = "kms-client", "migrate", old, "--key-file", developer.path, "--output", new
    await together([site.terminal.run(None, *command), install()])


async def _publish_new_app(site):
    """Publish an application that no later step publishes again, and return its name and its developer's key."""
    app = f"kiosk-{len(site.publications)}"
    developer = site.new_key()
    site.developers[app] = developer.public
    await _reload(site)
    await site.publish(app, developer=developer)
    await site.wait()
    return app, developer


@step()
async def delist(site):
    """Remove an application from [developers] and list it again, while a key server is offline."""
    await _ensure_spare(site)
    app, developer = await _publish_new_app(site)

    async def relist():
        site.developers[app] = developer.public
        await _reload(site)

    del site.developers[app]
    await _preview_revocation(site, app)
    async with site.any_server().offline():
        site.revoke(app)
        await _reload(site)
        await relist()
    await site.wait()
    history = await site.run("kms-client", "history", "--app-id", app)
    require("[revoked" in history.out, f"the history of {app} shows no revocation")


@step("kms-server entry")
async def outlive_revocation(site):
    """Lock out an application, restore a key server, replace every host, and then list the application again."""
    await _ensure_spare(site)
    app, developer = await _publish_new_app(site)
    restored = site.any_server()
    snapshot = site.new_path("snapshot")
    async with restored.hung():
        shutil.copytree(restored.home, snapshot)
    await site.publish(app, developer=developer)
    await site.wait()

    site.revoke(app)
    del site.developers[app]
    await _reload(site)
    async with restored.offline():
        shutil.rmtree(restored.home)
        snapshot.rename(restored.home)
    await site.wait()
    await replace(site)
    await replace_all(site)

    site.developers[app] = developer.public
    await _reload(site)
    await check_revoked(site)
    history = await site.run("kms-client", "history", "--app-id", app)
    require("[revoked]" in history.out, f"the history of {app} shows no revocation")


async def _preview_revocation(site, app):
    """Before the new file is installed, `check` names the one key that it locks out, and `doctor` fails."""
    installed = site.servers[0].config
    (new := installed.with_name("next.toml")).write_text(site.config_text)
    check = await site.terminal.run(None, "kms-server", "check", "--config", new, "--against", installed)
    effects = re.findall(r"(\S+): .* with key (\S+)\.\.\. (.*)", check.out)
    require(effects == [(app, site.app_keys[app].public[:16], "loses access")], f"check predicts {effects}")
    doctor = await site.terminal.attempt(None, "kms-server", "doctor", "--config", new)
    require(doctor.status == 1 and "install it on every key server" in doctor.out, f"doctor reports {doctor.out}")


@step("kms-client release")
async def stale_start(site):
    """Restore all key servers but one from before a publication, and ask for the revoked release as they start."""
    await _ensure_spare(site)
    current, *stale = site.random.sample(site.servers, len(site.servers))
    snapshots = {server: site.new_path("snapshot") for server in stale}
    for server, snapshot in snapshots.items():
        async with server.hung():
            shutil.copytree(server.home, snapshot)
    await site.publish(QUIET_APP)
    await site.wait()
    for server, snapshot in snapshots.items():
        await server.kill()
        shutil.rmtree(server.home)
        snapshot.rename(server.home)
    async with current.hung():  # It is slow to respond, so the application gets there first.
        await together(server.start() for server in stale)
        check = asyncio.create_task(check_revoked(site))
        await asyncio.wait([check], timeout=1)
    await check


async def _reload(site):
    """Distribute the configuration, and wait until every key server has read it."""

    def count(server):
        return server.log_file.read_text().count("the configuration file has changed")

    async def problem():
        return any(count(server) == seen for server, seen in before.items()) and "the new file is not loaded"

    before = {server: count(server) for server in site.servers if server.is_started}
    site.distribute()
    await until(problem)


@step("kms-server entry")
async def add(site):
    """Add a key server."""
    await site.add(1)


@step("kms-server entry")
async def grow(site):
    """Add two key servers at once."""
    await site.add(2)


@step()
async def remove(site):
    """Remove a key server."""
    if len(site.servers) < 3:
        await site.add(1)
    await _retire(site, [site.any_server()])


async def _retire(site, leaving):
    async def problem():
        waiting = [server.name for server in leaving if "share was wiped" not in server.log_file.read_text()]
        return waiting and f"still holding a share: {waiting}"

    site.servers = [server for server in site.servers if server not in leaving]
    site.distribute()
    await until(problem)
    for server in leaving:
        await server.stop()


@step("kms-server entry")
async def replace(site):
    """Replace a lost host with one that has the same number."""
    await _ensure_spare(site)
    await site.lose(lost := site.any_server())
    await site.install(site.new_server(lost.number))
    await site.wait()


@step("kms-server entry")
async def replace_all(site):
    """Move the service to three new hosts."""
    if len(site.servers) < 3:
        await site.add(1)
    old = [*site.servers]
    await site.add(3)
    await _retire(site, old)


@step()
async def raise_threshold(site):
    """Require all of the current key servers."""
    await _override(site, len(site.servers))


@step()
async def lower_threshold(site):
    """Set the threshold to two of at least four key servers."""
    if len(site.servers) < 4:
        await site.add(4 - len(site.servers))
    await _override(site, 2)


async def _override(site, threshold):
    site.override = threshold
    await _apply_options(site)
    found = {(await server.status())["threshold"] for server in site.servers}
    require(found == {threshold}, f"the threshold is {found}, not {threshold}")


@step()
async def encrypt_shares(site):
    """Encrypt the shares on disk, with a different passphrase on each host."""

    async def problem():
        shares = (path for server in site.servers for path in server.home.glob("data/**/share-*"))
        try:
            plain = [path for path in shares if b'"kdf"' not in path.read_bytes()]
        except FileNotFoundError:
            return "an old share is being wiped"
        return plain and f"still unencrypted: {plain}"

    site.encrypts_shares = True
    await _apply_options(site)
    await until(problem)


async def _apply_options(site):
    """Restart each key server with the site's options, which take effect at the next renewal."""
    for server in site.servers:
        await _restart(site, server)
    await site.renew()


async def _restart(site, server):
    await site.wait()
    await server.stop()
    server.program = site.program
    await server.start()


@step("kms-client hand-over")
async def hand_over(site):
    """Hand the applications over to a new developer key."""
    old = site.developer
    site.developer = site.new_key()
    for app in PUBLISHED_APPS:
        await _hand_over(site, app, old, site.developer)
    await _reload(site)
    await _require_revoked(site, old)


async def _hand_over(site, app, old, new):
    options = "--app-id", app, "--key-file", old.path, "--to", new.public
    lines = tomllib.loads((await site.terminal.run(None, "kms-client", "hand-over", *options)).out)
    site.developers |= lines["developers"]
    site.handed_over |= lines["handed_over"]


@step("kms-server accept-developer")
async def lose_developer_key(site):
    """Have the operators approve a new developer key."""
    old = site.developer
    site.developer = site.new_key()
    site.developers |= dict.fromkeys(PUBLISHED_APPS, site.developer.public)
    await _reload(site)
    for server in site.servers:
        await _accept_developer(site, server)
    await _require_revoked(site, old)


async def _accept_developer(site, server):
    async def problem():
        return (await server.status())["trouble"]

    for app in PUBLISHED_APPS:
        await site.terminal.run(server, "kms-server", "accept-developer", app, "--config", server.config)
    await until(problem)


async def _require_revoked(site, key):
    release = "kms-client", "release", site.releases_file(BUSY_APP, encrypted_env=""), "--config", site.config
    await site.terminal.expect_refusal(None, *release, "--key-file", key.path, because="developer")


@step()
async def restore(site):
    """Restore a key server from its oldest backup, whose share and releases are both outdated."""
    await _ensure_spare(site)
    server = site.random.choice([server for server in site.servers if server.backup.exists()])
    await site.publish(BUSY_APP)
    await site.renew()
    async with server.offline():
        shutil.rmtree(server.home)
        shutil.copytree(server.backup, server.home)
    await site.enter(server)  # The backup may be older than its recovery key.
    await site.wait()
    if "a developer's key has changed" in (await server.status())["trouble"]:
        await _accept_developer(site, server)


@step()
async def upgrade(site):
    """Upgrade from the previous release, one host at a time. The steps before this one run on that release."""
    old = site.program
    site.program = site.target
    # Old servers send recovery copies only if `recovery` is set. With 2 of 3, either the old or the new ones suffice.
    can_always_publish = "recovery" in site.settings or (site.needed, len(site.servers)) == (2, 3)
    for server in site.random.sample(site.servers, len(site.servers)):
        await _restart(site, server)
        await site.enter(server)
        await site.wait()
        if can_always_publish:
            await site.publish(BUSY_APP)
    await site.publish(BUSY_APP)
    # Developers and applications upgrade later, if at all.
    site.program = old
    await site.publish(BUSY_APP)
    await check_applications(site)
    site.program = site.target


@step("shares recovery-key", "kms-server recover")
async def recover(site):
    """Set a recovery key, lose all hosts but one, and rebuild them."""
    key = site.new_path("recovery.key")
    homes = site.new_path("homes")
    survivor = site.any_server()
    printed = (await site.terminal.run(None, "shares", "recovery-key", "--out", key)).out
    site.settings["recovery"] = re.search("[0-9a-f]{64}", printed)[0]
    await _reload(site)
    # The manual allows a few seconds for the copies to arrive.
    await asyncio.sleep(5)
    lost = [server for server in site.servers if server is not survivor]
    for server in lost:
        await site.lose(server)
    await survivor.stop()
    options = "--node-id", survivor.number, "--recovery", key, "--out", homes, *survivor.passphrase_options
    await site.terminal.run(None, "kms-server", "recover", survivor.home, *options)
    rebuilt = [site.new_server(server.number) for server in lost]
    for server in rebuilt:
        (homes / f"node-{server.number}").rename(server.home)
    await site.install(*rebuilt)
    await survivor.start()
    await site.wait()
