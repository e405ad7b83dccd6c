#!/usr/bin/env python3
"""Tests endorsements.py and lists.py with the golden endorsements, which the Rust tests use as well.

Usage: golden.py. Run with a Python that has the packages of requirements.txt. Starts no processes.
"""

import hashlib
import json
import pathlib
import tempfile
from datetime import datetime, timezone

from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509 import load_pem_x509_certificate

from endorsements import MAJORITY, SINGLE, UNSIGNED, Rejected, Verifier, rank
from lists import Refused, Sender, after_heartbeat, judge
from router import COPIES, generated, load, save

ROOT = pathlib.Path(__file__).resolve().parents[2]
GOLDEN = ROOT / "tests" / "data" / "endorsements"


def certificate(name):
    return load_pem_x509_certificate((GOLDEN / name).read_bytes()).public_bytes(Encoding.DER)


def outcome(verify, *arguments, of):
    """The result of a rule, or the text of its exception."""
    try:
        return verify(*arguments)
    except of as why:
        return str(why)


def check_endorsements(messages, listed):
    """Valid endorsements are accepted, all others are rejected."""
    golden = json.loads((GOLDEN / "cases.json").read_text())
    verifier = Verifier((GOLDEN / "issuer.pem").read_bytes(), golden["trust_domain"])
    at, valid = datetime.fromtimestamp(golden["at"], timezone.utc), []
    for case in golden["cases"]:
        endorsement = messages.Endorsement(
            controller_id=case["controller_id"],
            scheme=case["scheme"],
            signature=bytes.fromhex(case["signature"]),
            certificates=[certificate(name) for name in case["certificates"]],
        )
        rejected = outcome(verifier.verify, listed, endorsement, at, of=Rejected)
        assert (rejected is None) == (case["result"] == "valid"), f"{case['case']}: {rejected}"
        if not rejected:
            valid.append(endorsement)
            assert outcome(verifier.verify, listed + b"\0", endorsement, at, of=Rejected), case["case"]
    signers, rejected = verifier.signers(listed, valid, at)
    assert (signers, rejected) == ({1, 2, 3, 4, 5}, {}), (signers, rejected)


def check_ranks():
    three, one, joint = [{1, 2, 3}], [{1}], [{1, 2, 3}, {3, 4, 5}]
    for voter_sets, held, signers, expected in [
        (three, (), {1}, UNSIGNED),
        (three, (), {1, 77, 78}, UNSIGNED),
        (three, (), {1, 2}, MAJORITY),
        (joint, (), {1, 2, 4}, UNSIGNED),
        (joint, (), {1, 3, 4}, MAJORITY),
        (one, (), {1}, SINGLE),
        (one, (), {1, 2}, SINGLE),
        (one, ({1, 2, 3}, MAJORITY), {1}, SINGLE),
        (one, ({1, 2, 3}, MAJORITY), {1, 2}, MAJORITY),
        (one, ({1}, MAJORITY), {1}, MAJORITY),
        ([], (), {1, 2}, UNSIGNED),
    ]:
        assert rank(voter_sets, signers, *held) == expected, (voter_sets, held, signers)


def check_offers(messages, listed):
    """Offers changed lists to a router that holds the golden list with the signatures of a majority."""

    def offer(signers, digest=None, **changes):
        """Offers the golden list with these changes."""
        changed = messages.ControllerList.FromString(listed)
        changed.version.index += changes.pop("later", 0)
        for name, value in changes.items():
            setattr(changed, name, value)
        encoded = changed.SerializeToString(deterministic=True)
        stated = messages.Digest(scheme=1, value=digest or hashlib.sha256(encoded).digest())
        update = messages.ListUpdate(protocol=2, list=encoded, digest=stated)
        return outcome(judge, messages, 2, update, signers, held, Sender(1, changed.cluster_id, ""), True, of=Refused)

    held, enough = None, {1, 2, 3}
    first = offer({1})
    assert first.rank == UNSIGNED, first
    held = first
    held = offer(enough)
    assert held.rank == MAJORITY and held.version == first.version, held
    assert offer(set()) is held, "the held list, offered again without signatures"
    assert offer(enough, later=1).version > held.version
    for expected, refused in {
        "unendorsed": offer({1}, later=1),
        "stale": offer(enough, later=-1),
        "conflict": offer(enough, term=77),
        "recovery_conflict": offer(enough, later=1, recovery_id=bytes(15) + b"\1"),
        "foreign_cluster": offer(enough, later=1, cluster_id=bytes(15) + b"\1"),
        "digest_mismatch": offer(enough, digest=bytes(32)),
        "undecodable": offer(enough, domain_tag="another"),
    }.items():
        assert refused == expected, f"{refused} instead of {expected}"


def check_senders(messages):
    """An unsigned list retires a controller only after a second controller has confirmed the list."""
    cluster = bytes(15) + b"\1"
    senders = {number: Sender(number, cluster, f"http://127.0.0.1:{number}") for number in (1, 2, 3)}

    def offer(held, sender, version, members, retired=(), member_responds=False):
        listed = messages.ControllerList(domain_tag="pilothouse.list.2", cluster_id=cluster, retired_ids=retired)
        listed.version.epoch, listed.version.index = version
        listed.voter_sets.add(ids=members)
        for member in members:
            endpoints = [senders[member].address]
            listed.controllers.add(id=member, name=str(member), role="ROLE_VOTER", incarnation=cluster, endpoints=endpoints)
        update = messages.ListUpdate(protocol=2, list=listed.SerializeToString())
        return outcome(judge, messages, 2, update, set(), held, senders[sender], member_responds, of=Refused)

    first = offer(None, 1, (1, 1), [1, 2])
    assert offer(first, 2, (1, 2), [3], retired=[2]) == "retires_offerer"
    unconfirmed = offer(first, 2, (1, 2), [2, 3], retired=[1])
    assert unconfirmed.reserve == [senders[1].address]
    assert after_heartbeat(unconfirmed, senders[2]) == unconfirmed, "its own sender"
    assert after_heartbeat(unconfirmed, Sender(3, cluster, senders[2].address)) == unconfirmed, "at another address"
    assert offer(unconfirmed, 1, (1, 3), [1], member_responds=True) == "outsider"
    assert offer(unconfirmed, 1, (1, 3), [1]).version == (1, 3)
    confirmed = after_heartbeat(unconfirmed, senders[3])
    assert offer(confirmed, 1, (1, 3), [1]) == "retired"
    assert offer(confirmed, 1, (2, 1), [1], member_responds=True) == "retired"
    assert offer(confirmed, 1, (2, 1), [1]).retired_senders == set(), "a restored cluster"
    check_copies(confirmed)


def check_copies(held):
    """The list survives the loss of either file."""
    with tempfile.TemporaryDirectory() as folder:
        directory = pathlib.Path(folder)
        for name in COPIES:
            save(directory, held)
            (directory / name).write_bytes(b"")
            assert load(directory) == held, name


def main():
    messages, _ = generated(ROOT / "proto" / "router.proto")
    lines = (GOLDEN / "list.hex").read_text().splitlines()
    listed = bytes.fromhex("".join(line for line in lines if not line.startswith("#")))
    check_endorsements(messages, listed)
    check_ranks()
    check_offers(messages, listed)
    check_senders(messages)
    print("golden endorsements, ranks and offers have the expected results")


if __name__ == "__main__":
    main()
