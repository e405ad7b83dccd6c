//! Cases about signatures. The router holds a list that two controllers signed, and is offered newer lists that are
//! valid except for their signatures.
//!
//! Terms: endorsement in `domain/list/endorsement.rs`.

use super::case::{Case, Dialect};
use super::harness::Harness;
use super::identities::Signature;
use super::lists::Draft;
use super::report::CaseFailure;

/// A list with insufficient signatures.
struct UnendorsedList {
    what: &'static str,
    /// Number of controllers in the list, all of them voters.
    controllers: usize,
    signed_by: &'static [Signature],
}

const fn list_of(controllers: usize, what: &'static str, signed_by: &'static [Signature]) -> UnendorsedList {
    UnendorsedList {
        what,
        controllers,
        signed_by,
    }
}

const fn unendorsed(case: Case) -> &'static [UnendorsedList] {
    use Signature::{Own, OwnAgain, OwnAsSecond, Second, SecondExpired, SecondForeign};
    match case {
        Case::UnsignedAfterSigned => {
            const {
                &[
                    list_of(2, "an unsigned list", &[]),
                    list_of(1, "an unsigned list of one controller", &[]),
                ]
            }
        }
        Case::OneSignature => {
            const {
                &[
                    list_of(2, "a list that one of two signed", &[Own]),
                    list_of(1, "a list that its only controller signed", &[Own]),
                ]
            }
        }
        Case::OneSignerTwice => {
            const {
                &[
                    list_of(2, "two signatures by one controller", &[Own, OwnAgain]),
                    list_of(2, "one controller's signatures under two ids", &[Own, OwnAsSecond]),
                ]
            }
        }
        Case::ForeignSigner => {
            const {
                &[list_of(
                    2,
                    "a signature by an unknown issuer's certificate",
                    &[Own, SecondForeign],
                )]
            }
        }
        Case::ExpiredSigner => {
            const {
                &[list_of(
                    2,
                    "a signature by an expired certificate",
                    &[Own, SecondExpired],
                )]
            }
        }
        Case::MovedSignatures => const { &[list_of(2, "the signatures of the held list", &[Own, Second])] },
        _ => &[],
    }
}

impl Harness {
    /// Makes the offers of a case, which the router must refuse.
    pub(super) async fn unendorsed_offers(&mut self, case: Case) -> Result<String, CaseFailure> {
        let good = self.good();
        let held = good.offer("the held list", Dialect::Structured);
        let mut seen = Vec::new();
        for UnendorsedList {
            what,
            controllers,
            signed_by,
        } in unendorsed(case)
        {
            let controllers = good.controllers.iter().take(*controllers).cloned().collect();
            let offer = Draft {
                controllers,
                ..good.newer()
            }
            .offer(what, Dialect::Structured);
            // In `MovedSignatures` the signatures are real, but were made for the held list instead of the offered one.
            let signed = if case == Case::MovedSignatures { &held } else { &offer };
            let endorsements = self.signatures(signed.bytes(), signed_by)?;
            seen.push(self.expect_refusal(&offer.endorsed(endorsements)).await?);
        }
        self.expect_good_list_survives_reconnect().await?;
        Ok(seen.join("; "))
    }
}
