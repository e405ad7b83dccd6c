//! What operators read, as far as no transcript shows it: messages, codes and hints.

use std::fmt::Display;

use crate::change::upgrade::Blocker;
use crate::fixtures::{id, offer_refusals};
use crate::list::acceptance::{Refusal, RefusalKind};
use crate::list::controller_list::{Digest, DigestScheme};
use crate::list::membership::Role;
use crate::replicated::access::{Access, Caller, Denial};
use crate::replicated::command::{Change, Command, CommandRefusal};
use crate::replicated::token::TokenRefusal;

#[test]
fn values_are_readable_in_a_log() {
    let table: [(&dyn Display, &str); 6] = [
        (&Caller::Local(7), "uid 7"),
        (&Role::Learner, "learner"),
        (
            &Denial::WrongRole(Access::Viewer),
            "this RPC is for admin or viewer certificates",
        ),
        (
            &Command {
                time_ms: 1,
                change: Change::Drain {
                    controller: id(2),
                    lift: true,
                },
            },
            "undrain controller 2",
        ),
        (
            &Digest {
                scheme: DigestScheme::SHA256,
                bytes: [10; 32],
            },
            "0a0a0a0a0a0a0a0a",
        ),
        (&Blocker::Down { controller: id(2) }, "controller 2 does not answer"),
    ];
    for (value, text) in table {
        assert_eq!(value.to_string(), text);
    }
}

#[test]
fn refusal_has_a_code_and_names_the_command_that_helps() {
    let (denied, full, expired) = (Denial::NotAMember, CommandRefusal::BansFull, TokenRefusal::Expired);
    let down = Blocker::Down { controller: id(2) };
    assert_eq!(down.controller(), Some(id(2)));
    for (code, hint, expected, command) in [
        (denied.code(), denied.hint(), "not_a_member", "cluster add"),
        (full.code(), full.hint(), "bans_full", "routers unban"),
        (expired.public_code(), expired.hint(), "token_expired", "token create"),
        (down.code(), down.hint(), "down", "cluster remove"),
    ] {
        assert_eq!(code, expected);
        assert!(hint.contains(command), "{code}: {hint}");
    }
    assert_eq!(expired.public_message(), "the token has expired");
}

#[test]
fn only_the_codes_of_refusals_are_known() {
    for refusal in offer_refusals() {
        assert_eq!(Refusal::known_code(refusal.code()), Some(refusal.code()));
    }
    assert_eq!(Refusal::known_code("invented"), None);
}

#[test]
fn conflict_is_a_contradiction_but_a_stale_list_is_not() {
    assert!(RefusalKind::Conflict.is_contradiction() && !RefusalKind::Stale.is_contradiction());
}
