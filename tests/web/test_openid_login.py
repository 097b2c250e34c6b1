"""Logging in through an OpenID provider."""

from concurrent.futures import ThreadPoolExecutor
from http.server import ThreadingHTTPServer
from pathlib import Path

import pytest
from playwright.sync_api import expect

from lab import syscalls

from unit.agent.services.access.test_openid import SECRET, Idp


@pytest.fixture
def provider(lab, port):
    """A provider on the same loopback port for the browser and for node n1."""
    outside = Idp(lab.shared)
    outside.provider.clients["kvorum"]["redirect_uris"] = [f"https://localhost:{port}"]
    namespace = Path(f"/proc/{lab.node('n1').pid}/ns/net"), syscalls.CLONE_NEWNET
    with outside, ThreadPoolExecutor(initializer=syscalls.enter_namespace, initargs=namespace) as threads:
        inside = threads.submit(ThreadingHTTPServer, outside.server_address, outside.RequestHandlerClass).result()
        inside.socket = outside.socket.context.wrap_socket(inside.socket, server_side=True)
        inside.provider = outside.provider
        threads.submit(outside.serve_forever)
        threads.submit(inside.serve_forever)
        yield outside
        outside.shutdown()
        inside.shutdown()
        inside.server_close()


def test_openid_login_returns_to_the_requested_page(ui, new_ui, provider):
    ui.go("datacenter/realms")
    ui.click("Add realm")
    ui.fill({"Name": "sso", "Type": "openid", "Issuer URL": provider.issuer, "Client ID": "kvorum"})
    ui.fill({"Client secret": SECRET, "User name claim": "username", "Create users at their first login": True})
    ui.submit({"Advanced": True, "CA file": "/srv/shared/ca.pem"})

    alice = new_ui()
    alice.page.goto("/#/account/security")
    alice.page.get_by_label("Realm").select_option("sso")
    alice.click("Continue to the identity provider")
    expect(alice.header).to_contain_text("alice@sso")
