"""Access to a host's agent through ssh, because the gateway and the CLI are expensive under emulation."""

import subprocess
from contextlib import contextmanager

import kvorum
from kvorum.node import AGENT_SOCKET

from host.machine import wait_for
from support.storage_guests import Site


@contextmanager
def site_of(host, socket):
    ssh, *options = host.ssh
    with subprocess.Popen([ssh, "-oControlPath=none", "-N", "-L", f"{socket}:{AGENT_SOCKET}", *options]) as tunnel:
        try:
            wait_for(socket.exists, "the tunnel")
            with kvorum.connect(f"unix:{socket}", timeout_s=180) as client:
                yield Site(client, host.run, "/srv/micro.raw", poll_s=1, grows_mounted=True)
        finally:
            tunnel.kill()
