"""Access rules of CertificateService."""

from agent.access.authz.rule import AUTHENTICATED, CHANGES_NODE, ROOT, service, users, users_only

RULES = service(
    "CertificateService",
    ListCertificates=users(AUTHENTICATED),
    SetCertificate=users_only(CHANGES_NODE),
    DeleteCertificate=users_only(CHANGES_NODE),
    RenewAuthority=ROOT,
)
