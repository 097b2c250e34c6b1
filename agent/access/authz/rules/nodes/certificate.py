"""Access rules of CertificateService."""

from agent.access.authz.rule import AUTHENTICATED, CHANGES_NODE, service, users, users_only

RULES = service(
    "CertificateService",
    ListCertificates=users(AUTHENTICATED),
    SetCertificate=users_only(CHANGES_NODE),
    DeleteCertificate=users_only(CHANGES_NODE),
)
