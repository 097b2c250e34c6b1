"""OpenLDAP with TLS on loopback, with a few users and a group."""

import datetime
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import ldap
from ldap.modlist import addModlist

from agent.pki import certificates

from support.ports import free_port

BASE = "dc=example,dc=org"
READER, READERS_PASSWORD = f"cn=reader,{BASE}", "reads only"
SLAPD_CONF = """\
include /etc/ldap/schema/core.schema
include /etc/ldap/schema/cosine.schema
include /etc/ldap/schema/nis.schema
include /etc/ldap/schema/inetorgperson.schema
modulepath /usr/lib/ldap
moduleload back_mdb
TLSCertificateFile {directory}/server.pem
TLSCertificateKeyFile {directory}/server.key
database mdb
suffix "{base}"
rootdn "cn=admin,{base}"
rootpw admin
directory {directory}/data
maxsize 10485760
dbnosync
sizelimit size.soft=500 size.hard=500 size.prtotal=unlimited
access to attrs=userPassword by anonymous auth
access to * by dn.exact="{reader}" read by anonymous auth
"""


def person(name: str, **more: str) -> tuple[str, dict[str, list[bytes]]]:
    entry = {"objectClass": "inetOrgPerson", "uid": name, "cn": name, "sn": name.title(), **more}
    entry.setdefault("userPassword", f"{name}'s password")
    return f"uid={name},ou=people,{BASE}", {key: [value.encode()] for key, value in entry.items()}


def group(name: str, *members: str) -> tuple[str, dict[str, list[bytes]]]:
    found = [f"uid={member},ou=People,{BASE}".encode() for member in members]
    return f"cn={name},ou=groups,{BASE}", {"objectClass": [b"groupOfNames"], "cn": [name.encode()], "member": found}


@dataclass
class Slapd:
    directory: Path
    port: int
    tls_port: int
    admin: Any = field(default=None)

    def put(self, dn: str, entry: dict[str, list[bytes]]) -> None:
        self.admin.add_s(dn, addModlist(entry))

    @property
    def tls(self) -> dict[str, str]:
        return {"mode": "ldaps", "port": str(self.tls_port), "capath": f"{self.directory}/ca.pem"}


@contextmanager
def running_slapd(directory: Path) -> Iterator[Slapd]:
    server = Slapd(directory, free_port(), free_port())
    at, key, now = server.directory, certificates.new_key(), datetime.datetime.now(datetime.UTC)
    authority = certificates.make_authority("directory", now=now)
    request = certificates.make_request(key, "localhost")
    signed = certificates.sign_gateway(request, authority, names=["localhost"], addresses=["127.0.0.1"], now=now)
    (at / "ca.pem").write_bytes(authority.certificate)
    (at / "server.pem").write_bytes(signed)
    (at / "server.key").write_bytes(certificates.key_to_pem(key))
    (at / "data").mkdir()
    (at / "slapd.conf").write_text(SLAPD_CONF.format(directory=at, base=BASE, reader=READER))
    listen = f"ldap://127.0.0.1:{server.port} ldaps://127.0.0.1:{server.tls_port}"
    process = subprocess.Popen(["/usr/sbin/slapd", "-f", at / "slapd.conf", "-h", listen, "-d", "0"])
    try:
        server.admin = ldap.initialize(f"ldap://127.0.0.1:{server.port}")
        for _ in range(300):
            try:
                server.admin.simple_bind_s(f"cn=admin,{BASE}", "admin")
                break
            except ldap.SERVER_DOWN:
                time.sleep(0.1)
        server.put(BASE, {"objectClass": [b"dcObject", b"organization"], "dc": [b"example"], "o": [b"Example"]})
        for unit in ("people", "groups"):
            server.put(f"ou={unit},{BASE}", {"objectClass": [b"organizationalUnit"], "ou": [unit.encode()]})
        server.put(
            READER,
            {"objectClass": [b"organizationalRole", b"simpleSecurityObject"], "cn": [b"reader"],
             "userPassword": [READERS_PASSWORD.encode()]},
        )  # fmt: skip
        server.put(*person("alice", mail="alice@example.org", givenName="Alice"))
        server.put(*person("bob", mail="not an address"))
        server.put(*person("Näme", cn="x"))
        server.put(*group("ops", "alice", "bob", "nobody"))
        yield server
    finally:
        process.terminate()
        process.wait(20)


def settings(slapd: Slapd, **more: str) -> dict[str, str]:
    found = {"server1": "127.0.0.1", "base_dn": BASE, "user_attr": "uid", "bind_dn": READER, **slapd.tls}
    return {**found, "sync_attributes": "email=mail,firstname=givenName,lastname=sn", **more}
