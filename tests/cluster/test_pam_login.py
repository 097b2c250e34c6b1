"""Logins through PAM modules that fork inside the agent."""

import secrets

import pytest
import requests

from kvorum.node import GATEWAY_PORT
from lab import relay
from lab.cluster import Lab

from cluster.guest_lab import until

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(300)]

PASSWORD = "fork test password"
# Debian 13's pam_unix forks a helper for each check. pam_exec forks on any release.
SERVICE = "auth required pam_exec.so /bin/true\n" * 10 + "@include common-auth\n@include common-account\n"


@pytest.mark.filterwarnings("ignore::urllib3.exceptions.InsecureRequestWarning")
def test_first_login_after_the_agent_starts_succeeds():
    """gRPC's fork handlers abort the child most often while the agent has few threads and its own calls are running."""
    with Lab(f"pam{secrets.token_hex(2)}") as lab:
        lab.up(1, join=False, images=False)
        lab.start_gateways()
        node = lab.node("n1")
        node.run(["chpasswd"], stdin=f"root:{PASSWORD}\n")
        node.run(["tee", "/etc/pam.d/kvorum"], stdin=SERVICE)
        url = f"https://{relay.publish(node.layout, GATEWAY_PORT).address}/api2/json/access/ticket"
        login = {"username": "root@pam", "password": PASSWORD}

        def status_once_reachable():
            status = requests.post(url, login, verify=False, timeout=60).status_code
            return status if status < 500 else None

        for _ in range(8):
            node.stop_unit("agent")
            node.start_unit("agent")
            assert until(status_once_reachable, "the gateway to reach the agent") == 200
