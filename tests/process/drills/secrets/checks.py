"""What must hold after every procedure on the secrets service."""

from collections import Counter

from tests.process.drills.outcomes import require, until
from tests.process.drills.secrets.revoked import check_revoked
from tests.process.drills.secrets.site import BUSY_APP, PUBLISHED_APPS
from tests.process.drills.terminal import together


async def check_applications(site):
    """Every application starts with its latest secrets, and no revoked release gets any."""

    async def start(app):
        options = "--config", site.config, "--app-id", app, "--key-file", site.app_keys[app].path
        result = await site.terminal.run(None, "kms-client", "run", *options, "printenv", "PASSWORD")
        require(result.out == f"{site.passwords[app]}\n", f"{app} got {result.out!r}, not {site.passwords[app]}")

    await check_revoked(site)
    await together(map(start, site.passwords))


async def check_service(site, failure):
    """Check publishing and fetching, and do so again during each server's `failure` if `doctor` says that is safe."""
    await check_applications(site)
    has_spare = await _wait_for_doctor(site)
    for server in site.servers if has_spare else ():
        async with failure(server):
            await check_applications(site)
            await site.publish(BUSY_APP)
        await _wait_for_doctor(site)
    await site.publish(BUSY_APP)
    await check_applications(site)
    for host in site.hosts:
        log = host.log_file.read_text()
        require("Traceback" not in log and "-password-" not in log, f"{host.log_file} shows a traceback or a secret")


async def check_histories(site):
    """All servers have the whole history."""
    for app in PUBLISHED_APPS:

        async def problem(app=app):
            bodies = [(await server.get(f"/history/{app}"))[1] for server in site.servers]
            found = Counter(body.partition('"changes"')[2] for body in bodies)
            return len(found) > 1 and f"the histories of {app} differ: {found}"

        await until(problem)
        listed = len((await site.run("kms-client", "history", "--app-id", app)).out.splitlines())
        expected = site.publications[app]
        require(listed == expected, f"{app} has {listed} history entries, not {expected}")


async def _wait_for_doctor(site):
    """Wait until `doctor` reports the fault tolerance that the manual promises, and return True if there is any."""
    has_spare = len(site.servers) > site.needed

    async def problem():
        doctor = "kms-server", "doctor", "--json", "--config", site.servers[0].config
        findings = (await site.terminal.attempt(None, *doctor)).json()
        doubts = [one["text"] for one in findings if one["kind"] != "good" and "no fault tolerance" not in one["text"]]
        # The warning about an application that is still revoked is expected.
        revoked = {app for app, _ in site.revoked} - {*site.passwords}
        for one in findings:
            if one["about"].split()[0] in revoked and "has been revoked" in one["text"]:
                doubts.remove(one["text"])
        is_expected = not doubts if has_spare else len(doubts) == 1 and "no more key servers can fail" in doubts[0]
        return not is_expected and f"doctor reports {findings}"

    await until(problem)
    return has_spare
