//! One file for each promise. They share no code with the product's own checks.

mod bounded;
mod committed_only;
pub(crate) mod keeps_running;
mod least_privilege;
mod linearizable;
mod never_backwards;
mod never_empty;
pub(crate) mod never_stranded;
mod no_empty_service;
mod no_silent_refusal;
mod old_routers_served;
pub(crate) mod one_truth;
mod upgrades_stay_writable;
pub(crate) mod writes_resume;

use crate::record::Record;

/// Panics unless everything holds that must hold at any moment.
pub(crate) fn check(record: &Record) {
    never_empty::check(record);
    committed_only::check(record);
    never_backwards::check(record);
    one_truth::check(record);
    never_stranded::check(record);

    upgrades_stay_writable::check(record);
    least_privilege::check(record);
    bounded::check(record);
    no_empty_service::check(record);
}

/// The same, with what needs the whole record.
pub(crate) fn check_at_end(record: &Record) {
    linearizable::check(record);
    no_silent_refusal::check(record);
    old_routers_served::check(record);
    check(record);
}
