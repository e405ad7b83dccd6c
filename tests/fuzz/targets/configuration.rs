//! The configuration of both daemons, from a file or from variables, up to its validation.

use std::io::Write as _;

use super::oracle::{KIB, MIB, Outcome, Refused, variant, within};
use pilothouse_console::config_layers::{Layers, RawConfig, load};
use pilothouse_controller::config::ControllerFile;
use pilothouse_ops::config::InvalidConfig;
use pilothouse_router::config::RouterFile;

/// The TOML parser makes a whole table for each two bytes of `a.a.a`.
const ALLOCATED_PER_BYTE_MAX: usize = KIB;
const ALLOCATED_BESIDES_BYTES_MAX: usize = 4 * MIB;
/// Linux passes no longer variable to a process.
const VARIABLE_BYTES_MAX: usize = 128 * KIB;

/// Kinds: 0 is the file of a controller, 1 that of a router; 2 and 3 are a variable of theirs, as `KEY=value`.
pub(super) fn decode(kind: u8, bytes: &[u8]) -> Outcome {
    let mut file = tempfile::NamedTempFile::new().unwrap();
    let mut layers = Layers::default();
    if kind % 4 < 2 {
        file.write_all(bytes).unwrap();
        layers.file = Some(file.path().into());
    } else if let Some((key, value)) =
        String::from_utf8_lossy(&bytes[..bytes.len().min(VARIABLE_BYTES_MAX)]).split_once('=')
    {
        layers.environment.push((format!("PILOTHOUSE_{key}"), value.to_owned()));
    }
    let outcome = within(
        ALLOCATED_BESIDES_BYTES_MAX + ALLOCATED_PER_BYTE_MAX * bytes.len(),
        || match kind % 2 {
            0 => resolve(&layers, ControllerFile::validate).map(|config| {
                assert!(config.raft.heartbeat_ms < config.raft.election_min_ms);
                assert!(config.raft.election_min_ms < config.raft.election_max_ms);
            }),
            _ => resolve(&layers, RouterFile::validate).map(drop),
        },
    );
    outcome.map_err(|Refused { code, message }| Refused {
        code,
        message: message.replace(file.path().to_str().unwrap(), ""),
    })
}

/// These refusals may be long: they show operators their own values.
fn resolve<T: RawConfig, C>(layers: &Layers, validate: fn(T) -> Result<C, InvalidConfig>) -> Result<C, Refused> {
    let loaded = load::<T>(layers).map_err(|error| {
        assert!(!error.hint().is_empty());
        Refused {
            code: variant(&error),
            message: error.to_string(),
        }
    })?;
    validate(loaded.written).map_err(|invalid| {
        assert!(!invalid.problems.is_empty(), "a refusal must name a problem");
        assert!(
            invalid
                .problems
                .iter()
                .all(|problem| !problem.key.is_empty() && !problem.remedy.is_empty())
        );
        Refused {
            code: "Invalid".to_owned(),
            message: invalid.to_string(),
        }
    })
}
