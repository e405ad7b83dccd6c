"""Decides whether an offered list of controllers may replace the held one, as described in proto/README.md.

It does not know sessions or certificates.
"""

import hashlib
import ipaddress
import re
import time
from dataclasses import dataclass, field, replace

from google.protobuf.message import DecodeError

from endorsements import MAJORITY, SIGNERS_MIN, rank

DOMAIN_TAG = "pilothouse.list.2"
LIST_BYTES_MAX = 192 * 1024
SHA256 = 1
INDEX_JUMP_MAX = 2**32
EPOCH_AHEAD_S_MAX = 365 * 86400
CONTROLLERS_MAX = 64
ENDPOINTS_MAX = 8
KEYS_MAX = 4
KEY_BYTES_MAX = 1024
HOST_BYTES_MAX = 255
VOTER_SETS_MAX = 2
RESERVE_MAX = 256
NAME = re.compile(r"[A-Za-z0-9._-]{1,63}")
ENDPOINT = re.compile(r"https?://([A-Za-z0-9._-]+|\[[0-9A-Fa-f:.]+\]):([0-9]{1,5})")


class Refused(Exception):
    """A refused list. The text is the `reason` of the Nack."""


@dataclass(frozen=True)
class Sender:
    """The controller of a session. In protocol 1 its id and cluster may be missing."""

    id: int
    cluster: bytes
    address: str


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
    # By controller id.
    endpoints: dict = field(default_factory=dict)
    retired_ids: set = field(default_factory=set)
    offered_by: int = 0
    # Of the last list that two signed, which may be this one.
    cosigned: tuple = ()
    retired_signers: set = field(default_factory=set)
    # Controllers that a confirmed list has retired.
    retired_senders: set = field(default_factory=set)
    # Addresses of earlier lists, until this list is confirmed.
    reserve: list = field(default_factory=list)

    @property
    def voters(self):
        return set().union(*self.voter_sets)

    def has_member(self, sender):
        return sender.cluster == self.cluster and sender.id in self.endpoints


NO_LIST = ControllerList((), [], b"")


def require(condition, reason):
    if not condition:
        raise Refused(reason)


def judge(messages, protocol, update, signers, held, sender, member_responds):
    """Returns the list to hold from now on. Raises Refused if the offer is not acceptable."""
    digest = hashlib.sha256(update.list).digest()
    require(len(update.list) <= LIST_BYTES_MAX, "oversized")
    require(update.protocol == protocol, "undecodable")
    try:
        listed = (messages.FlatList if protocol == 1 else messages.ControllerList).FromString(update.list)
    except DecodeError as why:
        raise Refused("undecodable") from why
    require(protocol == 1 or listed.domain_tag == DOMAIN_TAG, "undecodable")
    require(update.digest.scheme != SHA256 or update.digest.value == digest, "digest_mismatch")
    last = held or NO_LIST
    offered = flat(listed, digest) if protocol == 1 else structured(listed, digest, signers, last)
    if held and newer(offered, held) is held:
        return held
    require(not is_too_far_ahead(offered, held), "too_far_ahead")
    if protocol != 1 and offered.rank < MAJORITY:
        check_sender(offered, held, sender, member_responds)
    reserve = [address for address in last.reserve + last.addresses if address not in offered.addresses]
    return replace(offered, offered_by=sender.id, reserve=reserve[-RESERVE_MAX:])


def check_sender(offered, held, sender, member_responds):
    """The rules for lists without a majority."""
    require(sender.id not in offered.retired_ids, "retires_offerer")
    if not held:
        return
    is_restored = offered.version[0] > held.version[0] and not member_responds
    require(sender.id not in held.retired_senders or is_restored, "retired")
    require(held.has_member(sender) or not member_responds, "outsider")


def after_heartbeat(held, sender):
    """Returns the held list, which is confirmed if this controller can vouch for it."""
    if not held.has_member(sender) or sender.address not in held.endpoints[sender.id]:
        return held
    if sender.id == held.offered_by and held.cosigned != held.version:
        return held
    return replace(held, retired_senders=held.retired_senders | held.retired_ids, reserve=[])


def is_too_far_ahead(offered, held):
    (epoch, index), (held_epoch, held_index) = offered.version, held.version if held else (0, 0)
    if epoch == held_epoch:
        return index - held_index > INDEX_JUMP_MAX
    return epoch > max(held_epoch, time.time() + EPOCH_AHEAD_S_MAX)


def flat(listed, digest):
    require(listed.addresses, "empty")
    check_endpoints(listed.addresses, "bad_address")
    return ControllerList((listed.index >> 32, listed.index & 0xFFFFFFFF), list(listed.addresses), digest)


def structured(listed, digest, signers, last):
    check_list(listed)
    ids = {controller.id for controller in listed.controllers}
    voter_sets = [set(voters.ids) for voters in listed.voter_sets]
    version = (listed.version.epoch, listed.version.index)
    signers = signers - last.retired_signers
    ranked = rank(voter_sets, signers, last.voters, last.rank)
    is_cosigned = ranked == MAJORITY and len(signers) >= SIGNERS_MIN
    proven_retired = set(listed.retired_ids) if is_cosigned else set()
    return ControllerList(
        version=version,
        addresses=[endpoint for controller in listed.controllers for endpoint in controller.endpoints],
        digest=digest,
        cluster=listed.cluster_id,
        recovery=listed.recovery_id,
        voter_sets=voter_sets,
        rank=ranked,
        endpoints={controller.id: list(controller.endpoints) for controller in listed.controllers},
        retired_ids=set(listed.retired_ids),
        cosigned=version if is_cosigned else last.cosigned,
        retired_signers=(last.retired_signers | proven_retired) - ids if is_cosigned else last.retired_signers,
        retired_senders=(last.retired_senders | proven_retired) - ids,
    )


def check_list(listed):
    """The checks that need only the list itself."""
    controllers, version, before = listed.controllers, listed.version, listed.predecessor_version
    require(controllers, "empty")
    require(len(controllers) <= CONTROLLERS_MAX, "too_many_controllers")
    require(is_id(listed.cluster_id) and version.epoch, "no_identity")
    require(not listed.recovery_id or is_id(listed.recovery_id), "no_identity")
    require(version.index, "no_version")
    require((before.epoch, before.index) < (version.epoch, version.index), "bad_predecessor")
    ids = {controller.id for controller in controllers}
    require(0 not in ids and 0 not in listed.retired_ids, "no_id")
    require(len(ids) == len(controllers), "duplicate_controller")
    require(ids.isdisjoint(listed.retired_ids), "retired_listed")
    for controller in controllers:
        require(NAME.fullmatch(controller.name), "bad_name")
        require(controller.role in (controller.ROLE_VOTER, controller.ROLE_LEARNER), "no_role")
        require(is_id(controller.incarnation), "no_incarnation")
        require(controller.endpoints, "no_endpoints")
        require(len(controller.endpoints) <= ENDPOINTS_MAX, "too_many_endpoints")
        require(len(controller.keys) <= KEYS_MAX, "too_many_keys")
        require(all(len(key.value) <= KEY_BYTES_MAX for key in controller.keys), "too_many_keys")
    require(len({controller.name for controller in controllers}) == len(controllers), "duplicate_name")
    check_endpoints([endpoint for controller in controllers for endpoint in controller.endpoints], "bad_endpoint")
    voter_sets = [set(voters.ids) for voters in listed.voter_sets]
    require(voter_sets and all(voter_sets), "no_voters")
    require(len(voter_sets) <= VOTER_SETS_MAX, "too_many_voter_sets")
    voters = {controller.id for controller in controllers if controller.role == controller.ROLE_VOTER}
    require(voters == set().union(*voter_sets), "role_mismatch")


def is_id(value):
    return len(value) == 16 and any(value)


def check_endpoints(endpoints, reason):
    try:
        listeners = {host_and_port(endpoint) for endpoint in endpoints}
    except ValueError as why:
        raise Refused(reason) from why
    require(len(listeners) == len(endpoints), "duplicate_endpoint")


def host_and_port(endpoint):
    """Raises ValueError if the endpoint is malformed."""
    match = ENDPOINT.fullmatch(endpoint)
    if not match or len(match[1]) > HOST_BYTES_MAX or not 0 < int(match[2]) < 2**16:
        raise ValueError(f"{endpoint} is not http://HOST:PORT or https://HOST:PORT")
    host = match[1].lower().removesuffix(".")
    labels = host.split(".")
    if host.startswith("[") or labels[-1].isdigit():
        address = ipaddress.ip_address(host.strip("[]"))
        if address.is_unspecified:
            raise ValueError(f"{endpoint} has a wildcard address")
        host = str(address)
    elif not all(label and label == label.strip("-") for label in labels):
        raise ValueError(f"{endpoint} has a malformed host name")
    return host, int(match[2])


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
