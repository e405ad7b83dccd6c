//! What it costs a router to verify the signatures on a list.

use std::time::{Duration, Instant};

use support::pki::Pki;

/// Most time to verify a list with the signatures of three controllers, as a multiple of the time to make one
/// signature on the same machine.
const VERIFIED_WITHIN_SIGNATURES: u32 = 60;
/// Number of measurements.
const TIMES: usize = 201;

#[tokio::test]
async fn three_signatures_cost_little_to_verify() {
    let _alone = crate::ALONE.lock().await;
    let pki = Pki::new();
    // The content of the signed bytes does not matter.
    let list = [7; 400];
    let controllers: Vec<_> = (1..=3).map(|id| pki.security(&format!("controller/{id}"))).collect();
    let sign = |id: usize| controllers[id].store().unwrap().current().endorse(&list).unwrap();
    let signed = [sign(0), sign(1), sign(2)];
    let bytes: usize = signed
        .iter()
        .map(|one| one.signature.len() + one.chain.iter().map(Vec::len).sum::<usize>())
        .sum();
    let router = pki.security("router/edge-1");
    let signing = median(|| _ = sign(0));
    let verifying = median(|| assert_eq!(router.store().unwrap().signers(&list, &signed).0.len(), 3));
    println!("three signatures: {bytes} bytes, verified in {verifying:?}; one is made in {signing:?}");
    assert!(
        verifying < signing * VERIFIED_WITHIN_SIGNATURES,
        "{verifying:?} {signing:?}"
    );
}

/// Median time of many calls.
fn median(mut call: impl FnMut()) -> Duration {
    let mut took: Vec<_> = (0..TIMES)
        .map(|_| {
            let began = Instant::now();
            call();
            began.elapsed()
        })
        .collect();
    took.sort_unstable();
    took[TIMES / 2]
}
