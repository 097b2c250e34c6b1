"""A Knot DNS server on loopback. Signed updates may change example.test, in which the challenge of n1 is an alias."""

import subprocess
import time
from contextlib import contextmanager

from support.ports import free_port

SECRET = "c2VjcmV0IG9mIHRoZSB0ZXN0IEROUyBzZXJ2ZXIuLi4="
CONFIG = """\
server:
  listen: 127.0.0.1@{port}
  rundir: {home}
  udp-workers: 1
  tcp-workers: 1
database:
  storage: {home}
log:
  - target: stderr
    any: info
key:
  - id: acme
    algorithm: hmac-sha256
    secret: {secret}
acl:
  - id: update
    key: acme
    action: update
template:
  - id: default
    storage: {home}
zone:
  - domain: example.test
    acl: update
"""
ZONE = "@ 60 SOA ns admin 1 60 60 60 1\n@ 60 NS ns\nns 60 A 127.0.0.1\n_acme-challenge.n1 60 CNAME n1.challenges\n"


def credentials(server, secret=SECRET):
    variables = {"NAMESERVER": server, "TSIG_ALGORITHM": "hmac-sha256.", "TSIG_KEY": "acme", "TSIG_SECRET": secret}
    return "".join(f"RFC2136_{name}={value}\n" for name, value in {**variables, "SEQUENCE_INTERVAL": 0}.items())


@contextmanager
def serving(home):
    """Run the server and yield its HOST:PORT."""
    port = free_port()
    home.mkdir()
    (home / "knot.conf").write_text(CONFIG.format(home=home, port=port, secret=SECRET))
    (home / "example.test.zone").write_text(ZONE)
    log = home / "log"
    with log.open("wb") as stream, subprocess.Popen(["knotd", "-c", home / "knot.conf"], stderr=stream) as server:
        try:
            deadline = time.monotonic() + 60
            while not all(line in log.read_text() for line in ("loaded, serial", "server started")):
                assert server.poll() is None and time.monotonic() < deadline, log.read_text()
                time.sleep(0.05)
            yield f"127.0.0.1:{port}"
        finally:
            server.terminate()
