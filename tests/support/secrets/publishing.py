"""Publish, pin and merge on in-process key servers, for one application named `bank`."""

import asyncio
from contextlib import asynccontextmanager, contextmanager

from msgspec.structs import replace
from nacl.signing import SigningKey

from cmkms.monitoring.unhandled import end_jobs
from cmkms.secrets.publications import build_log, publish
from tests.support.secrets.key_servers import holders, served

DEVELOPER, SUCCESSOR, THIEF = (SigningKey(bytes([number]) * 32) for number in range(3))


def publication(number, by=DEVELOPER, image="", app="bank"):
    return publish(f'[[release]]\napp_id = "{app}"\nimage_digest = "{image or number}"\n', number, bytes(by))


def log_of(*publications, changes=()):
    return build_log(dict.fromkeys(publications, bytes(DEVELOPER.verify_key).hex()), changes)


def pin(server, key):
    configure(server, developers={"bank": bytes(key.verify_key)})


def accept(server, *numbers):
    for number in numbers:
        server.published.accept(publication(number), server.service)


def merge(server, peers):
    server.published.merge("bank", peers, server.service, server.master.can_vouch)


def images(server):
    return [release.image_digest for release in server.published.releases("bank", server.service)]


def configure(server, **changes):
    server.service = replace(server.service, has_developers_table=True, **changes)
    server.published.apply_config(server.service)
    server.published.save()


def pinned_servers(folder):
    servers = holders(folder)
    for server in servers:
        pin(server, DEVELOPER)
    return servers


@contextmanager
def connected(servers):
    """Serve the key servers, tell each where the others are, and yield their URLs."""
    with served(servers) as urls:
        listed = {one.id: replace(one, url=urls[int(one.id) - 1]) for one in servers[0].service.operators.values()}
        for server in servers:
            configure(server, operators=listed)
        yield urls


@asynccontextmanager
async def catching_up(*servers):
    jobs = [asyncio.create_task(one.catch_up.run(lambda one=one: one.service)) for one in servers]
    try:
        yield
    finally:
        await end_jobs(jobs)
        for server in servers:
            await server.http.aclose()
