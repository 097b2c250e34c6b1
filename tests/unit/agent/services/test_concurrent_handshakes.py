"""The TLS servers survive many connections at once, as when all peers reconnect after a reboot."""

import asyncio
import datetime
import socket
import ssl
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import count
from pathlib import Path

import pytest

from agent.pki.certificates import key_to_pem, make_authority, make_request, new_key, sign_node
from agent.rpc.cluster_listener import identify_anonymous
from agent.rpc.server import Services, listen_with_tls


def connect_in_bursts(path):
    client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    client.check_hostname = False
    client.verify_mode = ssl.CERT_NONE
    client.set_alpn_protocols(["h2"])
    for _ in range(25):
        with ExitStack() as stack:
            burst = [stack.enter_context(socket.socket(socket.AF_UNIX)) for _ in range(10)]
            for connection in burst:
                connection.connect(str(path))
            for connection in burst:
                connection.settimeout(60)
                client.wrap_socket(connection).close()


def serve_bursts(path, kind):
    now = datetime.datetime.now(datetime.UTC)
    own = make_authority("own", now=now)
    other = make_authority("other", now=now)
    key = new_key()
    handshakes = count()
    roots = {
        "no roots": None,
        "fixed roots": lambda _: own.certificate,
        "changing roots": lambda _: own.certificate + other.certificate * (next(handshakes) // 100 % 2),
    }[kind]

    async def serve():
        listener = await listen_with_tls(
            path,
            Services(),
            certificate=sign_node(make_request(key, "n1"), own, uid="1", name="n1", address="127.0.0.1", now=now),
            key=key_to_pem(key),
            roots=roots,
            identify=identify_anonymous,
            explain=lambda error: error,
        )
        with ThreadPoolExecutor(8) as pool:
            await asyncio.to_thread(list, pool.map(connect_in_bursts, [path] * 8))
        await listener.close()

    asyncio.run(serve())


@pytest.mark.parametrize("kind", ["no roots", "fixed roots", "changing roots"])
def test_concurrent_handshakes_do_not_crash_the_server(tmp_path, kind):
    subprocess.run([sys.executable, "-P", __file__, tmp_path / "s", kind], timeout=120, check=True)


if __name__ == "__main__":
    serve_bursts(Path(sys.argv[1]), sys.argv[2])
