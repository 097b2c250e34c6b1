"""`/nodes/{node}/certificates`: list the gateway's certificates, and install or remove a custom one."""

from contextlib import suppress

from gateway.call import Call
from gateway.rpc_operation import rpc_operation
from gateway.schema import Value, flag, integer, many, record, text
from kvorum.errors import KvorumError
from kvorum.v1 import certificate_pb2 as pb
from kvorum.v1 import cluster_pb2

# Proxmox VE clients identify certificates by these file names.
FILES = {
    pb.CERTIFICATE_KIND_AUTHORITY: "pve-root-ca.pem",
    pb.CERTIFICATE_KIND_CLUSTER: "pve-ssl.pem",
    pb.CERTIFICATE_KIND_OWN: "pveproxy-ssl.pem",
}
PEM_MAX = 262_144


async def served_fingerprint(call: Call, node: cluster_pb2.Node) -> Value:
    """Return the fingerprint of the certificate that a node serves on port 8006, or "" if it does not respond."""
    answer = pb.ListCertificatesResponse()
    if node.state == cluster_pb2.NODE_STATE_ONLINE:
        with suppress(KvorumError):
            answer = await call.agent.ask(pb.ListCertificatesRequest(node=node.name), timeout_s=2)
    found = {one.kind: one for one in answer.certificates}
    served = found.get(pb.CERTIFICATE_KIND_OWN) or found.get(pb.CERTIFICATE_KIND_CLUSTER)
    return _row(served)["fingerprint"] if served else ""


def _row(one: pb.Certificate) -> dict[str, Value]:
    mark = one.fingerprint.upper()
    return {
        "filename": FILES[one.kind],
        "fingerprint": ":".join(mark[at : at + 2] for at in range(0, len(mark), 2)),
        "subject": one.subject,
        "issuer": one.issuer,
        "notbefore": one.not_before.seconds,
        "notafter": one.not_after.seconds,
        "san": list(one.names),
        "public-key-type": one.key_type,
        "public-key-bits": one.key_bits,
        "pem": one.pem,
    }


_CERTIFICATE = record(
    {
        **{name: text() for name in ("filename", "fingerprint", "subject", "issuer", "public-key-type", "pem")},
        "notbefore": integer("Unix time in seconds"),
        "notafter": integer("Unix time in seconds"),
        "san": many(text(), "DNS names and IP addresses that the certificate covers"),
        "public-key-bits": integer(),
    }
)
MODIFY_PRIVILEGES = "Sys.Modify on /nodes/{node}"
_RESTART = flag("Ignored: certificates are reloaded without a restart", optional=True)

OPERATIONS = (
    rpc_operation(
        "GET", "/nodes/{node}/certificates/info", "CertificateService/ListCertificates", "List a node's HTTPS certificates",
        result=many(_CERTIFICATE),
        respond=lambda response: [_row(certificate) for certificate in response.certificates],
    ),
    rpc_operation(
        "POST", "/nodes/{node}/certificates/custom", "CertificateService/SetCertificate", "Install a custom certificate",
        parameters={
            "certificates": text("PEM chain: the node's certificate first, then each issuer in order", max_length=PEM_MAX),
            "key": text("PEM private key (default: the current custom certificate's key)", optional=True, max_length=PEM_MAX),
            "force": flag("Replace an existing custom certificate", optional=True),
            "restart": _RESTART,
        },
        fields={"certificates": "certificate_chain", "key": "private_key"}, unsent=["restart"], result=_CERTIFICATE,
        respond=lambda response: _row(response.certificate),
    ),
    rpc_operation(
        "DELETE", "/nodes/{node}/certificates/custom", "CertificateService/DeleteCertificate",
        "Revert to the cluster-issued certificate", parameters={"restart": _RESTART}, unsent=["restart"],
    ),
    rpc_operation(
        "POST", "/cluster/config/renew-ca", "CertificateService/RenewAuthority", "Renew the cluster CA, keeping its key",
        result=_CERTIFICATE, respond=lambda response: _row(response.certificate),
    ),
)  # fmt: skip
