"""Decides whether an offered list of controllers may replace the held one, as described in proto/README.md.

It does not know sessions or certificates.
"""

import hashlib
import time
from dataclasses import dataclass, field

from google.protobuf.message import DecodeError

from endorsements import MAJORITY, SIGNERS_MIN, rank

DOMAIN_TAG = "pilothouse.list.2"
LIST_BYTES_MAX = 192 * 1024
SHA256 = 1
INDEX_JUMP_MAX = 2**32
EPOCH_AHEAD_S_MAX = 365 * 86400


class Refused(Exception):
    """A refused list. The text is the `reason` of the Nack."""


@dataclass(frozen=True)
class ControllerList:
    """The parts of a list that a router needs. In protocol 1 these are only version and addresses."""

    version: tuple
    addresses: list
    digest: bytes
    cluster: bytes = b""
    recovery: bytes = b""
    voter_sets: list = field(default_factory=list)
    rank: int = 0
    # Of the last list that two signed, which may be this one.
    cosigned: tuple = ()
    retired: frozenset = frozenset()

    @property
    def voters(self):
        return set().union(*self.voter_sets)


def judge(messages, update, signers, held):
    """Returns the list to hold from now on. Raises Refused if the offer is not acceptable."""
    digest = hashlib.sha256(update.list).digest()
    if len(update.list) > LIST_BYTES_MAX:
        raise Refused("oversized")
    if update.digest.scheme == SHA256 and update.digest.value != digest:
        raise Refused("digest_mismatch")
    try:
        offered = (flat if update.protocol == 1 else structured)(messages, update.list, digest, signers, held)
    except DecodeError as why:
        raise Refused("undecodable") from why
    if not offered.addresses:
        raise Refused("empty")
    chosen = newer(offered, held) if held else offered
    if chosen is offered and update.protocol != 1 and is_too_far_ahead(offered, held):
        raise Refused("too_far_ahead")
    return chosen


def is_too_far_ahead(offered, held):
    (epoch, index), (held_epoch, held_index) = offered.version, held.version if held else (0, 0)
    if epoch == held_epoch:
        return index - held_index > INDEX_JUMP_MAX
    return epoch > max(held_epoch, time.time() + EPOCH_AHEAD_S_MAX)


def flat(messages, encoded, digest, _signers, _held):
    listed = messages.FlatList.FromString(encoded)
    return ControllerList((listed.index >> 32, listed.index & 0xFFFFFFFF), list(listed.addresses), digest)


def structured(messages, encoded, digest, signers, held):
    listed = messages.ControllerList.FromString(encoded)
    if listed.domain_tag != DOMAIN_TAG:
        raise Refused("undecodable")
    ids = [controller.id for controller in listed.controllers]
    if len(set(ids)) < len(ids):
        raise Refused("duplicate_controller")
    voter_sets = [set(voters.ids) for voters in listed.voter_sets]
    version, last = (listed.version.epoch, listed.version.index), held or ControllerList((), [], b"")
    signers = signers - last.retired
    ranked = rank(voter_sets, signers, last.voters, last.rank)
    is_cosigned = ranked == MAJORITY and len(signers) >= SIGNERS_MIN
    return ControllerList(
        version=version,
        addresses=[endpoint for controller in listed.controllers for endpoint in controller.endpoints],
        digest=digest,
        cluster=listed.cluster_id,
        recovery=listed.recovery_id,
        voter_sets=voter_sets,
        rank=ranked,
        cosigned=version if is_cosigned else last.cosigned,
        retired=(last.retired | set(listed.retired_ids)) - set(ids) if is_cosigned else last.retired,
    )


def newer(offered, held):
    """Compares cluster and rank first. Versions matter only between lists of the same rank."""
    if offered.cluster != held.cluster:
        raise Refused("foreign_cluster")
    if offered.rank > held.rank or () < held.cosigned < min(held.version, offered.cosigned):
        return offered
    if (offered.version, offered.digest) == (held.version, held.digest):
        return held
    if offered.rank < held.rank:
        raise Refused("unendorsed")
    if offered.version[0] == held.version[0] and offered.recovery != held.recovery:
        raise Refused("recovery_conflict")
    if offered.version < held.version:
        raise Refused("stale")
    if offered.version == held.version:
        raise Refused("conflict")
    return offered
