//! P7: the calls about each router id are linearizable. Each history ends with a read, so this includes lost writes.

use stateright::semantics::{ConsistencyTester, LinearizabilityTester, SequentialSpec};

use crate::record::{Call, Record, Reply, Step};

/// The sequence number of a router's registration, if it has one.
#[derive(Clone, Default)]
struct Registration(Option<u64>);

impl SequentialSpec for Registration {
    type Op = Call;
    type Ret = Reply;

    fn invoke(&mut self, call: &Call) -> Reply {
        match *call {
            Call::Read => Reply::Found(self.0),
            Call::Forget => Reply::Forgotten {
                existed: self.0.take().is_some(),
            },
            Call::Register(sequence) if Some(sequence) < self.0 => Reply::Stale,
            Call::Register(sequence) => {
                self.0 = Some(sequence);
                Reply::Registered
            }
        }
    }
}

pub(super) fn check(record: &Record) {
    for (router, history) in &record.histories {
        let mut tester = LinearizabilityTester::new(Registration::default());
        for (client, step) in history {
            match *step {
                Step::Began(call) => tester.on_invoke(*client, call).unwrap(),
                Step::Returned(reply) => tester.on_return(*client, reply).unwrap(),
            };
        }
        assert!(
            tester.is_consistent(),
            "P7 linearizable: no order explains the calls about {router}: {history:?}"
        );
    }
}
