"""Verifies the signatures of a list and computes its rank, as described in proto/README.md.

It does not know sessions or files. The time is an argument.
"""

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, padding, rsa
from cryptography.hazmat.primitives.hashes import SHA256, SHA384, SHA512
from cryptography.x509.oid import ExtendedKeyUsageOID
from cryptography.x509.verification import Criticality, ExtensionPolicy, PolicyBuilder, Store

CONTEXT = b"pilothouse controller list endorsement 1\0"
ENDORSEMENT_BYTES_MAX = 8 * 1024
INTERMEDIATES_MAX = 4
ENDORSEMENTS_MAX = 64

UNSIGNED, SINGLE, MAJORITY = 1, 2, 3
SIGNERS_MIN = 2

# Keys are the signature schemes of TLS 1.3.
ECDSA = {0x0403: (ec.SECP256R1, SHA256()), 0x0503: (ec.SECP384R1, SHA384())}
ED25519 = 0x0807
RSA_PSS = {0x0804: SHA256(), 0x0805: SHA384(), 0x0806: SHA512()}


class Rejected(Exception):
    """An invalid endorsement. The text is the reason."""


class Verifier:
    """Verifies endorsements against the issuers of controllers, within one trust domain."""

    def __init__(self, issuers_pem, trust_domain):
        self.issuers = Store(x509.load_pem_x509_certificates(issuers_pem))
        self.trust_domain = trust_domain

    def signers(self, signed, endorsements, now):
        """The ids of the controllers with valid endorsements of these bytes, and the errors of the others."""
        signers, rejected = set(), {}
        for endorsement in endorsements:
            if len(signers) + len(rejected) == ENDORSEMENTS_MAX:
                break
            if endorsement.controller_id in signers or endorsement.controller_id in rejected:
                continue
            try:
                self.verify(signed, endorsement, now)
                signers.add(endorsement.controller_id)
            except Rejected as why:
                rejected[endorsement.controller_id] = str(why)
        return signers, rejected

    def verify(self, signed, endorsement, now):
        """Raises Rejected unless the controller signed these bytes."""
        certificates = endorsement.certificates
        if len(endorsement.signature) + sum(map(len, certificates)) > ENDORSEMENT_BYTES_MAX:
            raise Rejected("it is oversized")
        if not 1 <= len(certificates) <= 1 + INTERMEDIATES_MAX:
            raise Rejected(f"it has {len(certificates)} certificates")
        try:
            leaf, *intermediates = map(x509.load_der_x509_certificate, certificates)
            self.verify_chain(leaf, intermediates, now)
            identity = identity_of(leaf)
            if identity != f"spiffe://{self.trust_domain}/controller/{endorsement.controller_id}":
                raise Rejected(f"its certificate belongs to {identity}")
            verify_signature(leaf.public_key(), endorsement.scheme, endorsement.signature, CONTEXT + signed)
        except InvalidSignature as why:
            raise Rejected("its signature does not match") from why
        except Rejected:
            raise
        except Exception as why:  # The library raises many exceptions for malformed certificates.
            raise Rejected(f"its certificate is not trusted: {why}") from why

    def verify_chain(self, leaf, intermediates, now):
        # The client verifier does not check host names, but the certificate must still allow server authentication.
        # Unlike Pilothouse, it rejects issuers with Ed25519 keys.
        usage = (x509.ExtendedKeyUsage, Criticality.AGNOSTIC, allows_servers)
        policy = PolicyBuilder().store(self.issuers).time(now).max_chain_depth(INTERMEDIATES_MAX)
        policy = policy.extension_policies(
            ca_policy=ExtensionPolicy.webpki_defaults_ca().may_be_present(*usage),
            ee_policy=ExtensionPolicy.webpki_defaults_ee().may_be_present(*usage),
        )
        policy.build_client_verifier().verify(leaf, intermediates)


def allows_servers(_policy, _certificate, usages):
    if usages is not None and ExtendedKeyUsageOID.SERVER_AUTH not in usages:
        raise ValueError("not for servers")


def trust_domain_of(certificate_pem):
    """The trust domain of a router, from its own certificate: spiffe://TRUST-DOMAIN/router/ID."""
    return identity_of(x509.load_pem_x509_certificate(certificate_pem)).split("/")[2]


def identity_of(leaf):
    """The URI of a certificate, which must have exactly one."""
    names = leaf.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    uris = names.get_values_for_type(x509.UniformResourceIdentifier)
    if len(uris) != 1:
        raise ValueError(f"{len(uris)} URIs instead of one")
    return uris[0]


def verify_signature(key, scheme, signature, message):
    """Raises InvalidSignature, also if the scheme is unknown or does not match the key."""
    if scheme in ECDSA and isinstance(key, ec.EllipticCurvePublicKey) and isinstance(key.curve, ECDSA[scheme][0]):
        key.verify(signature, message, ec.ECDSA(ECDSA[scheme][1]))
    elif scheme == ED25519 and isinstance(key, ed25519.Ed25519PublicKey):
        key.verify(signature, message)
    elif scheme in RSA_PSS and isinstance(key, rsa.RSAPublicKey):
        digest = RSA_PSS[scheme]
        key.verify(signature, message, padding.PSS(padding.MGF1(digest), padding.PSS.DIGEST_LENGTH), digest)
    else:
        raise InvalidSignature


def rank(voter_sets, signers, held_voters=frozenset(), held_rank=0):
    """The rank of a list for a router with this held list, or without one (`held_rank` 0)."""
    if not voter_sets or not all(2 * len(voters & signers) > len(voters) for voters in voter_sets):
        return UNSIGNED
    voters = set().union(*voter_sets)
    if len(signers & (voters | held_voters)) >= SIGNERS_MIN:
        return MAJORITY
    # After a cluster shrank to one voter, its lists keep the rank that they had with more signers.
    return max(held_rank, SINGLE) if held_voters == voters else SINGLE
