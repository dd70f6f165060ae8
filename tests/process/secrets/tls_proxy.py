"""A TLS-terminating proxy for a key server.

Usage: `python -m tests.process.secrets.tls_proxy CERTIFICATE HOST PORT BACKEND_PORT`.
"""

import asyncio
import contextlib
import ssl
import sys


async def serve(certificate, host, port, behind):
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(certificate)

    async def pass_on(reader, writer):
        with contextlib.suppress(OSError):
            there = await asyncio.open_connection(host, behind)
            address = writer.get_extra_info("peername")[0]
            there[1].write(await reader.readline() + f"x-forwarded-for: {address}\r\n".encode())
            await asyncio.gather(pipe(reader, there[1]), pipe(there[0], writer))

    await (await asyncio.start_server(pass_on, host, port, ssl=tls)).serve_forever()


async def pipe(reader, writer):
    with contextlib.suppress(OSError):
        while data := await reader.read(65536):
            writer.write(data)
            await writer.drain()
    writer.close()


if __name__ == "__main__":
    asyncio.run(serve(*sys.argv[1:]))
