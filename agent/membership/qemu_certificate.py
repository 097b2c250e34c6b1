"""Issues the certificate with which QEMU encrypts live migrations.

QEMU must not read the node's key, which controls the whole cluster. Its own certificate names no holder, so neither an
agent nor the store accepts it from a client.
"""

import asyncio
import logging
from datetime import datetime, timedelta
from pathlib import Path

from agent.host import qemu_user
from agent.membership.core import MembershipContext, authority
from agent.pki import certificates
from agent.pki.certificates import CertificateAuthority
from agent.pki.key_files import QEMU_DH_FILE, QEMU_DIRECTORY
from kvorum.errors import KvorumError
from kvorum.node import Pki, write_atomically

log = logging.getLogger(__name__)

RENEW_BEFORE = timedelta(days=60)
CHECK_INTERVAL_S = 30.0
RETRY_S = 1.0
WARN_EVERY = 600
# The group ffdhe2048 of RFC 7919. Without it, the target's QEMU generates a group for every migration.
_DH_PARAMETERS = b"""-----BEGIN DH PARAMETERS-----
MIIBCAKCAQEA//////////+t+FRYortKmq/cViAnPTzx2LnFg84tNpWp4TZBFGQz
+8yTnc4kmz75fS/jY2MMddj2gbICrsRhetPfHtXV/WVhJDP1H18GbtCFY2VVPe0a
87VXE15/V8k1mE8McODmi3fipona8+/och3xWKE2rec1MKzKT0g6eXq8CrGCsyT7
YdEIqUuyyOP7uWrat2DX9GgdT0Kj3jlN9K5W7edjcrsZCwenyO4KbXCeAvzhzffi
7MA0BM0oNC9hkXL+nOmFg/+OTxIy7vKBg8P+OxtMb61zO7X8vC7CIAXFjvGDfRaD
ssbzSibBsu/6iGtCOGEoXJf//////////wIBAg==
-----END DH PARAMETERS-----
"""


async def maintain(core: MembershipContext) -> None:
    """Keep QEMU's certificate valid. Runs until cancelled."""
    failures = 0
    while True:
        identity, pki = core.identity, core.paths.pki
        checked = _inputs(core)
        try:
            if identity is not None and not is_current(pki, identity.uid, now=core.now()):
                ca = await authority(core.clusterfs)
                async with core.writing_keys:
                    if core.identity is not None:
                        await asyncio.to_thread(issue, pki, ca, identity.uid, now=core.now())
            failures = 0
        except (KvorumError, OSError, ValueError) as error:
            failures += 1
            if failures % WARN_EVERY == 0:
                log.warning("cannot issue QEMU's certificate for live migration: %s", error)
        for _ in range(1 if failures else round(CHECK_INTERVAL_S / RETRY_S)):
            await asyncio.sleep(RETRY_S)
            if _inputs(core) != checked:
                break


def _inputs(core: MembershipContext) -> tuple[object, int]:
    """Return a value that changes when the node joins a cluster or gets a new CA."""
    try:
        return core.identity, core.paths.pki.ca.stat().st_mtime_ns
    except OSError:
        return core.identity, 0


def is_current(pki: Pki, uid: str, *, now: datetime) -> bool:
    try:
        certificate = (pki.directory / QEMU_DIRECTORY / "server-cert.pem").read_bytes()
        return (
            (pki.directory / QEMU_DIRECTORY / QEMU_DH_FILE).exists()
            and certificates.matches_names(certificate, names=[uid], addresses=[])
            and (pki.directory / QEMU_DIRECTORY / "ca-cert.pem").read_bytes() == pki.ca.read_bytes()
            and certificates.is_issued_by(certificate, pki.ca.read_bytes())
            and certificates.valid_from(certificate) <= now < certificates.expires(certificate) - RENEW_BEFORE
        )
    except (FileNotFoundError, ValueError):
        return False


def issue(pki: Pki, ca: CertificateAuthority, uid: str, *, now: datetime) -> None:
    """Write a new key and certificate under the names that QEMU expects. QEMU reads them for each migration."""
    key = certificates.new_key()
    certificate = certificates.sign_qemu(certificates.make_request(key, "qemu"), ca, uid=uid, now=now)
    directory = pki.directory / QEMU_DIRECTORY
    _write(directory / "ca-cert.pem", ca.certificate)
    _write(directory / QEMU_DH_FILE, _DH_PARAMETERS)
    # server-cert.pem comes last, so that `is_current` is false after an interruption.
    for role in ("client", "server"):
        _write(directory / f"{role}-key.pem", certificates.key_to_pem(key))
        _write(directory / f"{role}-cert.pem", certificate)


def _write(path: Path, content: bytes) -> None:
    fresh = path.with_suffix(".new")
    write_atomically(fresh, content, mode=0o600)
    qemu_user.share(fresh, 0o640)
    fresh.replace(path)
