"""X.509 for the cluster: Consul's CA and node certificates, and the CA for .local names. Reads and writes no file."""

from __future__ import annotations

import datetime
import ipaddress
from collections.abc import Sequence
from typing import cast

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from omega.system import clock

CA_DAYS = 3650
NODE_DAYS = 1825
RENEW_DAYS = 1095  # only an apply renews a certificate, which must then outlast a board's years in a drawer
# Boards without a real-time clock may be a little behind the master that signs.
BACKDATE = datetime.timedelta(days=1)

# Never renewed: every device of the owner would have to import the new certificate.
LOCAL_CA_DAYS = 7300
# RFC 5280, 4.2.1.10: "local" matches all names below it, and a type of name that is not listed is unrestricted.
LOCAL_CA_LIMITS: list[tuple[x509.ExtensionType, bool]] = [  # (extension, critical)
    (
        x509.NameConstraints(
            permitted_subtrees=[x509.DNSName("local")],
            excluded_subtrees=[x509.IPAddress(ipaddress.ip_network(network)) for network in ("0.0.0.0/0", "::/0")],
        ),
        True,
    ),
    (x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]), False),
]


def _utcnow() -> datetime.datetime:
    # cryptography before 42 knows only naive UTC times.
    return datetime.datetime.now(datetime.timezone.utc).replace(tzinfo=None, microsecond=0)


def _name(common_name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, common_name)])


def _pem_key(key: ec.EllipticCurvePrivateKey) -> bytes:
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )


def new_ca(cluster: str) -> tuple[bytes, bytes]:
    """Create a certificate authority for the named cluster. Return ``(certificate, key)`` as PEM bytes."""
    key = ec.generate_private_key(ec.SECP256R1())
    return _authority(_name(f"rpiomega CA {cluster}"), key), _pem_key(key)


def new_local_ca(cluster: str) -> tuple[bytes, bytes, bytes]:
    """
    Create a CA that is valid only for TLS servers with .local names.

    Java ignores the limits of a root, as RFC 5937 allows. So an intermediate with the same limits issues all
    certificates, and the root's key is discarded.

    :return: ``(root certificate, intermediate certificate, the intermediate's key)`` as PEM bytes
    """
    root_key = ec.generate_private_key(ec.SECP256R1())
    key = ec.generate_private_key(ec.SECP256R1())
    # 64 is the limit of a common name.
    root, issuer = (_name(f"rpiomega .local {kind} {cluster}"[:64]) for kind in ("CA", "issuer"))
    return (
        _authority(root, root_key, LOCAL_CA_DAYS, LOCAL_CA_LIMITS, path_length=1),
        _authority(issuer, key, LOCAL_CA_DAYS, LOCAL_CA_LIMITS, signer=(root, root_key)),
        _pem_key(key),
    )


def validate_local_ca(pem: bytes) -> tuple[bytes, str]:
    """
    Check that an untrusted certificate has the limits of `new_local_ca`.

    :return: the certificate as PEM, without any other content of `pem`, and its SHA-256 fingerprint
    :raises ValueError: the certificate is malformed or lacks a limit
    """
    try:
        certificate = x509.load_pem_x509_certificate(pem)
        extensions = [(extension.value, extension.critical) for extension in certificate.extensions]
    except (x509.InvalidVersion, x509.DuplicateExtension, x509.UnsupportedGeneralNameType, TypeError) as error:
        raise ValueError(str(error)) from error
    if not all(limit in extensions for limit in LOCAL_CA_LIMITS):
        raise ValueError("the certificate is not limited to .local names")
    fingerprint = certificate.fingerprint(hashes.SHA256()).hex(":").upper()
    return certificate.public_bytes(serialization.Encoding.PEM), fingerprint


def renewed_ca(ca_pem: bytes, ca_key_pem: bytes) -> bytes:
    """
    Return the CA's certificate, renewed if it would expire before a node certificate that is issued now.

    The key and the subject do not change, so existing node certificates stay valid.
    """
    ca = x509.load_pem_x509_certificate(ca_pem)
    if _has_started(ca) and _expiry(ca) - _utcnow() > datetime.timedelta(days=NODE_DAYS):
        return ca_pem
    key = cast(ec.EllipticCurvePrivateKey, serialization.load_pem_private_key(ca_key_pem, password=None))
    return _authority(ca.subject, key)


def same_authority(one: str, other: str) -> bool:
    """Return whether two CA certificates (PEM) have the same public key."""
    keys = [x509.load_pem_x509_certificate(text.encode()).public_key() for text in (one, other)]
    encoded = [
        key.public_bytes(serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo) for key in keys
    ]
    return encoded[0] == encoded[1]


def _authority(
    subject: x509.Name,
    key: ec.EllipticCurvePrivateKey,
    days: int = CA_DAYS,
    limits: Sequence[tuple[x509.ExtensionType, bool]] = (),
    path_length: int = 0,
    signer: tuple[x509.Name, ec.EllipticCurvePrivateKey] | None = None,
) -> bytes:
    now = _utcnow()
    (issuer, issuer_key) = signer or (subject, key)
    usage = x509.KeyUsage(
        digital_signature=True,
        key_cert_sign=True,
        crl_sign=True,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )
    builder = (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - BACKDATE)
        .not_valid_after(now + datetime.timedelta(days=days))
        .add_extension(x509.BasicConstraints(ca=True, path_length=path_length), critical=True)
        .add_extension(usage, critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    )
    for extension, critical in limits:
        builder = builder.add_extension(extension, critical)
    if signer:
        builder = builder.add_extension(
            x509.AuthorityKeyIdentifier.from_issuer_public_key(issuer_key.public_key()), False
        )
    return builder.sign(issuer_key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)


def new_certificate(
    ca_pem: bytes, ca_key_pem: bytes, common_name: str, dns_names: list[str], addresses: list[str]
) -> tuple[bytes, bytes]:
    """
    Issue a certificate for TLS server and client authentication.

    :param ca_pem: the authority's certificate, PEM bytes
    :param ca_key_pem: the authority's private key, PEM bytes
    :param common_name: the node's name
    :param dns_names: DNS names it is valid for
    :param addresses: IP addresses it is valid for
    :return: ``(certificate, key)`` as PEM bytes
    """
    ca = x509.load_pem_x509_certificate(ca_pem)
    ca_key = cast(ec.EllipticCurvePrivateKey, serialization.load_pem_private_key(ca_key_pem, password=None))
    key = ec.generate_private_key(ec.SECP256R1())
    now = _utcnow()
    names: list[x509.GeneralName] = [x509.DNSName(name) for name in dns_names]
    names += [x509.IPAddress(ipaddress.ip_address(address)) for address in addresses]
    certificate = (
        x509.CertificateBuilder()
        .subject_name(_name(common_name))
        .issuer_name(ca.subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - BACKDATE)
        .not_valid_after(now + datetime.timedelta(days=NODE_DAYS))
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(x509.SubjectAlternativeName(names), critical=False)
        .add_extension(
            x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]),
            critical=False,
        )
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(ca_key.public_key()), critical=False)
        .sign(ca_key, hashes.SHA256())
    )
    return certificate.public_bytes(serialization.Encoding.PEM), _pem_key(key)


def is_current(certificate_pem: bytes, ca_pem: bytes, dns_names: list[str], addresses: list[str]) -> bool:
    """Return whether a certificate was issued by this CA for exactly these names, and is valid for RENEW_DAYS more."""
    ca = x509.load_pem_x509_certificate(ca_pem)
    ca_identifier = x509.AuthorityKeyIdentifier.from_issuer_public_key(cast(ec.EllipticCurvePublicKey, ca.public_key()))
    try:
        certificate = x509.load_pem_x509_certificate(certificate_pem)
        issuer = certificate.extensions.get_extension_for_class(x509.AuthorityKeyIdentifier).value
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except (ValueError, x509.ExtensionNotFound):
        return False
    remaining = _expiry(certificate) - _utcnow()
    return (
        issuer.key_identifier == ca_identifier.key_identifier
        and set(names.get_values_for_type(x509.DNSName)) == set(dns_names)
        and {str(address) for address in names.get_values_for_type(x509.IPAddress)} == set(addresses)
        and remaining > datetime.timedelta(days=RENEW_DAYS)
        and _has_started(certificate)
    )


def _has_started(certificate: x509.Certificate) -> bool:
    """
    Return whether a certificate's validity period has started. If not, it was issued while the clock was ahead.

    While the clock is not synchronised the result is always True.
    """
    return _date(certificate, "not_valid_before") <= _utcnow() or clock.synchronised() is False


def _expiry(certificate: x509.Certificate) -> datetime.datetime:
    return _date(certificate, "not_valid_after")


def _date(certificate: x509.Certificate, name: str) -> datetime.datetime:
    # cryptography 42 deprecated both attributes, and added ones with a time zone, `..._utc`.
    aware = getattr(certificate, f"{name}_utc", None)
    return aware.replace(tzinfo=None) if aware else getattr(certificate, name)
