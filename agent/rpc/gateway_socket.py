"""Provides the local gateway with a dedicated agent socket and an HTTPS certificate.

The gateway runs unprivileged, and calls on its socket are anonymous until their credentials are verified. Its
certificate is separate from the node's, so a compromised gateway cannot impersonate a node or read cluster traffic. A
custom certificate, uploaded or from ACME, takes precedence while it is valid. A node that is in no cluster has a
temporary one for its set-up page.
"""

import asyncio
import grp
import logging
import os
import ssl
import time
from collections.abc import Sequence
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any

from agent.access.caller import GATEWAY_CALLER, Caller
from agent.host.paths import Paths
from agent.membership.core import CA_CERTIFICATE, MembershipContext, authority
from agent.pki import certificates, custom_certificate
from agent.pki.certificates import CertificateAuthority
from clusterfs import cluster_time
from kvorum.errors import CommandFailed, InvalidInput
from kvorum.node import GATEWAY_USER, Identity, write_atomically

from .server import Listener, Services, listen_locally

log = logging.getLogger(__name__)

LOCAL_NAMES = ("localhost",)
LOCAL_ADDRESSES = ("127.0.0.1", "::1")
RENEW_BEFORE = timedelta(days=60)
CHECK_INTERVAL_S = 30.0
RETRY_S = 1.0
# Warn after failing for this long, and repeat at the same interval.
WARN_AFTER_S = 3600.0


async def identify_gateway(_context: Any) -> Caller:
    """Identify callers on the gateway socket as the gateway, which has no privileges of its own."""
    return GATEWAY_CALLER


async def listen_for_gateway(core: MembershipContext, services: Services) -> Listener | None:
    """Listen on the gateway socket. Return None if the gateway's system group does not exist."""
    group = gateway_group()
    if group is None:
        log.info("no gateway on this node: there is no group %s", GATEWAY_USER)
        return None
    return await listen_locally(
        core.paths.front_socket, services, identify=identify_gateway, explain=core.presence.explain, group=group
    )


def gateway_group() -> int | None:
    try:
        return grp.getgrnam(GATEWAY_USER).gr_gid
    except KeyError:
        return None


async def maintain_certificate(core: MembershipContext) -> None:
    """Keep the gateway certificate valid for the node's current name and address. Runs until cancelled."""
    well_at_s = time.monotonic()
    while True:
        pause_s = CHECK_INTERVAL_S
        group, identity, is_setting_up = gateway_group(), core.identity, core.is_setting_up
        # A join may still fail, and the set-up page must keep its connection to show why.
        if group is not None and not is_setting_up:
            try:
                if identity is None:
                    ensure_setup_certificate(core.paths, core.host_name(), now=core.now(), group=group)
                else:
                    await ensure_certificate(core, identity, group=group)
                well_at_s = time.monotonic()
            except Exception as error:  # includes a partly written CA, which a retry may find complete
                is_late = time.monotonic() - well_at_s > WARN_AFTER_S
                log.log(logging.WARNING if is_late else logging.DEBUG, "no certificate for the gateway yet: %s", error)
                well_at_s = time.monotonic() if is_late else well_at_s
                pause_s = RETRY_S
        until_s = time.monotonic() + pause_s
        while True:
            await asyncio.sleep(RETRY_S)
            is_changed = (core.identity, core.is_setting_up) != (identity, is_setting_up)
            if is_changed or time.monotonic() >= until_s or (group is not None and not core.paths.gateway_pem.exists()):
                break


def ensure_setup_certificate(paths: Paths, host: str, *, now: datetime, group: int) -> None:
    """Install the certificate of a node that is in no cluster. Raises OSError.

    It is kept in a file of its own, so that a browser that accepted it still does after a failed join. The key of its CA
    is discarded.
    """
    if install_custom(paths, now=now, group=group):
        return
    kept = paths.gateway_pem.with_name("setup.pem")
    pem = kept.read_bytes() if kept.exists() else b""
    name = host if host and host.isascii() else LOCAL_NAMES[0]
    holder = Identity(uid="", name=name, address=LOCAL_ADDRESSES[0], cluster_name="")
    if not is_good(pem, pem[pem.rfind(b"-----BEGIN CERTIFICATE-----") :], holder, now=now):
        pem = make(certificates.make_authority(f"for the set-up of {name}", now=now), holder, now=now)
        write_private(kept, pem, group=group)
    if not paths.gateway_pem.exists() or paths.gateway_pem.read_bytes() != pem:
        write_private(paths.gateway_pem, pem, group=group)
        log.info("the set-up page has the certificate %s", served_fingerprint(paths))


async def ensure_certificate(core: MembershipContext, identity: Identity, *, group: int) -> None:
    """Replace the gateway's key and certificate if needed. Raises OSError, or KvorumError if the CA is unavailable."""
    if install_custom(core.paths, now=core.now(), group=group):
        return
    path = core.paths.gateway_pem
    ca = await core.clusterfs.read(CA_CERTIFICATE)
    links = (await core.membership.refresh()).own_extra_addresses

    def is_current() -> bool:
        pem = path.read_bytes() if path.exists() else b""
        return ca is not None and is_good(pem, ca.content, identity, now=core.now(), links=links)

    if is_current():
        return
    made = make(await authority(core.clusterfs), identity, now=core.now(), links=links)
    # Another certificate may have been installed during the store read.
    if not install_custom(core.paths, now=core.now(), group=group) and not is_current():
        write_private(path, made, group=group)
        log.info("the gateway has a new certificate")


def install_custom(paths: Paths, *, now: datetime, group: int) -> bool:
    """Install the custom certificate for the gateway, and return whether a valid one exists. Raises OSError."""
    own = read_custom(paths)
    try:
        if not own or custom_certificate.describe(own).not_after <= now:
            return False
    except InvalidInput:
        return False
    if not paths.gateway_pem.exists() or paths.gateway_pem.read_bytes() != own:
        try:
            custom_certificate.bundle(own, own, now=now)
        except InvalidInput as error:
            log.warning("cannot use the custom certificate: %s", error)
            return False
        write_private(paths.gateway_pem, own, group=group)
        log.info("installed the custom certificate for the gateway")
    return True


def read_custom(paths: Paths) -> bytes:
    """Return the custom key and chain, or empty bytes if there are none. Raises OSError."""
    try:
        return custom_path(paths).read_bytes()
    except FileNotFoundError:
        return b""


def save_custom(paths: Paths, bundle: bytes) -> None:
    """Save a custom certificate. Raises InvalidInput if OpenSSL rejects it, or CommandFailed if the write fails."""
    path = custom_path(paths)
    fresh = path.with_name(f"{path.name}.new")
    try:
        write_atomically(fresh, bundle, mode=0o600)
        # A certificate that cannot be loaded would take the gateway down at its next restart.
        ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).load_cert_chain(fresh)
        fresh.replace(path)
    except ssl.SSLError as error:
        raise InvalidInput(
            f"OpenSSL rejected the certificate: {error.reason}", field=custom_certificate.CHAIN
        ) from error
    except OSError as error:
        raise CommandFailed(f"cannot save the certificate: {error.strerror}") from error
    finally:
        fresh.unlink(missing_ok=True)


async def refresh_certificate(core: MembershipContext) -> None:
    """Update the gateway's certificate now, if this node has a gateway. Raises the same errors as `certify`."""
    if (group := gateway_group()) is not None:
        await ensure_certificate(core, core.require_identity(), group=group)


def served_fingerprint(paths: Paths) -> str:
    """Return the SHA-256 of the gateway's certificate as browsers show it, or "" if there is none."""
    try:
        certificate = custom_certificate.describe(paths.gateway_pem.read_bytes()).pem
    except (FileNotFoundError, InvalidInput):
        return ""
    return bytes.fromhex(certificates.fingerprint(certificate)).hex(":").upper()


def custom_path(paths: Paths) -> Path:
    return paths.gateway_pem.with_name("own.pem")


def make(ca: CertificateAuthority, identity: Identity, *, now: datetime, links: Sequence[str] = ()) -> bytes:
    """Return a new key, its certificate and the CA certificate in one bundle, so readers never see a mismatch."""
    key = certificates.new_key()
    names, addresses = _names(identity), _addresses(identity, links)
    request = certificates.make_request(key, names[0])
    certificate = certificates.sign_gateway(request, ca, names=names, addresses=addresses, now=now)
    return certificates.key_to_pem(key) + certificate + ca.certificate


def is_good(pem: bytes, ca: bytes, identity: Identity, *, now: datetime, links: Sequence[str] = ()) -> bool:
    """Return whether the certificate is from this CA, matches the node's name and address, and needs no renewal."""
    try:
        certificate = b"-----BEGIN CERTIFICATE-----" + pem.split(b"-----BEGIN CERTIFICATE-----")[1]
        # Replace a certificate issued while the clock was ahead, since browsers reject it. The clock may be behind
        # instead, and is if even the CA is not yet valid.
        is_early = certificates.valid_from(ca) <= now < certificates.valid_from(certificate)
        is_early = is_early and cluster_time.is_clock_trusted()
        return (
            not is_early
            and certificates.expires(certificate) - now > RENEW_BEFORE
            and certificates.is_issued_by(certificate, ca)
            and certificates.matches_names(certificate, names=_names(identity), addresses=_addresses(identity, links))
        )
    except (IndexError, ValueError):
        return False


def write_private(path: Path, content: bytes, *, group: int) -> None:
    """Atomically write a file that the gateway can read and only root can write. Raises OSError."""
    path.parent.mkdir(parents=True, exist_ok=True)
    os.chown(path.parent, 0, group)
    path.parent.chmod(0o750)
    fresh = path.with_name(f"{path.name}.new")
    write_atomically(fresh, content, mode=0o600)
    os.chown(fresh, 0, group)
    fresh.chmod(0o640)
    fresh.replace(path)


def _names(identity: Identity) -> list[str]:
    return list(dict.fromkeys([identity.name, *LOCAL_NAMES]))


def _addresses(identity: Identity, links: Sequence[str]) -> list[str]:
    return list(dict.fromkeys([identity.address, *links, *LOCAL_ADDRESSES]))
