//! The fuzz targets: each passes bytes to the decoders of the product, and panics if the result breaks a rule. They do
//! not know whether a fuzzer or a test calls them.

mod configuration;
mod hello;
mod join_token;
mod list;
mod list_file;
mod oracle;
mod peer;
mod snapshot;
mod template;
mod transport;

use oracle::Outcome;

#[derive(Clone, Copy)]
pub(crate) struct Target {
    pub(crate) name: &'static str,
    /// The first argument selects the kind of message or file.
    decode: fn(u8, &[u8]) -> Outcome,
}

pub(crate) const TARGETS: [Target; 7] = [
    Target {
        name: "list",
        decode: list::decode,
    },
    Target {
        name: "hello",
        decode: hello::decode,
    },
    Target {
        name: "peer",
        decode: peer::decode,
    },
    Target {
        name: "list_file",
        decode: list_file::decode,
    },
    Target {
        name: "snapshot",
        decode: snapshot::decode,
    },
    Target {
        name: "configuration",
        decode: configuration::decode,
    },
    Target {
        name: "join_token",
        decode: join_token::decode,
    },
];

impl Target {
    pub(crate) fn named(name: &str) -> Self {
        let found = TARGETS.into_iter().find(|target| target.name == name);
        found.unwrap_or_else(|| {
            panic!(
                "unknown target {name:?}: use one of {:?}",
                TARGETS.map(|target| target.name)
            )
        })
    }

    /// Runs an input of the fuzzer: one byte for the kind, then a [`template`].
    pub(crate) fn run_input(self, input: &[u8]) -> Outcome {
        let (kind, template) = input.split_first().unwrap_or((&0, &[]));
        self.run(*kind, &template::expand(template))
    }

    pub(crate) fn run(self, kind: u8, bytes: &[u8]) -> Outcome {
        let outcome = (self.decode)(kind, bytes);
        if outcome.is_err() {
            assert_eq!(
                (self.decode)(kind, bytes),
                outcome,
                "the same bytes must get the same refusal"
            );
        }
        outcome
    }
}
