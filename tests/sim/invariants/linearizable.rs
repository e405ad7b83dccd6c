//! P7: the calls about each router id are linearizable. Each history ends with a read, so this includes lost writes.
//!
//! The promise has one exception: a registration and a forget that overlap can each take effect twice.

use std::ops::RangeInclusive;

use stateright::semantics::{ConsistencyTester, LinearizabilityTester, SequentialSpec};

use crate::record::{Call, Client, Record, Reply, Step};

/// The sequence number of a router's registration, if it has one.
#[derive(Clone, Default)]
struct Registration(Option<u64>);

/// A controller repeats a forwarded call whose reply was lost.
#[derive(Debug, Clone, Copy)]
enum Attempt {
    Answered(Call),
    Lost(Call),
}

/// A call, and the steps of the history from its beginning to its reply.
type Span = (Call, RangeInclusive<usize>);

impl SequentialSpec for Registration {
    type Op = Attempt;
    type Ret = Option<Reply>;

    fn invoke(&mut self, attempt: &Attempt) -> Option<Reply> {
        let (Attempt::Answered(call) | Attempt::Lost(call)) = *attempt;
        let reply = match call {
            Call::Read => Reply::Found(self.0),
            Call::Forget => Reply::Forgotten {
                existed: self.0.take().is_some(),
            },
            Call::Register(sequence) if Some(sequence) < self.0 => Reply::Stale,
            Call::Register(sequence) => {
                self.0 = Some(sequence);
                Reply::Registered
            }
        };
        matches!(attempt, Attempt::Answered(_)).then_some(reply)
    }
}

pub(super) fn check(record: &Record) {
    for (router, history) in &record.histories {
        let repeatable = repeatable(history);
        let is_explained = (0..1_usize << repeatable.len()).any(|subset| {
            let repeated = repeatable.iter().enumerate().filter(|(bit, _)| subset >> bit & 1 == 1);
            has_order(history, &repeated.map(|(_, span)| span).collect::<Vec<_>>())
        });
        assert!(
            is_explained,
            "P7 linearizable: no order explains the calls about {router}: {history:?}"
        );
    }
}

/// The registrations that overlap a forget, and the reverse.
fn repeatable(history: &[(Client, Step)]) -> Vec<Span> {
    let span = |(began, &(client, step)): (usize, &(Client, Step))| match step {
        Step::Began(Call::Read) | Step::Returned(_) => None,
        Step::Began(call) => {
            let returned = (began + 1..history.len()).find(|at| history[*at].0 == client);
            Some((call, began..=returned.unwrap_or(usize::MAX)))
        }
    };
    let writes: Vec<Span> = history.iter().enumerate().filter_map(span).collect();
    let conflict = |(a, one): &Span, (b, other): &Span| {
        (*a == Call::Forget) != (*b == Call::Forget) && one.start() <= other.end() && other.start() <= one.end()
    };
    let overlapping = writes
        .iter()
        .filter(|one| writes.iter().any(|other| conflict(one, other)));
    overlapping.cloned().collect()
}

/// Whether the history is linearizable if these calls took effect once more before they returned.
fn has_order(history: &[(Client, Step)], repeated: &[&Span]) -> bool {
    let mut tester = LinearizabilityTester::new(Registration::default());
    for (at, &(client, step)) in history.iter().enumerate() {
        match step {
            Step::Began(call) => tester.on_invoke((client, false), Attempt::Answered(call)).unwrap(),
            Step::Returned(reply) => tester.on_return((client, false), Some(reply)).unwrap(),
        };
        for (call, steps) in repeated {
            if at == *steps.start() {
                tester.on_invoke((client, true), Attempt::Lost(*call)).unwrap();
            } else if at == *steps.end() {
                tester.on_return((client, true), None).unwrap();
            }
        }
    }
    tester.is_consistent()
}
