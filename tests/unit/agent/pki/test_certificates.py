"""A wrong clock at creation does no harm, and a renewed CA continues the old one."""

from datetime import UTC, datetime, timedelta

import pytest

from agent.pki import certificates

NOW = datetime(2027, 1, 1, tzinfo=UTC)


def node_certificate(authority, now):
    request = certificates.make_request(certificates.new_key(), "n1")
    return certificates.sign_node(request, authority, uid="u", name="n1", address="192.0.2.1", now=now)


@pytest.mark.parametrize("wrong", [NOW + timedelta(days=3), NOW + timedelta(days=3660), NOW.replace(year=1971)])
def test_a_wrong_clock_at_creation(wrong):
    authority = certificates.make_authority("c", now=wrong)
    assert certificates.valid_from(authority.certificate) < NOW < certificates.expires(authority.certificate)
    assert certificates.valid_from(node_certificate(authority, wrong)) < NOW


def test_old_and_renewed_authority_verify_the_same_certificates():
    old = certificates.make_authority("c", now=NOW)
    new = certificates.CertificateAuthority(certificates.renew_authority(old, now=NOW.replace(year=2046)), old.key)
    assert certificates.expires(new.certificate).year > 2060
    assert certificates.is_issued_by(node_certificate(old, NOW), new.certificate)
    assert certificates.is_issued_by(node_certificate(new, NOW), old.certificate)
